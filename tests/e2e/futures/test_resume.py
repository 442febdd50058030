"""Running a script again after an error, Ctrl-C or its death."""

from __future__ import annotations

import json
import signal

import httpx

from accord.client import Client
from tests.e2e.futures.conftest import Lab
from tests.support.command_line import accord
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

SWEEP = """
    import dataclasses, helper
    @dataclasses.dataclass
    class Result:
        value: float
    def f(n, options):
        print("computing", n)
        return Result(helper.invert(n))
    with Executor(cache="sweep", {options}) as executor:
        futures = [executor.submit(f, n, {{"a", "b", "c"}}) for n in {numbers}]
        values = [future.exception() or future.result() for future in futures]
    assert values[0] == Result(1.0)
"""


def test_only_missing_and_invalidated_calls_run_again(
    lab: Lab, server: RunningServer, client: Client
) -> None:
    def run(numbers: list[int], options: str = "", preface: str = "") -> tuple[list[int], str]:
        stdout, stderr = lab.run(preface + SWEEP.format(numbers=numbers, options=options))
        return sorted(int(line.split()[1]) for line in stdout.splitlines()), stderr

    lab.write({"helper.py": "def invert(n): return 1 / n"})
    assert run([1, 2, 2, 0]) == ([0, 1, 2, 2], "")

    (batch,) = client.batches(label="accord.cache:sweep")
    lines = map(json.loads, accord(server, "batch", "results", batch.id).stdout.splitlines())
    rows = sorted((line["call"][:4], line["result"] or line["error"]) for line in lines)
    assert rows[:2] == [
        ("f(0,", "ZeroDivisionError: division by zero"),
        ("f(1,", "Result(value=1.0)"),
    ]
    page = httpx.get(f"{server.url}/batches/{batch.id}").text
    assert "Result(value=0.5)" in page
    assert "ZeroDivisionError" in page

    lab.write({"helper.py": "def invert(n): return n and 1 / n"})
    assert run([1, 2, 2, 0, 3], "cache_ignores_edits=True") == ([0, 3], "")
    computed, stderr = run([1, 0, 3], preface="\n    # This moves every line.")
    assert computed == [1]
    assert "but helper.py changed since" in stderr


def test_call_runs_again_if_it_has_read_an_output_that_has_changed(lab: Lab) -> None:
    script = """
        import pathlib
        with Executor(cache="stages") as executor:
            executor.submit(pathlib.Path("x").write_text, {!r}).result()
            print(executor.submit(pathlib.Path("x").read_text).result())
    """
    assert [lab.run(script.format(text))[0] for text in "abb"] == ["a\n", "b\n", "b\n"]


WAITING = """
    import time
    def f(n):
        print("started", n)
        time.sleep(600)
    with Executor(name={name!r}, cache={name!r}) as executor:
        futures = [executor.submit(f, n) for n in range(2)]
        print("submitted", flush=True)
        futures[0].result()
"""


def test_next_run_attaches_to_running_calls_and_ctrl_c_cancels_them(
    lab: Lab, client: Client
) -> None:
    script = WAITING.format(name="attached")
    with lab.start(script) as first:
        (batch,) = poll_until(
            lambda: [b for b in client.batches(search="attached") if b.total == 2], 60
        )
        first.kill()
    with lab.start(script) as second:
        assert second.stdout is not None
        while "started" not in second.stdout.readline():  # of the first run's call
            assert second.poll() is None
        second.send_signal(signal.SIGINT)
        _, stderr = second.communicate()
    assert f"Cancelling batch {batch.id}." in stderr
    assert [b.id for b in client.batches(search="attached")] == [batch.id]
    assert client.wait_batch(batch.id, 60).counts == {"cancelled": 2}
