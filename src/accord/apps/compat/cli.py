"""``accord mcp``: a stdio bridge to the server's MCP endpoint, for clients that launch their own servers."""

from __future__ import annotations

import asyncio
import json
import sys
import threading
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

from accord.cli.connection import connect
from accord.cli.options import Token, Url
from accord.client import AccordClientError, AsyncClient, Unauthenticated
from accord.client.files.nesting import parse_nested

_RETRIED_TOOLS = ("run_code", "judge", "wait", "read_file", "explain")
"""The tools whose calls are safe to send twice. A workspace's command, for example, would run twice."""
_SERVER_ERROR_CODE = -32000
_STDIN_ADVICE = "The call was cancelled because stdin was closed. Keep it open until the response."
_TOKEN_ADVICE = (
    "The Accord server needs a valid token. Set ACCORD_TOKEN for accord mcp, in the env section of this "
    "MCP client's configuration."
)


def mcp(url: Url = None, token: Token = None) -> None:
    """Serve Accord's tools to a language model, using MCP over stdin and stdout.

    The server must enable the MCP API: accord up --compat

    If the server requires a token, put ACCORD_TOKEN and ACCORD_URL into the client's configuration. Most
    clients do not pass on the variables of your shell.

    Examples:
      claude mcp add accord -- accord mcp

      claude mcp add accord --env ACCORD_URL=URL --env ACCORD_TOKEN=TOKEN -- accord mcp
    """
    with connect(url, token) as client:
        asyncio.run(_relay(client.url, token))


async def _relay(url: str, token: str | None) -> None:
    """Forward messages until stdin is closed.

    Cancelling a tool call closes its connection, which makes the server stop its program.
    """
    tool_calls: dict[asyncio.Task[None], object] = {}  # the values are JSON-RPC request IDs
    async with AsyncClient(url, token) as client, asyncio.TaskGroup() as group:
        async for line in _read_lines():
            method, request_id, params = _parse_message(line)
            if method == "notifications/cancelled":
                for call, call_id in tool_calls.items():
                    if call_id == params.get("requestId"):
                        call.cancel()
                continue
            is_tool_call = method == "tools/call"
            idempotent = not is_tool_call or params.get("name") in _RETRIED_TOOLS
            call = group.create_task(_forward(client, line, request_id, idempotent=idempotent))
            if is_tool_call:
                tool_calls[call] = request_id
                call.add_done_callback(tool_calls.pop)
        for call, call_id in tool_calls.items():
            if not call.cancelling() and call.cancel():
                _print_response(_error_response(call_id, _STDIN_ADVICE))


async def _read_lines() -> AsyncIterator[str]:
    """Yield the lines of stdin that are not blank. A thread reads them, as asyncio cannot on Windows."""
    loop = asyncio.get_running_loop()
    lines: asyncio.Queue[str] = asyncio.Queue()

    def read() -> None:
        # Python aborts at exit if a thread still holds the lock of sys.stdin, so open a second reader.
        with open(sys.stdin.fileno(), encoding="utf-8", errors="replace", closefd=False) as stdin:
            with suppress(OSError):  # a broken stdin counts as closed
                for line in stdin:
                    loop.call_soon_threadsafe(lines.put_nowait, line)
            loop.call_soon_threadsafe(lines.put_nowait, "")

    threading.Thread(target=read, daemon=True).start()
    while line := await lines.get():
        if line.strip():
            yield line


def _parse_message(line: str) -> tuple[object, object, dict[str, Any]]:
    """Return a message's method, ID and parameters. The server explains a message that is invalid."""
    try:
        message = parse_nested(json.loads, line)
        params = message.get("params")
    except (ValueError, AttributeError):
        return None, None, {}
    return message.get("method"), message.get("id"), params if isinstance(params, dict) else {}


async def _forward(client: AsyncClient, line: str, request_id: object, *, idempotent: bool) -> None:
    try:
        response = await client.mcp(line, idempotent=idempotent)
    except AccordClientError as error:
        response = _error_response(request_id, error)
    if response:
        _print_response(response)


def _print_response(response: str) -> None:
    with suppress(BrokenPipeError):  # the MCP client has exited, so stdin is closed too
        print(response, flush=True)


def _error_response(request_id: object, cause: AccordClientError | str) -> str:
    message = _TOKEN_ADVICE if isinstance(cause, Unauthenticated) else str(cause)
    error = {"code": _SERVER_ERROR_CODE, "message": message}
    return json.dumps({"jsonrpc": "2.0", "id": request_id, "error": error})
