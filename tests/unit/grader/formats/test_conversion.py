"""What it costs to recognize a trainer's rows."""

from __future__ import annotations

import hashlib
from copy import deepcopy
from typing import Any

import pytest

from accord.grader.formats.conversion import RowConverter


def compute_key(row: object, converter: RowConverter | None = None) -> str:
    converter = converter or RowConverter()
    return converter.compute_key(converter.convert(row))


def test_tests_that_many_rows_share_are_copied_and_hashed_once(monkeypatch):
    hashed: list[bytes] = []
    sha256 = hashlib.sha256

    def hash_and_count(data: bytes) -> object:
        hashed.append(data)
        return sha256(data)

    monkeypatch.setattr(hashlib, "sha256", hash_and_count)
    tests = [{"input": "1" * 100_000, "output": "1"}]
    converter = RowConverter()

    rows = [converter.convert({"reward_model": {"ground_truth": tests}}) for _ in range(64)]
    keys = set(map(converter.compute_key, rows))

    assert len(keys) == len({id(row["reward_model"]["ground_truth"]) for row in rows}) == 1
    assert sum(map(len, hashed)) < 110_000


def test_a_row_that_changes_between_calls_gets_another_key_and_leaves_its_copy_alone():
    row: dict[str, Any] = {"tests": {"inputs": [[1, 2]]}}
    copy = RowConverter().convert(row)

    row["tests"]["inputs"][0][1] = 3

    assert copy == {"tests": {"inputs": [[1, 2]]}}
    assert compute_key(row) != compute_key(copy)


def test_only_equal_values_of_equal_types_share_a_key():
    converter = RowConverter()
    values = [1, 1.0, True, "1", [1], (1,), {1: 1}, {"1": 1}, None]
    keys = [compute_key({"a": deepcopy(value)}, converter) for value in values * 2]
    assert len(set(keys)) == len(values)


def test_a_row_with_other_objects_has_no_key():
    assert compute_key({"a": {"b": object()}}) == ""


def test_a_row_must_be_a_mapping():
    with pytest.raises(TypeError, match="not a list"):
        RowConverter().convert([])
