"""Commands say so if their URL belongs to another service."""

import threading
from wsgiref.simple_server import make_server

import pytest

from tests.support.command_line import run_accord


def respond_with_json(_environ, start_response):
    start_response("200 OK", [("Content-Type", "application/json")])
    return [b"{}"]


@pytest.mark.parametrize("command", ["list", "executor list", "status"])
def test_another_json_service_is_not_taken_for_accord(command):
    with make_server("127.0.0.1", 0, respond_with_json) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            result = run_accord(
                None, *command.split(), "--url", f"http://127.0.0.1:{server.server_port}"
            )
        finally:
            server.shutdown()
            thread.join()
    assert b"Accord server" in result.stderr
