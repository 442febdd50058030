"""Batches through a gateway that reaches its judicator over a real socket."""

from __future__ import annotations

import json

from accord.clock import SystemClock, SystemIds
from accord.core.model.task import INLINE_STREAM
from accord.gateway.app import make_app
from accord.gateway.http.parsing import LINES
from accord.rpc.client import RemoteJudicator
from accord.rpc.frames import FRAME
from tests.support.clock import FakeClock, FakeIds
from tests.support.judicator_parts import Call
from tests.support.served import remote, serving
from tests.support.site import BASE, Site
from tests.unit.gateway.api.test_batches import BATCHES, echo, made, submit


def test_large_tasks_go_in_as_many_messages_as_the_wire_wants(site: Site) -> None:
    """A hundred of these are more than a frame."""
    large = echo(0, execute={"command": "cat", "stdin": "x" * INLINE_STREAM})
    large["source"] = {"files": {f"f{n}": "x" * INLINE_STREAM for n in range(7)}}
    large["compile"] = {"command": "y" * 30_000}
    assert 100 * len(json.dumps(large)) > FRAME
    body = b"\n".join([json.dumps(large).encode()] * 100)
    with serving(site.judicator) as server, remote(server.address) as client:
        far = make_app(client, site.settings, SystemClock(), SystemIds()).test_client()
        for data, kind in (
            (json.dumps({"tasks": [large] * 30}), "application/json"),
            (body, LINES),
        ):
            response = far.post(BATCHES, data=data, content_type=kind, base_url=BASE)
            assert made(response)["total"] in {30, 100}


def test_results_go_on_where_no_judicator_could_be_reached(site: Site) -> None:
    batch = submit(site, tasks=[echo(n) for n in range(150)])
    clock = FakeClock()
    with serving(site.judicator) as server:
        addresses = [server.address]
        client = RemoteJudicator(lambda: addresses)
        far = make_app(client, site.settings, clock, FakeIds()).test_client()
        response = far.get(batch["links"]["results"], base_url=BASE)
        pieces = response.iter_encoded()
        lines = next(pieces).splitlines()
        addresses.clear()
        reading = Call(lambda: list(pieces))
        clock.wait_for_waiters()
        addresses.append(server.address)
        clock.advance(1.0)
        lines += b"".join(reading.answer()).splitlines()
        client.close()
    assert [json.loads(line)["index"] for line in lines] == list(range(150))
