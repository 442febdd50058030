"""Which files a task carries, and which are uploaded."""

from __future__ import annotations

import json
from typing import IO, Any

import pytest

from accord.core.grading.case_pack import PackReader
from accord.core.model.spec import MAX_CASES
from accord.grader.errors import DataError
from accord.grader.tasks.contents import ContentStore
from tests.unit.grader.builders import refer

LARGE = "x" * (1 << 20)


def test_a_large_file_is_uploaded_once_until_the_store_forgets_it():
    uploads = []

    def upload(file: IO[bytes]) -> dict[str, str]:
        uploads.append(refer(file))
        return uploads[-1]

    store = ContentStore(upload)
    assert [store.add(LARGE), store.add(LARGE)] == uploads * 2

    store.clear()
    store.add(LARGE)
    assert len(uploads) == 2


def read_uploads(cases: list[dict[str, Any]]) -> list[bytes]:
    uploads = []

    def upload(file: IO[bytes]) -> dict[str, str]:
        uploads.append(file.read())
        return {"sha256": ""}

    ContentStore(upload).add_cases(cases)
    return uploads


@pytest.mark.parametrize(("count", "size"), [(2000, 280), (3, 1 << 20)])
def test_all_tests_of_a_problem_are_one_upload(count, size):
    inputs = [str(number).ljust(size) for number in range(count)]

    [data] = read_uploads([{"stdin": text, "files": {"in": text}} for text in inputs])

    pack = PackReader(lambda offset, size: data[offset : offset + size], is_uploaded=True)
    assert [b"".join(pack.chunks(case.files["in"])).decode() for case in pack.tests.cases] == inputs


def test_tiny_tests_stay_in_the_task():
    assert ContentStore(refer).add_cases([{"stdin": "é"}]) == [{"stdin": {"base64": "w6k="}}]


def test_limits_that_a_test_omits_are_left_to_the_server():
    cases = [{"test": "assert f()", "limits": {"wall": 2}}] * 50

    assert [*map(json.loads, read_uploads(cases))] == [cases]


def test_too_many_tests_are_refused():
    with pytest.raises(DataError, match="too many for one task"):
        ContentStore(refer).add_cases([{}] * (MAX_CASES + 1))


def test_the_server_accepts_a_pack_with_empty_texts():
    [data] = read_uploads([{"stdin": "", "expected": LARGE}, {"expected": "", "files": {"a": ""}}])

    pack = PackReader(lambda offset, size: data[offset : offset + size], is_uploaded=True)
    pack.verify_contents()
    assert b"".join(pack.chunks(pack.tests.cases[1].files["a"])) == b""
