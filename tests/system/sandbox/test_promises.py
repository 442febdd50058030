"""The promises of ports.sandbox at every accounting, in reused sandboxes, and as an ordinary user."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB
from accord.sandbox.launch import landlock
from accord.sandbox.launch.backends import may_mount
from tests.integration.sandbox import test_reused_sandboxes
from tests.integration.sandbox.test_sandbox import make
from tests.support import ordinary
from tests.support.suites.sandbox_suite import (
    EXCEPTIONS,
    PROMISES,
    Reused,
    bash,
    opened,
)
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.timeout(600)  # one fixture runs the whole suite


@pytest.fixture(scope="module", params=["v2", "v1", "poll", "as root"])
def sandbox(request):
    """As root the init has no native library, but forks."""
    as_root = {"kind": "bwrap-root"} if request.param == "as root" else {"cgroup": request.param}
    try:
        made = make(**{"kind": "bwrap"} | as_root)
    except SandboxError as error:
        if request.param == "poll" or (request.param == "as root" and may_mount()):
            raise
        pytest.skip(error.message)
    yield made
    made.close()


@pytest.mark.parametrize("promise", PROMISES)
def test_it_promises_that(promise, sandbox):
    PROMISES[promise](sandbox)


RUN_ALL = f"""
import json, resource
from accord.sandbox.linux import LinuxSandbox
from accord.clock import SystemClock
from accord.config import SandboxSettings
from tests.support.suites.sandbox_suite import run_all
resource.setrlimit(resource.RLIMIT_NOFILE, (1024, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
settings = SandboxSettings(kind=KIND, archive_bytes={32 * MIB}, archive_entries=200)
sandbox = LinuxSandbox(settings, SystemClock())
found = run_all(sandbox)
found["isolation"] = sandbox.isolation().level
sandbox.close()
print(json.dumps(found))
"""


KINDS = {"bwrap": "bwrap+", "landlock": "landlock", "unsafe-none": "none"}
"""With the level that they reach, or how it begins."""


@pytest.fixture(scope="module")
def all_as_a_user():
    """What became of each promise, by kind of box. They run side by side, since they mostly wait."""
    with ordinary.installed() as folder, ThreadPoolExecutor() as threads:

        def run(kind):
            uid = FIRST_UID + 100 + list(KINDS).index(kind)
            program = RUN_ALL.replace("KIND", repr(kind))
            return ordinary.run(folder, program, uid, HOME="/nonexistent")

        yield dict(zip(KINDS, threads.map(run, KINDS), strict=True))


@pytest.fixture(params=KINDS)
def as_a_user(request, all_as_a_user):
    if request.param == "landlock" and landlock.landlock_version() < landlock.OLDEST_LANDLOCK:
        pytest.skip("this kernel has no such Landlock")
    return all_as_a_user[request.param]


@pytest.mark.parametrize("promise", PROMISES)
def test_it_promises_an_ordinary_user_that(promise, as_a_user):
    broken = as_a_user[promise]
    if promise in EXCEPTIONS.get(as_a_user["isolation"], ()):
        assert broken, "it is no exception any more"
    else:
        assert not broken, broken


def test_an_ordinary_user_gets_a_box(all_as_a_user):
    found = {kind: found["isolation"] for kind, found in all_as_a_user.items()}
    assert all(found[kind].startswith(level) for kind, level in KINDS.items()), found


@pytest.fixture(scope="module", params=["v2", "v1", "poll"])
def reused(request):
    try:
        made = test_reused_sandboxes.make(request.param)
    except SandboxError as error:
        if request.param == "poll":  # it needs no control groups
            raise
        pytest.skip(error.message)
    yield Reused(made)
    made.close()


@pytest.mark.parametrize("promise", PROMISES)
def test_a_reused_box_promises_that(promise, reused):
    with opened(reused) as box:
        bash(box, "echo x > x; echo y > /tmp/y; sleep 60 & echo z > /dev/shm/z")
    PROMISES[promise](reused)
