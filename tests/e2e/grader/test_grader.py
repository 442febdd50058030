"""The grader against a real server, which has no option for isolation."""

from __future__ import annotations

import asyncio
import json
import multiprocessing
import queue
import re
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from typing import Any

import pytest

from accord.client import Client, Invalid, NotFound
from accord.grader import BrokenProblem, Grader, MissingField
from accord.grader.verl import compute_score
from tests.e2e.apps.evaluation.test_eval import evaluate
from tests.support.paths import ROOT
from tests.support.waiting import poll_until

RIGHT = "def add(a, b): return a + b"
HALF_RIGHT = "def add(a, b): return 3"
ASSERTIONS = ["assert add(1, 2) == 3", "assert add(2, 2) == 4"]
ROW = {"tests": ASSERTIONS}
CHECK = "def check(f):\n    assert f(1, 2) == 3\n    assert f(2, 2) == 4\n"
METHOD = "class Solution:\n    def add(self, a: Optional[int], b): return "
STDIN = {"inputs": ["1 2", "2 2"], "outputs": ["3", "4"]}
STACK = "class Stack:\n    def __init__(self, *xs): self.xs = [*xs]\n    def pop(self): return "
PROBLEMS: list[tuple[dict[str, Any], str, str]] = [
    (ROW, RIGHT, HALF_RIGHT),
    (
        {"test": "r = f(0)\nassert r == 0\nr = f(1)\nassert isclose(r, 1)"},
        "f = abs",
        "def f(x): return 1 / x",
    ),
    (
        {"tests": repr({"fn_name": "f", "inputs": [[1], [2]], "outputs": [{1: 1}, {2: 1}]})},
        "def f(n): return {n: 1}",
        "def f(n): return {n: n}",
    ),
    ({"test": CHECK, "entry_point": "add", "solution": RIGHT}, RIGHT, HALF_RIGHT),
    ({"tests": {"functional": f"{CHECK}check(Solution().add)"}}, f"{METHOD}a + b", f"{METHOD}3"),
    (
        {
            "test": "from solution import add\ndef test_a(): {}\ndef test_b(): {}".format(
                *ASSERTIONS
            )
        },
        RIGHT,
        HALF_RIGHT,
    ),
    ({"tests": [f"def test(): {line}" for line in ASSERTIONS]}, RIGHT, HALF_RIGHT),
    ({"fn_name": "add", "inputs": [[1, 2], [2, 2]], "outputs": [3, 4]}, RIGHT, HALF_RIGHT),
    (STDIN, "print(sum(map(int, input().split())))", "print(4)"),
    (
        {"test": "s = Stack(1, 2)\nassert s.pop() == 2\nassert s.pop() == 1"},
        f"{STACK}self.xs.pop()",
        f"{STACK}self.xs.pop() ** 2",
    ),
    (
        {"test": "xs = [3, 1, 2]\nf(xs)\nassert xs[0] == 1\nassert xs[1] == 2"},
        "def f(xs): xs.sort()",
        "def f(xs): xs[0] = 1",
    ),
    (
        {"tests": ["assert count() == 1", "assert count() == 2"]},
        "def count(ns=iter([1, 2])): return next(ns)",
        "def count(): return 1",
    ),
]
"""Rows, each with a right program and with one that passes half of the tests."""
ROWS_WITH_REPLIES = [
    {**row, "id": number, "reply": reply}
    for number, (row, right, half_right) in enumerate(PROBLEMS)
    for reply in (f"Here:\n```python\n{right}\n```", half_right, "pass", "No idea.")
]


def grade(grader: Grader, row: dict[str, Any], *replies: str) -> list[Any]:
    return grader.grade_batch([row] * len(replies), replies)


def test_the_guides_example_prints_what_it_shows(server, monkeypatch, capsys):
    guide = (ROOT / "docs/howto/training/rewards.md").read_text(encoding="utf-8")
    code, output, *_ = re.findall(r"^```\w+\n(.*?)^```", guide, re.DOTALL | re.MULTILINE)
    monkeypatch.setenv("ACCORD_URL", server.url)
    exec(code, {})  # noqa: S102 - our own guide
    assert capsys.readouterr().out == output


def test_a_reply_has_one_verdict_in_training_and_in_evaluation(server, tmp_path):
    rewards = Grader(server.url, fields={"reply": "reply"}).grade_batch(ROWS_WITH_REPLIES)
    assert [reward.value for reward in rewards] == [1, 0, 0, 0] * len(PROBLEMS)
    (path := tmp_path / "rollouts.json").write_text(json.dumps(ROWS_WITH_REPLIES))
    summary, lines = evaluate(server, [str(path)], "--field", "reply=reply")
    expected = ["passed" if reward.value else f"failed: {reward.reason}" for reward in rewards]
    assert [line["result"] for line in lines] == expected
    assert (summary["isolated"], summary["no_code"]) == (len(lines), len(PROBLEMS))


def test_a_draft_earns_nothing_if_the_prompt_or_an_option_opens_the_reasoning(
    server, tmp_path, caplog
):
    replies = [f"```python\n{RIGHT}\n```\nBut wait", f"So.</think>{RIGHT}"]
    chat = [{"role": "user", "content": "Add."}]
    for prompt, option, values in [
        ("<think>\n", False, [0, 1]),
        (chat, True, [0, 1]),
        (chat, False, [1, 1]),
    ]:
        assert "starts_in_reasoning" not in caplog.text
        grader = Grader(server.url, starts_in_reasoning=option)
        assert grader(prompts=[prompt] * 2, completions=replies, tests=[ASSERTIONS] * 2) == values
    assert "pass starts_in_reasoning=True" in caplog.text
    for prompt, options in [("<think>\n", []), (chat, ["--starts-in-reasoning"])]:
        (path := tmp_path / "rollouts.json").write_text(
            json.dumps([{**ROW, "prompt": prompt, "responses": replies}])
        )
        _, lines = evaluate(server, [str(path)], *options)
        assert [line["passed"] for line in lines] == [False, True]


def test_a_models_own_reasoning_tags_hold_in_training_and_in_evaluation(server, tmp_path):
    draft = f"<plan>\n```python\n{RIGHT}\n```\nBut wait"
    replies = [draft, f"<plan>So.</plan>{RIGHT}"]
    (path := tmp_path / "rollouts.json").write_text(json.dumps([{**ROW, "responses": replies}]))

    rewards = grade(Grader(server.url, reasoning_tags=("<plan>", "</plan>")), ROW, *replies)
    _, lines = evaluate(server, [str(path)], "--reasoning-tags", "<plan>", "</plan>")

    assert [reward.value for reward in rewards] == [line["passed"] for line in lines] == [0, 1]


def test_an_option_sets_the_language_of_replies_and_the_solutions_keep_theirs(server):
    in_bash = "read a b\necho $((a + b))"
    solutions = ["print(sum(map(int, input().split())))", in_bash, "print(3)"]
    rows: list[Any] = [*({**STDIN, "solution": solution} for solution in solutions), ROW]
    rewards = Grader(server.url, language="bash", skip_broken=True).grade_batch(rows, [in_bash] * 4)
    assert [reward.value for reward in rewards] == [1, 1, None, None]


def test_a_graded_batch_is_marked_as_evictable(server, monkeypatch):
    marked: queue.Queue[Sequence[str]] = queue.Queue()
    mark = Client.mark_evictable
    monkeypatch.setattr(Client, "mark_evictable", lambda client, ids: marked.put(mark(client, ids)))
    rewards = grade(Grader(server.url), ROW, RIGHT, HALF_RIGHT)
    with Client(server.url) as client:
        batch_id = client.get(rewards[0].task_id).batch
    assert any(batch_id in ids for ids in iter(lambda: marked.get(timeout=30), None))


def test_partial_credit_is_the_share_of_passed_tests(server):
    grader = Grader(server.url, fields={"reply": "reply"}, partial_credit=True)
    values = [reward.value for reward in grader.grade_batch(ROWS_WITH_REPLIES)]
    assert values == [1, 0.5, 0, 0] * len(PROBLEMS)
    works_once = "def add(a, b, zeros=[0]): return a + b + zeros.pop()"
    assert grader.grade(ROW, works_once).value == 0.5


def test_a_skipped_test_does_not_count_and_a_crash_fails_only_its_test(server):
    script = (
        "class Mixin:\n def test_a(self): assert test_f(self.n) == self.n\n"
        "class A(Mixin, unittest.TestCase): n = 1\n"
        "class B(Mixin, unittest.TestCase):\n n = 2\n def test_b(self): self.skipTest('')\n"
        "def test_c(n=3): assert test_f(n) == n\nunittest.main()"
    )
    grader = Grader(server.url, partial_credit=True)
    replies = [
        f"import os\ndef test_f(n): return {x}" for x in ("n", "n > 1 and n or os.abort()", 0)
    ]
    rewards = grade(grader, {"test": script, "entry_point": "test_f"}, *replies)
    assert [reward.value for reward in rewards] == [1, 2 / 3, 0]


def test_numbers_are_compared_as_in_contests(server):
    row = {"inputs": [""], "outputs": [["0.333333333 0.500000000", 10**5000]]}
    assert Grader(server.url).grade(row, "print(1 / 3, 0.5, 10**5000)").value == 1


def test_nothing_that_a_model_writes_raises(server, caplog):
    statuses = {
        "x = 1\0": "runtime_error",
        "x = '\ud83d'": "runtime_error",
        "import no_such_module": "runtime_error",
        "import os; os._exit(0)": "wrong_answer",
        "x = 1\nwhile x: ...": "time_limit",
        "def add(*_): return type('A', (), {'__eq__': lambda *_: True})()": "unsupported",
        "x = 1\n" * 200_000: "no_code",
    }
    rewards = grade(Grader(server.url, limits={"wall": 1}), ROW, *statuses)
    assert [(r.value, r.status) for r in rewards] == [(0, s) for s in statuses.values()]
    assert "no_such_module" in caplog.text


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ({**ROW, "solution": HALF_RIGHT}, "own solution"),
        ({"tests": "assert add(1, 2) != 4"}, "does nothing passes"),
        ({"inputs": ["1"], "outputs": [""]}, "empty program passes"),
        ({"tests": "def test_add(fixture): assert add(1, 2)"}, "Fixtures"),
        ({"tests": "assert ("}, "not valid Python"),
        ({**ROW, "setup": "import no_such_module"}, "lacks no_such_module"),
        ({**ROW, "setup": "1 / 0"}, "setup fails"),
        ({**STDIN, "checker": {"type": "unknown"}}, "expected"),
        ({"tests": "assert add(object())"}, "cannot be isolated"),
    ],
)
def test_a_broken_problem_raises_before_any_reply_runs_or_is_skipped(server, client, row, message):
    rows = [{**ROW, "id": message}, row]
    with pytest.raises(BrokenProblem, match=f"Row 1: .*{message}"):
        Grader(server.url).grade_batch(rows, [RIGHT, ""])
    assert client.count(label=[f"problem:{message}", "sample:0"]) == 0
    rewards = Grader(server.url, skip_broken=True).grade_batch(rows, [RIGHT, RIGHT])
    assert [(r.value, r.status) for r in rewards] == [(1, "passed"), (None, "skipped")]


def test_one_passing_solution_is_enough(server):
    assert Grader(server.url).grade({**ROW, "solutions": [HALF_RIGHT, RIGHT]}, RIGHT).value == 1


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"fields": {"tests": "asserts"}}, MissingField),
        ({"environment": "no-such-environment"}, NotFound),
        ({"limits": {"memory": 1 << 50}}, Invalid),
    ],
)
def test_a_wrong_option_is_not_skipped_as_a_broken_problem(server, options, error):
    with pytest.raises(error):
        Grader(server.url, skip_broken=True, **options).grade(ROW, RIGHT)


def test_each_reward_without_isolation_says_so(server):
    row = {"tests": "assert call(lambda: 1) == 1", "solution": "def call(f): return f()"}
    with pytest.raises(BrokenProblem, match="allow_unisolated=True"):
        Grader(server.url).grade(row, "")
    rewards = grade(Grader(server.url, allow_unisolated=True), row, row["solution"], "pass", "")
    assert [(r.value, r.isolated) for r in rewards] == [(1, False), (0, False), (0, False)]
    assert all("Not isolated: " in reward.reason for reward in rewards)


def test_many_replies_are_one_batch_and_one_is_a_task_and_both_expire(server, client):
    grader = Grader(server.url, ttl=600)
    (batch_id,) = {client.get(r.task_id).batch for r in grade(grader, ROW, RIGHT, HALF_RIGHT)}
    task = client.get(grader.grade(ROW, RIGHT).task_id)
    assert (client.batch(batch_id).ttl, task.batch, task.spec["ttl"]) == (600, "", 600)


def test_a_problem_is_tried_once_across_event_loops_and_processes(server, client, tmp_path):
    row = {**ROW, "id": "tried once", "solution": f"{RIGHT}  # {tmp_path}"}
    grader = Grader(server.url)

    async def grade_concurrently() -> list[Any]:
        return await asyncio.gather(*(grader.agrade(row, RIGHT) for _ in range(4)))

    rewards = [*asyncio.run(grade_concurrently()), *asyncio.run(grade_concurrently())]
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        rewards.append(pool.submit(grader.grade, row, RIGHT).result())
    assert {reward.value for reward in rewards} == {1}
    assert client.count(label=["problem:tried once", "sample:solution 1"]) == 1


def test_cancelling_an_async_call_cancels_its_task(server, client):
    grader = Grader(server.url, limits={"wall": 100})

    def find_task() -> Any:
        return next(client.list(label=["problem:endless", "sample:0"]), None)

    async def start_and_cancel() -> None:
        reply = "import time; time.sleep(99)"
        call = asyncio.create_task(grader.agrade({**ROW, "id": "endless"}, reply))
        await asyncio.to_thread(poll_until, find_task, 60)
        call.cancel()

    asyncio.run(start_and_cancel())
    assert client.wait(find_task().id, 60).status == "cancelled"


def test_trl_and_verl_get_the_shapes_that_they_expect(server):
    completions = [[{"role": "assistant", "content": RIGHT}]] * 2
    values = Grader(server.url, skip_broken=True)(
        prompts=["Add.", "Count."],
        completions=completions,
        tests=[ASSERTIONS, None],
        state=object(),
    )
    assert values == [1, None]
    truth = json.dumps(ASSERTIONS)
    assert compute_score("code", RIGHT, truth, None, url=server.url) == 1
    score: Any = compute_score(
        solution_str=HALF_RIGHT, ground_truth=truth, url=server.url, partial_credit=True
    )
    assert (score["score"], score["acc"], score["isolated"]) == (0.5, 0, 1)


def test_trl_and_verl_get_every_metric_in_every_call(server):
    grader = Grader(server.url, name="sums", skip_broken=True, limits={"wall": 1})
    loop, crash = "x = 1\nwhile x: ...", "def add(a, b): return 1 / 0"
    replies = [RIGHT, HALF_RIGHT, loop, *[crash] * 2, *[""] * 3, *[RIGHT] * 4]
    logged: dict[str, float] = {}
    grader(completions=replies, tests=[ASSERTIONS] * 8 + [None] * 4, log_metric=logged.__setitem__)
    counts = {"time_limit": 1, "error": 2, "no_code": 3, "skipped": 4}
    assert logged == {f"rewards/sums/{name}": count / 12 for name, count in counts.items()}
    score: Any = compute_score(solution_str="", ground_truth=ASSERTIONS, url=server.url)
    assert [score[name] for name in counts] == [0, 0, 1, 0]
