"""A real server for tests: ``accord up`` in its own directory, on free ports."""

from __future__ import annotations

import http.client
import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

from accord.boot.data_dir import DataLayout
from accord.client import Client, Conflict
from accord.client.environments import LOCAL_PYTHON_VERSION
from accord.client.model import UNFINISHED_STATUSES
from accord.config import Settings
from accord.core.model.ids import Digest
from accord.stores.factory import open_storage
from tests.support.uids import OWN_SERVER_UID
from tests.support.waiting import poll_until

SERVICES = ("judicator", "executor", "gateway")
STOP_TIMEOUT_SECONDS = 60.0
_env_numbers = itertools.count()


def clean_env(**extra: str) -> dict[str, str]:
    """Return this process's environment without the variables that configure Accord.

    Each environment has its own directory of server records, so no test finds another's server.
    """
    state = f"{tempfile.gettempdir()}/accord-test-state-{os.getpid()}/{next(_env_numbers)}"
    inherited = {k: v for k, v in os.environ.items() if not k.startswith("ACCORD_")}
    return {
        **inherited,
        "XDG_STATE_HOME": state,
        "ACCORD_EXECUTOR_FIRST_UID": str(OWN_SERVER_UID),
        **extra,
    }


def offer_own_python() -> dict[str, str]:
    """Return the variable with which an executor has this process's Python beside the machine's.

    Functions then need no environment that brings the interpreter.
    """
    prefix = os.path.realpath(sys.base_prefix)
    toolchain = {"name": f"python@{LOCAL_PYTHON_VERSION}", "mounts": [prefix]}
    return {} if prefix == "/usr" else {"ACCORD_EXECUTOR_LANGUAGES": json.dumps([toolchain])}


class GatewayClient:
    """A minimal HTTP client for a running gateway."""

    url = ""

    def wait_healthy(self) -> None:
        """Wait until the gateway reaches a judicator."""
        poll_until(
            lambda: self.get("/api/v1/health")[0] == 200, description="the server is healthy"
        )

    def get(self, path: str) -> tuple[int, Any]:
        """Return the status and JSON body of a GET; status 0 if there is no response."""
        return self._call("GET", path, None)

    def post(self, path: str, document: Mapping[str, Any]) -> tuple[int, Any]:
        """Return the status and JSON body of a POST; status 0 if there is no response."""
        return self._call("POST", path, json.dumps(document).encode())

    def submit(self, **task: Any) -> str:
        """Submit a task and return its id."""
        status, document = self.post("/api/v1/tasks", task)
        assert status == 201, document
        return str(document["id"])

    def wait_done(self, task_id: str) -> Any:
        """Return the JSON of a task once it has ended; the gateway may be down meanwhile."""

        def fetch_if_done() -> Any:
            status, document = self.get(f"/api/v1/tasks/{task_id}?wait=30")
            assert status != 409, document["detail"]  # no executor can run it
            return document if status == 200 and document["done"] else None

        return poll_until(fetch_if_done, 90, description=f"task {task_id} ends")

    def _call(self, method: str, path: str, body: bytes | None) -> tuple[int, Any]:
        headers = {"Content-Type": "application/json"} if body else {}
        connection = http.client.HTTPConnection(self.url.removeprefix("http://"), timeout=70)
        try:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read())
        except (OSError, http.client.HTTPException):
            return 0, None
        finally:
            connection.close()


class RunningServer(GatewayClient):
    """``accord up`` as a process. Its data directory and logs outlive it."""

    def __init__(self, data: Path, options: Sequence[str] = (), **env: str) -> None:
        self.data = data
        """The data directory. Look in ``data / "logs"`` after a failure."""
        self.url = self.debug_url = self.network_url = self.join = self.token = ""
        self._stderr_path = data.with_name(f"{data.name}.stderr")
        self.python: Sequence[str] = (sys.executable,)
        """The command that starts the interpreter, which may change the user first."""
        self._options = list(options)
        self._env = clean_env(**env)
        self.state_home = self._env["XDG_STATE_HOME"]
        """A client with this ``XDG_STATE_HOME`` finds the server without a URL."""
        self._process: subprocess.Popen[str] | None = None
        self._known_processes: set[psutil.Process] = set()

    def start(self) -> None:
        """Start the server, or restart it on the same data and ports. Return once it is serving."""
        self._end_process()
        argv = [*self.python, "-m", "accord", "up", "--json", "--data", str(self.data)]
        port = self.url.rpartition(":")[2] or "0"
        with self._stderr_path.open("a") as stderr:
            self._process = subprocess.Popen(
                [*argv, "--port", port, *self._options],
                stdout=subprocess.PIPE,
                stderr=stderr,
                env=self._env,
                text=True,
            )

        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        assert line, f"accord up did not start: {self.stderr}"
        startup_info = json.loads(line)
        self.url, self.debug_url, self.network_url = (
            startup_info[name] for name in ("url", "debug_url", "network_url")
        )

        self.join = startup_info.get("join", "")
        self.token = startup_info.get("token", "")
        self.record_processes()

    def restore(self) -> None:
        """Restart the server if it is down, and cancel the tasks that an earlier test left open."""
        if "boot" not in self.pids():
            self.start()
        poll_until(self._is_online, 60, description="the server and its executor are online")
        self.cancel_open_tasks()
        with Client(self.url) as client:
            # An executor that was just killed is listed as online for some seconds. Only a result is proof.
            proof = client.wait(client.submit(execute=["true"]).id, timeout=90)
            client.purge(proof.id)

    def cancel_open_tasks(self) -> None:
        """Cancel every task that has not ended, so that it holds no slot."""
        with Client(self.url) as client:
            for task in client.list(status=[*UNFINISHED_STATUSES]):
                with suppress(Conflict):  # it has just ended
                    client.cancel(task.id)

    def remove_blobs(self, digests: Sequence[str]) -> None:
        """Remove blobs now, as the collector would after some minutes."""
        with open_storage(Settings(data=str(self.data))) as (store, blobs):
            assert blobs.remove([*map(Digest, digests)], store.now() + 60) == {*digests}

    def _is_online(self) -> bool:
        status, page = self.get("/api/v1/executors")
        return status == 200 and [executor["state"] for executor in page["items"]] == ["online"]

    @property
    def stderr(self) -> str:
        """The stderr of ``accord up`` so far."""
        return self._stderr_path.read_text()

    def pids(self) -> dict[str, int]:
        """Boot and the services that run now, by name."""
        layout = DataLayout(self.data)
        identities = {name: layout.pid_file(name).read_if_alive() for name in ("boot", *SERVICES)}
        return {name: identity.pid for name, identity in identities.items() if identity}

    def kill(self, service: str, number: signal.Signals = signal.SIGKILL) -> int:
        """Send a signal to ``boot`` or a service; returns the pid that got it."""
        pid = poll_until(lambda: self.pids().get(service), description=f"{service} runs")
        self.record_processes()
        os.kill(pid, number)
        if service == "boot" and number == signal.SIGKILL and self._process:
            self._process.wait()
        return pid

    def signal_all(self, number: signal.Signals) -> None:
        """Send a signal to all processes of the server."""
        self.record_processes()
        for process in self.surviving_processes():
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)

    def wait_replaced(self, service: str, old_pid: int) -> int:
        """Wait until the service runs as another process; returns its pid."""

        def find_new_pid() -> int | None:
            pid = self.pids().get(service)
            return pid if pid != old_pid else None

        return poll_until(find_new_pid, description=f"{service} is started again") or 0

    def record_processes(self) -> None:
        """Record the server's current processes, to detect leaks later."""
        for pid in self.pids().values():
            try:
                process = psutil.Process(pid)
                self._known_processes |= {process, *process.children(recursive=True)}
            except psutil.NoSuchProcess:
                continue

    def surviving_processes(self) -> list[psutil.Process]:
        """Return the recorded processes that are still running."""
        return [process for process in self._known_processes if _is_running(process)]

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Stop the server and return its exit code. Idempotent, and safe after Boot was killed."""
        if self._process is None:
            return 0
        if self._process.poll() is None:
            self.record_processes()
            self._process.send_signal(number)
        try:
            code = self._process.wait(STOP_TIMEOUT_SECONDS)
        finally:
            self._clean_up()
        return code

    def _end_process(self) -> None:
        if self._process:
            if self._process.stdout:
                self._process.stdout.close()
            self._process.kill()
            self._process.wait()

    def _clean_up(self) -> None:
        self._end_process()
        try:
            self.wait_gone()
        finally:
            for process in self.surviving_processes():
                process.kill()

    def wait_gone(self, seconds: float = 20.0) -> None:
        """Wait until all recorded processes have exited. Fail with the list of survivors."""
        try:
            poll_until(lambda: not self.surviving_processes(), seconds)
        except TimeoutError as error:
            survivors = [f"{p.pid} {p.status()} {p.cmdline()}" for p in self.surviving_processes()]
            raise AssertionError(f"still there after {seconds:g} s: {survivors}") from error


def _is_running(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
