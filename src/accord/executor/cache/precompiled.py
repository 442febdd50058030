"""What a compiler does the same for each program, such as its standard library: done once on each machine.

Each box shows the folder of these libraries, read-only. Without one, a compiler only takes longer.
"""

from __future__ import annotations

import functools
import hashlib
import importlib.resources
import itertools
import os
import re
import shutil
import threading
from collections import Counter
from pathlib import Path

import msgspec

from accord import logs
from accord.core.model.errors import SandboxError
from accord.core.model.languages import AIDS, Preset, Words
from accord.core.model.limits import MIB, Limits
from accord.core.scheduling.executor import MOST_SLOTS
from accord.executor.cache.disk import SingleFlight
from accord.executor.toolchains import Toolchain, environment
from accord.ports.clock import Clock
from accord.ports.sandbox import Box, Command, Kept, Mount, Sandbox
from accord.sandbox import guest
from accord.sandbox.guest.unzip import can_run

SHOWN = "/libraries"
"""Where programs see them, in boxes that can show a folder at another place. Below /tmp, where the folder may
lie, a box could not be emptied and used again."""
HEADERS = "headers"
"""The file that lists the headers and the compiler of a library. It is made again when one has changed."""
_MOST_FILES = 20_000
_MOST_BYTES = 1024 * MIB
_MOST_LIBRARIES = 8
"""What was used longest ago makes room, but for one that programs only save time with no sooner than after
``_KEPT`` seconds: else a user who asks for one after the other keeps a processor busy."""
_KEPT = 3600.0
_LIMITS = Limits(
    wall=600.0,
    cpu=1200.0,
    memory=2048 * MIB,
    processes=256,
    file=256 * MIB,
    disk=_MOST_BYTES,
    open_files=1024,
)
_SLOT = 2 * MOST_SLOTS
"""That of no program and no judge."""
_CHANGED = 1_000_000_000
"""The time of the last change that all files get. Java's archive knows that of its jar file."""

_log = logs.get("executor.libraries")


class Libraries:
    """The libraries of this machine, in a folder of the executor's. Safe from any thread."""

    def __init__(self, folder: Path, sandbox: Sandbox, clock: Clock) -> None:
        self._folder = folder
        self._sandbox = sandbox
        self._clock = clock
        self._calls = SingleFlight(clock)
        self._making = threading.Lock()
        self._wanted: Counter[str] = Counter()
        self._failed: set[str] = set()

    @functools.cached_property
    def mounts(self) -> tuple[Mount, ...]:
        """What each box shows of them; nothing where programs could not read it."""
        mount = mount_of(self._sandbox, self._folder, SHOWN)
        if mount is None:
            return ()
        self._folder.mkdir(parents=True, exist_ok=True)
        self._folder.chmod(0o755)
        return (mount,)

    def of(
        self,
        preset: Preset,
        command: Words,
        toolchain: Toolchain,
        version: str,
        stop: threading.Event,
    ) -> str | None:
        """Return the folder of the library as a compile step sees it; None if there is none, or none yet.
        Raises Stopped.
        """
        library = preset.library
        text = command if isinstance(command, str) else " ".join(command)
        if library is None or not re.search(library.command, text) or not self.mounts:
            return None
        matches = re.findall(library.flags, text) if library.flags else []
        flags = sorted({flag[:2]: flag for flag in matches}.values())
        seen = msgspec.json.encode(
            (version, toolchain, library, flags, preset.aid and aid(preset.aid))
        )
        place = self._folder / hashlib.sha256(seen).hexdigest()
        if place.name not in self._failed and not _is_current(place):
            self._wanted[place.name] += 1

            def make() -> None:
                with self._calls.join(place.name, stop) as call:
                    if call.first:
                        with self._making:
                            if not _is_current(place) and (library.waits or not self._is_full()):
                                self._make(place, preset, flags, toolchain, stop)
                        self._wanted.pop(place.name, None)
                        call.done = True

            if library.waits:
                make()
            elif self._wanted[place.name] == 2:  # a single program is not worth the effort
                stop = threading.Event()
                threading.Thread(target=make, name="library", daemon=True).start()
        if not _is_current(place) or not any(place.iterdir()):
            return None
        os.utime(place, (self._clock.now(),) * 2)
        (mount,) = self.mounts
        return f"{mount.target or mount.source}/{place.name}"

    def _is_full(self) -> bool:
        """Return whether there are as many as may be, and all are in use."""
        used = [path.stat().st_mtime for path in self._folder.iterdir()]
        return len(used) >= _MOST_LIBRARIES and min(used) > self._clock.now() - _KEPT

    def _make(
        self,
        place: Path,
        preset: Preset,
        flags: list[str],
        toolchain: Toolchain,
        stop: threading.Event,
    ) -> None:
        _log.info("A library is compiled", extra={"action": "library_made", "library": place.name})
        said = bytearray()
        env = environment(toolchain.env, {"HOME": "/tmp"})  # noqa: S108 - of the box
        script = preset.library.make if preset.library else ""
        command = Command(argv=("bash", "-c", script, "make", *flags), env=env, limits=_LIMITS)
        half = place.with_suffix(".new")
        for left in (half, place):
            shutil.rmtree(left, ignore_errors=True)
        try:
            box = self._sandbox.open(_SLOT, _LIMITS.disk, toolchain.mounts)
            try:
                if preset.aid:
                    box.write(f"{AIDS}/{preset.aid}", [aid(preset.aid)])
                ran = box.run(command, said.extend, said.extend, stop)
                if ran.exit_code == 0:
                    save_files(box, half, _MOST_FILES, _MOST_BYTES)
                    _finish(half)
                    half.rename(place)
                    self._make_room()
                    return
            finally:
                box.close()
        except (OSError, SandboxError) as error:
            said.extend(str(error).encode())
        if not stop.is_set():  # else the next one makes it
            self._failed.add(place.name)
            why = said[-1000:].decode(errors="replace")
            _log.warning(
                "A library cannot be compiled ahead, so each program does it",
                extra={"action": "library_failed", "why": why},
            )

    def _make_room(self) -> None:
        found = sorted(self._folder.iterdir(), key=lambda path: path.stat().st_mtime)
        for path in found[:-_MOST_LIBRARIES]:
            shutil.rmtree(path, ignore_errors=True)


def mount_of(sandbox: Sandbox, folder: Path, place: str) -> Mount | None:
    """Return the mount that shows a folder of the executor at ``place``, or at its own path in boxes without
    namespaces. None if programs could not read it there, because only root may.
    """
    if sandbox.isolation().level not in ("none", "landlock"):
        return Mount(source=str(folder), target=place)
    return None if os.geteuid() == 0 else Mount(source=str(folder))


@functools.cache
def aid(name: str) -> bytes:
    """Return a file of Accord that a compile step needs."""
    return importlib.resources.files(guest).joinpath("language_support", name).read_bytes()


def _is_current(place: Path) -> bool:
    """Return whether a library is there, and made from the headers as they are now."""
    if not place.exists():
        return False
    try:
        lines = (place / HEADERS).read_text().splitlines()
    except FileNotFoundError:
        return place.exists()
    return all(line == _described(line.partition(" ")[0]) for line in lines)


def _finish(folder: Path) -> None:
    headers = folder / HEADERS
    if headers.exists():
        headers.write_text("\n".join(map(_described, headers.read_text().split())))
    for path in folder.rglob("*"):
        os.utime(path, (_CHANGED, _CHANGED))


def _described(path: str) -> str:
    """Return the path of a file with its size and the time of its last change."""
    try:
        about = os.stat(path)  # noqa: PTH116 - hundreds before each compile step, and pathlib is slower
    except OSError:
        return f"{path} none"
    return f"{path} {about.st_size} {about.st_mtime_ns}"


def save_files(box: Box, folder: Path, most_files: int, most_bytes: int) -> int:
    """Write all files of a box to a folder that programs of any uid can read, whatever our umask is. Return
    their size in bytes. Raises OSError.
    """
    folder.mkdir(parents=True)
    total = 0
    for item in box.collect(("**",), most_files, most_bytes):
        if not isinstance(item, Kept):
            raise OSError(f"{item} cannot be kept")
        target = folder / item.path
        target.parent.mkdir(parents=True, exist_ok=True)
        with target.open("wb") as file:
            first = next(item.chunks, b"")
            file.writelines(itertools.chain([first], item.chunks))
            total += file.tell()
        target.chmod(0o755 if can_run(first) else 0o644)
    for path in (folder, *filter(Path.is_dir, folder.rglob("*"))):
        path.chmod(0o755)
    return total
