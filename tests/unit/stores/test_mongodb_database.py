"""Which errors of MongoDB are outlasted."""

from __future__ import annotations

import pymongo
import pytest
from pymongo.errors import WriteConcernError

from accord.core.model.errors import Corrupt
from accord.stores.mongodb.database import Database


def asked_again(code: int) -> int:
    """How often a call is made whose first answer is an error of that code."""
    errors = [WriteConcernError("operation was interrupted", code)]
    calls = []

    def ask() -> None:
        calls.append(1)
        if errors:
            raise errors.pop()

    client: pymongo.MongoClient[dict[str, object]] = pymongo.MongoClient(connect=False)
    with client:
        Database(client).write(ask)
    return len(calls)


def test_an_index_whose_making_a_change_of_the_primary_broke_off_is_made_again() -> None:
    assert asked_again(11602) == 2


def test_what_is_refused_for_good_is_not_asked_again() -> None:
    with pytest.raises(Corrupt, match="refuses"):
        asked_again(13)
