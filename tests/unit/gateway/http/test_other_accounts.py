"""A server without tokens, as another account of its machine sees it."""

import re

import pytest

from accord.config import COMPAT_APIS
from accord.gateway.http.auth import IS_OTHER_ACCOUNT_KEY
from tests.support.site import open_site

AS_OTHER = {"environ_overrides": {IS_OTHER_ACCOUNT_KEY: True}}


def list_requests(site):
    for rule in site.app.url_map.iter_rules():
        for method in sorted(rule.methods - {"HEAD", "OPTIONS"}):
            yield method, re.sub(r"<[^>]*>", "1", rule.rule)


def test_every_route_answers_it_as_a_server_with_tokens_answers_a_visitor(tmp_path_factory):
    def list_statuses(**settings):
        with open_site(
            tmp_path_factory.mktemp("site"), compat_apis=COMPAT_APIS, **settings
        ) as site:
            statuses = {}
            for method, path in list_requests(site):
                with site.call(method, path, **AS_OTHER) as response:
                    statuses[method, path] = response.status_code
            return statuses

    statuses = list_statuses()
    assert statuses == list_statuses(tokens=True)
    assert statuses["GET", "/api/v1/tasks"] == statuses["POST", "/run_code"] == 401
    assert statuses["GET", "/api/v1/health"] == statuses["GET", "/sign-in"] == 200


def test_it_is_told_how_to_get_in(site):
    detail = site.get("/api/v1/tasks", **AS_OTHER).json["detail"]
    assert "the account that started it" in detail
    assert "accord token create --user" in detail
    assert "accord token create --user" in site.get("/sign-in", **AS_OTHER).text


@pytest.mark.parametrize("path", ["/api/v1/health", "/api/v1/tasks"])
def test_the_rule_for_the_host_header_still_applies(site, path):
    assert site.get(path, headers={"Host": "evil.example"}, **AS_OTHER).status_code == 403
