"""An executor knows the judicators as long as any that it knows does."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from accord.core.model.errors import Unavailable
from accord.ports.registry import Member
from accord.rpc.discovery import Directory


class Judicators:
    """Those that answer, and what they say."""

    def __init__(self, *there: str) -> None:
        self.there = list(there)
        self.away: set[str] = set()
        self.asked: list[str] = []
        self.kept: list[Sequence[str]] = []

    def ask(self, address: str) -> list[Member]:
        self.asked.append(address)
        if address in self.away or address not in self.there:
            raise Unavailable(tried=address)
        return [Member(name=f"name of {a}", address=a) for a in self.there]


def found(directory: Directory) -> list[str]:
    return [member.address for member in directory.judicators()]


def test_one_that_answers_tells_of_the_others_and_is_asked_again():
    there = Judicators("a", "b", "c")
    directory = Directory(["x", "b"], there.ask, there.kept.append)
    assert found(directory) == found(directory) == ["a", "b", "c"]
    assert there.asked == ["x", "b", "b"]
    assert there.kept == [["a", "b", "c"]]


def test_another_is_asked_where_one_is_away_or_knows_no_more():
    there = Judicators("a", "b")
    directory = Directory(["a"], there.ask, there.kept.append)
    assert found(directory) == ["a", "b"]
    there.away = {"a"}
    assert found(directory) == ["a", "b"]
    there.asked.clear()
    found(directory)
    assert there.asked == ["b"]
    there.away = {"a", "b"}
    with pytest.raises(Unavailable):
        directory.judicators()


def test_who_took_the_place_of_all_is_found_and_kept():
    there = Judicators("a", "b")
    directory = Directory(["a"], there.ask, there.kept.append)
    found(directory)
    there.there = ["b", "c"]
    found(directory)
    there.there = ["c"]
    assert found(directory) == ["c"]
    assert there.kept[-1] == ["c"]


def test_all_that_have_moved_are_found_by_the_name_that_lists_them():
    there = Judicators("10.0.0.1", "10.0.0.2")

    def ask(address: str) -> list[Member]:
        return there.ask(there.there[0] if address == "judicators" else address)

    directory = Directory(["judicators"], ask, there.kept.append)
    assert found(directory) == ["10.0.0.1", "10.0.0.2"]
    there.there = ["10.0.0.7", "10.0.0.8"]
    assert found(directory) == ["10.0.0.7", "10.0.0.8"]
