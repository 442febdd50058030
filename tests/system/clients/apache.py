"""A foreign client: Apache's own library, and code that Apache's compiler makes of the definition.

``NEWER`` is the definition as a later version may have it: with a field more in every struct, in
every call's arguments, and in the error. ``OLDER`` lacks all that may be left out.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import inspect
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from thrift.protocol.TBinaryProtocol import TBinaryProtocol
from thrift.Thrift import TType
from thrift.transport.TSocket import TSocket
from thrift.transport.TTransport import TFramedTransport, TMemoryBuffer

from accord.rpc.codec import PATH
from tests.support.absent import absent
from tests.support.served import PATIENCE
from tests.support.wire import SERVICES

_APP_METHODS = "".join(
    service.path.read_text().partition(f"service {service.name} {{")[2].rstrip("}\n")
    for service in SERVICES
    if service.path != PATH
).replace("accord.Fault", "Fault")
TODAY = PATH.read_text().replace("service Judicator {", "service Judicator {" + _APP_METHODS)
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
NEWER = re.sub(
    r"^(struct|exception) (\w+) \{\n(.*?)^\}",
    lambda found: found[0][:-1] + _FIELDS + "}",
    re.sub(r"^struct", _ADDED + "struct", TODAY, count=1, flags=re.MULTILINE),
    flags=re.MULTILINE | re.DOTALL,
)
NEWER = re.sub(r"\) throws", ', 901: string newer = "new") throws', NEWER).replace("(, 9", "(9")
OLDER = re.sub(r"^  \d+: optional .*\n", "", TODAY, flags=re.MULTILINE)


class Generated(NamedTuple):
    """The modules that the compiler made."""

    service: Any
    types: Any

    @property
    def methods(self) -> list[str]:
        """The calls of the service, by their names in the definition."""
        return [name for name in vars(self.service.Iface) if not name.startswith("_")]


class _Protocol(TBinaryProtocol):
    """Apache's Python library takes a string that it is to pass over for text, and fails where it is
    none. Its libraries for other languages do not.
    """

    def skip(self, ttype: int, max_depth: int = 64) -> None:
        if ttype == TType.STRING:
            self.readBinary()
        else:
            super().skip(ttype, max_depth)


def generated(definition: str, name: str, folder: Path) -> Generated:
    """The definition's classes, in a package of that name."""
    compiler = shutil.which("thrift")
    if compiler is None:
        absent("There is no thrift compiler here. make deps-system installs it.")
    source, package = folder / "accord.thrift", folder / name
    source.write_text(definition)
    package.mkdir()
    argv: list[str | Path] = [
        compiler,
        "-strict",
        "-nowarn",
        "-out",
        package,
        "--gen",
        "py",
        source,
    ]
    subprocess.run(argv, check=True)
    sys.path.insert(0, str(folder))
    try:
        importlib.invalidate_caches()
        service = importlib.import_module(f"{name}.accord.Judicator")
        return Generated(service, importlib.import_module(f"{name}.accord.ttypes"))
    finally:
        sys.path.remove(str(folder))


@contextlib.contextmanager
def connected(made: Generated, address: str) -> Iterator[Any]:
    """A client of Apache's on a connection of its own. It fills in the argument that is new."""
    host, port = address.split(":")
    sock = TSocket(host, int(port))
    sock.setTimeout(PATIENCE * 1000)
    transport = TFramedTransport(sock)
    transport.open()
    client = made.service.Client(TBinaryProtocol(transport))
    if "newer" in inspect.signature(client.ping).parameters:
        for name in made.methods:
            setattr(client, name, functools.partial(getattr(client, name), newer="new"))
    try:
        yield client
    finally:
        transport.close()


def passed_on(data: bytes, payload: Any) -> bytes:
    """The message as another version has it: read into ``payload``, and written again."""
    source = _Protocol(TMemoryBuffer(data))
    name, kind, sequence = source.readMessageBegin()
    payload.read(source)
    payload.validate()
    written = TMemoryBuffer()
    target = TBinaryProtocol(written)
    target.writeMessageBegin(name, kind, sequence)
    payload.write(target)
    return bytes(written.getvalue())
