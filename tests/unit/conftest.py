"""The unit tier: a test that starts a process (and so a sandbox) or a server fails."""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from accord.gateway.web.widgets import highlight
from tests.support.compile_cache import share_compiled_code
from tests.support.site import Site, open_site

# A busy machine is no failure. This also replaces the profile with a fixed seed that hypothesis picks in CI.
settings.register_profile(
    "accord",
    settings.get_profile("default"),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    print_blob=True,
)
settings.load_profile("accord")


def _refuse_to_spawn(*_: object, **__: object) -> None:
    pytest.fail("A unit test must not start a process. Move it to tests/integration.")


def _refuse_to_listen(*_: object) -> None:
    pytest.fail("A unit test must not start a server. Move it to tests/integration.")


def _run_guarded() -> Generator[None, None, None]:
    # Not an audit hook: it would run inside sys.settrace, which fails if two threads call it at once,
    # as new threads do under coverage.
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess.Popen, "__init__", _refuse_to_spawn)
        for name in ("fork", "forkpty", "posix_spawn", "posix_spawnp", "system"):
            patch.setattr(os, name, _refuse_to_spawn)
        patch.setattr(socket.socket, "listen", _refuse_to_listen)
        return (yield)


# Hooks, not an autouse fixture: these also cover the set-up of module-scoped fixtures.
@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup() -> Generator[None, None, None]:
    return (yield from _run_guarded())


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None, None, None]:
    return (yield from _run_guarded())


@pytest.fixture(scope="package", autouse=True)
def _cheap_gateways() -> Iterator[None]:
    """Disable syntax highlighting, as if the Pygments process had timed out."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(highlight, "_try_highlight", lambda *_: None)
        share_compiled_code(patch)
        yield


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """A gateway on loopback without tokens."""
    with open_site(tmp_path) as test_site:
        yield test_site


@pytest.fixture
def auth_site(tmp_path: Path) -> Iterator[Site]:
    """A gateway that requires tokens."""
    with open_site(tmp_path, tokens=True) as test_site:
        yield test_site


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """A gateway for requests that change nothing, one for a whole module."""
    with open_site(tmp_path_factory.mktemp("spool")) as test_site:
        yield test_site
