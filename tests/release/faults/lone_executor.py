"""A standalone executor process, and an inventory of its resources that ignores other executors."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

from accord.boot.process import BOOT_PID_ENV_VAR
from accord.config import ExecutorSettings, JudicatorSettings, NodeSettings, Settings, dump
from accord.sandbox.guest.process_tree import descendants
from tests.support.waiting import poll_until

TIMEOUT_SECONDS = 120.0
_MAIN = """
import sys
from accord.core.model import languages
languages.PRESETS.clear()  # their probes take longer than all the rest
from accord.entrypoints.serve import serve
sys.exit(serve(sys.argv[1:]))
"""


class StandaloneExecutor:
    """``accord serve executor``, started again as often as a test likes."""

    def __init__(self, root: Path, judicator: str, first_uid: int, slots: int = 2) -> None:
        self.data = root / "data"
        self.scratch = root / "tmp"
        self.scratch.mkdir(parents=True)
        self.uids = range(first_uid, first_uid + slots)
        settings = Settings(
            data=str(self.data),
            judicator=JudicatorSettings(socket=judicator),
            node=NodeSettings(name="lone"),
            executor=ExecutorSettings(slots=slots, first_uid=first_uid, drain=1.0),
        )
        self._config = root / "accord.json"
        self._config.write_text(dump(settings))
        self._log = root / "log"
        self._process: subprocess.Popen[bytes] | None = None
        self.pids: list[int] = []
        """Of every process that it has had."""
        self._helper_pids: set[int] = set()

    def start(self) -> None:
        """Start it; it may take work at once."""
        argv = [sys.executable, "-c", _MAIN, "executor", "--config", str(self._config)]
        env = {**os.environ, "TMPDIR": str(self.scratch), BOOT_PID_ENV_VAR: str(os.getpid())}
        before = self.count_logged("ready")
        with self._log.open("ab") as log:
            process = self._process = subprocess.Popen(argv, env=env, stdout=log, stderr=log)
        self.pids.append(process.pid)
        poll_until(
            lambda: self.count_logged("ready") > before or process.poll(), TIMEOUT_SECONDS, "ready"
        )
        assert process.poll() is None, self._log.read_text()[-2000:]

    def count_logged(self, action: str) -> int:
        """Return how often it logged this action."""
        return self._log.read_text().count(f'"action": "{action}"') if self._log.exists() else 0

    def stop(self, signum: signal.Signals = signal.SIGTERM) -> None:
        """End it and wait for its end."""
        process, self._process = self._process, None
        if process is not None and process.poll() is None:
            self._own_processes()
            process.send_signal(signum)
            code = process.wait(TIMEOUT_SECONDS)
            expected = 0 if signum is signal.SIGTERM else -signum
            assert code == expected, (code, self._log.read_text()[-2000:])

    def resource_usage(self) -> Mapping[str, int]:
        """What the running process has open and running."""
        own = self._own_processes()
        return {
            "threads": sum(_count(f"/proc/{pid}/task") for pid in own),
            "descriptors": sum(_count(f"/proc/{pid}/fd") for pid in own),
            "processes": sum(1 for _ in descendants(self.pids[-1])),
            "staged mounts": sum(
                Path(f"/proc/{pid}/mountinfo").read_text().count(" - tmpfs accord ") for pid in own
            ),
            "cgroups": sum(1 for _ in self._cgroups()),
        }

    def _own_processes(self) -> list[int]:
        """Return the running process, its workers and their spawners, and remember them for later."""
        own, parents = [], [psutil.Process(self.pids[-1])]
        while parents:
            process = parents.pop()
            with suppress(psutil.NoSuchProcess):
                if process.name() != "bwrap":
                    parents += process.children()
                    own.append(process.pid)
        self._helper_pids.update(own)
        return own

    def resident_bytes(self) -> int:
        """Bytes of memory of the running process and its workers."""
        return sum(psutil.Process(pid).memory_info().rss for pid in self._own_processes())

    def leftovers(self) -> Counter[str]:
        """Count its resources by kind. Must be empty once it has exited."""
        counts: Counter[str] = Counter()
        counts["processes"] = sum(1 for _ in self._processes())
        counts["cgroups"] = sum(1 for _ in self._cgroups())
        counts["mounts"] = Path("/proc/self/mountinfo").read_text().count(str(self.data.parent))
        counts["temporary files"] = _count(self.scratch)
        counts["spooled files"] = sum(
            p.is_file() for p in (self.data / "executor/spool").rglob("*")
        )
        counts["files of its users"] = sum(1 for _ in self._files())
        for kind in ("shm", "sem", "msg"):
            head, *lines = Path(f"/proc/sysvipc/{kind}").read_text().splitlines()
            at = head.split().index("uid")
            counts["System V"] += sum(int(line.split()[at]) in self.uids for line in lines)
        for line in Path("/proc/key-users").read_text().splitlines():
            uid, _, rest = line.partition(":")
            counts["keys"] += int(uid) in self.uids and int(rest.split()[1].split("/")[0]) > 0
        return +counts

    def _processes(self) -> Iterator[int]:
        """Yield the processes of its sandbox uids; without root, only its own."""
        for entry in Path("/proc").iterdir():
            if entry.name.isdigit():
                uids = _uids(entry)
                own = int(entry.name) in {*self.pids, *self._helper_pids} or (
                    os.geteuid() == 0 and uids & {*self.uids}
                )
                if own:
                    yield int(entry.name)

    def _cgroups(self) -> Iterator[Path]:
        """Yield its cgroups, recognized by name."""
        namespace = Path("/proc/self/ns/pid").stat().st_ino
        own = tuple(f"accord-{namespace}-{pid}-" for pid in (*self.pids, *self._helper_pids))
        for above, directories, _ in os.walk("/sys/fs/cgroup"):  # tolerates concurrent changes
            yield from (Path(above, name) for name in directories if name.startswith(own))

    def _files(self) -> Iterator[Path]:
        for directory in ("/tmp", "/var/tmp", "/dev/shm", "/dev/mqueue"):
            for path in Path(directory).glob("*"):
                try:
                    uid = path.lstat().st_uid
                except FileNotFoundError:  # others come and go
                    continue
                if os.geteuid() == 0 and uid in self.uids:
                    yield path


def _uids(process: Path) -> set[int]:
    try:
        lines = (process / "status").read_text().splitlines()
    except OSError:  # it has ended meanwhile
        return set()
    words: list[Any] = next((line.split()[1:] for line in lines if line.startswith("Uid:")), [])
    return set(map(int, words))


def _count(directory: str | Path) -> int:
    return sum(1 for _ in Path(directory).iterdir())
