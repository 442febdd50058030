"""Which MongoDB errors are retried."""

from __future__ import annotations

import pymongo
import pytest
from pymongo.errors import WriteConcernError

from accord.core.model.errors import Corrupt
from accord.stores.mongodb.database import Database


def count_attempts(code: int) -> int:
    """Count the attempts of a write that first fails with this error code."""
    errors = [WriteConcernError("operation was interrupted", code)]
    calls = []

    def operation() -> None:
        calls.append(1)
        if errors:
            raise errors.pop()

    client: pymongo.MongoClient[dict[str, object]] = pymongo.MongoClient(connect=False)
    with client:
        Database(client).write(operation)
    return len(calls)


def test_write_interrupted_by_failover_is_retried() -> None:
    assert count_attempts(11602) == 2


def test_permanent_error_is_not_retried() -> None:
    with pytest.raises(Corrupt, match="rejected"):
        count_attempts(13)
