"""A long-lived MongoDB client presents the node's current certificate."""

from __future__ import annotations

import queue
import socket
import threading
from contextlib import suppress
from pathlib import Path

from accord.stores.mongodb.client import connect, reload_certificate
from accord.system.clock import SystemClock
from accord.tls.authority import CertificateAuthority, serial_of
from accord.tls.credentials import Credentials
from tests.support.tls_credentials import issue_credentials


def record_client_serials(
    listener: socket.socket, server: Credentials, serials: queue.Queue[int]
) -> None:
    """Record the client certificate's serial of each connection, then close it."""
    while True:
        try:
            sock, _ = listener.accept()
        except OSError:  # the test is over
            return
        with (
            suppress(OSError),
            server.etcd_server_context().wrap_socket(sock, server_side=True) as secure,
        ):
            serials.put(int(secure.getpeercert()["serialNumber"], 16))  # type: ignore[index,arg-type]


def test_new_connections_present_the_new_certificate(tmp_path: Path) -> None:
    authority = CertificateAuthority.generate(SystemClock().now())
    node, new = (
        issue_credentials(authority, tmp_path, "judicator", name) for name in ("j1", "new")
    )
    first, second = (
        int(serial_of(credentials.node_pem.read_bytes()), 16) for credentials in (node, new)
    )
    serials: queue.Queue[int] = queue.Queue()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(
            target=record_client_serials, args=(listener, new, serials), daemon=True
        ).start()
        with connect(
            [f"127.0.0.1:{listener.getsockname()[1]}"], "", credentials=node
        ) as client:  # it connects by itself
            assert serials.get(timeout=30) == first

            node.install({node.node_pem: new.node_pem.read_bytes()})
            reload_certificate(client, node)
            # Some may have been under way.
            assert second in {serials.get(timeout=30) for _ in range(5)}
        listener.shutdown(socket.SHUT_RDWR)
