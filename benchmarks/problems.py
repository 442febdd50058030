"""Lists and scoreboards over many problems: ``python -m benchmarks.problems [PROBLEMS]``.

35,000 problems with 20 tests each are written into a store, and what 500 people have submitted twice to 20 of
them. Then a platform is started on it, and pages are asked for over HTTP, one after the other.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import msgspec
from tests.support.samples import succeeded

from accord.apps.problems.handler import ENTRIES, version_key
from accord.apps.problems.model import GroupOutline, Version, entry_of
from accord.client import Client
from accord.config import Settings
from accord.core.grading.case_pack import TestGroup, TestSet, described, packed
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.result import Content, content
from accord.core.model.serialization import encode
from accord.core.model.spec import Case
from accord.core.model.task import Task
from accord.ports.blobs import Blobs
from accord.ports.store import Store
from accord.stores.factory import opened
from benchmarks.echo import platform

PROBLEMS, TESTS = 35_000, 20
PEOPLE, BOARD, ATTEMPTS = 500, 20, 2
ROUNDS = 20
LOCAL = UserName("local")
replace = msgspec.structs.replace


def name_of(number: int) -> ProblemName:
    return ProblemName(f"problem-{number:05}")


def store_problem(store: Store, blobs: Blobs, number: int) -> Version:
    name = name_of(number)
    cases = tuple(
        Case(stdin=content(f"{number} {n}\n".encode() * 20), expected=content(f"{n}\n".encode()))
        for n in range(TESTS)
    )
    tests = TestSet(salt=name.encode(), cases=cases, groups=(TestGroup(number=TESTS),))
    digest, size = blobs.put(packed(tests, lambda _: ()), LOCAL)
    told = described(tests, Content(digest=digest, size=size), name, 1)
    version = Version(
        name=name,
        number=1,
        owner=LOCAL,
        created=store.now(),
        title=f"The problem of number {number}",
        statement=content(b"Read two numbers and print the second.\n" * 20),
        groups=(GroupOutline(points=TESTS, number=TESTS),),
        tests=told,
    )
    store.keep(version_key(name, 1), encode(version))
    store.keep(ENTRIES + name, encode(entry_of(version, None)))
    return version


def submission(number: int, version: Version) -> Task:
    user = UserName(f"person-{number % PEOPLE:03}")
    task = succeeded(number, user=user)
    replica = task.replicas[0]
    result = replace(replica.result, points=float(number % 21)) if replica.result else None
    spec = replace(task.spec, tests=version.tests)
    return replace(task, spec=spec, replicas=(replace(replica, result=result),))


def fill(data: str, number: int) -> None:
    with opened(Settings(data=data)) as (store, blobs), ThreadPoolExecutor(16) as pool:
        versions = list(pool.map(partial(store_problem, store, blobs), range(number)))
        each = PEOPLE * ATTEMPTS
        for at, version in enumerate(versions[:BOARD]):
            store.add([submission(at * each + n, version) for n in range(each)])


def measured(name: str, call: Callable[[], object]) -> None:
    """Print the first time of a call, and the median and the worst of those after it, in ms."""
    start = time.perf_counter()
    call()
    first, times = (time.perf_counter() - start) * 1000, []
    for _ in range(ROUNDS):
        start = time.perf_counter()
        call()
        times.append((time.perf_counter() - start) * 1000)
    found = f"{statistics.median(times):.0f} ms, at most {max(times):.0f} ms"
    print(f"{name}: {found}, the first time {first:.0f} ms", flush=True)


def main(number: int) -> None:
    with tempfile.TemporaryDirectory() as data:
        start = time.perf_counter()
        fill(data, number)
        print(f"{number} problems were written in {time.perf_counter() - start:.0f} s", flush=True)
        with platform(data=data) as (url, _), Client(url, timeout=120) as client:

            def page(path: str) -> Callable[[], object]:
                return lambda: client._http.request("GET", path, repeat=True).content  # any path

            api = "/api/v1/problems"
            measured("the first 50", page(api))
            measured("50 from the middle", page(f"{api}?cursor={name_of(number // 2)}"))
            measured("the one with a word", page(f"{api}?text=number%20{number - 1}"))
            measured("one problem", page(f"{api}/{name_of(7)}"))
            measured(
                f"scores of {PEOPLE} people in one problem", page(f"{api}/{name_of(7)}/scores")
            )
            people = [f"person-{n:03}" for n in range(PEOPLE)]
            board = [name_of(n) for n in range(BOARD)]
            client.change_course("board", people=people, problems=board)
            scores = "/courses/board/scores"
            measured(f"scores of {PEOPLE} people in {BOARD} problems", page(f"/api/v1{scores}"))
            measured("the same as a page", page(scores))
            case = {"stdin": "1 2", "expected": "2"}
            new = {"groups": [{"cases": [case] * TESTS}]}
            measured("storing one more", lambda: client.put_problem("new", new))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("problems", type=int, nargs="?", default=PROBLEMS)
    main(parser.parse_args().problems)
