"""``accord mcp``: the tools of a platform for programs that start their servers themselves."""

from __future__ import annotations

import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from accord.cli.connection import connect
from accord.cli.options import Token, Url
from accord.client import AccordClientError, Client

_CALLS = 16
"""Calls that are under way at the same time."""


def mcp(url: Url = None, token: Token = None) -> None:
    """Give the tools of a platform to a language model, by MCP over stdin and stdout.

    The platform must have the door: accord up --gateway-doors mcp

    Example: claude mcp add accord -- accord mcp
    """
    lock = threading.Lock()

    def answer(client: Client, line: str) -> None:
        try:
            said = client.mcp(line)
        except AccordClientError as error:
            said = _failed(line, error)
        if said:
            with lock:
                print(said, flush=True)

    with connect(url, token) as client, ThreadPoolExecutor(_CALLS) as calls:
        for line in sys.stdin:
            if line.strip():
                calls.submit(answer, client, line)


def _failed(line: str, error: AccordClientError) -> str:
    """Return the answer to a message that the platform did not take."""
    try:
        id_ = json.loads(line).get("id")
    except (ValueError, AttributeError):
        id_ = None
    return json.dumps(
        {"jsonrpc": "2.0", "id": id_, "error": {"code": -32000, "message": str(error)}}
    )
