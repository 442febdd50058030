"""From the document of a problem to a version of it: all that judges is packed into one blob.

The short form is that of tasks: limits may be given in part, and names stand in the place of objects.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Mapping
from typing import IO, Any, cast

import msgspec

from accord.apps.problems.model import Group, GroupOutline, Problem, Rules, Version
from accord.core.grading.case_pack import TestGroup, TestSet, described, packed
from accord.core.lifecycle.admission import check_caps, check_paths, check_task
from accord.core.model.errors import Invalid
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.limits import EXECUTE_DEFAULTS
from accord.core.model.result import Content, content
from accord.core.model.serialization import check_bounds
from accord.core.model.spec import (
    CASES_INLINE,
    MOST_CASES,
    Case,
    ProgramAnswer,
    Spec,
    Step,
    Submission,
)
from accord.core.model.task import INLINE_STREAM, NewTask
from accord.gateway.api.intake.task import (
    case_with_limits,
    converted,
    long_form,
    roomy,
    whole_runnable,
)
from accord.gateway.api.intake.uploads import PendingBlobs, SubmissionContents
from accord.gateway.http.auth import Services
from accord.gateway.http.fairness import let_others

SHOWN = 64 << 10
"""Bytes of the samples that lie in the problem's document; and of the statement, if it is not longer."""
_IN_MEMORY = 8 << 20
_PIECE = 1 << 20
_NOTHING = ("true",)
"""The command in whose place that of a submission comes."""

replace = msgspec.structs.replace
Document = dict[str, Any]


class ProblemIntake:
    """Makes versions of documents, for the owner of a problem."""

    def __init__(self, services: Services, blobs: PendingBlobs, owner: UserName) -> None:
        self._services = services
        self._settings = services.settings
        self._blobs = blobs
        self._owner = owner

    def version(self, name: ProblemName, given: object) -> Version:
        """Return the version that a document asks for. Its blobs are sent. Raises Invalid, NotFound."""
        if not isinstance(given, dict):
            raise Invalid('A problem is a JSON object. Send one, such as {"groups": […]}.')
        document = {name: value for name, value in given.items() if value is not None}
        put = SubmissionContents(self._blobs, self._settings.sandbox).put
        found = converted(self._long_form(document), Problem, put)
        policy = document.get("redundancy")
        asked = Submission(execute=_step(found), redundancy=found.redundancy)
        found = replace(found, redundancy=roomy(asked, policy if isinstance(policy, dict) else {}))
        self._check(found)
        return self._packed(name, found)

    def _long_form(self, given: Document) -> Document:
        """Return the document as a Problem has it. What is of the wrong type stays for the conversion."""
        caps, found = self._settings.caps, dict(given)
        task: Document = {
            name: found[name] for name in ("check", "expected", "redundancy") if name in found
        }
        if isinstance(kind := task.get("expected"), str):
            task["expected"] = {"type": kind}
        usual = {"command": _NOTHING, "limits": found.get("limits", {})}
        whole = long_form({**task, "execute": usual}, caps)
        found |= {name: whole[name] for name in task}
        limits = found["limits"] = whole["execute"]["limits"]
        if isinstance(program := found.get("interactor"), dict):
            found["interactor"] = whole_runnable(program, caps, "interactor.")
        if isinstance(own := found.get("language_limits"), dict) and isinstance(limits, dict):
            found["language_limits"] = {
                language: {**limits, **one} if isinstance(one, dict) else one
                for language, one in own.items()
            }
        if isinstance(groups := found.get("groups"), list):
            _check_number(groups)
            found["groups"] = [_group(group, whole["execute"]) for group in groups]
        return found

    # -- checks --------------------------------------------------------------------------

    def _check(self, found: Problem) -> None:
        """Check it as the tasks that it judges would be. Raises Invalid, naming the field."""
        caps = self._settings.caps
        check_bounds(found)
        check_paths(found.files, "files")
        for language, limits in found.language_limits.items():
            check_caps(limits, caps, f"language_limits.{language}.")
        knows = found.interactor is not None or isinstance(found.expected, ProgramAnswer)
        for number, group in enumerate(found.groups):
            _check_group(
                group, f"groups.{number}", answers=not knows and found.expected.text is None
            )
            for begin in range(0, len(group.cases), CASES_INLINE):
                let_others()
                spec = Spec(
                    execute=_step(found),
                    cases=group.cases[begin : begin + CASES_INLINE],
                    check=found.check,
                    expected=None if found.interactor else found.expected,
                    requires=replace(found.requires, language_version=""),
                    redundancy=found.redundancy,
                )
                check_task(NewTask(user=self._owner, spec=spec), caps)

    # -- packing -------------------------------------------------------------------------

    def _packed(self, name: ProblemName, found: Problem) -> Version:
        groups = sorted(found.groups, key=lambda group: not group.sample)  # samples come first
        tests = TestSet(
            salt=self._services.ids.random().encode(),
            cases=tuple(case for group in groups for case in group.cases),
            groups=tuple(
                TestGroup(name=g.name, sample=g.sample, points=g.points, number=len(g.cases))
                for g in groups
            ),
            check=found.check,
            expected=found.expected,
            interactor=found.interactor,
            files=found.files,
        )
        samples = [case for group in groups if group.sample for case in group.cases]
        statement = found.statement and self._inline(found.statement, SHOWN)
        with tempfile.SpooledTemporaryFile(_IN_MEMORY) as file:
            for piece in packed(tests, self._bytes_of):
                file.write(piece)
                let_others()
            file.seek(0)
            pack = self._blobs.blob(cast("IO[bytes]", file))
            self._blobs.send_contents([pack, *([statement] if statement else [])])
        return Version(
            **{name: getattr(found, name) for name in Rules.__struct_fields__},
            name=name,
            number=0,
            owner=self._owner,
            created=0.0,
            statement=statement,
            samples=tuple(self._short(samples)),
            groups=tuple(map(_outline, groups)),
            tests=replace(described(tests, pack), samples=len(samples)),
        )

    def _bytes_of(self, found: Content) -> Iterator[bytes]:
        """Yield the bytes of a content that came along, or was uploaded before."""
        if waiting := self._blobs.text_of(found):
            yield waiting
            return
        at = 0
        while piece := self._services.judicator.read_blob(found.digest, at, _PIECE):
            at += len(piece)
            yield piece

    def _inline(self, found: Content, most: int) -> Content:
        """Return a content with its bytes, if it has at most so many."""
        if found.inline is not None or found.size > most:
            return found
        return content(b"".join(self._bytes_of(found)))

    def _short(self, samples: list[Case]) -> Iterator[Case]:
        """Yield the samples that are short enough to be shown, as long as there is room."""
        room = SHOWN
        for case in samples:
            given = [
                one and self._inline(one, INLINE_STREAM) for one in (case.stdin, case.expected)
            ]
            size = sum(one.size for one in given if one)
            if size <= room and all(one is None or one.inline is not None for one in given):
                room -= size
                yield replace(case, stdin=given[0], expected=given[1])


def _step(found: Problem) -> Step:
    return Step(command=_NOTHING, limits=found.limits or EXECUTE_DEFAULTS)


def _check_number(groups: list[Any]) -> None:
    """Refuse too many tests before each of them takes time."""
    found = (group.get("cases") for group in groups if isinstance(group, dict))
    if sum(len(cases) for cases in found if isinstance(cases, list)) > MOST_CASES:
        raise Invalid(f"A problem has at most {MOST_CASES} tests. Send fewer.", field="groups")


def _group(given: Any, execute: Mapping[str, Any]) -> Any:
    if not isinstance(given, dict) or not isinstance(cases := given.get("cases"), list):
        return given
    return {**given, "cases": [case_with_limits(case, execute) for case in cases]}


def _check_group(group: Group, field: str, *, answers: bool) -> None:
    if not group.cases:
        raise Invalid("A group has no tests. Give one at least.", field=f"{field}.cases")
    for number, case in enumerate(group.cases):
        if answers and case.expected is None:
            raise Invalid(
                f"The test {case.name or number + 1} has no answer, so every output would be right. Add "
                "expected to it, or judge by a program.",
                field=f"{field}.cases.{number}.expected",
            )


def _outline(group: Group) -> GroupOutline:
    points = sum(case.points for case in group.cases) if group.points is None else group.points
    return GroupOutline(
        name=group.name, sample=group.sample, points=points, number=len(group.cases)
    )
