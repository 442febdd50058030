"""Programs that talk with an interactor, each in a real box."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from accord.clock import SystemClock
from accord.config import SandboxSettings
from accord.core.grading.cases import score_of
from accord.core.lifecycle.status import Status, reason_of, status_of
from accord.core.model.limits import Limits
from accord.core.model.result import Result, content
from accord.core.model.spec import Case, Interactor, LinesAnswer, ProgramAnswer, Spec
from accord.core.model.task import Task
from accord.sandbox.linux import LinuxSandbox
from tests.support.builders import a_spec, a_step
from tests.support.uids import FIRST_UID
from tests.support.virtual_platform import Platform

GUESSING = """
secret=$(cat "$2") left=$(cat "$1")
while [ $((left--)) -gt 0 ]; do
  read -r guess || { echo "the program ended" > "$3/judgemessage.txt"; exit 43; }
  [ "$guess" = "$secret" ] && { echo right; exit 42; }
  [ "$guess" -lt "$secret" ] && echo higher || echo lower
done
echo "out of guesses" > "$3/judgemessage.txt"
exit 43
"""
"""The input is how often one may guess, the answer is the secret."""
HALVING = """
low=0 high=128
while guess=$(((low + high) / 2)); echo $guess; read -r said && [ $said != right ]; do
  [ $said = higher ] && low=$guess || high=$guess
done
"""


@pytest.fixture(scope="module")
def platform(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Platform]:
    made = Platform(tmp_path_factory.mktemp("talks"))
    made.executor(LinuxSandbox(SandboxSettings(), SystemClock(), FIRST_UID), slots=2)
    yield made
    made.close()


def talking(program: str, interactor: str = GUESSING, **changes: Any) -> Spec:
    fields: dict[str, Any] = {"expected": LinesAnswer(text=content(b"37"))} | changes
    limits = fields.pop("limits", Limits(wall=10))
    return a_spec(
        execute=a_step(command=program, stdin=content(b"7"), limits=limits),
        interactor=Interactor(
            execute=a_step(command=interactor, limits=Limits(wall=10)),
            protocol=fields.pop("protocol", "kattis"),
        ),
        **fields,
    )


def ended(platform: Platform, spec: Spec) -> tuple[Task, Result | None]:
    task = platform.done(platform.add(spec=spec))
    return task, task.replicas[-1].result


def why(result: Result | None) -> str:
    assert result is not None
    assert result.finding is not None, result
    return result.finding.message


def test_a_program_is_judged_by_a_talk(platform):
    task, _ = ended(platform, talking(HALVING))
    assert status_of(task) is Status.SUCCESS, task
    task, result = ended(platform, talking("for n in {1..9}; do echo $n; read -r said; done"))
    assert status_of(task) is Status.WRONG_ANSWER
    assert why(result) == "out of guesses"


def test_each_case_is_a_talk_of_its_own(platform):
    secrets = (b"1", b"99", b"127")
    cases = tuple(Case(stdin=content(b"7"), expected=content(secret)) for secret in secrets)
    task, result = ended(platform, talking(HALVING, cases=cases, expected=LinesAnswer()))
    assert score_of(task.spec, result) == (3, 3), result


@pytest.mark.parametrize(
    ("program", "status", "said"),
    [
        ("echo 1; read -r said; exit 3", Status.RUN_FAILED, None),
        ("echo 1", Status.WRONG_ANSWER, "the program ended"),
        ("echo 37; read -r said; echo more; exit 3", Status.RUN_FAILED, None),
        ("while :; do :; done", Status.RUN_FAILED, None),
    ],
)
def test_who_ends_first_without_being_right_is_at_fault(platform, program, status, said):
    task, result = ended(platform, talking(program, limits=Limits(wall=10, cpu=0.3)))
    assert status_of(task) is status
    assert said is None or why(result) == said


def test_the_program_is_at_fault_if_both_wait(platform):
    task, result = ended(platform, talking("read -r said", limits=Limits(wall=0.5)))
    assert status_of(task) is Status.RUN_FAILED
    assert result is not None
    assert result.verdict == "time_limit"
    assert why(result).startswith("The program and the interactor waited for each other.")


def test_the_interactor_is_at_fault_if_it_does_not_go_on(platform):
    task, _ = ended(
        platform, talking("echo 1; read -r said", "sleep 3; exit 42", limits=Limits(wall=0.5))
    )
    assert reason_of(task) == "bad_input"
    assert "The interactor did not answer the program for 0.5 s." in task.replicas[-1].message


def test_an_interactor_that_breaks_is_no_wrong_answer(platform):
    task, _ = ended(platform, talking(HALVING, "echo oh >&2; exit 1"))
    assert reason_of(task) == "bad_input"
    assert "The program in interactor failed: it ended with exit code 1 (oh)" in (
        task.replicas[-1].message
    )


def test_much_that_nobody_reads_holds_nobody_up(platform):
    task, _ = ended(platform, talking("exit 0", "head -c 1000000 /dev/zero; cat; exit 42"))
    assert status_of(task) is Status.SUCCESS
    task, _ = ended(platform, talking("head -c 1000000 /dev/zero", "exit 42"))
    assert status_of(task) is Status.SUCCESS


def test_a_checker_judges_what_an_interactor_with_testlib_has_written(platform):
    interactor = 'read -r said; echo "$said by $(cat $1)" > "$2"; echo "ok" >&2'
    judge = a_step(command='echo "wrong answer $(cat $2), not $(cat $3)" >&2; exit 1')
    checker = ProgramAnswer(execute=judge, protocol="testlib", text=content(b"8"))
    spec = talking("echo 6", interactor, protocol="testlib", expected=checker)
    task, result = ended(platform, spec)
    assert status_of(task) is Status.WRONG_ANSWER
    assert why(result) == "6 by 7, not 8"


def test_a_talk_may_have_several_passes(platform):
    interactor = """
cat "$1"; read -r said; [ "$said" = "$(cat "$1")" ] || exit 43
[ "$said" = 3 ] || echo $((said + 1)) > "$3/nextpass.in"; exit 42
"""

    def spec(program: str) -> Spec:
        return a_spec(
            execute=a_step(command=program),
            interactor=Interactor(execute=a_step(command=interactor), passes=3),
            cases=(Case(stdin=content(b"1\n")),),
        )

    assert status_of(ended(platform, spec("read -r n; echo $n"))[0]) is Status.SUCCESS
    assert status_of(ended(platform, spec("echo 1"))[0]) is Status.WRONG_ANSWER
