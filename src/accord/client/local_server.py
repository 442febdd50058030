"""Finds the user's own server on this machine, for a client that was given no URL.

Any program of any user can listen on a port and answer as Accord does, so a response identifies nobody. A
running server therefore keeps a record in a directory that only its user can write. It holds a lock on the
record, which the kernel releases however the server ends.
"""

from __future__ import annotations

import json
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import IO
from urllib.parse import urlsplit

from accord.client.credentials import state_directory
from accord.client.errors import AccordClientError, Unreachable
from accord.client.http.transport import Transport

DEFAULT_URL = "http://127.0.0.1:7000"
_PROBE_TIMEOUT_SECONDS = 3.0
_TCP_LISTEN_STATE = "0A"


@dataclass(frozen=True)
class LocalServer:
    """A server of the current user."""

    url: str
    token: str | None = field(default=None, repr=False)
    """The token that the user's clients send to this server, unless they have another."""
    has_default_data: bool = False
    """Whether the server uses the default data directory."""
    data_dir: str = ""
    """The server's data directory, if it is known."""


@contextmanager
def register_server(server: LocalServer) -> Iterator[None]:
    """Let the current user's clients find a server during the block. Raises OSError."""
    import fcntl  # not on Windows
    import tempfile  # slow to import, and only a server needs it

    directory = _records_directory()
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for path in directory.glob(_records_pattern()):
        with suppress(OSError), path.open() as stale:
            if not _is_locked(stale):
                path.unlink()
    descriptor, name = tempfile.mkstemp(".new", f"{_network_id()}.", directory)
    path = Path(name).with_suffix(".json")
    with os.fdopen(descriptor, "w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX)
            json.dump(asdict(server), file)
            file.flush()
            Path(name).replace(path)
            yield
        finally:
            Path(name).unlink(missing_ok=True)
            path.unlink(missing_ok=True)


def find_local_server() -> LocalServer:
    """Return the server to use if none was specified.

    Of several, that is the one at ``DEFAULT_URL``, or else the one with the default data directory. Raises
    Unreachable if there is none, and AccordClientError if the choice is ambiguous.
    """
    servers = list_registered_servers()
    preferred = (
        [server for server in servers if server.url == DEFAULT_URL]
        or [server for server in servers if server.has_default_data]
        or servers
    )
    if len(preferred) > 1:
        urls = ", ".join(sorted(server.url for server in preferred))
        raise AccordClientError(
            f"Several of your servers are running: {urls}. Choose one with --url or ACCORD_URL."
        )
    return preferred[0] if preferred else _identify_default_server()


def list_registered_servers() -> list[LocalServer]:
    """Return the current user's servers that are running on this machine."""
    if sys.platform != "linux":  # servers need Linux
        return []
    servers = []
    with suppress(OSError):  # a service may have no home directory, or another user's
        for path in _records_directory().glob(_records_pattern()):
            # The server may be deleting its record.
            with suppress(OSError, ValueError, KeyError), path.open() as file:
                if os.fstat(file.fileno()).st_uid == os.geteuid() and _is_locked(file):
                    record = json.load(file)
                    servers.append(
                        LocalServer(
                            record["url"],
                            record["token"],
                            record["has_default_data"],
                            record.get("data_dir", ""),
                        )
                    )
    return servers


def _records_directory() -> Path:
    return state_directory() / "servers"


def _records_pattern() -> str:
    return f"{_network_id()}.*.json"


def _network_id() -> str:
    """Return a name for the network in which a loopback address has its meaning.

    Machines and containers may share a home directory, and its locks.
    """
    boot_id = namespace = ""
    # Older gVisor has no boot id, and shows each process another name for the same namespace.
    with suppress(OSError):
        boot_id = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
        namespace = "".join(filter(str.isdigit, str(Path("/proc/self/ns/net").readlink())))
    return f"{boot_id}-{namespace}"


def _is_locked(file: IO[str]) -> bool:
    import fcntl  # not on Windows

    try:
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    return False


def _identify_default_server() -> LocalServer:
    """Return a server at ``DEFAULT_URL`` that has no record, such as a container or an SSH tunnel.

    Raises Unreachable unless the port belongs to the current user or root, and Accord responds there.
    """
    address = urlsplit(DEFAULT_URL)
    with socket.socket() as probe:  # the usual answer is no, and the HTTP library is slow to import
        probe.settimeout(_PROBE_TIMEOUT_SECONDS)
        is_listening = probe.connect_ex((address.hostname, address.port)) == 0
    owners = _list_port_owners(address.port or 0) if is_listening else set()
    if owners and owners <= {0, os.geteuid()} and _responds_as_accord(DEFAULT_URL):
        return LocalServer(DEFAULT_URL)
    message = "No Accord server of yours is running on this machine."
    if is_listening:
        message += f" The program at {DEFAULT_URL} is not known to be one."
    raise Unreachable(
        f"{message} Start one with: accord up. Or specify one with --url, ACCORD_URL or: "
        "accord config set url URL"
    )


def _list_port_owners(port: int) -> set[int]:
    """Return the uids of the sockets that listen on a TCP port. Only Linux tells them."""
    owners = set()
    for table in ("tcp", "tcp6"):
        with suppress(OSError):
            for line in Path("/proc/net", table).read_text(encoding="ascii").splitlines()[1:]:
                _, address, _, state, _, _, _, uid, *_ = line.split()
                if state == _TCP_LISTEN_STATE and address.endswith(f":{port:04X}"):
                    owners.add(int(uid))
    return owners


def _responds_as_accord(url: str) -> bool:
    """Ask without a token. A liveness probe needs none, and succeeds even during an outage."""
    with closing(Transport(url, None, _PROBE_TIMEOUT_SECONDS)) as transport:
        try:
            document = transport.json("GET", "/api/v1/live")
        except AccordClientError:
            return False
    return isinstance(document, dict) and document.get("problems") == []
