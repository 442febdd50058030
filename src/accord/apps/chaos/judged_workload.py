"""A workload of correct programs that are judged against hidden test cases during faults."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Callable, Collection, Mapping
from typing import Any, TypeVar

from accord.client import AccordClientError, Client
from accord.clock import SystemClock
from accord.ports.clock import Clock

T = TypeVar("T")
BATCH_SIZE, CONCURRENT_BATCHES = 50, 2
BATCH_TIMEOUT_SECONDS = 600.0
"""A batch must finish within this time under any fault."""
FULL_POINTS = 10
_CHECKER = 'read sum < "$1"; read a b < "$2"; ((a + b == sum))'
_LIMITS = {"cpu": 2, "wall": 10}
_CASE_INPUTS = (5, 70, 800)
_PROBLEMS: dict[str, tuple[str, dict[str, Any]]] = {
    "double": ("read n; echo $((2 * n))", {"expected": "tokens"}),
    "parts": (
        "read n; echo $((n - 1)) 1",
        {"expected": {"type": "program", "language": "bash", "source": _CHECKER}},
    ),
}
"""For each problem name: a correct program, and how its output is checked."""


class JudgedWorkload:
    """Submits ``count`` correct programs to problems. Each must get full points."""

    def __init__(self, url: str, count: int, clock: Clock = SystemClock()) -> None:
        self.passed = 0
        """The number of programs that got full points."""
        self.violations: list[str] = []
        self._count = count
        self._clock = clock
        self._client = Client(url, timeout=10)
        self._stop = threading.Event()
        self._lock = threading.Lock()
        self._threads = [
            threading.Thread(target=self._run_batches, args=(n,), name="programs", daemon=True)
            for n in range(min(CONCURRENT_BATCHES, count))
        ]

    def __enter__(self) -> JudgedWorkload:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()
        self._client.close()

    @property
    def done(self) -> bool:
        """True once all submitting threads have finished."""
        return not any(thread.is_alive() for thread in self._threads)

    def _run_batches(self, thread_index: int) -> None:
        problem_names = itertools.cycle(_PROBLEMS)
        for start in range(thread_index * BATCH_SIZE, self._count, CONCURRENT_BATCHES * BATCH_SIZE):
            program_numbers = range(start, min(start + BATCH_SIZE, self._count))
            results = self._run_batch(next(problem_names), program_numbers)
            if self._stop.is_set():
                return
            messages = find_violations(program_numbers, results)
            with self._lock:
                self.violations += messages
                self.passed += len(program_numbers) - len(messages)

    def _run_batch(
        self, problem_name: str, program_numbers: range
    ) -> Collection[Mapping[str, Any]]:
        """Submit programs that differ only in a comment. Return their results, or none on timeout."""
        source, check_fields = _PROBLEMS[problem_name]
        cases = [{"stdin": f"{n}\n", "expected": f"{2 * n}\n"} for n in _CASE_INPUTS]
        problem = {
            "groups": [{"points": FULL_POINTS, "cases": cases}],
            "limits": _LIMITS,
            **check_fields,
        }
        programs = [{"language": "bash", "source": f"{source}  # {n}\n"} for n in program_numbers]
        deadline = self._clock.monotonic() + BATCH_TIMEOUT_SECONDS

        def retry(call: Callable[[], T | None]) -> T | None:
            """Retry until the call returns a truthy value. Return None on timeout or stop."""
            while not self._stop.is_set() and self._clock.monotonic() < deadline:
                with contextlib.suppress(AccordClientError):
                    if result := call():
                        return result
                self._stop.wait(0.5)
            return None

        key = f"programs-{program_numbers.start}"
        client = self._client
        if program_numbers.start < CONCURRENT_BATCHES * BATCH_SIZE * len(_PROBLEMS):
            retry(lambda: client.put_problem(problem_name, problem))
        batch = retry(lambda: client.submit_all_to(problem_name, programs, key=key))
        if batch is None:
            return ()
        batch_id = batch.id
        retry(lambda: client.batch(batch_id, wait=5).done)
        return retry(lambda: [*client.batch_results(batch_id)]) or ()


def find_violations(
    program_numbers: Collection[int], results: Collection[Mapping[str, Any]]
) -> list[str]:
    """Return a description of each wrong or missing result.

    >>> right = {"id": "A", "status": "success", "score": 10.0}
    >>> find_violations(range(2), [right, {**right, "id": "B", "status": "run_failed", "score": 0.0}])
    ['wrong verdict: the correct program B ended as run_failed, with score 0.0']
    >>> find_violations(range(2), [right])
    ['lost: 1 of 2 programs were judged']
    """
    messages = [
        f"wrong verdict: the correct program {result['id']} ended as {result['status']}, "
        f"with score {result['score']}"
        for result in results
        if result["status"] != "success" or result["score"] != FULL_POINTS
    ]
    ids = {result["id"] for result in results}
    if len(ids) != len(program_numbers):
        messages.append(f"lost: {len(ids)} of {len(program_numbers)} programs were judged")
    return messages
