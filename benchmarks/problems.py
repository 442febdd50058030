"""Listings and scoreboards with many problems: ``python -m benchmarks.problems [PROBLEMS]``.

Fills a store with 35,000 problems of 20 test cases each, and with two courses of 20 assignments.
They have 500 and 1,000 students, who submit twice to each; half of them are late.
Then starts a server on that store and requests pages sequentially over HTTP.
"""

from __future__ import annotations

import argparse
import itertools
import statistics
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import asdict
from tests.support.samples import START_TIME, succeeded
from tests.support.store_writes import add_tasks

from accord.apps.problems.catalog.handler import ENTRY_PREFIX, version_key
from accord.apps.problems.courses.handler import COURSE_PREFIX, ROSTER_PREFIX
from accord.apps.problems.model.assignment import Assignment
from accord.apps.problems.model.course import Course
from accord.apps.problems.model.problem import (
    GroupSummary,
    ProblemPack,
    ProblemVersion,
    apply_problem,
    build_entry,
    make_problem_ref,
)
from accord.apps.problems.model.roster import Profile, Roster
from accord.apps.problems.model.target import assignment_key
from accord.boot.data_dir import DataLayout
from accord.client import Client
from accord.client.options import ContestOptions
from accord.config import Settings
from accord.core.grading.case_pack import TestSet, encode_pack, make_pack_ref
from accord.core.grading.groups import TestGroup
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.result import Content, inline_content
from accord.core.model.serialization import encode
from accord.core.model.spec import Case
from accord.core.model.task import Task
from accord.ports.blobs import BlobStore
from accord.ports.store import Store
from accord.stores.factory import open_storage
from benchmarks.server import read_machine_cpu_seconds, start_server

PROBLEMS, CASES_PER_PROBLEM = 35_000, 20
USERS, SCOREBOARD_PROBLEMS, ATTEMPTS = 500, 20, 2
GRADEBOOK_USERS = 1000
ROUNDS = 20
OWNER = UserName("local")
replace = msgspec.structs.replace
_numbers = itertools.count()


def problem_name(number: int) -> ProblemName:
    return ProblemName(f"problem-{number:05}")


def store_problem(store: Store, blobs: BlobStore, number: int) -> ProblemVersion:
    name = problem_name(number)
    cases = tuple(
        Case(
            stdin=inline_content(f"{number} {n}\n".encode() * 20),
            expected=inline_content(f"{n}\n".encode()),
        )
        for n in range(CASES_PER_PROBLEM)
    )
    tests = TestSet(salt=name.encode(), cases=cases, groups=(TestGroup(number=CASES_PER_PROBLEM),))
    digest, size = blobs.put(encode_pack(tests, lambda _: ()), OWNER)
    case_pack = ProblemPack(**asdict(make_pack_ref(tests, Content(digest=digest, size=size))))
    version = ProblemVersion(
        name=name,
        number=1,
        owner=OWNER,
        created=store.now(),
        title=f"The problem of number {number}",
        statement=inline_content(b"Read two numbers and print the second.\n" * 20),
        groups=(GroupSummary(points=CASES_PER_PROBLEM, case_count=CASES_PER_PROBLEM),),
        case_pack=case_pack,
    )
    store.put_if_absent(version_key(name, 1), encode(version))
    store.put_if_absent(ENTRY_PREFIX + name, encode(build_entry(version, None)))
    return version


def make_submission(number: int, user: UserName, version: ProblemVersion, key: str) -> Task:
    task = succeeded(number, user=user)
    replica = task.replicas[0]
    result = replace(replica.result, points=float(number % 21)) if replica.result else None
    spec = apply_problem(task.spec, version, replace(make_problem_ref(version), assignment=key))
    return replace(task, spec=spec, replicas=(replace(replica, result=result),))


def store_course(store: Store, name: str, size: int, versions: Sequence[ProblemVersion]) -> None:
    students = tuple(UserName(f"person-{n:03}") for n in range(size))
    assignments = tuple(
        Assignment(
            name=version.name,
            problem=version.name,
            closes=START_TIME + (-1 if index % 2 else 1) * 100_000,
            late_days=7,
            late_penalty=10,
        )
        for index, version in enumerate(versions)
    )
    course = Course(
        name=name,
        owner=OWNER,
        created=START_TIME,
        timezone="Europe/Berlin",
        students=students,
        assignments=assignments,
    )
    profiles = {
        user: Profile(f"Person {n}", f"Section {n % 30}") for n, user in enumerate(students)
    }
    store.put_if_absent(COURSE_PREFIX + name, encode(course))
    store.put_if_absent(ROSTER_PREFIX + name, encode(Roster(profiles=profiles)))
    for version, assignment in zip(versions, assignments, strict=True):
        key = assignment_key(course, assignment)
        add_tasks(
            store, [make_submission(next(_numbers), u, version, key) for u in students * ATTEMPTS]
        )


def fill_store(data: str, problem_count: int) -> None:
    DataLayout(Path(data)).create_dirs()
    with open_storage(Settings(data=data)) as (store, blobs), ThreadPoolExecutor(16) as pool:
        versions = list(pool.map(partial(store_problem, store, blobs), range(problem_count)))
        for name, size in (("board", USERS), ("term", GRADEBOOK_USERS)):
            store_course(store, name, size, versions[:SCOREBOARD_PROBLEMS])


def print_latency(name: str, call: Callable[[], object]) -> None:
    """Print the latency of the first call and of later calls, and the machine's CPU time per call, in ms."""
    cpu_at_start, start = read_machine_cpu_seconds(), time.perf_counter()
    call()
    first, times = (time.perf_counter() - start) * 1000, []
    cpu_before = read_machine_cpu_seconds()
    for _ in range(ROUNDS):
        start = time.perf_counter()
        call()
        times.append((time.perf_counter() - start) * 1000)
    cpu = (read_machine_cpu_seconds() - cpu_before) * 1000 / ROUNDS
    summary = f"{statistics.median(times):.0f} ms, at most {max(times):.0f} ms"
    cpu_summary = f"CPU {cpu:.0f} ms, the first time {(cpu_before - cpu_at_start) * 1000:.0f} ms"
    print(f"{name}: {summary}, the first time {first:.0f} ms; {cpu_summary}", flush=True)


def main(problem_count: int) -> None:
    with tempfile.TemporaryDirectory() as data:
        start = time.perf_counter()
        fill_store(data, problem_count)
        print(
            f"{problem_count} problems were written in {time.perf_counter() - start:.0f} s",
            flush=True,
        )
        with start_server(data=data) as url, Client(url, timeout=120) as client:

            def get_page(path: str) -> Callable[[], object]:
                # Any path.
                return lambda: client._http.request("GET", path, idempotent=True).content

            api = "/api/v1/problems"
            print_latency("the first 50", get_page(api))
            print_latency(
                "50 from the middle", get_page(f"{api}?cursor={problem_name(problem_count // 2)}")
            )
            print_latency(
                "the one with a word", get_page(f"{api}?search=number%20{problem_count - 1}")
            )
            print_latency("one problem", get_page(f"{api}/{problem_name(7)}"))
            print_latency(
                f"scores of {USERS} students in one problem",
                get_page(f"/api/v1/courses/board/assignments/{problem_name(7)}/scores"),
            )
            gradebook = "/courses/term/scores"
            print_latency(
                f"the gradebook page of {GRADEBOOK_USERS} students in {SCOREBOARD_PROBLEMS} assignments",
                get_page(gradebook),
            )
            print_latency("the same as JSON", get_page(f"/api/v1{gradebook}"))
            print_latency("the same as CSV", get_page(f"/api/v1{gradebook}?format=csv"))
            scores = "/courses/board/scores"
            print_latency(
                f"scores of {USERS} students in {SCOREBOARD_PROBLEMS} problems",
                get_page(f"/api/v1{scores}"),
            )
            print_latency("the same as a page", get_page(scores))
            for ranking in ("icpc", "points"):
                contest: ContestOptions = {
                    "starts": START_TIME,
                    "ends": time.time(),
                    "ranking": ranking,
                    "freeze_minutes": 1,
                }
                client.update_course("board", contest=contest)
                print_latency(f"as a contest ranked by {ranking}", get_page(f"/api/v1{scores}"))
                print_latency("the same as a page", get_page(scores))
            case = {"stdin": "1 2", "expected": "2"}
            new_problem = {"groups": [{"cases": [case] * CASES_PER_PROBLEM}]}
            print_latency("storing one more", lambda: client.put_problem("new", new_problem))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("problems", type=int, nargs="?", default=PROBLEMS)
    main(parser.parse_args().problems)
