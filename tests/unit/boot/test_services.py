"""What Boot holds for hung on a node of a cluster: never a service that waits for another."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from accord.boot.data_dir import Layout
from accord.boot.process import Service
from accord.boot.services import SILENCE, Signs, environment, node_services
from accord.config import GatewaySettings, NodeSettings, Settings
from accord.core.model.errors import Invalid, Unavailable
from tests.support.clock import FakeClock

LATE = Unavailable(tried="127.0.0.1:7001: timed out")


class WithoutStore:
    """A judicator whose store is away: what needs it is answered too late."""

    gone = False

    def ping(self) -> None:
        raise LATE

    def blob_size(self, _digest: str) -> None:
        raise LATE if self.gone else Invalid


def last(folder: Path, role: str, judicator: object = None, port: int = 7000) -> Service:
    """The service of a node for which it is there."""
    settings = Settings(
        node=NodeSettings(role=role, name="a", host="127.0.0.1"),
        gateway=GatewaySettings(host="127.0.0.1", port=port),
    )
    return node_services(settings, Layout(folder), judicator)[-1]  # type: ignore[arg-type]  # what is asked of it


def test_a_judicator_is_not_killed_over_its_store(tmp_path):
    judicator = WithoutStore()
    service = last(tmp_path, "judicator", judicator)
    assert service.healthy
    assert not service.ready()
    assert service.healthy()
    judicator.gone = True
    assert not service.healthy()


@pytest.fixture
def port() -> Iterator[int]:
    """Of a gateway that waits for judicators where it is asked about them."""
    over = threading.Event()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path.startswith("/api"):
                over.wait(30)
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            """Nobody reads it."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever, args=(0.05,))
    thread.start()
    yield server.server_address[1]
    over.set()
    server.shutdown()
    thread.join()
    server.server_close()


def test_an_executor_lives_as_long_as_it_says_so_whatever_clocks_say(tmp_path):
    clock, sign = FakeClock(), tmp_path / "sign"
    signs = Signs(sign, clock)
    assert not signs.go_on()
    for at in (1000, 5000, 2000):  # the machine's clock is set forward, and back
        sign.touch()
        os.utime(sign, (at, at))
        assert signs.go_on()
        clock.advance(SILENCE - 1)
        assert signs.go_on()
    clock.advance(1)
    assert not signs.go_on()


def test_services_give_up_a_name_soon_unless_the_machine_has_a_rule_of_its_own():
    assert environment({"ACCORD_TOKEN": "x"}) == {"RES_OPTIONS": "timeout:1 attempts:2"}
    assert environment({"RES_OPTIONS": "rotate"}) == {"RES_OPTIONS": "rotate"}
