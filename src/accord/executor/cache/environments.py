"""Environments that tasks name: fetched and unpacked once on each machine, and shown to programs read-only.

The archive is a stranger's, so it is unpacked in a box, and copied from there to a folder of the executor.
"""

from __future__ import annotations

import itertools
import shutil
import tempfile
import threading
from collections import Counter, OrderedDict
from functools import partial
from pathlib import Path

from accord import logs
from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.ids import Digest
from accord.core.model.limits import MIB, Limits
from accord.core.model.spec import Environment
from accord.executor.cache.disk import SingleFlight
from accord.executor.cache.inputs import Inputs
from accord.executor.cache.precompiled import mount_of, save_files
from accord.executor.job_table import Job
from accord.executor.toolchains import environment
from accord.ports.clock import Clock
from accord.ports.sandbox import Command, Mount, Sandbox

_PLACE = "/env"
"""Where programs see it."""
_MOST_FILES = 200_000
_COMPILE = (
    "find . -name '*.pyc' | grep -q . || PATH=$PWD/.python/bin:$PATH "
    "python3 -IB -m compileall -qq -j 2 --invalidation-mode unchecked-hash ."
)
"""Programs cannot write there, so Python would compile the packages anew for each of them."""

_log = logs.get("executor.environments")


def variables(mount: Mount, path: str) -> dict[str, str]:
    """Return the variables by which programs find an environment. ``path`` is their usual PATH."""
    # Without the dot, a box without namespaces would take a folder below /tmp for one of its own.
    place = mount.target or f"/.{mount.source}"
    return {"PYTHONPATH": place, "PATH": f"{place}/.python/bin:{path}"}


class EnvironmentFolder:
    """The environments of this machine, for any thread. They have at most ``bound`` bytes together: what was
    used longest ago makes room.
    """

    def __init__(
        self, folder: Path, bound: int, sandbox: Sandbox, inputs: Inputs, clock: Clock
    ) -> None:
        self._folder = folder
        self._bound = bound
        self._sandbox = sandbox
        self._inputs = inputs
        self._calls = SingleFlight(clock)
        self._lock = threading.Lock()
        self._numbers = itertools.count()
        self._there: OrderedDict[Digest, tuple[Path, int]] = OrderedDict()
        """Folders with their sizes in bytes, the one that was used last at the end."""
        self._used: Counter[str] = Counter()
        """The number of boxes that show a folder."""
        # nobody knows what an earlier process had finished
        shutil.rmtree(folder, ignore_errors=True)

    def take(self, wanted: Environment, slot: int, job: Job) -> Mount:
        """Return the mount of an environment, which is fetched if need be. Give it back with ``release``.

        Raises Invalid where it cannot be unpacked, SandboxError, and what ``Inputs.chunks`` raises.
        """
        mount = mount_of(self._sandbox, self._folder, _PLACE)
        if mount is None:
            raise SandboxError(
                "This executor cannot show environments, because it cannot mount. Run it as an "
                "ordinary user, or see 'accord doctor'."
            )
        digest = wanted.archive.digest
        while (found := self._taken(digest)) is None:
            with self._calls.join(digest, job.stop) as call:
                if call.first:
                    if digest not in self._there:
                        self._fetch(wanted, slot, job)
                    call.done = True
        return Mount(source=found, target=mount.target)

    def release(self, mount: Mount) -> None:
        """Say that a box does not show it any more."""
        with self._lock:
            self._used[mount.source] -= 1

    def _taken(self, digest: Digest) -> str | None:
        with self._lock:
            if digest not in self._there:
                return None
            self._there.move_to_end(digest)
            path = str(self._there[digest][0])
            self._used[path] += 1
            return path

    def _fetch(self, wanted: Environment, slot: int, job: Job) -> None:
        _log.info(
            "An environment is fetched",
            extra={"action": "environment_fetched", "environment": wanted.name},
        )
        # Boxes that wait for work may still show a folder that was removed, so no path comes twice.
        place = self._folder / f"{wanted.archive.digest}-{next(self._numbers)}"
        try:
            size = self._unpack(wanted, place, slot, job)
        except BaseException:
            shutil.rmtree(place, ignore_errors=True)
            raise
        with self._lock:
            self._there[wanted.archive.digest] = (place, size)
            self._make_room(wanted.archive.digest)

    def _unpack(self, wanted: Environment, place: Path, slot: int, job: Job) -> int:
        # no more than a task may ask for, since the Python that compiles may be a stranger's program
        limits = Limits(
            wall=300.0, cpu=300.0, memory=1024 * MIB, file=self._bound, disk=self._bound
        )
        said = bytearray()
        self._folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryFile(buffering=0, dir=self._folder) as archive:
            for piece in self._inputs.chunks(wanted.archive, job):
                archive.write(piece)
            archive.seek(0)
            command = partial(Command, env=environment(), limits=limits)
            unpack = command(argv=("tar", "xz"), stdin=archive.fileno())
            box = self._sandbox.open(slot, self._bound)
            try:
                ran = box.run(unpack, said.extend, said.extend, job.stop)
                if ran.exit_code != 0:
                    why = said[-500:].decode(errors="replace").strip() or f"limit {ran.limit}"
                    raise Invalid(
                        f"The environment {wanted.name} cannot be unpacked: {why}",
                        field="environment",
                    )
                # what it cannot compile is only imported more slowly
                box.run(command(argv=("bash", "-c", _COMPILE)), said.extend, said.extend, job.stop)
                return save_files(box, place, _MOST_FILES, self._bound)
            finally:
                box.close()

    def _make_room(self, but: Digest) -> None:
        """Remove those that no box shows, until the others fit."""
        total = sum(size for _, size in self._there.values())
        for digest, (place, size) in list(self._there.items()):
            if total <= self._bound:
                return
            if digest != but and not self._used[str(place)]:
                del self._there[digest]
                total -= size
                shutil.rmtree(place, ignore_errors=True)
