"""Compares the CPU time of tasks with a warm installed toolchain and with the host's.

It needs an idle machine. Install the host's versions first, so that only the delivery differs:

    accord language install cpp@12 java@17 python@3.11
    python -m benchmarks.toolchains cpp@12 java@17 python@3.11
"""

from __future__ import annotations

import itertools
import statistics
import sys
import time

from accord.client import Client
from accord.core.model.languages import get_preset
from benchmarks.server import read_machine_cpu_seconds, start_server

ROUNDS = 3
_program_numbers = itertools.count(1)


def measure(client: Client, language: str, count: int, *, distinct: bool) -> float:
    """Return the machine's CPU seconds per task. With ``distinct``, each task has to be compiled."""
    preset = get_preset(language)
    sample = preset.sample.replace("<iostream>", "<bits/stdc++.h>")  # it is precompiled
    cpu_before = read_machine_cpu_seconds()
    for _ in range(count):
        source = sample + "\n" * next(_program_numbers) if distinct else sample
        task = client.run(source, language=language, stdin=preset.sample_input)
        assert task.stdout == preset.sample_output, task
        assert bool(task.raw["toolchain"]["digest"]) != language.endswith("@host")
    return (read_machine_cpu_seconds() - cpu_before) / count


def wait_until_idle() -> None:
    """Wait for the libraries that the executor builds in the background."""
    before = 0.0
    while (now := read_machine_cpu_seconds()) - before > 0.2:
        before = now
        time.sleep(1)


def compare(client: Client, installed: str, count: int, *, distinct: bool) -> None:
    languages = (f"{get_preset(installed).name}@host", installed)
    for language in languages:
        measure(client, language, 3, distinct=distinct)
    wait_until_idle()

    def measure_warm(language: str) -> float:
        measure(client, language, 2, distinct=False)  # another toolchain needs a new sandbox
        return measure(client, language, count, distinct=distinct)

    rounds = [[measure_warm(language) for language in languages] for _ in range(ROUNDS)]
    host, own = (statistics.median(column) for column in zip(*rounds, strict=True))
    kind = "new programs" if distinct else "one program"
    print(f"{installed}, {kind}: {own * 1000:.1f} ms, host {host * 1000:.1f} ms, {own / host:.2f}x")


def main() -> None:
    with start_server("--slots", "1") as url, Client(url) as client:
        for installed in sys.argv[1:]:
            preset = get_preset(installed)
            if preset.compile:
                compare(client, installed, 3, distinct=True)
            compare(client, installed, 15 if preset.run[0] == "java" else 50, distinct=False)


if __name__ == "__main__":
    main()
