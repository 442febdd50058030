"""Real etcds for tests: one by itself, as the client and the registry need it. Ended with the tests,
even where those are killed.
"""

from __future__ import annotations

import os
import signal
from pathlib import Path

from accord.boot.child_server import ETCD, ServerProcess, find_program
from accord.boot.etcd.service import secured
from accord.cli.admin.launcher import free_ports
from accord.core.model.errors import Unavailable
from accord.stores.etcd.client import Etcd
from accord.tls.credentials import Credentials
from tests.support.absent import absent
from tests.support.waiting import until


def program() -> Path:
    """Where etcd is. Its absence fails the tests under CI, and skips them elsewhere."""
    try:
        return find_program(ETCD)
    except Unavailable as error:
        absent(error.message)


class EtcdServer:
    """A cluster of one member, which speaks TLS where it is given ``credentials``."""

    def __init__(self, folder: Path, credentials: Credentials | None = None) -> None:
        client, peer = free_ports(2)
        self.address = f"127.0.0.1:{client}"
        self.credentials = credentials
        self._log = folder / "log"
        scheme = "https" if credentials else "http"
        self._argv: tuple[str | Path, ...] = (
            program(),
            *("--name", "test", "--data-dir", folder / "data"),
            *("--listen-client-urls", f"{scheme}://{self.address}"),
            *("--advertise-client-urls", f"{scheme}://{self.address}"),
            *("--listen-peer-urls", f"{scheme}://127.0.0.1:{peer}"),
            *("--initial-advertise-peer-urls", f"{scheme}://127.0.0.1:{peer}"),
            *("--initial-cluster", f"test={scheme}://127.0.0.1:{peer}", "--logger", "zap"),
            *secured(credentials),
        )
        self.start()

    def start(self) -> None:
        """Start it, also again on its data; return when it answers."""
        with self._log.open("ab") as log:
            log.write(b"-- a start\n")
        self._server = ServerProcess(self._argv, self._note)
        until(self.answers, 60, f"etcd answers; see {self._log}")

    def _note(self, line: bytes) -> None:
        with self._log.open("ab") as log:
            log.write(line + b"\n")

    def answers(self) -> bool:
        etcd = Etcd(self.address, credentials=self.credentials)
        try:
            etcd.get("is anybody there")
        except Unavailable:
            return False
        finally:
            etcd.close()
        return True

    def signal(self, number: signal.Signals) -> None:
        """Kill it, freeze it, or let it go on."""
        os.kill(self._server.pid, number)
        if number is signal.SIGKILL:
            self._server.kill()

    def stop(self) -> None:
        self._server.kill()
