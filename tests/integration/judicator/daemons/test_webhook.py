"""Webhooks: allowed URLs, payloads and retries."""

from __future__ import annotations

import base64
import json
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
from standardwebhooks import Webhook

from accord.core.lifecycle.status import Status
from accord.core.model.errors import Invalid, Unavailable
from accord.core.model.ids import UserName
from accord.core.model.replica import Stage
from accord.core.model.spec import Assimilation
from accord.judicator.daemons import webhook
from accord.judicator.daemons.webhook import WEBHOOK_ASSIMILATOR, WebhookAssimilator
from tests.support.judicator_harness import JudicatorHarness
from tests.support.suites.batch_suite import make_sweep

SECRET = "whsec_" + base64.b64encode(bytes(range(32))).decode()


class Receiver:
    """A webhook endpoint. It responds with the status codes in ``statuses``, then with 204."""

    def __init__(self) -> None:
        self.calls: list[tuple[dict[str, str], bytes]] = []
        self.statuses: list[int] = []
        outer = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                outer.calls.append(({k.lower(): v for k, v in self.headers.items()}, body))
                self.send_response(outer.statuses.pop(0) if outer.statuses else 204)
                self.send_header("Location", "/elsewhere")
                self.end_headers()

            def log_message(self, *_: Any) -> None:
                """Print nothing."""

        self.server = HTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}/hooks"


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    receiver = Receiver()
    thread = threading.Thread(target=receiver.server.serve_forever, args=(0.01,))
    thread.start()
    yield receiver
    receiver.server.shutdown()
    thread.join()
    receiver.server.server_close()


@pytest.fixture
def world(tmp_path: Path, receiver: Receiver) -> JudicatorHarness:
    world = JudicatorHarness(tmp_path)
    world.handlers[WEBHOOK_ASSIMILATOR] = WebhookAssimilator(SECRET, world.clock, [receiver.url])
    world.new_judicator()
    return world


def hook(url: str) -> Assimilation:
    return Assimilation(handler=WEBHOOK_ASSIMILATOR, options={"url": url})


def test_task_completion_is_delivered_once_and_signed(
    world: JudicatorHarness, receiver: Receiver
) -> None:
    task = world.add(assimilate=hook(receiver.url))
    machine = world.machine()
    machine.finish(*machine.poll(vacant=1).assign)
    world.work()
    ((headers, body),) = receiver.calls
    payload = json.loads(body)
    assert (payload["type"], payload["data"]["id"], payload["data"]["status"]) == (
        "task.done",
        task.id,
        "success",
    )
    sent_at = datetime.fromtimestamp(int(headers["webhook-timestamp"]), UTC)
    expected = Webhook(SECRET).sign(headers["webhook-id"], sent_at, body.decode())
    assert headers["webhook-signature"] == expected


@pytest.mark.parametrize("status", [500, 404, 302])
def test_failed_delivery_is_retried_with_the_same_id(
    world: JudicatorHarness, receiver: Receiver, status: int
) -> None:
    receiver.statuses = [status]
    task = world.add(assimilate=hook(receiver.url))
    machine = world.machine()
    machine.finish(*machine.poll(vacant=1).assign)
    world.work()
    assert len(receiver.calls) == 1
    world.pass_time(5, machine)
    assert len(receiver.calls) == 2
    assert len({headers["webhook-id"] for headers, _ in receiver.calls}) == 1
    assert world.store.get([task.id])[task.id].assimilate_state is Stage.DONE


def test_retries_stop_after_three_days(world: JudicatorHarness, receiver: Receiver) -> None:
    receiver.statuses = [500] * 9999
    task = world.add(assimilate=hook(receiver.url))
    machine = world.machine()
    machine.finish(*machine.poll(vacant=1).assign)
    world.work()
    world.clock.advance(3 * 86400 + 1)
    world.work()
    assert len(receiver.calls) == 1
    assert world.store.get([task.id])[task.id].assimilate_state is Stage.DONE


def test_only_allowed_urls_are_accepted(world: JudicatorHarness, receiver: Receiver) -> None:
    origin = receiver.url.removesuffix("/hooks")
    for url in (
        "https://localhost:1",
        origin,
        f"{origin}/hooksmith",
        f"{receiver.url}/../x",
        f"{receiver.url}/%2e%2e/x",
        receiver.url.replace("http:", "https:"),
        receiver.url.replace("//", "//user@"),
        receiver.url.replace("127.0.0.1", "127.0.0.1\\@localhost"),
        "http://[",
        "",
    ):
        with pytest.raises(Invalid, match="not allowed"):
            world.add(assimilate=hook(url))
    world.add(assimilate=hook(f"{receiver.url}/a?b=c"))
    with pytest.raises(Invalid, match="not allowed"):
        WebhookAssimilator(SECRET, world.clock, ()).check({"url": receiver.url})


def test_batch_completion_is_delivered_again_after_a_retry(
    world: JudicatorHarness, receiver: Receiver
) -> None:
    batch = world.judicator.create_batch(make_sweep(2, on_finish=hook(receiver.url)))
    machine = world.machine(slots=2)
    world.work()

    first, second = machine.poll(vacant=2).assign
    machine.finish(first)
    world.judicator.cancel(second.task.id)
    world.work()
    assert receiver.calls == []

    machine.finish(second, end=None, killed=True)
    world.work()
    world.work()
    ((headers, body),) = receiver.calls
    assert json.loads(body)["data"] == {
        "id": batch.id,
        "name": "",
        "labels": {},
        "total": 2,
        "status": "done",
        "counts": {"success": 1, "cancelled": 1},
    }

    world.judicator.retry_batch(batch.id)
    world.work()
    world.pass_time(1, machine)
    machine.finish(*machine.poll(vacant=2).assign)
    world.work()
    assert json.loads(receiver.calls[1][1])["data"]["counts"] == {Status.SUCCESS: 2}
    assert receiver.calls[1][0]["webhook-id"] != headers["webhook-id"]


def test_response_that_never_ends_times_out_and_backs_off_only_its_user(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(webhook, "HTTP_TIMEOUT_SECONDS", 0.5)

    def send_forever(link: socket.socket) -> None:
        with link, suppress(OSError):
            while True:  # a client skips any number of these
                link.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")

    def serve(listener: socket.socket) -> None:
        # A sender whose window is full may learn only seconds later that the client has left.
        threading.Thread(target=send_forever, args=(listener.accept()[0],), daemon=True).start()
        with listener.accept()[0] as link:
            link.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
            while link.recv(1 << 16):
                pass

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve, args=(listener,), daemon=True)
        thread.start()
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        webhooks = WebhookAssimilator(SECRET, world.clock, [url])
        for _ in range(2):  # the second call is not made
            with pytest.raises(Unavailable):
                webhooks.send("POST", url, b"{}", UserName("bob"), "token", world.clock.now())
        webhooks.send("POST", url, b"{}", UserName("ann"), "token", world.clock.now())
        thread.join()


def test_failing_url_does_not_delay_others_on_its_host(
    world: JudicatorHarness, receiver: Receiver
) -> None:
    receiver.statuses = [404]
    for name in ("bad", "good"):
        world.add(assimilate=hook(f"{receiver.url}/{name}"))
    machine = world.machine(slots=2)
    machine.finish(*machine.poll(vacant=2).assign)
    world.work()
    assert len(receiver.calls) == 2
