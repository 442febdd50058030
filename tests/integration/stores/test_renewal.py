"""A client of MongoDB that lives for months shows the node's present certificate."""

from __future__ import annotations

import queue
import socket
import threading
from contextlib import suppress
from pathlib import Path

from accord.clock import SystemClock
from accord.stores.mongodb.client import connect, renew
from accord.tls.authority import Authority, serial_of
from accord.tls.credentials import Credentials
from tests.support.certified import certified


def shown(listener: socket.socket, server: Credentials, seen: queue.Queue[int]) -> None:
    """Note the certificate of each connection, and hang up."""
    while True:
        try:
            sock, _ = listener.accept()
        except OSError:  # the test is over
            return
        with suppress(OSError), server.members().wrap_socket(sock, server_side=True) as secure:
            seen.put(int(secure.getpeercert()["serialNumber"], 16))  # type: ignore[index,arg-type]


def test_new_connections_show_the_new_certificate(tmp_path: Path) -> None:
    authority = Authority.make(SystemClock().now())
    node, new = (certified(authority, tmp_path, "judicator", name) for name in ("j1", "new"))
    first, second = (int(serial_of(one.node.read_bytes()), 16) for one in (node, new))
    seen: queue.Queue[int] = queue.Queue()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=shown, args=(listener, new, seen), daemon=True).start()
        with connect(
            [f"127.0.0.1:{listener.getsockname()[1]}"], "", credentials=node
        ) as client:  # it connects by itself
            assert seen.get(timeout=30) == first
            node.install({node.node: new.node.read_bytes()})
            renew(client, node)
            assert second in {
                seen.get(timeout=30) for _ in range(5)
            }  # some may have been under way
        listener.shutdown(socket.SHUT_RDWR)
