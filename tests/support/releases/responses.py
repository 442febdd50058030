"""Asks a server of any release about what ``fill.py`` has stored, and compares the answers."""

from __future__ import annotations

import csv
import hashlib
import json
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import urllib3

from tests.support.releases import find_changes

type Getter = Callable[[str, str | None], tuple[int, bytes]]
"""Takes a path and a token, and returns the status and the body."""

COURSES = ("intro", "tutorial", "olympiad")
PROBLEMS = ("double", "exam", "stack", "subtasks", "open")

_EXPECTED_CHANGES = re.compile(
    r"""
    # What depends on the time, or on the executors that are online.
    \.(unschedulable|rate|explanation|eta)$
    # Credit is stored a few seconds after it is granted.
    | /credit
    # A problem with function tests of 0.1 or 0.2 asks to be pushed again.
    | /problems/stack\.0\.warnings$
    # The rules of 0.1's problems now belong to their assignments.
    | /problems/\w+\.0\.(opens|closes|late_days|late_penalty|max_attempts|scoring_submission)$
    | \.audience\.courses$
    # The interface of a function test has replaced its capabilities.
    | \.capabilities$
    """,
    re.VERBOSE,
)


def make_http_getter(url: str) -> Getter:
    def get(path: str, token: str | None) -> tuple[int, bytes]:
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        response = urllib3.request("GET", url + path, headers=headers, timeout=60)
        return response.status, response.data

    return get


def _list_requests(subjects: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the user and the path of each request. The administrator has no name."""
    unfinished = subjects["unfinished"]
    for task in (*subjects["tasks"].values(), *subjects["submissions"], *unfinished["tasks"]):
        yield "", f"/tasks/{task}"
    yield "", f"/tasks/{subjects['tasks']['file']}/files/outputs/big.txt"
    yield "", "/tasks?label=a:b"
    yield "", "/tasks?status=run_failed"

    for batch in subjects["batches"].values():
        yield "", f"/batches/{batch}"
        yield "", f"/batches/{batch}/results"
    yield "", f"/batches/{unfinished['batch']}"

    yield "", "/environments"
    yield "", "/credit"
    for problem in PROBLEMS:
        yield "", f"/problems/{problem}"
    yield "", "/problems/open/scores"
    for course in COURSES:
        yield "", f"/courses/{course}"
        yield "", f"/courses/{course}/scores?format=csv"

    # A student must see their own submission, but not its hidden tests.
    yield "ada", f"/tasks/{subjects['submissions'][0]}"
    yield "grace", f"/tasks/{subjects['submissions'][1]}/cases"
    yield "grace", "/tasks"
    yield "linus", "/problems/open"

    if "workspace" in subjects:
        yield "", f"/workspaces/{subjects['workspace']}"
        yield "", "/snapshots"
    if "toolchain" in subjects:
        yield "", "/toolchains"


def fetch_responses(get: Getter, subjects: Mapping[str, Any]) -> dict[str, str]:
    """Return the body of each response, or the digest of a file, by user and path."""
    responses = {}
    for user, path in _list_requests(subjects):
        status, body = get(f"/api/v1{path}", subjects["tokens"].get(user))
        assert status == 200, (path, status, body)
        text = hashlib.sha256(body).hexdigest() if "/files/" in path else body.decode()
        responses[f"{user} {path}".strip()] = text
    return responses


def find_differences(recorded: Mapping[str, str], current: Mapping[str, str]) -> list[str]:
    """Return where the responses differ from the recorded ones. They may have more fields and columns."""
    changes = find_changes(_parse_all(recorded), _parse_all(current))
    return [
        change for change in changes if not _EXPECTED_CHANGES.search(change.partition(": was")[0])
    ]


def _parse_all(responses: Mapping[str, str]) -> dict[str, Any]:
    return {request: _parse(request, text) for request, text in responses.items()}


def _parse(request: str, text: str) -> Any:
    if "/files/" in request:
        return text
    if request.endswith("format=csv"):
        return {
            row["user"]: row for row in csv.DictReader(text.removeprefix("\ufeff").splitlines())
        }
    return [json.loads(line) for line in text.splitlines()]
