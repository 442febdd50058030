"""Clients tell Accord's responses from those of a proxy or another service."""

import io
import json
import threading
from contextlib import closing
from wsgiref.simple_server import make_server

import pytest

from accord.client import AccordClientError, NotFound, Unavailable, new_idempotency_key
from accord.client.http.transport import Transport
from tests.support.command_line import run_accord

OK = "200 OK", "application/json", "{}"
NO_ROUTE = "404 Not Found", "text/plain", "404 page not found"
OWN_ERROR = {"type": "urn:accord:error:not_found", "code": "not_found"}


@pytest.fixture
def responses():
    """The server's next responses. Further ones are ``OK``."""
    return []


@pytest.fixture
def http(responses):
    def respond(_environ, start_response):
        status, content_type, body = responses.pop(0) if responses else OK
        start_response(status, [("Content-Type", content_type)])
        return [body.encode()]

    with make_server("127.0.0.1", 0, respond) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        url = f"http://127.0.0.1:{server.server_port}/{new_idempotency_key()}"
        with closing(Transport(url, None, 10)) as transport:
            yield transport
        server.shutdown()
        thread.join()


@pytest.mark.parametrize("command", ["list", "executor list", "status"])
def test_another_json_service_is_not_taken_for_accord(http, command):
    assert b"Accord server" in run_accord(None, *command.split(), "--url", http.url).stderr


def test_a_wrong_url_fails_at_once(http, responses):
    responses.append(NO_ROUTE)
    with pytest.raises(AccordClientError, match="Check the URL"):
        http.json("GET", "/", idempotent=True)


@pytest.mark.parametrize(
    "error",
    [
        NO_ROUTE,
        (
            "404 Not Found",
            "application/problem+json",
            '{"type": "about:blank", "code": "not_found"}',
        ),
        ("500 Error", "text/html", "<html>"),
        ("521 Down", "text/html", ""),
    ],
)
def test_a_proxys_error_is_waited_out_once_accord_has_responded(http, responses, error):
    responses += [OK, error]
    http.json("GET", "/")
    with closing(Transport(http.url, None, 10)) as another:
        assert another.json("GET", "/", idempotent=True) == {}


def test_a_change_is_repeated_only_if_it_has_not_reached_accord(http, responses):
    responses += [OK, NO_ROUTE, ("500 Error", "text/html", "<html>")]
    http.json("GET", "/")
    with pytest.raises(Unavailable, match="500"):
        http.json("POST", "/")


def test_a_download_outlasts_a_proxys_error_but_not_accords(http, responses):
    responses += [("404 Not Found", "application/problem+json", json.dumps(OWN_ERROR)), NO_ROUTE]
    file = io.BytesIO()
    with pytest.raises(NotFound):
        http.download("/", file)
    http.download("/", file)
    assert file.getvalue() == b"{}"
