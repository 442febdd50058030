"""A training job whose model gives scripted replies, so that every reward is known in advance."""

from __future__ import annotations

import itertools
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from types import TracebackType
from typing import NamedTuple, Self

from accord.grader import Grader
from accord.system.clock import SystemClock
from tests.release.kubernetes.installation import SETTLE_TIMEOUT_SECONDS, Installation
from tests.support.waiting import poll_until
from tests.system.apps.compat.rewards import load_verl_reward

TESTS = {"inputs": ["6 7"], "outputs": ["42\n"]}
TIME_LIMIT_SECONDS = 3
HOG_TIME_LIMIT_SECONDS = 60
"""Filling the memory of a virtual machine can take longer than the usual limit."""
MEMORY_LIMIT_MIB = 1024
"""verl's default, and the grader's for such tests."""
PAUSE_SECONDS = 1.0
"""What the model takes to write a reply."""

_PROGRAMS = {
    "right": "a, b = map(int, input().split())\nprint(a * b)",
    "slow": "import time\ntime.sleep(1)\nprint(42)",
    "wrong": "a, b = map(int, input().split())\nprint(a + b)",
    "looping": "a, b = map(int, input().split())\nwhile a != b:\n    a = a % b\nprint(a)",
    "allocating": "kept = []\nwhile True:\n    kept.append(b'x' * (4 << 20))",
}
_SCRIPT = ("right", "wrong", "slow", "looping", "right", "slow", "allocating", "right", "wrong")
_GRADER_STATUSES = {
    "right": "passed",
    "slow": "passed",
    "wrong": "wrong_answer",
    "looping": "time_limit",
    "allocating": "memory_limit",
}
_VERL_STATUSES = {
    "right": "success",
    "slow": "success",
    "wrong": "wrong_answer",
    "looping": "timeout",
    "allocating": "runtime_error",
}


class Sample(NamedTuple):
    client: str
    kind: str
    mistake: str
    """What the client got instead of the right reward for the right reason. Empty if it got that."""
    seconds: float


class Training:
    """Asks for rewards in threads while its context lasts. On exit, it asserts that all were right."""

    def __init__(
        self, installation: Installation, *, uses_verl: bool = True, threads_per_client: int = 1
    ) -> None:
        url = installation.find_url()
        self._grader = Grader(url, installation.token, limits={"wall": TIME_LIMIT_SECONDS})
        self._hog_grader = Grader(url, installation.token, limits={"wall": HOG_TIME_LIMIT_SECONDS})
        self._verl_url = url.replace("//", f"//admin:{installation.token}@") + "/run_code"
        self._compute_score = load_verl_reward()
        self._hog_limits = itertools.cycle((-1, MEMORY_LIMIT_MIB))
        self._clients = {"grader": self._ask_grader}
        if uses_verl:
            self._clients["verl"] = self._ask_verl
        self._threads_per_client = threads_per_client
        self._pool = ThreadPoolExecutor(threads_per_client * len(self._clients))
        self._futures: list[Future[None]] = []
        self._is_over = threading.Event()
        self._samples: list[Sample] = []

    def __enter__(self) -> Self:
        for (name, ask), number in itertools.product(
            self._clients.items(), range(self._threads_per_client)
        ):
            self._futures.append(self._pool.submit(self._train, name, ask, number))
        return self

    def __exit__(
        self, _type: object, error: BaseException | None, _traceback: TracebackType | None
    ) -> None:
        self._is_over.set()
        self._pool.shutdown()
        counts = Counter(f"{sample.client} {sample.kind}" for sample in self._samples)
        longest = max((sample.seconds for sample in self._samples), default=0)
        mistakes = [sample for sample in self._samples if sample.mistake]
        print(
            f"Rewards: {sorted(counts.items())}. Longest wait: {longest:.0f} s. Wrong: {mistakes}"
        )
        for future in self._futures:
            future.result()
        assert error or not mistakes

    def wait_for_rewards(self) -> None:
        """Wait until each client has got another reward for every kind of program."""
        start = len(self._samples)

        def has_all_kinds() -> bool:
            for future in self._futures:
                if future.done():
                    future.result()
            kinds = {(sample.client, sample.kind) for sample in self._samples[start:]}
            return len(kinds) == len(self._clients) * len(_PROGRAMS)

        poll_until(has_all_kinds, SETTLE_TIMEOUT_SECONDS, "rewards arrive")

    def _train(self, client: str, ask: Callable[[str, str], str], thread_number: int) -> None:
        clock = SystemClock()
        for step in itertools.count(4 * thread_number):
            if self._is_over.wait(PAUSE_SECONDS):
                return
            kind = _SCRIPT[step % len(_SCRIPT)]
            started = clock.monotonic()
            # The comment makes each program new, as a model's would be.
            reply = f"Here it is:\n```python\n{_PROGRAMS[kind]}  # {started}\n```"
            mistake = ask(kind, reply)
            self._samples.append(Sample(client, kind, mistake, clock.monotonic() - started))

    def _ask_grader(self, kind: str, reply: str) -> str:
        grader = self._hog_grader if kind == "allocating" else self._grader
        (reward,) = grader.grade_batch([TESTS], [reply])
        expected = (float(kind in ("right", "slow")), _GRADER_STATUSES[kind])
        return "" if (reward.value, reward.status) == expected else repr(reward)

    def _ask_verl(self, kind: str, reply: str) -> str:
        memory = MEMORY_LIMIT_MIB
        seconds = TIME_LIMIT_SECONDS
        if kind == "allocating":
            memory = next(self._hog_limits)  # without a limit, it gets all that an executor offers
            seconds = HOG_TIME_LIMIT_SECONDS
        reward, (details,) = self._compute_score(
            self._verl_url, None, memory, reply, dict(TESTS), timeout=seconds
        )
        expected = (float(kind in ("right", "slow")), _VERL_STATUSES[kind])
        return "" if (reward, details["status"]) == expected else repr(details)
