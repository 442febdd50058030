"""Options, requirements, timeouts and scheduling for all tests. Each directory has its own fixtures."""

from __future__ import annotations

import gc
import os
import signal
import tempfile
from collections import Counter
from collections.abc import Generator, Iterator

import msgspec
import pytest

from accord.entrypoints import settings as app_settings

pytest.register_assert_rewrite("tests.support")

_SLOW_TIERS = ("release", "system", "e2e", "integration")
"""Slowest first, so that the short unit tests fill the end of a run and no worker finishes alone."""
_SLOW_UNIT_FILES = (
    "tests/unit/apps/problems/scoring/test_course_properties.py",
    "tests/unit/core/lifecycle/test_lifecycle_properties.py",
    "tests/unit/judicator/stories/test_stories.py",
    "tests/unit/repo/test_messages.py",
)
"""These start before the other unit tests, for the same reason."""

# Some images set this variable. Tests start hundreds of processes, and each would compile Accord again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
# With any of these, Typer puts color codes into the help texts that tests read.
for _name in ("GITHUB_ACTIONS", "FORCE_COLOR", "PY_COLORS"):
    os.environ.pop(_name, None)
# Servers and accord run would otherwise use the toolchains that the developer has installed.
os.environ["XDG_DATA_HOME"] = f"{tempfile.gettempdir()}/accord-test-data-{os.getpid()}"
# Clients without a URL would otherwise find the developer's server.
os.environ["XDG_STATE_HOME"] = f"{os.environ['XDG_DATA_HOME']}/state"

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell's background job ignores Ctrl-C, and so would every program that a test starts and interrupts.
    signal.signal(signal.SIGINT, signal.default_int_handler)

# As in the services. It is set this early because collecting the tests creates millions of objects.
gc.set_threshold(50_000, 10, 10)

app_settings.register()  # for the tests that load settings without an entry point


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add ``--update``, which rewrites the story files with the current behavior."""
    parser.addoption(
        "--update", action="store_true", help="rewrite tests/unit/judicator/stories/*.txt"
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "requires(*names): see tests/support/requirements.py")
    # The tests that are repeated as another user run without plugins and psutil.
    if config.pluginmanager.has_plugin("timeout"):
        from tests.support.watchdog import Watchdog

        config.pluginmanager.register(Watchdog())


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Check a test's requirements before its fixtures start anything."""
    # These are imported after register_assert_rewrite.
    from tests.support.offline import is_offline
    from tests.support.requirements import require

    if item.get_closest_marker("offline") and not is_offline():
        pytest.skip("This test needs a network without a way out. Run: make test-offline")
    for marker in item.iter_markers("requires"):
        require(*marker.args)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_terminal_summary(
    terminalreporter: pytest.TerminalReporter,
) -> Generator[None, None, None]:
    """End with the number of skipped tests for each reason."""
    yield
    reasons = Counter(
        report.longrepr[2].removeprefix("Skipped: ")
        for report in terminalreporter.stats.get("skipped", ())
    )
    for reason, count in reasons.most_common():
        terminalreporter.write_line(f"{count:5} skipped: {reason}", yellow=True)


def pytest_pycollect_makeitem(obj: object) -> list[pytest.Item] | None:
    """Do not collect Accord's own structs whose names start with ``Test``."""
    is_struct = isinstance(obj, type) and issubclass(obj, msgspec.Struct)
    return [] if is_struct else None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Give each file to one worker, so that its fixtures are built once, and start the longest work first.

    A tier's conftest may put several files into one ``xdist_group``; these groups start before single
    files. The sort is stable, so the order stays random otherwise.
    """
    grouped = {item for item in items if item.get_closest_marker("xdist_group")}
    for item in items:
        if item not in grouped:
            item.add_marker(pytest.mark.xdist_group(item.nodeid.partition("::")[0]))
    slow = grouped | {item for item in items if item.nodeid.startswith(_SLOW_UNIT_FILES)}
    items.sort(key=lambda item: (_rank_tier(item), item not in slow))


def pytest_collection_finish() -> None:
    """Hide the collected tests from the garbage collector. Scanning them takes a second."""
    gc.freeze()


@pytest.fixture(autouse=True)
def _usual_umask() -> Iterator[None]:
    """New files are readable by every account. Commands that run in this process change the umask."""
    before = os.umask(0o022)
    yield
    os.umask(before)


def _rank_tier(item: pytest.Item) -> int:
    tier = item.nodeid.removeprefix("tests/").partition("/")[0]
    return _SLOW_TIERS.index(tier) if tier in _SLOW_TIERS else len(_SLOW_TIERS)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Escape surrogates in captured output (from non-UTF-8 names), which xdist cannot transmit."""
    report = yield
    report.sections = [
        (name, text.encode("utf-8", "backslashreplace").decode()) for name, text in report.sections
    ]
    return report
