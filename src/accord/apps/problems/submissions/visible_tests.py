"""The case pack of a test run: a problem's files, checkers and visible test cases.

The hidden test cases are not in this pack, so a test run cannot reveal them.
"""

from __future__ import annotations

import tempfile
import threading

from cachetools import LRUCache
from msgspec.structs import replace

from accord.apps.problems.catalog.services import open_case_pack
from accord.apps.problems.model.problem import ProblemVersion
from accord.core.grading.case_pack import encode_pack
from accord.core.grading.groups import TestGroup
from accord.core.model.errors import Invalid
from accord.core.model.ids import Digest
from accord.core.model.result import Content
from accord.core.model.spec import CasePackRef
from accord.gateway.api.intake.uploads import new_pending_blobs
from accord.gateway.http.auth import current_services
from accord.gateway.http.fairness import yield_to_others

_stored_packs: LRUCache[Digest, tuple[Content, float]] = LRUCache(1000)
"""The packs that this process has stored, each with its full score, by the digest of the whole pack."""
_lock = threading.Lock()


def select_visible_tests(version: ProblemVersion) -> ProblemVersion:
    """Return a version with only its visible test cases. Raises Invalid if it has none."""
    whole = version.case_pack
    if not whole.samples:
        raise Invalid(
            "This problem has no visible tests, so it has no test run. Submit your program."
        )
    pack, points = _ensure_pack(whole)
    visible = replace(
        whole,
        pack=pack,
        case_count=whole.samples,
        points=points,
        score_limit=None,
        is_test_run=True,
    )
    return replace(version, case_pack=visible, stop_at_failure=False)


def _ensure_pack(whole: CasePackRef) -> tuple[Content, float]:
    """Return the pack of the visible test cases and its full score. An unused pack may have been swept."""
    with _lock:
        cached = _stored_packs.get(whole.pack.digest)
    if cached and current_services().judicator.blob_size_for(cached[0].digest, whole.owner):
        return cached
    stored = _store_pack(whole)
    with _lock:
        _stored_packs[whole.pack.digest] = stored
    return stored


def _store_pack(whole: CasePackRef) -> tuple[Content, float]:
    reader = open_case_pack(whole)
    tests = replace(
        reader.tests,
        cases=reader.tests.cases[: whole.samples],
        groups=(TestGroup(sample=True, number=whole.samples),),
        grader=None,
    )
    # The blob belongs to the problem's owner: students must not download its checkers.
    blobs = new_pending_blobs(whole.owner)
    with tempfile.TemporaryFile() as file:
        for chunk in encode_pack(tests, reader.chunks):
            file.write(chunk)
            yield_to_others()
        file.seek(0)
        pack = blobs.enqueue(file)
        blobs.send_contents([pack])
    return pack, sum(case.points for case in tests.cases)
