"""Output checking in a real sandbox, by the built-in checker and by custom checkers."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from accord.config import SandboxSettings
from accord.core.grading import checks
from accord.core.grading.cases import score_of
from accord.core.lifecycle.status import Status, reason_of, status_of
from accord.core.model.languages import PRESETS
from accord.core.model.limits import Limits
from accord.core.model.result import Content, Feedback, Result, inline_content
from accord.core.model.spec import (
    Case,
    CustomChecker,
    ExpectedLines,
    ExpectedTokens,
    FormatCheck,
    Source,
    Spec,
    type_tag,
)
from accord.core.model.task import Task
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.support.builders import make_compile_step, make_spec, make_step
from tests.support.uids import FIRST_UID
from tests.support.virtual_cluster import VirtualCluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory) -> Iterator[VirtualCluster]:
    cluster = VirtualCluster(tmp_path_factory.mktemp("judged"))
    presets = {name: PRESETS[name] for name in ("c", "python")}
    cluster.executor(
        LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID), slots=2, presets=presets
    )
    yield cluster
    cluster.close()


def make_check(type_: str, /, **fields: Any) -> FormatCheck:
    check: FormatCheck = msgspec.convert({"type": type_, **fields}, FormatCheck)
    return check


def custom_checker(script: str, **changes: Any) -> CustomChecker:
    return CustomChecker(execute=make_step(command=script), **changes)


def spec_printing(text: str, *check: FormatCheck, **changes: Any) -> Spec:
    return make_spec(execute=make_step(command=("printf", "%s", text)), check=check, **changes)


def run_task(cluster: VirtualCluster, spec: Spec) -> tuple[Task, Result]:
    task = cluster.done(cluster.add(spec=spec))
    result = task.replicas[-1].result
    assert result is not None, task.replicas[-1]
    return task, result


def run_for_feedback(cluster: VirtualCluster, spec: Spec) -> tuple[Status, Feedback]:
    task, result = run_task(cluster, spec)
    assert result.feedback is not None, result
    return status_of(task), result.feedback


PAGES = "http://c.example/1/page{}.png\n"


@pytest.mark.parametrize(
    ("good", "bad", "check", "location", "message"),
    [
        (
            '{"name": "Bo", "at": [1, 2.5]}',
            '{"name": "Bo", "at": [1, "x"]}',
            make_check(
                "json",
                schema={
                    "$ref": "#/$defs/place",
                    "$defs": {
                        "place": {"properties": {"at": {"prefixItems": [{}, {"type": "number"}]}}}
                    },
                },
            ),
            "$.at[1]",
            '"x" is not of type "number"',
        ),
        ("[1]", "[1,\n 2", make_check("json"), "line 2, column 3", "The output is not JSON"),
        (
            PAGES.format(1) + PAGES.format(2) + PAGES.format(3),
            PAGES.format(1) + PAGES.format(3),
            make_check("sequence", pattern=r"page(\d+)", start=1),
            "line 2",
            "2 is missing: expected 2, got 3.",
        ),
        ("12\n7\n", "12\nx\n", make_check("regex", pattern=r"\d+"), "line 2", "does not match"),
    ],
)
def test_malformed_output_is_a_format_error_with_its_location(
    cluster, good, bad, check, location, message
):
    assert status_of(run_task(cluster, spec_printing(good, check))[0]) is Status.SUCCESS
    status, feedback = run_for_feedback(cluster, spec_printing(bad, check))
    assert status is Status.FORMAT_ERROR
    assert (feedback.check, feedback.location) == (type_tag(check), location)
    assert message in feedback.message


def test_catastrophic_regex_is_stopped_as_bad_input(cluster, monkeypatch):
    monkeypatch.setattr(checks, "CHECKER_CPU_SECONDS", 0.5)
    check = make_check("regex", pattern="(a|a)*b")
    task = cluster.done(cluster.add(spec=spec_printing("a" * 60, check)))
    assert status_of(task) is Status.FAILED
    assert reason_of(task) == "bad_input"
    assert "was stopped at its limit cpu" in task.replicas[-1].message


def test_large_output_is_compared_in_a_sandbox(cluster):
    numbers = "".join(f"{n}\n" for n in range(5000))
    execute = make_step(command="seq 0 4999 | sed 's/^4321$/x/'")
    spec = make_spec(
        execute=execute, expected=ExpectedTokens(text=inline_content(numbers.encode()))
    )
    status, feedback = run_for_feedback(cluster, spec)
    assert status is Status.WRONG_ANSWER
    assert (feedback.location, feedback.expected, feedback.actual) == ("word 4322", "4321", "x")


def test_a_file_that_the_program_wrote_is_checked(cluster):
    spec = make_spec(
        execute=make_step(command="printf 'name,age\\nBo,3\\nAl\\n' > people.csv; echo done"),
        outputs=("*.csv",),
        check=(make_check("csv", file="people.csv", columns=["name", "age"]),),
    )
    status, feedback = run_for_feedback(cluster, spec)
    assert (status, feedback.location) == (Status.FORMAT_ERROR, "line 3")


CHECKER_SCRIPT = """
input=$(cat "$1") output=$(cat "$2") answer=$(cat "$3")
[ "$output" = "$((input * answer))" ] || { echo "$output is not $input times $answer"; exit 1; }
"""


@pytest.mark.parametrize("output", ["42", "41"])
def test_custom_checker_receives_input_output_and_expected_output(cluster, output):
    expected = custom_checker(CHECKER_SCRIPT, text=inline_content(b"7"))
    execute = make_step(command=("echo", output), stdin=inline_content(b"6"))
    task, result = run_task(cluster, make_spec(execute=execute, expected=expected))
    if output == "42":
        assert status_of(task) is Status.SUCCESS
    else:
        assert status_of(task) is Status.WRONG_ANSWER
        assert result.feedback == Feedback(check="program", message="41 is not 6 times 7")


@pytest.mark.parametrize(
    ("script", "message"),
    [
        ("echo 'Traceback: no such thing' >&2; exit 1", "no such thing"),
        ("(exit 3)", "ended with exit code 3"),
        ("kill -SEGV $$", "was ended by signal 11"),
    ],
)
def test_crashing_checker_is_bad_input_not_wrong_answer(cluster, script, message):
    task = cluster.done(cluster.add(spec=spec_printing("x", expected=custom_checker(script))))
    assert reason_of(task) == "bad_input"
    assert message in task.replicas[-1].message


VALIDATOR = """
read -r output && input=$(cat "$1") answer=$(cat "$2")
[ -d "$3" ] || exit 1
echo "$4: $output is not $input times $answer" >> "$3/judgemessage.txt"
[ "$output" = "$((input * answer))" ] && exit 42 || exit 43
"""


def test_an_output_validator_reads_the_output_and_leaves_its_message(cluster):
    execute = make_step(command=VALIDATOR, args=("strictly",))
    checker = CustomChecker(execute=execute, protocol="kattis", text=inline_content(b"7"))

    def spec(output: str) -> Spec:
        execute = make_step(command=("echo", output), stdin=inline_content(b"6"))
        return make_spec(execute=execute, expected=checker)

    assert status_of(run_task(cluster, spec("42"))[0]) is Status.SUCCESS
    status, feedback = run_for_feedback(cluster, spec("41"))
    assert status is Status.WRONG_ANSWER
    assert feedback.message == "strictly: 41 is not 6 times 7"


TWO_PASS_CHECKER = """
read -r said
[ -e "$3/shown" ] || { echo "$said" > "$3/shown"; echo "back $said" > "$3/nextpass.in"; exit 42; }
[ "$said" = "$(cat "$2")" ] && exit 42
echo "$(cat "$3/shown") became $said" > "$3/judgemessage.txt"; exit 43
"""
"""Feeds the program its own output in the second pass."""
CIPHER_PROGRAM = """
[ -e seen ] && exit 9
touch seen
read -r way word
[ "$way" = back ] && tr b-za a-z <<< "$word" || tr a-z b-za <<< "$word"
"""


def test_a_program_runs_again_with_the_input_that_its_checker_wrote(cluster):
    def spec(program: str, passes: int = 2) -> Spec:
        checker = CustomChecker(
            execute=make_step(command=TWO_PASS_CHECKER), protocol="kattis", passes=passes
        )
        cases = (make_case("there abc", "abc"), make_case("there xyz", "xyz"))
        return make_spec(execute=make_step(command=program), expected=checker, cases=cases)

    task, result = run_task(cluster, spec(CIPHER_PROGRAM))
    assert status_of(task) is Status.SUCCESS, result
    status, feedback = run_for_feedback(cluster, spec("tr -d ' '"))
    assert (status, feedback.message) == (
        Status.WRONG_ANSWER,
        "thereabc became backthereabc",
    )
    task = cluster.done(cluster.add(spec=spec(CIPHER_PROGRAM, passes=1)))
    assert reason_of(task) == "bad_input"
    assert "wants pass 2. Set passes in expected" in task.replicas[-1].message


def test_checker_may_award_partial_points(cluster):
    script = 'echo "points $(cat $2) of 10" >&2; exit 7'
    checker = CustomChecker(execute=make_step(command=script), protocol="testlib")
    cases = (
        make_case("4", "", points=10),
        make_case("10", "", points=10),
        make_case("0", "", points=10),
    )
    spec = make_spec(execute=make_step(command=("cat",)), expected=checker, cases=cases)
    task, result = run_task(cluster, spec)
    assert score_of(task.spec, result) == (14, 30)
    assert [case.verdict for case in result.cases] == ["ok", "ok", "wrong_answer"]
    feedback = result.cases[0].feedback
    assert feedback is not None
    assert feedback.message == "of 10"


@pytest.mark.requires("gcc")
def test_checker_is_compiled_and_isolated_from_the_program(cluster):
    code = b"""#include <stdio.h>
    #include <unistd.h>
    int main(int argc, char **argv) {
        if (access("/tmp/mark", F_OK) == 0 || access("mark", F_OK) == 0) return puts("left") , 1;
        return argc != 4;
    }"""
    checker = CustomChecker(
        language="c",
        source=Source(files={"main.c": inline_content(code)}),
        compile=make_compile_step(command=("gcc", "-o", "judge", "main.c")),
        execute=make_step(command=("./judge",)),
    )
    execute = make_step(command="touch mark /tmp/mark")
    spec = make_spec(execute=execute, expected=checker)
    assert status_of(run_task(cluster, spec)[0]) is Status.SUCCESS


# -- cases -------------------------------------------------------------------------------

ADD = b"""#include <stdio.h>
int main() {
    int a, b;
    scanf("%d%d", &a, &b);
    FILE *left = fopen("left", "r");
    if (left) return puts("not alone"), 1;
    fclose(fopen("left", "w"));
    if (a == 9) for (;;);
    printf("%d\\n", a == 3 ? 0 : a + b);
}"""


def make_case(stdin: str, expected: str, **changes: Any) -> Case:
    return Case(
        stdin=inline_content(stdin.encode()), expected=inline_content(expected.encode()), **changes
    )


CASES = (
    make_case("1 2", "3", points=2),
    make_case("3 4", "7", points=3),
    make_case("9 9", "18", limits=Limits(cpu=0.3)),
    make_case("5 6", "11", points=5),
)


def addition_spec(**changes: Any) -> Spec:
    return make_spec(
        source=Source(files={"main.c": inline_content(ADD)}),
        compile=make_compile_step(command=("gcc", "-o", "main", "main.c")),
        execute=make_step(command=("./main",)),
        expected=ExpectedLines(),
        cases=CASES,
        **changes,
    )


def inline_slice(stream: Content, part: tuple[int, int]) -> bytes:
    return (stream.inline or b"")[slice(*part)]


@pytest.mark.requires("gcc")
def test_cases_run_in_isolation_and_are_scored(cluster):
    task, result = run_task(cluster, addition_spec())
    assert status_of(task) is Status.WRONG_ANSWER
    verdicts = [case.verdict for case in result.cases]
    assert verdicts == ["ok", "wrong_answer", "time_limit", "ok"]
    assert score_of(task.spec, result) == (7, 11)
    wrong = result.cases[1].feedback
    assert wrong is not None
    assert (wrong.expected, wrong.actual) == ("7", "0")
    assert result.execute is not None
    assert inline_slice(result.execute.stdout, result.cases[3].stdout) == b"11\n"


@pytest.mark.requires("gcc")
def test_stop_at_failure_skips_remaining_cases(cluster):
    _, result = run_task(cluster, addition_spec(stop_at_failure=True))
    assert [case.verdict for case in result.cases] == ["ok", "wrong_answer"]


def test_a_long_sequence_is_checked_within_the_limit(cluster):
    check = make_check("sequence", pattern=r"(\d+)")
    spec = make_spec(execute=make_step(command=("seq", "300000")), check=(check,))
    assert status_of(run_task(cluster, spec)[0]) is Status.SUCCESS
