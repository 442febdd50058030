"""A new view gets each user's limits on the bytes of bodies without asking for them."""

from contextlib import ExitStack, closing

import pytest
from flask import g, request

from accord.core.model.limits import MIB
from accord.core.model.user import Role
from accord.gateway.http.auth import acquire_upload_slot, current_caller, trade_upload_slot
from accord.gateway.http.parsing import NDJSON_TYPE
from tests.support.site import BASE_URL, open_site

LARGE_BODY = bytes(8 * MIB)


@pytest.fixture
def site(tmp_path):
    with open_site(tmp_path, apps=False, tokens=True) as opened:
        yield opened


def add_view(site, view):
    site.app.add_url_rule("/api/v1/new", "new", view, methods=["GET", "POST"])


def leave_unread(site, token, stack, method="GET"):
    """Return the status of a response that stays open until the stack is closed."""
    headers = {"Authorization": f"Bearer {token}"}
    with site.app.test_request_context("/api/v1/new", BASE_URL, method=method, headers=headers):
        return stack.enter_context(closing(site.app.full_dispatch_request())).status_code


@pytest.mark.parametrize(("is_streamed", "count"), [(False, 8), (True, 256)])
def test_unread_responses_share_a_budget(site, is_streamed, count):
    def view():
        current_caller()
        return iter([b"chunk"]) if is_streamed else LARGE_BODY

    add_view(site, view)
    ann, bob = (site.token(user, Role.SUBMITTER) for user in ("ann", "bob"))
    with ExitStack() as stack:
        assert [leave_unread(site, ann, stack) for _ in range(count + 1)] == [200] * count + [429]
        assert leave_unread(site, bob, stack) == 200
        stack.close()
        assert leave_unread(site, ann, stack) == 200


def test_a_response_to_a_change_is_never_refused_but_keeps_its_upload_slot(site):
    released: list[bool] = []

    def view():
        acquire_upload_slot()
        g.upload_slot.callback(released.append, True)
        return LARGE_BODY

    add_view(site, view)
    token = site.token("ann", Role.SUBMITTER)
    with ExitStack() as stack:
        assert {leave_unread(site, token, stack, "POST") for _ in range(9)} == {200}
        assert len(released) == 8
    assert len(released) == 9


@pytest.mark.parametrize("media_type", ["application/json", NDJSON_TYPE])
def test_a_long_request_keeps_its_upload_slot_unless_its_body_fits_the_budget(site, media_type):
    def view():
        if request.is_json:
            trade_upload_slot()
        return {"has_slot": "upload_slot" in g}

    add_view(site, view)
    options = {"token": site.token("ann", Role.SUBMITTER), "content_type": media_type}
    with site.app.extensions["accord"].request_bodies.reserve("ann", 63 * MIB):
        for size, has_slot in ((MIB, False), (MIB, False), (2 * MIB, True)):
            response = site.post("/api/v1/new", data=bytes(size), **options)
            assert response.json == {"has_slot": has_slot}


def test_a_get_request_cannot_bring_a_large_body(site):
    add_view(site, lambda: {"size": len(request.get_data())})
    assert site.get("/api/v1/new", data=bytes(MIB)).status_code == 413
