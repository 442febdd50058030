"""Checks that what ``fill.py`` has stored can still be used, on a running server of this version."""

from __future__ import annotations

import csv
from collections.abc import Mapping
from typing import Any

import pytest

from accord.client import AccordClientError, Client
from accord.client.workspaces import WorkspaceClient

PENDING_TAG = "after-upgrade"
"""The unfinished work waits for an executor with this tag."""
_TIMEOUT_SECONDS = 180.0
_STACK = "class Stack:\n    def __init__(self): self.items = []\n    def push(self, n): {}\n"


def check_work_continues(url: str, subjects: Mapping[str, Any]) -> None:
    with Client(url) as admin, Client(url, token=subjects["tokens"]["linus"]) as student:
        admin.tolerate_outages(_TIMEOUT_SECONDS)
        _check_unfinished_work(admin, subjects["unfinished"])
        _check_course(admin, student)
        if "workspace" in subjects:
            _check_workspace(WorkspaceClient(admin), subjects["workspace"])


def _check_unfinished_work(admin: Client, unfinished: Mapping[str, Any]) -> None:
    for task, stdout in unfinished["tasks"].items():
        assert admin.wait(task, timeout=_TIMEOUT_SECONDS).stdout == stdout
    admin.wait_batch(unfinished["batch"], timeout=_TIMEOUT_SECONDS)
    results = admin.batch_results(unfinished["batch"])
    assert [result["stdout"] for result in results] == ["1\n", "2\n", "3\n"]


def _check_course(admin: Client, student: Client) -> None:
    def judge(push: str) -> Any:
        task = student.submit_to("intro/stack", _STACK.format(push), language="python")
        return admin.wait(task.id, timeout=_TIMEOUT_SECONDS)

    right, wrong = judge("self.items.append(n)"), judge("pass")
    assert (right.verdict, wrong.verdict) == ("ok", "wrong_answer")
    assert right.test_isolation["isolated"]
    with pytest.raises(AccordClientError, match=r"closed|deadline"):
        student.submit_to("intro/exam", "echo 4", language="bash")

    # Only grace's program prints 4 for every input.
    admin.put_problem("double", {"groups": [{"cases": [{"stdin": "9\n", "expected": "4\n"}]}]})
    admin.wait_batch(admin.rejudge("intro/double").id, timeout=_TIMEOUT_SECONDS)
    rows = csv.DictReader(admin.course_scores_csv("intro").splitlines())
    assert {row["user"]: float(row["double"]) for row in rows} == {"ada": 0, "grace": 1, "linus": 0}


def _check_workspace(client: WorkspaceClient, paused: str) -> None:
    client.resume(paused)
    for workspace in (paused, client.create("notes").id):
        assert _append_note(client, workspace) == b"kept\nmore\n"


def _append_note(client: WorkspaceClient, workspace: str) -> bytes:
    output = bytearray()
    process = client.start(workspace, "echo more >> ~/notes.txt; cat ~/notes.txt")
    client.wait(process, lambda _, data: output.extend(data))
    return bytes(output)
