"""Programs and their interactors, each in a real sandbox."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from accord.config import SandboxSettings
from accord.core.grading.cases import score_of
from accord.core.lifecycle.status import Status, reason_of, status_of
from accord.core.model.limits import Limits
from accord.core.model.result import Result, inline_content
from accord.core.model.spec import Case, CustomChecker, ExpectedLines, Interactor, Spec
from accord.core.model.task import Task
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.support.builders import make_spec, make_step
from tests.support.uids import FIRST_UID
from tests.support.virtual_cluster import VirtualCluster

GUESSING_INTERACTOR = """
secret=$(cat "$2") left=$(cat "$1")
while [ $((left--)) -gt 0 ]; do
  read -r guess || { echo "the program ended" > "$3/judgemessage.txt"; exit 43; }
  [ "$guess" = "$secret" ] && { echo right; exit 42; }
  [ "$guess" -lt "$secret" ] && echo higher || echo lower
done
echo "out of guesses" > "$3/judgemessage.txt"
exit 43
"""
"""The input is the number of guesses allowed; the expected output is the secret."""
BINARY_SEARCH = """
low=0 high=128
while guess=$(((low + high) / 2)); echo $guess; read -r said && [ $said != right ]; do
  [ $said = higher ] && low=$guess || high=$guess
done
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[VirtualCluster]:
    cluster = VirtualCluster(tmp_path_factory.mktemp("talks"))
    cluster.executor(LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID), slots=2)
    yield cluster
    cluster.close()


def interactive_spec(program: str, interactor: str = GUESSING_INTERACTOR, **changes: Any) -> Spec:
    fields: dict[str, Any] = {"expected": ExpectedLines(text=inline_content(b"37"))} | changes
    limits = fields.pop("limits", Limits(wall=10))
    return make_spec(
        execute=make_step(command=program, stdin=inline_content(b"7"), limits=limits),
        interactor=Interactor(
            execute=make_step(command=interactor, limits=Limits(wall=10)),
            protocol=fields.pop("protocol", "kattis"),
        ),
        **fields,
    )


def run_task(cluster: VirtualCluster, spec: Spec) -> tuple[Task, Result | None]:
    task = cluster.done(cluster.add(spec=spec))
    return task, task.replicas[-1].result


def feedback_of(result: Result | None) -> str:
    assert result is not None
    assert result.feedback is not None, result
    return result.feedback.message


def test_interactor_decides_the_verdict(cluster):
    task, _ = run_task(cluster, interactive_spec(BINARY_SEARCH))
    assert status_of(task) is Status.SUCCESS, task
    task, result = run_task(
        cluster, interactive_spec("for n in {1..9}; do echo $n; read -r said; done")
    )
    assert status_of(task) is Status.WRONG_ANSWER
    assert feedback_of(result) == "out of guesses"


def test_each_case_is_a_separate_interaction(cluster):
    secrets = (b"1", b"99", b"127")
    cases = tuple(
        Case(stdin=inline_content(b"7"), expected=inline_content(secret)) for secret in secrets
    )
    task, result = run_task(
        cluster, interactive_spec(BINARY_SEARCH, cases=cases, expected=ExpectedLines())
    )
    assert score_of(task.spec, result) == (3, 3), result


@pytest.mark.parametrize(
    ("program", "status", "message"),
    [
        ("echo 1; read -r said; exit 3", Status.RUN_FAILED, None),
        ("echo 1", Status.WRONG_ANSWER, "the program ended"),
        ("echo 37; read -r said; echo more; exit 3", Status.RUN_FAILED, None),
        ("while :; do :; done", Status.RUN_FAILED, None),
    ],
)
def test_first_side_to_fail_determines_the_status(cluster, program, status, message):
    task, result = run_task(cluster, interactive_spec(program, limits=Limits(wall=10, cpu=0.3)))
    assert status_of(task) is status
    assert message is None or feedback_of(result) == message


def test_deadlock_is_blamed_on_the_program(cluster):
    task, result = run_task(cluster, interactive_spec("read -r said", limits=Limits(wall=0.5)))
    assert status_of(task) is Status.RUN_FAILED
    assert result is not None
    assert result.verdict == "time_limit"
    assert feedback_of(result).startswith("The program and the interactor waited for each other.")


def test_stalled_interactor_is_bad_input(cluster):
    task, _ = run_task(
        cluster,
        interactive_spec("echo 1; read -r said", "sleep 3; exit 42", limits=Limits(wall=0.5)),
    )
    assert reason_of(task) == "bad_input"
    assert "The interactor did not respond to the program for 0.5 s." in task.replicas[-1].message


def test_crashing_interactor_is_bad_input_not_wrong_answer(cluster):
    task, _ = run_task(cluster, interactive_spec(BINARY_SEARCH, "echo oh >&2; exit 1"))
    assert reason_of(task) == "bad_input"
    assert "The program in interactor failed: it ended with exit code 1 (oh)" in (
        task.replicas[-1].message
    )


def test_large_unread_output_blocks_neither_side(cluster):
    task, _ = run_task(
        cluster, interactive_spec("exit 0", "head -c 1000000 /dev/zero; cat; exit 42")
    )
    assert status_of(task) is Status.SUCCESS
    task, _ = run_task(cluster, interactive_spec("head -c 1000000 /dev/zero", "(exit 42)"))
    assert status_of(task) is Status.SUCCESS


def test_checker_reads_the_output_of_a_testlib_interactor(cluster):
    interactor = 'read -r said; echo "$said by $(cat $1)" > "$2"; echo "ok" >&2'
    checker_step = make_step(command='echo "wrong answer $(cat $2), not $(cat $3)" >&2; exit 1')
    checker = CustomChecker(execute=checker_step, protocol="testlib", text=inline_content(b"8"))
    spec = interactive_spec("echo 6", interactor, protocol="testlib", expected=checker)
    task, result = run_task(cluster, spec)
    assert status_of(task) is Status.WRONG_ANSWER
    assert feedback_of(result) == "6 by 7, not 8"


def test_interaction_may_have_several_passes(cluster):
    interactor = """
cat "$1"; read -r said; [ "$said" = "$(cat "$1")" ] || exit 43
[ "$said" = 3 ] || echo $((said + 1)) > "$3/nextpass.in"; exit 42
"""

    def spec(program: str) -> Spec:
        return make_spec(
            execute=make_step(command=program),
            interactor=Interactor(execute=make_step(command=interactor), passes=3),
            cases=(Case(stdin=inline_content(b"1\n")),),
        )

    assert status_of(run_task(cluster, spec("read -r n; echo $n"))[0]) is Status.SUCCESS
    assert status_of(run_task(cluster, spec("echo 1"))[0]) is Status.WRONG_ANSWER
