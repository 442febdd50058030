"""What callers may pass in place of lists, numbers and text."""

from __future__ import annotations

import datetime
import decimal
import json
from pathlib import Path

import pytest

from accord.client import Client, Invalid, Unreachable
from accord.client.http.json_values import to_json_value
from accord.client.http.transport import Response, Transport


class FlakyTransport(Transport):
    """Loses the first attempt of a request after its body was read."""

    bodies: tuple[object, ...] = ()

    def sleep(self, seconds):
        """Retry at once."""

    def _request_once(self, method, path, extra_time, expected, options):
        self.bodies += (b"".join(options.get("content", ())) or json.dumps(options["json"]),)
        if len(self.bodies) == 1:
            raise Unreachable("No response.")
        return Response(200, {}, b'{"id": "a", "total": 1}')


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        ({"args": (Path("a"), "b")}, {"args": ["a", "b"]}),
        ({"list": range(2)}, {"list": [0, 1]}),
        ({"env": {"data": Path("a")}}, {"env": {"data": "a"}}),
        ({"files": {Path("a"): bytearray(b"b")}}, {"files": {"a": "b"}}),
        ({"ttl": datetime.timedelta(minutes=1)}, {"ttl": 60}),
        ({"closes": datetime.date(2030, 1, 2)}, {"closes": "2030-01-02"}),
        ({"points": decimal.Decimal("0.5")}, {"points": 0.5}),
        ({"cases": [{"stdin": "", "points": None}]}, {"cases": [{"stdin": ""}]}),
        ({"closes": None}, {"closes": None}),
    ],
)
def test_values_become_json(given, sent):
    assert to_json_value(given) == sent


@pytest.mark.parametrize("value", [float("nan"), object(), "\ud800"])
def test_a_value_that_cannot_be_sent_is_named(value):
    with pytest.raises(Invalid, match=r"^cases\.1\.name ") as raised:
        to_json_value({"cases": [{}, {"name": value}]})
    assert raised.value.field == "cases.1.name"


def test_a_retry_sends_the_items_of_a_generator_again():
    transport = FlakyTransport("http://gateway", None, 1)
    transport.json("PUT", "/", idempotent=True, json={"students": iter(["ann"])})
    assert transport.bodies == ('{"students": ["ann"]}',) * 2


def test_a_stream_is_not_sent_again_without_the_test_cases_of_a_generator():
    client = Client("gateway", transport=FlakyTransport)
    with pytest.raises(Invalid, match="task 0 cannot be sent again"):
        client.stream_batch([{"cases": iter([{"expected": "1"}])}])
