"""Which files a task carries, and which are uploaded."""

from __future__ import annotations

from typing import IO

import pytest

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


def test_small_tests_stay_in_the_list_beside_a_large_one():
    small, large = ContentStore(refer).add_all(["1 2", LARGE])
    assert (small, list(large)) == ("1 2", ["sha256"])


def test_too_many_tests_are_refused():
    with pytest.raises(DataError, match="too many for one task"):
        ContentStore(refer).add_cases([{}] * (MAX_CASES + 1))
