"""Builds the case pack for a test run.

A test run's pack omits the hidden test cases, so it cannot reveal them. Hidden unit tests are in the
problem's files, however. If the program could read those, the problem has no test run by default.
"""

from __future__ import annotations

import tempfile
import threading

from cachetools import LRUCache, cached
from msgspec.structs import replace

from accord.apps.problems.catalog.intake import shares_sandbox_with_tests
from accord.apps.problems.catalog.services import open_case_pack
from accord.apps.problems.model.problem import ProblemPack, ProblemVersion
from accord.core.grading import function_tests
from accord.core.grading.case_pack import TestSet, encode_pack
from accord.core.grading.groups import TestGroup
from accord.core.model.errors import Invalid
from accord.core.model.ids import Digest, UserName
from accord.core.model.result import Content
from accord.gateway.api.intake.uploads import new_pending_blobs
from accord.gateway.http.auth import current_services
from accord.gateway.http.fairness import yield_to_others

_stored_packs: LRUCache[Digest, tuple[Content, float]] = LRUCache(1000)
"""The packs that this process has stored, each with its full score, by the digest of the whole pack."""
_lock = threading.Lock()


def explain_missing_test_run(version: ProblemVersion) -> str:
    """Return why a problem has no test run, or an empty string if it has one.

    Raises NotFound, Corrupt or Unavailable if its case pack cannot be read.
    """
    if not version.case_pack.samples:
        return "This problem has no visible tests, so it has no test run."
    if version.test_runs == "never":
        return "Test runs are turned off for this problem."
    if version.test_runs == "auto" and _exposes_hidden_tests(version.case_pack):
        return (
            "This problem has no test run, because its visible and hidden tests share their files."
        )
    return ""


@cached(LRUCache(1000), key=lambda whole: whole.content.digest, lock=_lock)
def _exposes_hidden_tests(whole: ProblemPack) -> bool:
    """Return whether a program that runs only the visible test cases could read hidden unit tests."""
    if whole.samples == whole.case_count:
        return False
    reader = open_case_pack(whole)
    tests = reader.tests
    return _exposes_tester_files(tests, whole.samples) or shares_sandbox_with_tests(
        tests, reader.chunks
    )


def _exposes_tester_files(tests: TestSet, sample_count: int) -> bool:
    """Return whether a visible Python test runs in the program's sandbox, and brings along the
    files that it shares with the hidden tests.
    """
    tester = tests.interactor
    if tester is None or tester.protocol != function_tests.PYTHON_PROTOCOL or tester.source is None:
        return False
    if not tester.source.files.keys() - {function_tests.HELPERS_PATH}:
        return False
    return any(
        function_tests.find_unisolated_reason(tester, case) for case in tests.cases[:sample_count]
    )


def select_visible_tests(version: ProblemVersion) -> ProblemVersion:
    """Return a version with only its visible test cases. Raises Invalid if it has no test run."""
    if reason := explain_missing_test_run(version):
        raise Invalid(f"{reason} Submit your program.")
    whole = version.case_pack
    pack, points = _ensure_pack(whole, version.owner)
    visible = replace(
        whole,
        content=pack,
        case_count=whole.samples,
        points=points,
        score_limit=None,
    )
    return replace(version, case_pack=visible, stop_at_failure=False)


def _ensure_pack(whole: ProblemPack, owner: UserName) -> tuple[Content, float]:
    """Return the pack of the visible test cases, and its full score.

    The pack is stored again if garbage collection has deleted it.
    """
    with _lock:
        known = _stored_packs.get(whole.content.digest)
    if known and current_services().judicator.blob_size_for(known[0].digest, owner):
        return known
    stored = _store_pack(whole, owner)
    with _lock:
        _stored_packs[whole.content.digest] = stored
    return stored


def _store_pack(whole: ProblemPack, owner: UserName) -> tuple[Content, float]:
    reader = open_case_pack(whole)
    tests = replace(
        reader.tests,
        cases=reader.tests.cases[: whole.samples],
        groups=(TestGroup(sample=True, number=whole.samples),),
        aggregator=None,
    )
    # The blob belongs to the problem's owner: students must not download its checkers.
    blobs = new_pending_blobs(owner)
    with tempfile.TemporaryFile() as file:
        for chunk in encode_pack(tests, reader.chunks):
            file.write(chunk)
            yield_to_others()
        file.seek(0)
        pack = blobs.enqueue(file)
        blobs.send_contents([pack])
    return pack, sum(case.points for case in tests.cases)
