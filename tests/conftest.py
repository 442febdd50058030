"""Marks by folder, so that none is forgotten, and the running platform that several folders use."""

from __future__ import annotations

import os
import signal
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING

import msgspec
import pytest

if TYPE_CHECKING:
    from accord.core.lifecycle.certificate import Verify
    from tests.support.engine import Engine
    from tests.support.etcds import EtcdServer
    from tests.support.platforms import RunningPlatform
    from tests.support.servers import ReplicaSet

pytest.register_assert_rewrite("tests.support")

_MARKED = {"e2e", "system"}
_SERVERS = {"etcd", "replica_set"}
"""Fixtures that start real servers for the whole session."""
_OWN_SERVERS = {"test_etcd_nodes.py", "test_mongodb.py"}
_OWN_CLUSTERS = {"test_chaos.py", "test_cluster.py"}
_GROUPS = ("platforms", "engine", "clusters", "machines", "boxes", "servers", "")
"""As ``_group`` names them, the longest first: else a worker would be alone with it in the end."""

os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
"""Some images set it. Tests start hundreds of processes, and each would compile all of Accord anew."""

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell's background job ignores Ctrl-C, and so would every program that a test starts and interrupts.
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_addoption(parser: pytest.Parser) -> None:
    """``--update`` lets the stories say what the cluster says now."""
    parser.addoption(
        "--update", action="store_true", help="rewrite tests/unit/judicator/stories/*.txt"
    )


def pytest_pycollect_makeitem(obj: object) -> list[pytest.Item] | None:
    """Accord has classes such as ``Tests``. They are not tests of ours."""
    is_struct = isinstance(obj, type) and issubclass(obj, msgspec.Struct)
    return [] if is_struct else None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Groups the tests for the workers."""
    groups: dict[pytest.Item, str] = {}
    for item in items:
        groups[item] = _group(item)
        if groups[item]:
            item.add_marker(pytest.mark.xdist_group(groups[item]))
    items.sort(key=lambda item: _GROUPS.index(groups[item]))


def _group(item: pytest.Item) -> str:
    """Tests of a group run one after the other, whatever runs beside them: those that share servers, and
    those whose boxes have the same host uids, of which platforms in processes of their own have others.
    """
    if item.path.name in _OWN_SERVERS or _SERVERS & set(getattr(item, "fixturenames", ())):
        return "servers"
    marks = {mark.name for mark in item.iter_markers()}
    if "engine" in getattr(item, "fixturenames", ()):
        return "engine"
    if "campaign" in getattr(item, "fixturenames", ()):
        return "machines"
    if _MARKED & set(item.path.parts):
        return "clusters" if item.path.name in _OWN_CLUSTERS else "platforms"
    return "boxes" if "box" in marks else ""


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """What a test printed may hold names that are no text; such a report would not reach us."""
    report = yield
    report.sections = [
        (name, text.encode("utf-8", "backslashreplace").decode()) for name, text in report.sections
    ]
    return report


@pytest.fixture
def verify() -> Verify:
    """By which the judicators' suite checks signatures."""
    from accord.judicator import signing

    return signing.verify


@pytest.fixture(scope="session")
def shared_platform(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningPlatform]:
    """``accord up`` in a directory of its own."""
    from accord.cli.admin.launcher import free_ports
    from tests.support.platforms import RunningPlatform

    ports = zip(("judicator", "executor"), free_ports(2), strict=True)
    options = [f"--{service}-metrics-port={port}" for service, port in ports]
    running = RunningPlatform(tmp_path_factory.mktemp("platform") / "data", options)
    running.start()
    yield running
    running.stop()


@pytest.fixture(scope="module")
def platform(shared_platform: RunningPlatform) -> RunningPlatform:
    """The platform that all tests share. Each module finds it whole, and with nothing to do."""
    shared_platform.restore()
    return shared_platform


@pytest.fixture(scope="session")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdServer]:
    """A real etcd, shared by all tests; who wants to kill one starts its own."""
    from tests.support.etcds import EtcdServer

    running = EtcdServer(tmp_path_factory.mktemp("etcd"))
    yield running
    running.stop()


@pytest.fixture(scope="session")
def engine() -> Iterator[Engine]:
    """A Docker engine that has the image of this checkout."""
    from tests.support import engine

    with engine.engine() as running:
        yield running


@pytest.fixture(scope="session")
def replica_set() -> Iterator[ReplicaSet]:
    """Three real mongods, shared by all tests of the session."""
    from tests.support import servers

    with servers.replica_set() as running:
        yield running
