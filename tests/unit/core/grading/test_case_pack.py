"""Packs of tests: what is put in comes out by offset, and damage is noticed."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.core.grading import case_pack
from accord.core.grading.case_pack import Pack
from accord.core.grading.cases import spec_for
from accord.core.model.errors import Corrupt
from accord.core.model.limits import Limits
from accord.core.model.result import CaseResult, Content, Verdict, content
from accord.core.model.spec import (
    Case,
    Interactor,
    LinesAnswer,
    ProgramAnswer,
    RegexForm,
    Source,
    Tests,
    contents_in,
)
from tests.support.builders import a_spec, a_step

LARGE = b"x" * 100_000
CASES = (
    Case(name="one", stdin=content(b"1"), expected=content(b"2")),
    Case(stdin=content(LARGE), expected=content(b"2"), points=2.5, limits=Limits(wall=5.0)),
    Case(stdin=content(b""), points=4, limits=Limits(memory=1 << 30)),
)


def a_set(**changes: Any) -> case_pack.TestSet:
    return case_pack.TestSet(**{"cases": CASES, "salt": b"salt", **changes})


def written(tests: case_pack.TestSet) -> bytes:
    return b"".join(case_pack.packed(tests, lambda _: ()))


def opened(data: bytes, *, most: int = 1 << 30) -> Pack:
    return Pack(lambda offset, size: data[offset : offset + min(size, most)])


def read_all(data: bytes) -> None:
    found = opened(data)
    for _, one in contents_in(found.tests):
        b"".join(found.chunks(one))


def given(tests: case_pack.TestSet, problem: str = "") -> Tests:
    return case_pack.described(tests, content(written(tests)), problem)


def test_each_content_is_read_by_itself():
    judge = ProgramAnswer(
        source=Source(files={"judge.py": content(b"import sys")}), execute=a_step()
    )
    found = opened(written(a_set(expected=judge, files={"lib.py": content(b"lib")})), most=1000)
    assert [case.name for case in found.tests.cases] == ["one", "", ""]
    large = found.tests.cases[1].stdin
    assert large is not None
    assert large.inline is None
    assert b"".join(found.chunks(large)) == LARGE
    assert b"".join(found.chunks(found.tests.files["lib.py"])) == b"lib"
    assert content(b"import sys") in found
    assert content(b"something else") not in found


def test_contents_that_are_blobs_are_read_for_the_pack():
    blob = msgspec.structs.replace(content(LARGE), inline=None)
    tests = a_set(cases=(Case(stdin=blob),))
    data = b"".join(case_pack.packed(tests, lambda one: (LARGE,) if one == blob else ()))
    assert b"".join(opened(data).chunks(blob)) == LARGE
    with pytest.raises(Corrupt):
        b"".join(case_pack.packed(tests, lambda _: (b"other bytes",)))


def test_equal_tests_make_different_packs():
    assert content(written(a_set())).digest != content(written(a_set(salt=b"other"))).digest


@pytest.mark.parametrize("at", [0, 20, 45, 60, -1])
def test_damage_is_noticed(at):
    data = bytearray(written(a_set()))
    data[at] ^= 1
    with pytest.raises(Corrupt):
        read_all(bytes(data))


def test_a_pack_that_ends_too_soon_is_noticed():
    data = written(a_set())
    with pytest.raises(Corrupt):
        opened(data[:30])
    found = opened(data[:-1])
    last = found.tests.cases[1].stdin
    assert last is not None
    with pytest.raises(Corrupt):
        b"".join(found.chunks(last))


def test_a_task_says_what_its_tests_may_take():
    found = given(a_set(expected=ProgramAnswer(execute=a_step(limits=Limits(wall=7.0)))))
    assert (found.number, found.points, found.judging) == (3, 7.5, 7.0)
    assert found.limits == Limits(wall=60.0, memory=1 << 30)


def test_a_group_counts_as_a_whole():
    groups = (
        case_pack.TestGroup(name="samples", sample=True, number=1),
        case_pack.TestGroup(name="all", points=10.0, number=2),
    )
    tests = a_set(groups=groups)
    ok, wrong = CaseResult(verdict=Verdict.OK), CaseResult(verdict=Verdict.WRONG_ANSWER)
    assert case_pack.samples_of(tests) == {0}
    assert case_pack.most_points(tests) == 11
    assert case_pack.points_made(tests, [ok, ok, ok]) == 11
    assert case_pack.points_made(tests, [ok, ok, wrong]) == 1
    assert case_pack.points_made(tests, [wrong, ok]) == 0  # the third was not run


def test_the_checks_of_a_problem_are_its_own():
    own = a_spec(check=(RegexForm(pattern="a"),), tests=given(a_set()))
    assert case_pack.expanded(own, a_set()).check == own.check
    submitted = a_spec(
        check=own.check,
        expected=ProgramAnswer(execute=a_step()),
        tests=given(a_set(), problem="sums"),
    )
    found = case_pack.expanded(submitted, a_set())
    assert (found.check, found.expected, found.tests) == ((), LinesAnswer(), None)


def test_files_of_a_problem_replace_those_of_the_submission():
    files: dict[str, Content] = {"main.py": content(b"1"), "test.py": content(b"cheat")}
    spec = a_spec(source=Source(files=files), tests=given(a_set()))
    found = case_pack.expanded(spec, a_set(files={"test.py": content(b"assert")})).source
    assert found is not None
    assert found.files == {"main.py": content(b"1"), "test.py": content(b"assert")}


def test_a_case_has_more_arguments_for_its_judge() -> None:
    judge: dict[str, Any] = {"source": Source(), "execute": a_step(args=("strict",))}
    case = Case(judge_args=("3",))
    for spec in (a_spec(expected=ProgramAnswer(**judge)), a_spec(interactor=Interactor(**judge))):
        found = spec_for(spec, case)
        judged = found.interactor or found.expected
        assert isinstance(judged, ProgramAnswer | Interactor)
        assert judged.execute.args == ("strict", "3")
