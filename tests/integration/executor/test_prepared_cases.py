"""Which tasks get a prepared parent for their test cases, and that it changes no verdict."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.grading.function_tests import PYTHON_COMMAND
from accord.core.model.limits import MIB, Limits
from accord.core.model.result import Verdict, inline_content
from accord.core.model.spec import Case
from tests.integration.executor import test_function_tests
from tests.integration.executor.test_function_tests import source_of
from tests.integration.sandbox.test_prepared_parent import as_reply, write_slow_program
from tests.support.builders import make_spec, make_step

pytestmark = pytest.mark.requires("cc", "namespaces", "signal scopes")

cluster = test_function_tests.cluster
SHOW_PARENT = "import os; print(input(), os.getppid() > 1)"


def judge(cluster, code: str, *inputs: str, limits=Limits(), case: Any = None, **fields) -> Any:
    cases = tuple(Case(stdin=inline_content(text.encode()), **(case or {})) for text in inputs)
    step = make_step(command=PYTHON_COMMAND, limits=limits)
    spec = make_spec(
        language="python", source=source_of(as_reply(code)), execute=step, cases=cases, **fields
    )
    return cluster.done(cluster.add(spec=spec)).replicas[0].result


def test_three_cases_share_a_parent_and_two_do_not(cluster):
    assert judge(cluster, SHOW_PARENT, *"abc").execute.stdout.inline == b"a True\nb True\nc True\n"
    assert judge(cluster, SHOW_PARENT, *"ab").execute.stdout.inline == b"a False\nb False\n"


@pytest.mark.parametrize(
    "options",
    [
        {"case": {"args": ("x",)}},
        {"case": {"files": {"data": inline_content(b"x")}}},
        {"case": {"limits": Limits(wall=9)}},
        {"outputs": ("*.txt",)},
        {"limits": Limits(memory=24 * MIB)},
    ],
    ids=["args", "files", "limits", "outputs", "little memory"],
)
def test_cases_that_differ_in_more_than_their_input_have_no_parent(options, cluster):
    assert b"True" not in judge(cluster, SHOW_PARENT, *"abc", **options).execute.stdout.inline


def test_the_cases_after_one_that_leaves_a_directory_start_by_themselves(cluster):
    code = f"import os; os.mkdir('new')\n{SHOW_PARENT}"
    assert judge(cluster, code, *"abc").execute.stdout.inline == b"a True\nb False\nc False\n"


def test_an_exception_is_recorded_in_each_case_and_the_parent_stays(cluster):
    result = judge(cluster, f"{SHOW_PARENT}\nraise KeyError(7)", *"abc")
    assert result.execute.stdout.inline.count(b"True") == 3
    assert result.execute.exception.type == "KeyError"


def test_compiling_counts_against_the_time_limit(cluster):
    result = judge(cluster, write_slow_program(14), *"abc", limits=Limits(cpu=0.02))
    assert [case.verdict for case in result.cases] == [Verdict.TIME_LIMIT] * 3


def test_a_case_near_its_memory_limit_runs_again_without_the_parent(cluster):
    code = "import os, time\nx = b'x' * ((58 if os.getppid() > 1 else 99) << 20); time.sleep(0.1)"
    result = judge(cluster, code, *"abc", limits=Limits(memory=64 * MIB))
    assert result.cases[0].verdict is Verdict.MEMORY_LIMIT
