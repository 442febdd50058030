"""OpenID Connect against a provider that says whatever a test wants. tests/release has a real one."""

from __future__ import annotations

import itertools
import re
import time
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest
from flask import Flask
from werkzeug.test import TestResponse

from accord.apps.oidc.interface import join_token_hash, split_token_hash
from accord.apps.oidc.own_tokens import MAX_TOKENS_PER_USER
from accord.apps.sign_in.identities import LOGIN_TTL_SECONDS
from accord.apps.sign_in.settings import OidcSettings
from accord.core.model.user import Role, hash_token
from tests.integration.apps.sign_in.cluster import BAD_TOKENS, Browser, Cluster, login_of, sign
from tests.support.lms import rsa_key, serve

ADA = {"email": "Ada@uni.example", "email_verified": True, "name": "Ada Lovelace"}


class Provider:
    def __init__(self) -> None:
        self.url, self.id_token, self.key = "", "", rsa_key("provider")
        self.app = Flask(__name__)
        self.app.get("/.well-known/openid-configuration")(self._describe)
        self.app.get("/keys", endpoint="keys")(lambda: {"keys": [self.key.as_dict(private=False)]})
        self.token_fields: dict[str, Any] = {"access_token": "a"}
        self.app.post("/token")(lambda: {"id_token": self.id_token, **self.token_fields})

    def _describe(self) -> dict[str, str]:
        paths = {"authorization_endpoint": "/auth", "token_endpoint": "/token", "jwks_uri": "/keys"}
        return {"issuer": self.url} | {name: self.url + path for name, path in paths.items()}

    def authorize(
        self, browser: Browser, forge: Callable[..., str] = sign, next_url: str = "/", **claims: Any
    ) -> str:
        """Begin a sign-in, and return the URL to which the provider sends the browser back."""
        start = browser.get("/oidc/start", query_string={"next": next_url})
        query, now = dict(parse_qsl(urlsplit(start.location).query)), int(time.time())  # noqa: TID251
        standard = {"iss": self.url, "aud": "accord", "sub": "1", "iat": now, "exp": now + 86400}
        self.id_token = forge(standard | {"nonce": query["nonce"]} | claims, self.key, self.key.kid)
        return f"{query['redirect_uri']}?code=c&state={query['state']}"

    def sign_in(self, browser: Browser, **options: Any) -> TestResponse:
        return browser.get(self.authorize(browser, **options))


@pytest.fixture
def provider() -> Iterator[Provider]:
    running = Provider()
    with serve(running.app) as running.url:
        yield running


def make_cluster(tmp_path, provider: Provider, **settings: Any) -> Cluster:
    groups: dict[str, Any] = {
        "admin_groups": ("it",),
        "teacher_groups": ("faculty",),
        "submitter_groups": ("lab",),
    }
    return Cluster(
        tmp_path, oidc=OidcSettings(issuer=provider.url, client_id="accord", **groups | settings)
    )


@pytest.fixture
def cluster(tmp_path, provider) -> Cluster:
    return make_cluster(tmp_path, provider)


def signed_in(cluster: Cluster, provider: Provider, **claims: Any) -> Browser:
    browser = cluster.browser()
    response = provider.sign_in(browser, **claims)
    assert response.status_code == 200, response.text
    return browser


def user_of(cluster: Cluster, provider: Provider, **claims: Any) -> str:
    return (signed_in(cluster, provider, **claims).whoami() or ("",))[0]


def create_token(browser: Browser) -> str:
    page = browser.post("/tokens", data={"note": "laptop", "days": "30"}).text
    return "".join(re.findall(r'id="new-token">([\w-]+)', page))


def test_bad_id_tokens_are_refused(cluster, provider):
    for name, forge in BAD_TOKENS.items():
        browser = cluster.browser()
        response = provider.sign_in(browser, forge=forge)
        assert (response.status_code, login_of(browser)) == (403, ""), name
        assert "The ID token was refused" in response.text, name
    assert cluster.store.users() == []


def test_malformed_token_response_is_blamed_on_the_provider(cluster, provider):
    for fields, status in (({"expires_in": [1]}, 503), ({"error": "\ud800"}, 403)):
        provider.token_fields = fields
        response = provider.sign_in(cluster.browser())
        assert (response.status_code, "The provider" in response.text) == (status, True)


def test_callback_works_once_and_only_in_the_browser_that_began(cluster, provider):
    browser, victim, thief = (cluster.browser() for _ in range(3))
    callback = provider.authorize(browser)
    assert victim.get(callback).status_code == 403
    (cookie,) = (browser._cookies or {}).values()
    thief.set_cookie(cookie.key, cookie.value, domain=cookie.domain)
    assert browser.get(callback).status_code == 200
    assert "used before" in thief.get(callback).text
    assert login_of(victim) == login_of(thief) == ""


def test_sign_in_leads_only_to_this_site(cluster, provider):
    for target in ("//evil.example", "https://evil.example", "/\\evil.example", "/%2fevil.example"):
        assert 'url=/"' in provider.sign_in(cluster.browser(), next_url=target).text, target
    assert 'url=/tasks?a=%20"' in provider.sign_in(cluster.browser(), next_url="/tasks?a=%20").text


def test_target_that_fits_in_no_cookie_leads_to_the_home_page(cluster, provider):
    target = "/tasks?search=" + "é" * 900
    assert 'url=/"' in provider.sign_in(cluster.browser(), next_url=target).text


def test_new_key_of_the_provider_works_at_once_and_its_old_one_no_longer(cluster, provider):
    signed_in(cluster, provider)
    old, provider.key = provider.key, rsa_key("next")
    signed_in(cluster, provider)
    response = provider.sign_in(cluster.browser(), forge=lambda claims, *_: sign(claims, old))
    assert response.status_code == 403


def test_account_belongs_to_the_subject_whatever_happens_to_the_address(cluster, provider):
    assert user_of(cluster, provider, **ADA) == "ada@uni.example"
    assert user_of(cluster, provider, **ADA | {"email": "new@uni.example"}) == "ada@uni.example"
    assert user_of(cluster, provider, **ADA, sub="successor").startswith("ada.lovelace-")


def test_only_a_verified_address_claims_a_place_in_class_lists(cluster, provider):
    for name in ("tess", "theo"):
        site, students = cluster.sites[0], {"students": ["ada@uni.example"]}
        token = site.token(name, Role.TEACHER)
        enrolled = site.post(f"/api/v1/courses/{name}/students", json=students, token=token)
        assert [(s["user"], s["token"]) for s in enrolled.json["items"]] == [
            ("ada@uni.example", None)
        ]

    def list_courses(**claims: Any) -> list[str]:
        courses = signed_in(cluster, provider, **claims).get("/api/v1/courses").json or {}
        return [course["name"] for course in courses["items"]]

    address = "ada@uni.example"
    assert list_courses(sub="a", email=address, email_verified=False) == []
    assert list_courses(sub="b", email=address, email_verified="false") == []
    assert list_courses(sub="c", email=address, preferred_username=address) == []
    assert list_courses(**ADA) == ["tess", "theo"]


def test_capitals_in_a_listed_address_do_not_matter(cluster, provider):
    tess = signed_in(cluster, provider, groups=["faculty"])
    people = {"students": ["Ada@uni.example"], "teachers": ["Theo@Uni.example"]}
    assert tess.put("/api/v1/courses/algo", json=people).status_code == 200
    ada = signed_in(cluster, provider, sub="a", **ADA)
    assert ada.get("/api/v1/courses/algo").status_code == 200
    claims = ADA | {"sub": "t", "email": "theo@uni.example", "groups": ["faculty"]}
    assert signed_in(cluster, provider, **claims).post("/courses/algo/accept").status_code == 303


def test_class_list_never_turns_an_address_into_another_persons(cluster, provider):
    tess = signed_in(cluster, provider, groups=["faculty"])
    tess.put("/api/v1/courses/algo", json={})
    for name, status in (("o'brien", 422), ("ada+x", 422), ("Ada", 200)):
        form = {"students": f"{name}@uni.example"}
        assert tess.post("/courses/algo/students", data=form).status_code == status, name
    assert (tess.get("/api/v1/courses/algo").json or {})["students"] == ["ada@uni.example"]


def test_sign_in_revokes_the_token_that_a_teacher_got_for_the_address(cluster, provider):
    earlier = cluster.sites[0].token("ada@uni.example", Role.SUBMITTER, course="algo")
    assert cluster.is_valid(earlier)
    signed_in(cluster, provider, **ADA)
    assert not cluster.is_valid(earlier)


def test_groups_decide_the_role_and_who_sees_the_machines(tmp_path, provider):
    cluster = make_cluster(tmp_path, provider, student_groups=("students",))
    for groups, role, status in [
        (["faculty", "it"], "admin", 200),
        ("faculty", "teacher", 403),
        (["lab"], "submitter", 200),
        (["students"], "submitter", 403),
    ]:
        browser = signed_in(cluster, provider, groups=groups, **ADA)
        assert browser.whoami() == ("ada@uni.example", role)
        assert browser.get("/api/v1/executors").status_code == status
    assert provider.sign_in(cluster.browser(), groups="facult it").status_code == 403


def test_losing_a_group_revokes_its_logins_and_tokens(cluster, provider):
    teacher = signed_in(cluster, provider, groups=["faculty"])
    secrets = login_of(teacher), create_token(teacher)
    signed_in(cluster, provider, groups=["faculty"])
    assert all(map(cluster.is_valid, secrets))
    signed_in(cluster, provider)
    assert not any(map(cluster.is_valid, secrets))


def test_sign_in_with_withheld_groups_is_refused_and_revokes_nothing(cluster, provider):
    teacher = signed_in(cluster, provider, groups=["faculty"])
    secrets = login_of(teacher), create_token(teacher)

    browser = cluster.browser()
    response = provider.sign_in(browser, _claim_names={"groups": "src1"})
    assert (response.status_code, login_of(browser)) == (403, "")
    assert "did not list your groups" in response.text
    assert all(map(cluster.is_valid, secrets))


def test_expired_login_stays_expired_after_the_next_sign_in(cluster, provider):
    old = login_of(signed_in(cluster, provider))
    cluster.clock.ahead += LOGIN_TTL_SECONDS + 1
    new = login_of(signed_in(cluster, provider, iat=int(cluster.clock.now())))
    assert (cluster.is_valid(old), cluster.is_valid(new)) == (False, True)


def test_users_manage_only_their_own_tokens_and_only_from_a_login(cluster, provider):
    ada, bob = signed_in(cluster, provider, **ADA), signed_in(cluster, provider, sub="2")
    secret = create_token(ada)
    bearer = {"Authorization": f"Bearer {secret}"}
    assert cluster.browser().get("/api/v1/executors", headers=bearer).status_code == 403
    more = cluster.browser().post("/tokens", data={"note": "n", "days": "1"}, headers=bearer)
    assert more.status_code == 403
    (revoke,) = re.findall(r"/tokens/\w+/revoke", ada.get("/tokens").text)
    assert bob.post(revoke).status_code == 404
    assert cluster.is_valid(secret)
    assert ada.post(revoke).status_code == 303
    assert not cluster.is_valid(secret)
    created = [create_token(ada) for _ in range(MAX_TOKENS_PER_USER + 1)]
    assert [*map(cluster.is_valid, created)] == [True] * MAX_TOKENS_PER_USER + [False]


def test_command_line_is_approved_only_with_its_code_and_replaces_no_token(cluster, provider):
    ada, token_hash = signed_in(cluster, provider, **ADA), hash_token("chosen")
    link_part, code = split_token_hash(token_hash)
    path, form = f"/tokens/approve/{link_part}", {"code": code.lower()}
    guesses = (f"{number:012x}" for number in itertools.count())
    guess = next(guess for guess in guesses if join_token_hash(link_part, guess))
    ada.post(path, data={"code": guess})  # the most that the link alone allows
    assert ada.post(path, data={"code": "0000-0000"}).status_code == 422
    assert ada.post(path, data=form, headers={"Origin": "https://evil.example"}).status_code == 403
    assert not cluster.is_valid("chosen")
    assert ada.post(path, data=form).status_code == 200
    assert cluster.is_valid("chosen")
    assert signed_in(cluster, provider, sub="2").post(path, data=form).status_code == 422


def test_unreachable_provider_is_named_and_tokens_still_work(tmp_path, provider):
    provider.url = "http://127.0.0.1:1"
    response = make_cluster(tmp_path, provider).browser().get("/oidc/start")
    assert response.status_code == 503
    assert "127.0.0.1:1 does not respond" in response.text
    assert 'name="token"' in response.text
