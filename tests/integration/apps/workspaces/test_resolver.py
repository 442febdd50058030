"""What an executor asks a registry about a reference, and what it does if the registry fails."""

import json
import threading
from typing import Any

import pytest

from accord.apps.workspaces.executor import resolver
from accord.apps.workspaces.executor.pulls import Puller
from accord.apps.workspaces.executor.resolver import OUTAGE_TTL_SECONDS, TAG_TTL_SECONDS
from accord.apps.workspaces.images.references import Reference
from accord.apps.workspaces.protocol import Resolve
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.core.model.errors import NotFound, PullFailed
from accord.core.scheduling.reputation import DAY_SECONDS
from tests.support.clock import FakeClock
from tests.support.fake_registry import ARCHITECTURE, digest_of, fail_with, run_fake_registry, stall
from tests.support.waiting import poll_until


class SkippingClock(FakeClock):
    """Every wait passes at once."""

    def wait_event(self, event: threading.Event, timeout: float | None) -> bool:
        self.advance(timeout or 0)
        return event.is_set()


class Node:
    """An executor that has resolved the tag "latest" to the manifest ``first``."""

    def __init__(self, directory, registry):
        self.registry = registry
        self.clock = SkippingClock()
        self._directory = directory
        self.log_in("team", "first-password")
        self.restart()
        self.first = registry.publish("latest", b"first")
        assert self.resolve() == self.first

    def log_in(self, username, password):
        auths = {self.registry.address: {"username": username, "password": password}}
        (self._directory / "config.json").write_text(json.dumps({"auths": auths}))

    def restart(self):
        settings = WorkspaceSettings(
            registries=(self.registry.address,),
            registry_credentials=str(self._directory / "config.json"),
        )
        unused: Any = None  # only layers need shares and inputs
        self._puller = Puller(settings, unused, unused, self.clock, str(self._directory))

    def resolve(self, version="latest", path="a", **options):
        """Return the digest of the image's manifest."""
        operation = Resolve(reference=Reference(self.registry.address, path, version), **options)
        return f"sha256:{self._puller.resolve(operation, ARCHITECTURE).manifest.digest}"

    def resolve_when_due(self):
        self.clock.advance(TAG_TTL_SECONDS)
        return self.resolve()


@pytest.fixture
def node(tmp_path):
    with run_fake_registry() as registry:
        yield Node(tmp_path, registry)


def explain(status, message):
    body = json.dumps({"errors": [{"code": "DENIED", "message": message}]}).encode()
    headers = {"Retry-After": "soon", "WWW-Authenticate": 'Bearer realm="/token"'}
    return lambda handler, _: handler.respond(status, body, headers)


def test_a_digest_is_never_looked_up_again_even_after_a_restart(node):
    node.registry.requests.clear()
    node.clock.advance(30 * DAY_SECONDS)
    node.restart()
    for digest in (node.first, digest_of(node.registry.files["latest"])):
        assert node.resolve(digest) == node.resolve(digest, skips_cache=True) == node.first
    assert not node.registry.requests


@pytest.mark.parametrize(
    ("username", "password", "path"),
    [("other", "first-password", "a"), ("team", "other", "a"), ("team", "first-password", "b")],
)
def test_another_login_or_repository_gets_nothing_from_the_cache(node, username, password, path):
    node.registry.login = "nobody"
    node.log_in(username, password)
    for version in ("latest", node.first):
        with pytest.raises(NotFound):
            node.resolve(version, path)


def test_a_tag_is_downloaded_again_only_if_it_has_moved(node):
    assert node.resolve_when_due() == node.resolve(skips_cache=True) == node.first
    node.restart()
    assert node.resolve() == node.first
    assert len(node.registry.downloads["latest"]) == 1

    second = node.registry.publish("latest", b"second")
    assert node.resolve() == node.first
    assert node.resolve_when_due() == second


@pytest.mark.parametrize("status", [200, 405, 501])
def test_a_tag_moves_even_if_head_does_not_tell_its_digest(node, status):
    second = node.registry.publish("latest", b"second")
    node.registry.faults["latest"] = [fail_with(status)]
    assert node.resolve_when_due() == second


@pytest.mark.parametrize("fault", [fail_with(429), fail_with(503), lambda _handler, _body: None])
@pytest.mark.parametrize("does_head_work", [False, True])
def test_a_tag_keeps_its_digest_during_an_outage_without_waiting(node, fault, does_head_work):
    second = node.registry.publish("latest", b"second")
    node.registry.faults[second if does_head_work else "latest"] = [fault]
    assert node.resolve_when_due() == node.resolve() == node.first
    assert node.clock.monotonic() == TAG_TTL_SECONDS

    node.clock.advance(OUTAGE_TTL_SECONDS)
    assert node.resolve() == second


def test_a_tag_keeps_its_digest_while_the_registry_is_silent(node, monkeypatch):
    monkeypatch.setattr(resolver, "_REFRESH_WAIT_SECONDS", 0.0)
    second = node.registry.publish("latest", b"second")
    node.registry.faults["latest"] = [stall]
    assert node.resolve_when_due() == node.first

    node.registry.may_continue.set()
    poll_until(lambda: node.resolve() == second)


def test_an_outage_is_an_error_for_a_build_that_skips_the_cache(node):
    node.registry.faults["latest"] = [explain(429, "log in for more")] * 100
    with pytest.raises(PullFailed, match=r'status 429 \("log in for more"\)'):
        node.resolve(skips_cache=True)
    assert node.resolve() == node.first


@pytest.mark.parametrize("status", [401, 403, 404])
def test_a_refused_tag_is_forgotten_and_the_registry_is_quoted(node, status):
    node.registry.faults["latest"] = [explain(status, "first-password has expired")] * 100
    with pytest.raises(NotFound, match=r'The registry says: "\*\*\* has expired"'):
        node.resolve_when_due()

    node.registry.faults["latest"] = [fail_with(503)] * 100
    with pytest.raises(PullFailed):
        node.resolve()
    assert node.resolve(node.first) == node.first


def test_a_refusal_whose_body_is_cut_off_is_no_outage(node):
    node.registry.faults["latest"] = [
        fail_with(405),
        *[lambda handler, _: handler.respond(403, b"", {"Content-Length": 100})] * 2,
    ]
    with pytest.raises(NotFound):
        node.resolve_when_due()
