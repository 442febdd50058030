"""Right programs that are judged by hidden tests, while other things break."""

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
PORTION, THREADS = 50, 2
"""Programs of a batch, and batches at once."""
PATIENCE = 600.0
"""Seconds within which a batch is judged, whatever breaks."""
POINTS = 10
"""Points of a right program."""
_CHECKER = 'read sum < "$1"; read a b < "$2"; ((a + b == sum))'
_LIMITS = {"cpu": 2, "wall": 10}
_NUMBERS = (5, 70, 800)
_PROBLEMS: dict[str, tuple[str, dict[str, Any]]] = {
    "double": ("read n; echo $((2 * n))", {"expected": "tokens"}),
    "parts": (
        "read n; echo $((n - 1)) 1",
        {"expected": {"type": "program", "language": "bash", "source": _CHECKER}},
    ),
}
"""The problems by name: a right program, and how outputs are judged."""


class Programs:
    """Submits so many right programs to problems with hidden tests. Each must get all points."""

    def __init__(self, url: str, number: int, clock: Clock = SystemClock()) -> None:
        self.right = 0
        """Programs that got all points."""
        self.violations: list[str] = []
        self._number = number
        self._clock = clock
        self._client = Client(url, timeout=10)
        self._stop = threading.Event()
        self._lock = threading.Lock()
        self._threads = [
            threading.Thread(target=self._judge, args=(n,), name="programs", daemon=True)
            for n in range(min(THREADS, number))
        ]

    def __enter__(self) -> Programs:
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
        """True if nothing more is judged."""
        return not any(thread.is_alive() for thread in self._threads)

    def _judge(self, thread: int) -> None:
        names = itertools.cycle(_PROBLEMS)
        for begin in range(thread * PORTION, self._number, THREADS * PORTION):
            numbers = range(begin, min(begin + PORTION, self._number))
            found = self._judged(next(names), numbers)
            if self._stop.is_set():
                return
            wrong = violations(numbers, found)
            with self._lock:
                self.violations += wrong
                self.right += len(numbers) - len(wrong)

    def _judged(self, name: str, numbers: range) -> Collection[Mapping[str, Any]]:
        """Return the results of programs that differ by a comment; none if there are none in time."""
        source, judge = _PROBLEMS[name]
        cases = [{"stdin": f"{n}\n", "expected": f"{2 * n}\n"} for n in _NUMBERS]
        problem = {"groups": [{"points": POINTS, "cases": cases}], "limits": _LIMITS, **judge}
        programs = [{"language": "bash", "source": f"{source}  # {n}\n"} for n in numbers]
        deadline = self._clock.monotonic() + PATIENCE

        def answer(ask: Callable[[], T | None]) -> T | None:
            """Ask until there is a true answer, as a careful client does."""
            while not self._stop.is_set() and self._clock.monotonic() < deadline:
                with contextlib.suppress(AccordClientError):
                    if found := ask():
                        return found
                self._stop.wait(0.5)
            return None

        key = f"programs-{numbers.start}"
        client = self._client
        if numbers.start < THREADS * PORTION * len(_PROBLEMS):
            answer(lambda: client.put_problem(name, problem))
        batch = answer(lambda: client.submit_all_to(name, programs, key=key))
        if batch is None:
            return ()
        id_ = batch.id
        answer(lambda: client.batch(id_, wait=5).done)
        return answer(lambda: [*client.batch_results(id_)]) or ()


def violations(numbers: Collection[int], results: Collection[Mapping[str, Any]]) -> list[str]:
    """Return what is wrong with the results of so many right programs, in words.

    >>> right = {"id": "A", "status": "success", "score": 10.0}
    >>> violations(range(2), [right, {**right, "id": "B", "status": "run_failed", "score": 0.0}])
    ['judged wrongly: the right program B ended as run_failed, with score 0.0']
    >>> violations(range(2), [right])
    ['lost: 1 of 2 programs were judged']
    """
    found = [
        f"judged wrongly: the right program {one['id']} ended as {one['status']}, with score {one['score']}"
        for one in results
        if one["status"] != "success" or one["score"] != POINTS
    ]
    ids = {one["id"] for one in results}
    if len(ids) != len(numbers):
        found.append(f"lost: {len(ids)} of {len(numbers)} programs were judged")
    return found
