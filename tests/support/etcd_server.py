"""A real single-member etcd for client and registry tests. It dies with the test process."""

from __future__ import annotations

import os
import signal
from pathlib import Path

from accord.boot.child_server import ServerProcess
from accord.boot.etcd.service import tls_options
from accord.cli.admin.launcher import find_free_ports
from accord.core.model.errors import Unavailable
from accord.programs.locate import ETCD, find_program, read_version
from accord.stores.etcd.client import EtcdClient
from accord.tls.credentials import Credentials
from tests.support.requirements import require
from tests.support.waiting import poll_until


def find_etcd() -> Path:
    """Return the path of etcd. If it is missing, skip the test, or fail it under CI."""
    require("etcd")
    return find_program(ETCD)


class EtcdServer:
    """A single-member cluster. It uses TLS if given ``credentials``."""

    def __init__(self, directory: Path, credentials: Credentials | None = None) -> None:
        client, peer = find_free_ports(2)
        self.address = f"127.0.0.1:{client}"
        self.credentials = credentials
        self._log = directory / "log"
        scheme = "https" if credentials else "http"
        self._argv: tuple[str | Path, ...] = (
            find_etcd(),
            *("--name", "test", "--data-dir", directory / "data"),
            *("--listen-client-urls", f"{scheme}://{self.address}"),
            *("--advertise-client-urls", f"{scheme}://{self.address}"),
            *("--listen-peer-urls", f"{scheme}://127.0.0.1:{peer}"),
            *("--initial-advertise-peer-urls", f"{scheme}://127.0.0.1:{peer}"),
            *("--initial-cluster", f"test={scheme}://127.0.0.1:{peer}", "--logger", "zap"),
            *tls_options(credentials, read_version(find_etcd())),
        )
        self.start()

    def start(self) -> None:
        """Start the server, or restart it on its data. Return once it responds."""
        with self._log.open("ab") as log:
            log.write(b"-- a start\n")
        self._server = ServerProcess(self._argv, self._write_log)
        poll_until(self.is_responding, 60, f"etcd answers; see {self._log}")

    def _write_log(self, line: bytes) -> None:
        with self._log.open("ab") as log:
            log.write(line + b"\n")

    def is_responding(self) -> bool:
        etcd = EtcdClient(self.address, credentials=self.credentials)
        try:
            etcd.get("is anybody there")
        except Unavailable:
            return False
        finally:
            etcd.close()
        return True

    def signal(self, number: signal.Signals) -> None:
        """Kill, suspend or resume the server."""
        os.kill(self._server.pid, number)
        if number is signal.SIGKILL:
            self._server.kill()
        elif number is signal.SIGSTOP:
            # Its other threads keep responding until the thread that got the signal is scheduled.
            os.waitid(os.P_PID, self._server.pid, os.WSTOPPED | os.WNOWAIT)

    def stop(self) -> None:
        self._server.kill()
