"""A form that is sent twice has the effect and the answer of the first."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from flask import Flask, Response

from accord.gateway.app import make_app
from accord.gateway.web import repeated_forms
from accord.judicator.handlers.form_answers import MAX_FORMS_PER_USER
from accord.ports.judicator import MAX_FORM_ANSWER_BYTES
from accord.system.clock import SystemClock, SystemIds
from tests.support.site import BASE_URL, Site


def make_gateway(site: Site, view: Callable[[], Any]) -> Flask:
    """Return another gateway of the site's judicator, with one more page."""
    app = make_app(site.judicator, site.settings, SystemClock(), SystemIds())
    app.add_url_rule("/act", "web.act", view, methods=["POST"])
    return app


def send(gateway: Flask, key: str = "key") -> Any:
    return gateway.test_client().post("/act", base_url=BASE_URL, data={"form_key": key})


def test_a_repetition_on_another_gateway_never_runs_beside_the_first(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    started = threading.Event()
    released = threading.Event()

    def act_slowly() -> str:
        started.set()
        released.wait(60)
        return "first"

    other = make_gateway(site, lambda: "second")
    with ThreadPoolExecutor() as pool:
        first = pool.submit(send, make_gateway(site, act_slowly))
        started.wait(60)
        with monkeypatch.context() as patch:
            patch.setattr(repeated_forms, "WAIT_SECONDS", 0.0)
            impatient = send(other)
        second = pool.submit(send, other)
        released.set()
    assert impatient.status_code == 409
    assert first.result().text == second.result().text == "first"
    assert send(other, "another key").text == "second"


def test_an_error_is_not_repeated(site: Site) -> None:
    answers = iter([("refused", 422), ("done", 200)])
    gateway = make_gateway(site, lambda: next(answers))
    assert [send(gateway).text for _ in range(3)] == ["refused", "done", "done"]


def test_a_stream_that_the_browser_dropped_is_repeated_in_full(site: Site) -> None:
    parts = iter(["one ", "two ", "three"])
    gateway = make_gateway(site, lambda: Response(parts))
    send(gateway).close()
    assert send(gateway).text == "one two three"


def test_a_users_stored_answers_are_bounded(site: Site) -> None:
    for number in range(MAX_FORMS_PER_USER + 1):
        site.judicator.swap_form_answer("ann", f"{number:064x}", b"", b"old")
    assert site.judicator.swap_form_answer("ann", f"{1:064x}", b"", b"new") == b"old"
    assert site.judicator.swap_form_answer("ann", f"{0:064x}", b"", b"new") == b"new"

    for digit in "abc":
        site.judicator.swap_form_answer("ann", digit * 64, b"", bytes(MAX_FORM_ANSWER_BYTES))
    (stored,) = site.store.scan_prefix("form-answers/")
    assert len(stored.value) < 3 * MAX_FORM_ANSWER_BYTES
