"""What a sandbox on a cached image costs, compared with one on the host's files.

Each opens a sandbox, runs the same static busybox and closes it. They alternate, so that machine drift
affects all of them. CPU time is that of this process and of the sandbox's cgroup while the command runs,
so it covers only reused sandboxes. Needs the Debian package busybox-static.
"""

from __future__ import annotations

import shutil
import statistics
import tempfile
import threading
import time
from contextlib import closing
from pathlib import Path

from accord.clock import SystemClock
from accord.config import SandboxSettings
from accord.core.model.limits import MIB, Limits
from accord.ports.sandbox import Command, ImageRoot
from accord.sandbox.linux import LinuxSandboxProvider

ROUNDS = 3
RUNS = {"new": 50, "reused": 1000}
LAYER_COUNTS = (1, 20)
BUSYBOX = "/bin/busybox"
COMMAND = Command(argv=(BUSYBOX, "echo", "1"), env={}, limits=Limits(), is_last=True)


def create_image(directory: Path, layer_count: int) -> ImageRoot:
    """Return an image with busybox in its lowest layer, where it takes longest to find."""
    layers = tuple(f"{layer_count}-{number}" for number in range(layer_count))
    for name in layers:
        (directory / name / "bin").mkdir(parents=True)
    shutil.copy(BUSYBOX, directory / layers[0] / "bin")
    return ImageRoot(directory=str(directory), layers=layers)


def time_task(
    provider: LinuxSandboxProvider, slot: int, user: str, image: ImageRoot | None
) -> tuple[float, float]:
    """Return the elapsed and the CPU seconds."""
    output: list[bytes] = []
    start, cpu_start = time.perf_counter(), time.process_time()
    sandbox = provider.open(slot, 256 * MIB, user=user, image=image)
    result = sandbox.run(COMMAND, output.append, output.append, threading.Event())
    sandbox.close()
    assert output == [b"1\n"], output
    return time.perf_counter() - start, time.process_time() - cpu_start + result.cpu_time


def measure_round(
    provider: LinuxSandboxProvider, kind: str, roots: list[ImageRoot | None]
) -> list[list[float]]:
    """Return the median elapsed and CPU seconds for each root. Only a user's sandboxes are reused."""
    user = "ann" if kind == "reused" else ""
    runs = [
        [time_task(provider, slot, user, root) for slot, root in enumerate(roots)]
        for _ in range(RUNS[kind])
    ]
    return [
        [statistics.median(seconds) for seconds in zip(*of_root, strict=True)]
        for of_root in zip(*runs, strict=True)
    ]


def main() -> None:
    provider = LinuxSandboxProvider(SandboxSettings(), SystemClock())
    with tempfile.TemporaryDirectory() as name, closing(provider):
        Path(name).chmod(0o755)
        images = {f"{count} layers": create_image(Path(name), count) for count in LAYER_COUNTS}
        others = {"no image again (control)": None, **images}
        roots = [None, *others.values()]
        print(provider.isolation().level)
        for kind in RUNS:
            rounds = [measure_round(provider, kind, roots) for _ in range(ROUNDS)]
            for column, clock in enumerate(
                ("elapsed", "CPU") if kind == "reused" else ("elapsed",)
            ):
                base = statistics.median(r[0][column] for r in rounds)
                print(f"{kind}, {clock}, no image: {1000 * base:.2f} ms")
                for index, label in enumerate(others, 1):
                    ratio = statistics.median(r[index][column] / r[0][column] for r in rounds)
                    print(f"{kind}, {clock}, {label}: {ratio:.2f} times that")


if __name__ == "__main__":
    main()
