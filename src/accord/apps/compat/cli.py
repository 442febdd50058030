"""``accord mcp``: a stdio bridge to the server's MCP endpoint, for clients that launch their own servers."""

from __future__ import annotations

import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from accord.cli.connection import connect
from accord.cli.options import Token, Url
from accord.client import AccordClientError, Client, Unauthenticated

_MAX_CONCURRENT_CALLS = 16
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
    lock = threading.Lock()

    def forward(client: Client, line: str) -> None:
        try:
            response = client.mcp(line)
        except AccordClientError as error:
            response = _error_response(line, error)
        if response:
            with lock:
                print(response, flush=True)

    with connect(url, token) as client, ThreadPoolExecutor(_MAX_CONCURRENT_CALLS) as pool:
        for line in sys.stdin:
            if line.strip():
                pool.submit(forward, client, line)


def _error_response(line: str, error: AccordClientError) -> str:
    """Return the JSON-RPC error for a message that could not be forwarded."""
    try:
        request_id = json.loads(line).get("id")
    except (ValueError, AttributeError):
        request_id = None
    message = _TOKEN_ADVICE if isinstance(error, Unauthenticated) else str(error)
    return json.dumps(
        {"jsonrpc": "2.0", "id": request_id, "error": {"code": -32000, "message": message}}
    )
