"""Batch commands against a real shell and a misbehaving gateway."""

from __future__ import annotations

import dataclasses
import json
import subprocess
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import ClassVar

import pytest

from accord.cli.user.map import InFlightJobs, MapJob, expand_placeholders
from accord.client import AccordClientError, Client, Unreachable, spec
from tests.unit.cli.test_batches import expand_parameter, made_by


def test_ranges_agree_with_bash():
    for text in ["1..7", "7..1", "-3..3", "1..20..6", "20..1..6", "05..11", "-3..3..2"]:
        completed = subprocess.run(
            ["bash", "-c", f"echo {{{text}}}"], capture_output=True, text=True
        )
        assert " ".join(map(str, expand_parameter(f"n={text}"))) == completed.stdout.strip()


TRICKY_ARGUMENTS = [
    "a b",
    "",
    "$HOME",
    "'",
    '"',
    "`id`",
    "a\\b",
    "*",
    "{#}",
    "{}",
    "~",
    "é\t!",
    "-n",
    "a;b&c|d",
]


@pytest.mark.parametrize("argument", TRICKY_ARGUMENTS)
def test_any_argument_reaches_the_command_as_one_word(argument):
    for command in ("printf '%s.' {} {}", "printf %s. x{}", 'printf %s. "x{}"'):
        script, env = expand_placeholders(command, MapJob(number=3, argument=argument))
        completed = subprocess.run(
            ["/bin/sh", "-c", script], env=env, capture_output=True, text=True, check=True
        )
        assert completed.stdout in {f"{argument}.{argument}.", f"x{argument}."}


def test_interrupt_during_batch_creation_cancels_the_batch(gateway):
    client, requests = gateway(lambda request, number: (200, DONE))
    flight = InFlightJobs(client, made_by("echo {}"))
    real, client.create_batch = client.create_batch, raise_interrupt
    with pytest.raises(KeyboardInterrupt):
        flight.submit([MapJob(number=1, argument="a")])
    client.create_batch = real
    assert flight.cancel().startswith("cancelled batch 01B")
    assert [request.method for request in requests] == ["POST", "DELETE", "GET"]
    assert json.loads(requests[0].body)["tasks"] == [{"execute": {"command": "echo a"}}]


def raise_interrupt(**_):
    raise KeyboardInterrupt


@dataclasses.dataclass
class RecordedRequest:
    """A request that the fake gateway received."""

    method: str
    path: str
    headers: dict[str, str]
    body: bytes


Responder = Callable[[RecordedRequest, int], "tuple[int, bytes] | tuple[int, bytes, int] | None"]
"""Returns status, body and optionally a false Content-Length; None closes the connection."""


class Gateway(BaseHTTPRequestHandler):
    """Responds by calling ``respond`` with the request and its 1-based number."""

    protocol_version = "HTTP/1.1"
    respond: Responder
    requests: ClassVar[list[RecordedRequest]]

    def _respond(self):
        self.requests.append(
            RecordedRequest(self.command, self.path, dict(self.headers), self._body())
        )
        response = self.respond(self.requests[-1], len(self.requests))
        if response is None:
            self.close_connection = True
            return
        status, content, *claimed_length = response
        self.send_response(status)
        self.send_header(
            "Content-Length", str(claimed_length[0] if claimed_length else len(content))
        )
        self.end_headers()
        self.wfile.write(content)
        self.close_connection = bool(claimed_length)

    do_GET = do_POST = do_DELETE = _respond  # noqa: N815  # the library's names

    def _body(self):
        if self.headers.get("Transfer-Encoding") != "chunked":
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size)
            self.rfile.readline()
        self.rfile.readline()
        return body

    def log_message(self, *_):
        """Suppress logging."""


@pytest.fixture
def gateway():
    """Start a fake gateway with a responder; return a client and the list of received requests."""
    servers = []

    def start(respond):
        requests: list[RecordedRequest] = []
        handler_class = type(
            "Scripted", (Gateway,), {"respond": staticmethod(respond), "requests": requests}
        )
        server = ThreadingHTTPServer(("127.0.0.1", 0), handler_class)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        client = Client(f"http://127.0.0.1:{server.server_port}")
        servers.append((server, client))
        return client, requests

    yield start
    for server, client in servers:
        client.close()
        server.shutdown()
        server.server_close()


DONE = json.dumps({"id": "01B", "status": "cancelled", "done": True}).encode()
BATCH = json.dumps({"id": "01B", "status": "running", "total": 3}).encode()


def batch_response(request, existing=0):
    """Return a batch whose total includes the tasks in the request."""
    total = existing + request.body.count(b"\n")
    return json.dumps({"id": "01B", "status": "running", "total": total}).encode()


def test_paged_replay_keeps_the_cutoff_of_its_first_call(gateway):
    def respond(_request, number):
        return 200, json.dumps(
            {"tasks": [f"t{number}"], "remaining": 2 - number, "until": "9.5"}
        ).encode()

    client, requests = gateway(respond)
    assert client.replay("a:b:c", limits={"wall": 5}) == ["t1", "t2"]
    assert requests[1].path == "/api/v1/dead-letters/a%3Ab%3Ac/replay?until=9.5"
    assert json.loads(requests[1].body) == {"limits": {"wall": 5}}


def test_lost_response_does_not_duplicate_the_batch(gateway):
    client, requests = gateway(lambda request, number: None if number == 1 else (201, BATCH))
    assert client.create_batch(tasks=[spec(execute="true")]).id == "01B"
    assert len(requests) == 2
    assert requests[0].headers["Idempotency-Key"] == requests[1].headers["Idempotency-Key"] != ""


def test_rewindable_stream_is_resent_in_full(gateway):
    client, requests = gateway(
        lambda request, number: None if number == 1 else (201, batch_response(request))
    )
    tasks = [spec(execute=f"echo {n}") for n in range(5000)]
    client.stream_batch(tasks, name="x", labels={"a": "b"}, reduce=spec(execute="true"), open=True)
    assert [json.loads(line) for line in requests[1].body.splitlines()] == tasks
    assert requests[0].body == requests[1].body
    assert requests[0].path == requests[1].path
    for part in ("name=x", "label=a%3Ab", "open=true", "reduce=%7B"):
        assert part in requests[1].path
    assert requests[0].headers["Idempotency-Key"] == requests[1].headers["Idempotency-Key"]


def test_one_shot_stream_is_not_retried(gateway):
    client, requests = gateway(lambda request, number: None)
    with pytest.raises(Unreachable):
        client.stream_batch(iter([spec(execute="true")]), key="k")
    assert len(requests) == 1


def test_truncated_stream_raises(gateway):
    client, _ = gateway(lambda request, number: (201, BATCH))
    tasks = [*[json.dumps(spec(execute="true"))] * 4, " "]
    assert client.stream_batch([*tasks[:3], " "]).total == 3
    with pytest.raises(AccordClientError, match="has only 3 of 4 tasks"):
        client.stream_batch(tasks)


def test_a_stream_is_not_held_in_memory(gateway):
    client, _ = gateway(lambda request, number: (201, BATCH))
    sizes = [len(chunk) for chunk in _body_chunks(client, 20_000)]
    assert len(sizes) > 10
    assert max(sizes) < 80_000


def _body_chunks(client, number):
    from accord.client.batches import _TaskStreamBody

    return iter(_TaskStreamBody({"execute": {"command": f"echo {n}"}} for n in range(number)))


def test_large_reduce_task_is_not_sent_in_the_url(gateway):
    client, requests = gateway(lambda request, number: (201, BATCH))
    client.stream_batch([spec(execute="true")], reduce=spec("x" * 20_000, language="python"))
    create, extend = requests
    assert json.loads(create.body)["open"] is True
    assert len(create.path) < 100
    assert extend.path == "/api/v1/batches/01B/tasks?index=0&close=true"


def test_extend_sends_an_offset_so_retries_are_idempotent(gateway):
    client, requests = gateway(
        lambda request, number: None if number == 2 else (200, batch_response(request, 3))
    )
    client.extend_batch("01B", [spec(execute="true")], close=True)
    assert [request.path for request in requests[1:]] == [
        "/api/v1/batches/01B/tasks?index=3&close=true"
    ] * 2


def test_unicode_line_separators_do_not_split_results(gateway):
    odd = "a\u2028b\u2029c\x85d\x0be"
    lines = [{"id": f"T{n}", "stdout": odd} for n in range(2)]
    sent = "".join(json.dumps(line, ensure_ascii=False) + "\n" for line in lines)
    client, _ = gateway(lambda request, number: (200, sent.encode()))
    assert [result["stdout"] for result in client.batch_results("01B")] == [odd] * 2


def test_results_resume_after_a_broken_connection(gateway):
    lines = [json.dumps({"id": f"T{n}", "index": n}).encode() + b"\n" for n in range(6)]

    def respond(request, number):
        if number == 1:
            return 200, b"".join(lines[:4]) + b'{"id": "T', 9999
        return 200, b"".join(lines[4:])

    client, requests = gateway(respond)
    assert [result["index"] for result in client.batch_results("01B")] == list(range(6))
    assert requests[1].path.endswith("?after=T3")


def test_batch_events_resume_until_done(gateway):
    def event(**fields):
        return f"event: state\ndata: {json.dumps({'id': '01B', **fields})}\n\n".encode()

    def respond(request, number):
        if number == 1:
            return 200, event(status="running") + b"event: sta", 9999
        return 200, event(status="done", done=True) + b'event: done\ndata: {"id": "01B"}\n\n'

    client, _ = gateway(respond)
    assert [batch.status for batch in client.batch_events("01B")] == ["running", "done"]


def test_a_ttl_of_zero_is_sent_with_lists_and_streams(gateway):
    client, requests = gateway(lambda request, number: (200, DONE))
    client.create_batch(tasks=[], open=True, ttl=0)
    client.stream_batch([], open=True, ttl=0)
    assert json.loads(requests[0].body)["ttl"] == 0
    assert "ttl=0" in requests[1].path


def test_a_large_task_keeps_its_reference_to_uploaded_cases(gateway):
    client, requests = gateway(lambda request, number: (200, DONE))
    reference = {"sha256": "0" * 64}
    client.submit(command="true", args=["x" * 30_000] * 80, cases=reference)
    assert json.loads(requests[-1].body)["cases"] == reference
