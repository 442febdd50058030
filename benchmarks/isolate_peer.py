"""Jobs that compare Accord with ioi/isolate, the sandbox of CMS and Judge0. They need root.

isolate does less here: it keeps one box for all test cases of a program, uses no cgroups, and stores nothing.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path

from accord.client import Client
from benchmarks.jobs import C_SOURCE, Job, judge_batch, make_cases, make_sources

_RUN_OPTIONS = (
    "--silent",
    "--processes=128",
    "--time=30",
    "--wall-time=60",
    "--env=PATH=/usr/bin:/bin",
)


@contextmanager
def open_box(isolate: Path) -> Iterator[Path]:
    directory = subprocess.check_output([isolate, "--init"], text=True).strip()
    try:
        yield Path(directory, "box")
    finally:
        subprocess.run([isolate, "--cleanup"], check=True)


def run_in_box(isolate: Path, *argv: str, stdin: str = "") -> str:
    return subprocess.check_output(
        [isolate, *_RUN_OPTIONS, "--run", "--", *argv], input=stdin, text=True
    )


@cache
def compile_in_isolate(isolate: Path, source: str) -> bytes:
    with open_box(isolate) as box:
        (box / "main.c").write_text(source)
        run_in_box(isolate, "/usr/bin/gcc", "-O2", "main.c", "-o", "main")
        return (box / "main").read_bytes()


def judge_in_isolate(isolate: Path, sources: list[str]) -> None:
    cases = make_cases()
    for source in sources:
        program = compile_in_isolate(isolate, source)
        with open_box(isolate) as box:
            (box / "main").write_bytes(program)
            (box / "main").chmod(0o755)
            for case in cases:
                assert run_in_box(isolate, "./main", stdin=case["stdin"]) == case["expected"]


def judge_compiled_program(url: str, count: int) -> None:
    tasks = count * [{"language": "c", "source": C_SOURCE, "cases": make_cases()}]
    with Client(url) as client:
        batch = client.wait_batch(client.create_batch(tasks=tasks).id, timeout=600)
    assert batch.counts["success"] == count, batch


def echo_one_at_a_time(url: str, count: int) -> None:
    with Client(url) as client:
        for _ in range(count):
            assert client.run(execute=["/bin/echo", "1"]).stdout == "1\n"


def echo_in_isolate(isolate: Path, count: int) -> None:
    for _ in range(count):
        with open_box(isolate):
            assert run_in_box(isolate, "/bin/echo", "1") == "1\n"


def make_isolate_jobs(isolate: Path) -> list[Job]:
    """Return the jobs for the path of an installed ``isolate``, whose box 0 must be free."""
    return [
        Job(
            "judge a compiled C program on 10 test cases",
            30,
            judge_compiled_program,
            "isolate",
            lambda count: judge_in_isolate(isolate, count * [C_SOURCE]),
        ),
        Job(
            "compile and judge a C program on 10 test cases",
            10,
            partial(judge_batch, "c"),
            "isolate",
            lambda count: judge_in_isolate(isolate, make_sources("c", count)),
        ),
        Job(
            "an echo task on its own",
            100,
            echo_one_at_a_time,
            "isolate",
            partial(echo_in_isolate, isolate),
        ),
    ]
