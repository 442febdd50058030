"""A third-party client: Apache Thrift's library, with code that its compiler generates from the IDL.
``NEWER_IDL`` simulates a later version, with extra fields in every struct, argument list and the error.
``OLDER_IDL`` has no optional fields.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import inspect
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from thrift.protocol.TBinaryProtocol import TBinaryProtocol
from thrift.Thrift import TType
from thrift.transport.TSocket import TSocket
from thrift.transport.TTransport import TFramedTransport, TMemoryBuffer

from accord.rpc.codec import THRIFT_PATH
from tests.support.requirements import require
from tests.support.rpc_helpers import TIMEOUT_SECONDS
from tests.support.wire import METHODS, SERVICES

_APP_METHODS = "".join(
    service.path.read_text().partition(f"service {service.name} {{")[2].rstrip("}\n")
    for service in SERVICES
    if service.path != THRIFT_PATH
).replace("accord.Fault", "Fault")
CURRENT_IDL = THRIFT_PATH.read_text().replace(
    "service Judicator {", "service Judicator {" + _APP_METHODS
)
"""All services as one: they share a port, so one client can call them all."""

_ADDED = "struct Added { 1: optional i32 whole = 7, 2: optional binary some }\n"
_FIELDS = """
  901: optional string newer_text = "new"
  902: optional list<map<string, i64>> newer_list = [{"a": 1}, {}]
  903: optional Added newer_struct = {"whole": 8}
  904: optional bool newer_flag = true
  905: optional double newer_number = 0.5
  906: optional set<i16> newer_set = [3]
"""
NEWER_IDL = re.sub(
    r"^(struct|exception) (\w+) \{\n(.*?)^\}",
    lambda sources: sources[0][:-1] + _FIELDS + "}",
    re.sub(r"^struct", _ADDED + "struct", CURRENT_IDL, count=1, flags=re.MULTILINE),
    flags=re.MULTILINE | re.DOTALL,
)
NEWER_IDL = re.sub(r"\) throws", ', 901: string newer = "new") throws', NEWER_IDL).replace(
    "(, 9", "(9"
)
OLDER_IDL = re.sub(r"^  \d+: optional .*\n", "", CURRENT_IDL, flags=re.MULTILINE)


class Generated(NamedTuple):
    """The modules that the compiler generated."""

    service: Any
    types: Any

    @property
    def methods(self) -> list[str]:
        """The calls of the service, by their names in the definition."""
        return [name for name in vars(self.service.Iface) if not name.startswith("_")]


class _Protocol(TBinaryProtocol):
    """Skips strings as binary. Apache's Python library decodes a skipped string and fails if it is not
    UTF-8; its libraries for other languages do not.
    """

    def skip(self, ttype: int, max_depth: int = 64) -> None:
        if ttype == TType.STRING:
            self.readBinary()
        else:
            super().skip(ttype, max_depth)


def generate_code(definition: str, name: str, directory: Path) -> Generated:
    """Compile the IDL into a package called ``name`` and import it."""
    require("thrift")
    source, package = directory / "accord.thrift", directory / name
    source.write_text(definition)
    package.mkdir()

    argv: list[str | Path] = [
        "thrift",
        "-strict",
        "-nowarn",
        "-out",
        package,
        "--gen",
        "py",
        source,
    ]
    subprocess.run(argv, check=True)

    sys.path.insert(0, str(directory))
    try:
        importlib.invalidate_caches()
        service = importlib.import_module(f"{name}.accord.Judicator")
        return Generated(service, importlib.import_module(f"{name}.accord.ttypes"))
    finally:
        sys.path.remove(str(directory))


class _MultiplexingProtocol(TBinaryProtocol):
    """Like TMultiplexedProtocol, for a client of all services."""

    def writeMessageBegin(self, name: str, kind: int, sequence: int) -> None:  # noqa: N802
        super().writeMessageBegin(
            METHODS[name].wire_name if name in METHODS else name, kind, sequence
        )


@contextlib.contextmanager
def connect_client(code: Generated, address: str) -> Iterator[Any]:
    """Yield an Apache client on its own connection. It supplies the newer IDL's extra argument."""
    host, port = address.split(":")
    sock = TSocket(host, int(port))
    sock.setTimeout(TIMEOUT_SECONDS * 1000)
    transport = TFramedTransport(sock)
    transport.open()
    client = code.service.Client(_MultiplexingProtocol(transport))
    if "newer" in inspect.signature(client.ping).parameters:
        for name in code.methods:
            setattr(client, name, functools.partial(getattr(client, name), newer="new"))
    try:
        yield client
    finally:
        transport.close()


def reencode(data: bytes, payload: Any) -> bytes:
    """Return the message as another version would send it: read into ``payload`` and written again."""
    source = _Protocol(TMemoryBuffer(data))
    name, kind, sequence = source.readMessageBegin()
    payload.read(source)
    payload.validate()
    written = TMemoryBuffer()
    target = TBinaryProtocol(written)
    target.writeMessageBegin(name, kind, sequence)
    payload.write(target)
    return bytes(written.getvalue())
