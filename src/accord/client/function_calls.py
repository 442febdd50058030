"""Lists the function calls in a task of ``accord.futures``, which packs several calls into each task."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from accord.client.api import Client
from accord.client.model import UNFINISHED_STATUSES

FUNCTIONS_LABEL = "accord.functions"
"""The label that every task of ``accord.futures`` has. With a cache, its value is the digest of the
project's files.
"""


def fetch_call_summaries(client: Client, result: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the function calls of one result of ``Client.batch_results``. Each has the key ``call``,
    which shows its function and arguments.

    A call that ran also has a short ``result`` or ``error``. Calls that a finished task left to a later
    task are omitted. Raises NotFound if the task was deleted.
    """
    ran = []
    if "calls.jsonl" in result["files"]:
        lines = client.file(result["id"], "outputs/calls.jsonl").split(b"\n")[:-1]
        ran = [json.loads(line) for line in lines]
    if result["status"] == "success" and ran:
        return ran
    planned: list[dict[str, Any]] = json.loads(
        client.file(result["id"], "source/.accord/calls.json")
    )
    if result["status"] in UNFINISHED_STATUSES or result["verdict"] is None:
        return planned
    has_died = result["exit_code"] != 1 or not any("error" in call for call in ran)
    interrupted = planned[len(ran) : len(ran) + 1] if has_died else []
    return ran + interrupted
