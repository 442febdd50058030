"""Two gateways, each with its own judicator, on one store. A browser's requests alternate between them."""

from __future__ import annotations

import base64
import hashlib
import hmac
import itertools
import json
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from joserfc import jws, jwt
from joserfc.jwk import RSAKey
from werkzeug.test import Client, TestResponse

from accord.config import GatewaySettings, Settings
from accord.entrypoints.judicator import APPS
from accord.judicator.service import JudicatorService
from accord.system.clock import SystemIds
from tests.support.lms import rsa_key
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.memory.store import MemoryStore
from tests.support.site import Site
from tests.support.tls_credentials import OffsetClock

URL = "https://accord.example"


class Browser(Client):
    """Keeps cookies, and posts forms as a page of Accord does."""

    def open(self, *args: Any, **options: Any) -> TestResponse:
        if not isinstance(args[0], str):
            return super().open(*args, **options)
        options["headers"] = {"Origin": URL, **options.get("headers", {})}
        return super().open(args[0].removeprefix(URL), base_url=URL, buffered=True, **options)

    def whoami(self) -> tuple[str, str] | None:
        token = self.get("/api/v1/token").json or {}
        return (token["user"], token["role"]) if "user" in token else None


class Cluster:
    """No periodic job runs unless a test calls ``run_jobs``."""

    def __init__(self, directory: Path, **groups: Any) -> None:
        self.clock = OffsetClock()
        self.store = MemoryStore(self.clock)
        settings = Settings(
            gateway=GatewaySettings(external_url=URL), apps=msgspec.to_builtins(groups)
        )
        blobs = MemoryBlobs(self.clock)

        self.sites = [
            Site(
                JudicatorService(
                    store=self.store,
                    blobs=blobs,
                    registry=MemoryRegistry(self.clock),
                    clock=self.clock,
                    ids=SystemIds(),
                    spool=directory,
                    apps=[partial(extend, settings) for extend in APPS],
                ),
                settings,
                self.store,
                self.clock,
            )
            for _ in range(2)
        ]
        self._leaders = itertools.cycle(self.sites)

    def browser(self) -> Browser:
        sites = itertools.cycle(self.sites)
        return Browser(lambda *request: next(sites).app(*request))

    def run_jobs(self, seconds_later: float = 3.0) -> None:
        """Run the apps' jobs once, under another leader than last time."""
        self.clock.ahead += seconds_later
        for job in next(self._leaders).judicator.extensions.leader_jobs:
            job.run(self.store.now())

    def is_valid(self, secret: str) -> bool:
        """Ask a judicator, since a gateway remembers the answer for two seconds."""
        token_hash = hashlib.sha256(secret.encode()).hexdigest()
        return self.sites[0].judicator.authenticate(token_hash) is not None


def login_of(browser: Browser) -> str:
    cookie = browser.get_cookie("accord_token", "accord.example")
    return cookie.value if cookie else ""


def sign(claims: dict[str, Any], key: RSAKey, kid: str | None = None) -> str:
    return jwt.encode({"alg": "RS256", "kid": kid or key.kid}, claims, key)


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def _unsigned(algorithm: str, claims: dict[str, Any], kid: str) -> str:
    parts = ({"alg": algorithm, "kid": kid}, claims)
    return ".".join(_encode(json.dumps(part).encode()) for part in parts)


def _sign_with_public_key(claims: dict[str, Any], key: RSAKey, kid: str) -> str:
    text = _unsigned("HS256", claims, kid)
    return f"{text}.{_encode(hmac.digest(key.as_pem(private=False), text.encode(), 'sha256'))}"


def _with(change: Callable[[dict[str, Any]], dict[str, Any]]) -> Callable[..., str]:
    def forge(claims: dict[str, Any], key: RSAKey, kid: str) -> str:
        changed = {k: v for k, v in (claims | change(claims)).items() if v is not None}
        return sign(changed, key, kid)

    return forge


def _with_json(name: str, value: str) -> Callable[..., str]:
    def forge(claims: dict[str, Any], key: RSAKey, kid: str) -> str:
        payload = json.dumps(claims | {name: "VALUE"}).replace('"VALUE"', value)
        return jws.serialize_compact({"alg": "RS256", "kid": kid}, payload, key)

    return forge


BAD_TOKENS: dict[str, Callable[[dict[str, Any], RSAKey, str], str]] = {
    "another key": lambda claims, _, kid: sign(claims, rsa_key("attacker"), kid),
    "unknown key": lambda claims, *_: sign(claims, rsa_key("attacker")),
    "alg none": lambda claims, _, kid: _unsigned("none", claims, kid) + ".",
    "public key as HMAC secret": _sign_with_public_key,
    "key id is no Unicode": lambda claims, *_: _unsigned("RS256", claims, "\ud800") + ".c2ln",
    "no JWT": lambda *_: "x.y",
    "expired": _with(lambda c: {"exp": c["iat"] - 100}),
    "no expiry": _with(lambda _: {"exp": None}),
    "too old": _with(lambda c: {"iat": c["iat"] - 1000}),
    "from the future": _with(lambda c: {"iat": c["iat"] + 1000}),
    "another audience": _with(lambda _: {"aud": "other"}),
    "another audience, with azp": _with(lambda c: {"aud": "other", "azp": c["aud"]}),
    "for another party": _with(lambda c: {"aud": [c["aud"], "other"], "azp": "other"}),
    "another issuer": _with(lambda _: {"iss": "https://evil.example"}),
    "another nonce": _with(lambda _: {"nonce": "other"}),
    "no nonce": _with(lambda _: {"nonce": None}),
    "no subject": _with(lambda _: {"sub": ""}),
    "subject is a number": _with(lambda _: {"sub": 7}),
    "subject is no Unicode": _with_json("sub", r'"\ud800"'),
    "number over 64 bits": _with_json("extra", "9" * 30),
    "nested too deeply": _with_json("extra", "[" * 50 + "]" * 50),
    "nested beyond the recursion limit": _with_json("extra", "[" * 5000 + "]" * 5000),
}
"""Each takes good claims, the issuer's key and its id."""
