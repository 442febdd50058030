"""ScaleBox's rules that need no sandbox: which code is judged, and when tests run out of time."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from accord.apps.compat.scalebox.extraction import extract_code
from accord.config import COMPAT_APIS
from accord.core.model.result import CaseResult, Verdict, encode_cases
from tests.support.builders import make_result, make_step_result
from tests.support.site import open_site


@pytest.mark.parametrize(
    ("completion", "code"),
    [
        ("```python\nfirst\n```\n```python\nsecond\n```", "first"),
        ("```sh\npip install\n```\n```py\nmine\n\n  ```", "mine"),
        ("```text\nonly\n```", "only"),
        ('```python\nprint("```")\n```', 'print("```")'),
        ("Here:\n```python\ncut off", "cut off"),
        ("Try this:\nimport os\n\ndef f():\n    pass\nDone.", "import os\ndef f():\n    pass\n"),
        ("print(1)", ""),
    ],
)
def test_code_is_found_in_a_completion(completion: str, code: str) -> None:
    assert extract_code(completion, "python") == code


@pytest.mark.parametrize("unit", ["\n", "```", "#a\n", "```\nx", "def f\n"])
def test_hostile_completion_does_not_hang(unit: str) -> None:
    extract_code(unit * 100_000, "python")


@pytest.mark.parametrize(
    ("seconds", "count", "passed"),
    [(1.0, 40, 40), (1.0, 200, 192), (2.0, 40, 3)],
    ids=["parallel", "seventh-round-of-a-worker", "first-worker"],
)
def test_total_timeout_is_that_of_parallel_workers(
    tmp_path: Path, seconds: float, count: int, passed: int
) -> None:
    def finish_tasks() -> None:
        """Finish as many test cases as fit into each task's total timeout."""
        for first in range(0, min(count, passed + 1), per_task):
            job = site.executor.take()
            cases = [CaseResult(verdict=Verdict.OK, wall_time=seconds)] * min(
                per_task, count - first
            )
            cases += [CaseResult(verdict=Verdict.TIME_LIMIT)] * (first + per_task < count)
            site.pass_time(7)
            step = make_step_result(wall_time=7)
            verdict, encoded = cases[-1].verdict, encode_cases(cases)
            site.executor.finish(
                job, make_result(verdict=verdict, execute=step, encoded_cases=encoded, points=0)
            )

    per_task = int(6.5 // seconds) + 1
    tests = {"type": "stdin_stdout", "input": [""] * count, "output": [""] * count}
    extra = {"run_all_cases": True, "total_timeout": 6.5}
    config = {"language": "python", "provided_data": {"test_cases": tests}, "extra": extra}
    with open_site(tmp_path, compat_apis=COMPAT_APIS) as site:
        executor = threading.Thread(target=finish_tasks)
        executor.start()
        response = site.post("/common_evaluate_batch", json={"completion": "", "config": config})
        executor.join(30)
    messages = [test["exec_info"]["message"] for test in response.get_json()["tests"]]
    assert messages == [""] * passed + ["Total Timeout"] * (count - passed)
