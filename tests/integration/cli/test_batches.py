"""Batch commands against a real shell, and against a gateway that misbehaves."""

from __future__ import annotations

import dataclasses
import json
import subprocess
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import ClassVar

import pytest

from accord.cli.user.map import Flight, MapJob, filled
from accord.client import AccordClientError, Client, Unreachable, spec
from tests.unit.cli.test_batches import made_by, values


def test_ranges_agree_with_bash():
    for text in ["1..7", "7..1", "-3..3", "1..20..6", "20..1..6", "05..11", "-3..3..2"]:
        shown = subprocess.run(["bash", "-c", f"echo {{{text}}}"], capture_output=True, text=True)
        assert " ".join(map(str, values(f"n={text}"))) == shown.stdout.strip()


NASTY = [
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


@pytest.mark.parametrize("argument", NASTY)
def test_an_argument_reaches_the_command_as_one_word_whatever_it_holds(argument):
    for command in ("printf '%s.' {} {}", "printf %s. x{}"):
        script = filled(command, MapJob(number=3, argument=argument))
        ran = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True)
        assert ran.stdout in {f"{argument}.{argument}.", f"x{argument}."}


def test_whoever_is_interrupted_while_the_batch_is_made_leaves_none_running(gateway):
    client, seen = gateway(lambda request, number: (200, DONE))
    flight = Flight(client, made_by("echo {}"))
    real, client.create_batch = client.create_batch, interrupted
    with pytest.raises(KeyboardInterrupt):
        flight.begin([MapJob(number=1, argument="a")])
    client.create_batch = real
    assert flight.cancel().startswith("cancelled batch 01B")
    assert [request.method for request in seen] == ["POST", "DELETE", "GET"]
    assert json.loads(seen[0].body)["tasks"] == [{"execute": {"command": "echo a"}}]


def interrupted(**_):
    raise KeyboardInterrupt


@dataclasses.dataclass
class Asked:
    """A request that came."""

    method: str
    path: str
    headers: dict[str, str]
    body: bytes


Answers = Callable[[Asked, int], "tuple[int, bytes] | tuple[int, bytes, int] | None"]
"""Status and body, and how long the body claims to be; None: the connection ends."""


class Gateway(BaseHTTPRequestHandler):
    """Answers by ``answers``, a function of the request and how many came before it."""

    protocol_version = "HTTP/1.1"
    answers: Answers
    seen: ClassVar[list[Asked]]

    def _answer(self):
        self.seen.append(Asked(self.command, self.path, dict(self.headers), self._body()))
        answer = self.answers(self.seen[-1], len(self.seen))
        if answer is None:
            self.close_connection = True
            return
        status, content, *promised = answer
        self.send_response(status)
        self.send_header("Content-Length", str(promised[0] if promised else len(content)))
        self.end_headers()
        self.wfile.write(content)
        self.close_connection = bool(promised)

    do_GET = do_POST = do_DELETE = _answer  # noqa: N815  # the library's names

    def _body(self):
        if self.headers.get("Transfer-Encoding") != "chunked":
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        whole = b""
        while size := int(self.rfile.readline(), 16):
            whole += self.rfile.read(size)
            self.rfile.readline()
        self.rfile.readline()
        return whole

    def log_message(self, *_):
        """Nothing."""


@pytest.fixture
def gateway():
    """Starts a gateway that answers so; gives a client and what it was asked."""
    servers = []

    def start(answers):
        asked: list[Asked] = []
        kind = type("Scripted", (Gateway,), {"answers": staticmethod(answers), "seen": asked})
        server = ThreadingHTTPServer(("127.0.0.1", 0), kind)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        client = Client(f"http://127.0.0.1:{server.server_port}")
        servers.append((server, client))
        return client, asked

    yield start
    for server, client in servers:
        client.close()
        server.shutdown()
        server.server_close()


DONE = json.dumps({"id": "01B", "status": "cancelled", "done": True}).encode()
BATCH = json.dumps({"id": "01B", "status": "running", "total": 3}).encode()


def taken(request, there=0):
    """The batch with as many tasks as the request brought."""
    total = there + request.body.count(b"\n")
    return json.dumps({"id": "01B", "status": "running", "total": total}).encode()


def test_a_replay_in_several_calls_is_of_what_there_was_at_the_first(gateway):
    def answer(_request, number):
        return 200, json.dumps(
            {"tasks": [f"t{number}"], "left": 2 - number, "until": "9.5"}
        ).encode()

    client, seen = gateway(answer)
    assert client.replay("a:b:c", limits={"wall": 5}) == ["t1", "t2"]
    assert seen[1].path == "/api/v1/dead/a%3Ab%3Ac/replay?until=9.5"
    assert json.loads(seen[1].body) == {"limits": {"wall": 5}}


def test_a_lost_answer_makes_no_second_batch(gateway):
    client, seen = gateway(lambda request, number: None if number == 1 else (201, BATCH))
    assert client.create_batch(tasks=[spec(execute="true")]).id == "01B"
    assert len(seen) == 2
    assert seen[0].headers["Idempotency-Key"] == seen[1].headers["Idempotency-Key"] != ""


def test_a_stream_that_can_be_read_again_is_sent_again_whole(gateway):
    client, seen = gateway(lambda request, number: None if number == 1 else (201, taken(request)))
    tasks = [spec(execute=f"echo {n}") for n in range(5000)]
    client.stream_batch(tasks, name="x", labels={"a": "b"}, finish=spec(execute="true"), open=True)
    assert [json.loads(line) for line in seen[1].body.splitlines()] == tasks
    assert seen[0].body == seen[1].body
    assert seen[0].path == seen[1].path
    for part in ("name=x", "label=a%3Ab", "open=true", "finish=%7B"):
        assert part in seen[1].path
    assert seen[0].headers["Idempotency-Key"] == seen[1].headers["Idempotency-Key"]


def test_a_stream_that_is_read_once_is_not_sent_in_part(gateway):
    client, seen = gateway(lambda request, number: None)
    with pytest.raises(Unreachable):
        client.stream_batch(iter([spec(execute="true")]), key="k")
    assert len(seen) == 1


def test_a_stream_that_lost_its_end_on_the_way_is_told_of(gateway):
    client, _ = gateway(lambda request, number: (201, BATCH))
    tasks = [*[json.dumps(spec(execute="true"))] * 4, " "]
    assert client.stream_batch([*tasks[:3], " "]).total == 3
    with pytest.raises(AccordClientError, match="has only 3 of 4 tasks"):
        client.stream_batch(tasks)


def test_a_stream_is_not_held_in_memory(gateway):
    client, _ = gateway(lambda request, number: (201, BATCH))
    sizes = [len(piece) for piece in _pieces(client, 20_000)]
    assert len(sizes) > 10
    assert max(sizes) < 80_000


def _pieces(client, number):
    from accord.client.batches import _Body

    return iter(_Body({"execute": {"command": f"echo {n}"}} for n in range(number)))


def test_a_large_finishing_task_does_not_stand_in_the_address(gateway):
    client, seen = gateway(lambda request, number: (201, BATCH))
    client.stream_batch([spec(execute="true")], finish=spec("x" * 20_000, language="python"))
    create, extend = seen
    assert json.loads(create.body)["open"] is True
    assert len(create.path) < 100
    assert extend.path == "/api/v1/batches/01B/tasks?at=0&close=true"


def test_adding_says_where_so_that_a_repeat_adds_nothing_twice(gateway):
    client, seen = gateway(
        lambda request, number: None if number == 2 else (200, taken(request, 3))
    )
    client.extend_batch("01B", [spec(execute="true")], close=True)
    assert [request.path for request in seen[1:]] == [
        "/api/v1/batches/01B/tasks?at=3&close=true"
    ] * 2


def test_what_a_program_printed_ends_no_line_of_the_results(gateway):
    odd = "a\u2028b\u2029c\x85d\x0be"
    lines = [{"id": f"T{n}", "stdout": odd} for n in range(2)]
    sent = "".join(json.dumps(line, ensure_ascii=False) + "\n" for line in lines)
    client, _ = gateway(lambda request, number: (200, sent.encode()))
    assert [found["stdout"] for found in client.batch_results("01B")] == [odd] * 2


def test_results_go_on_where_the_connection_broke(gateway):
    lines = [json.dumps({"id": f"T{n}", "index": n}).encode() + b"\n" for n in range(6)]

    def answers(request, number):
        if number == 1:
            return 200, b"".join(lines[:4]) + b'{"id": "T', 9999
        return 200, b"".join(lines[4:])

    client, seen = gateway(answers)
    assert [found["index"] for found in client.batch_results("01B")] == list(range(6))
    assert seen[1].path.endswith("?after=T3")


def test_events_of_a_batch_go_on_until_it_is_done(gateway):
    def event(**fields):
        return f"event: state\ndata: {json.dumps({'id': '01B', **fields})}\n\n".encode()

    def answers(request, number):
        if number == 1:
            return 200, event(status="running") + b"event: sta", 9999
        return 200, event(status="done", done=True) + b'event: done\ndata: {"id": "01B"}\n\n'

    client, _ = gateway(answers)
    assert [batch.status for batch in client.batch_events("01B")] == ["running", "done"]
