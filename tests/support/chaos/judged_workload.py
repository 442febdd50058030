"""A workload of right and wrong programs. Each must get its known verdict, whatever fails meanwhile."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from accord.client import AccordClientError, Client, Task
from accord.ports.clock import Clock
from accord.system.clock import SystemClock, poll_until

TASKS_IN_FLIGHT = 6
TASK_TIMEOUT_SECONDS = 240.0
"""A task must be accepted and finish within this time under any fault."""
_CASES = [{"stdin": f"{n}\n", "expected": f"{2 * n}\n"} for n in (5, 70, 800)]
_CHECKER = {
    "type": "program",
    "language": "bash",
    "source": 'read n < "$1"; read a b < "$2"; ((a + b == 2 * n)) || { echo wrong sum; exit 1; }',
}
_PROBLEM_NAME = "parts"
_PROBLEM = {"groups": [{"points": 10, "cases": _CASES}], "expected": _CHECKER}
_INTERACTOR = {"language": "bash", "source": "echo 21; read n; exit $((n == 42 ? 42 : 43))"}
_C_DOUBLE = '#include <stdio.h>\nint main() { int n; scanf("%d", &n); printf("%d\\n", 2 * n); }'
_BASH_DOUBLE = "read n; echo $((2 * n))"


class KnownProgram(msgspec.Struct, frozen=True):
    """A program and its right verdict. ``fields`` are further task fields."""

    verdict: str
    language: str
    source: str
    fields: Mapping[str, Any] = {}
    is_submission: bool = False
    """True if it is submitted to a problem with hidden test cases."""


PROGRAMS = (
    KnownProgram("ok", "bash", "read n; echo $n $n", is_submission=True),
    KnownProgram("ok", "bash", _BASH_DOUBLE, _CASES[0]),
    KnownProgram("wrong_answer", "bash", "read n; echo $n", _CASES[0]),
    KnownProgram("ok", "bash", "echo 4 6", {"stdin": "5", "expected": _CHECKER}),
    KnownProgram("wrong_answer", "bash", "echo 4 7", {"stdin": "5", "expected": _CHECKER}),
    KnownProgram("runtime_error", "bash", "exit 3"),
    KnownProgram("output_limit", "bash", "yes", {"limits": {"output": 1024}}),
    KnownProgram("ok", "c", _C_DOUBLE, {"cases": _CASES}),
    KnownProgram("compile_error", "c", "int main() { return x; }"),
    KnownProgram("ok", "bash", _BASH_DOUBLE, {"interactor": _INTERACTOR}),
    KnownProgram("wrong_answer", "bash", "read n; echo $n", {"interactor": _INTERACTOR}),
    KnownProgram("ok", "python", "print(2 * int(input()))", {"cases": _CASES}),
    KnownProgram("ok", "bash", "sleep 0.2; sleep 0.2", {"limits": {"wall": 2}}),
    KnownProgram("time_limit", "bash", "sleep 60", {"limits": {"wall": 0.2}}),
    KnownProgram("runtime_error", "python", "1 / 0"),
)
SELF_KILLER = KnownProgram("runtime_error", "bash", "kill -9 $$")
"""It looks like a victim of the machine, and must still get its verdict. It is slow, so it runs only once."""


class JudgedWorkload:
    """Submits the programs in turn until ``finish``. Those in a language that no executor has are skipped."""

    def __init__(self, url: str, scene: str, clock: Clock = SystemClock()) -> None:
        self._scene = scene
        self._clock = clock
        self._client = Client(url, timeout=10)
        self._stop, self._abort = threading.Event(), threading.Event()
        self._numbers = itertools.count()
        self._programs: Sequence[KnownProgram] = ()
        self._submitted: dict[str, KnownProgram] = {}
        """By task ID."""
        self._replica_counts: list[int] = []
        self._timeouts: list[str] = []
        self._threads = [
            threading.Thread(target=self._submit_loop, name="programs", daemon=True)
            for _ in range(TASKS_IN_FLIGHT)
        ]

    def __enter__(self) -> JudgedWorkload:
        languages = self._retry(self._client.languages, "an executor offers a language")
        self._programs = [program for program in PROGRAMS if program.language in languages]
        self._retry(
            lambda: self._client.put_problem(_PROBLEM_NAME, _PROBLEM), "the problem is stored"
        )
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        self._stop.set()
        self._abort.set()
        if error is None:  # otherwise a request may hang until the cluster stops
            self._client.close()

    def wait_for(self, count: int) -> None:
        """Wait until ``count`` programs have been judged. Raises TimeoutError."""
        poll_until(
            lambda: len(self._replica_counts) >= count or self._timeouts,
            TASK_TIMEOUT_SECONDS + count,
            f"{count} programs are judged",
            self._clock,
        )

    def finish(self) -> tuple[list[int], list[str]]:
        """Wait for the tasks in flight. Return each task's number of replicas, and the violations.

        Raises TimeoutError.
        """
        self._stop.set()
        for thread in self._threads:
            thread.join()
        label = f"judged:{self._scene}"
        tasks = self._retry(lambda: [*self._client.list(label=label)], "the tasks are listed")
        return self._replica_counts, [*self._timeouts, *find_violations(self._submitted, tasks)]

    def _submit_loop(self) -> None:
        try:
            while not self._stop.is_set():
                self._judge(next(self._numbers))
        except TimeoutError as error:
            self._timeouts.append(f"stuck: {error}")

    def _judge(self, number: int) -> None:
        program = self._programs[number % len(self._programs)] if number else SELF_KILLER
        key = f"{self._scene}-program-{number}"
        comment = "//" if program.language == "c" else "#"
        source = f"{program.source}\n{comment} {key}\n"
        options: dict[str, Any] = {
            "language": program.language,
            "labels": {"judged": self._scene},
            "key": key,
        }
        submit = (
            partial(self._client.submit_to, _PROBLEM_NAME)
            if program.is_submission
            else self._client.submit
        )
        task = self._retry(
            lambda: submit(source, **options, **program.fields), f"{key} is accepted"
        )
        self._submitted[task.id] = program

        def get_replicas() -> Any:
            latest = self._client.get(task.id, wait=5)
            return latest.done and latest.raw["replicas"]

        self._replica_counts.append(len(self._retry(get_replicas, f"{task.id} finishes")))

    def _retry[T](self, call: Callable[[], T], description: str) -> T:
        """Return the first truthy result. Raises TimeoutError."""

        def attempt() -> T | None:
            if self._abort.is_set():
                raise TimeoutError(description)
            with contextlib.suppress(AccordClientError):
                return call()
            return None

        return poll_until(attempt, TASK_TIMEOUT_SECONDS, description, self._clock)


def find_violations(submitted: Mapping[str, KnownProgram], tasks: Sequence[Task]) -> list[str]:
    """Compare the acknowledged programs, by task ID, with the tasks that the server has.

    >>> find_violations({"A": PROGRAMS[0]}, [Task(id="A", status="run_failed", verdict="time_limit")])
    ['wrong verdict: A ended as run_failed with the verdict time_limit, not ok']
    >>> find_violations({"A": PROGRAMS[0]}, [Task(id="B", status="success", verdict="ok")])
    ['lost: A was acknowledged and is not there', 'added twice: nobody was told of B']
    """
    listed = {task.id for task in tasks}
    messages = [
        f"lost: {id_} was acknowledged and is not there" for id_ in submitted.keys() - listed
    ]
    for task in tasks:
        if task.id not in submitted:
            messages.append(f"added twice: nobody was told of {task.id}")
        elif task.verdict != (right := submitted[task.id].verdict):
            messages.append(
                f"wrong verdict: {task.id} ended as {task.status} with the verdict {task.verdict}, "
                f"not {right}"
            )
    return messages
