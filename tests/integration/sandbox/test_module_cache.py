"""A program cannot tell that the fork server has already imported the modules that it uses."""

from __future__ import annotations

from contextlib import closing

import msgspec
import pytest

from accord.core.model.limits import MIB
from accord.executor.cache.unpacked import package_variables
from accord.executor.run.preload import ALL_MODULES
from accord.executor.toolchains import sandbox_env
from accord.ports.sandbox import Mount, Preload
from accord.sandbox.launch.mounts import PACKAGES_MOUNT_POINT
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.integration.sandbox import test_fork_server
from tests.integration.sandbox.test_fork_server import PROGRAMS, provider, run_main
from tests.integration.sandbox.test_sandbox import SETTINGS
from tests.support.suites.sandbox_suite import DISK_BYTES, LIMITS
from tests.support.uids import FIRST_UID
from tests.support.waiting import poll_until

__all__ = ["provider"]

CACHE = Preload(cached=ALL_MODULES)
IMPORT_ALL = f"import {', '.join(name for name in ALL_MODULES if name != 'annotationlib')}\n"
"""That module exists only since Python 3.14."""
PRINT_EXECUTED = (
    "import sys; sys.addaudithook(lambda event, args: event == 'exec' and print(args))\n"
)
NODE = "class Node:\n def __del__(self): print('finalized', Node)\nnode = Node()\n"
SCENARIOS = {
    "no imports": PROGRAMS["modules"] + "print(sys.meta_path)",
    "late file": "import math; open('heapq.py', 'w').write('print(1)'); import heapq",
    "path": "import sys; open('/tmp/re.py', 'w').write('print(1)'); sys.path[0] = '/tmp'; import re",
    "no library": "import sys; del sys.path[2:]\ntry: import heapq\nexcept ImportError: print(1)",
    "zip file": (
        "import sys, zipfile\nwith zipfile.ZipFile('z', 'w') as z: z.writestr('json.py', 'print(1)')\n"
        "sys.path.insert(0, 'z'); import json"
    ),
    "finder": (
        "import sys\nclass Finder:\n def find_spec(name, *_):\n  if name == '_heapq': raise ImportError\n"
        "sys.meta_path.insert(0, Finder); import heapq; print(heapq.heappop)"
    ),
    "no finder": "import sys; sys.meta_path.pop()\ntry: import heapq\nexcept ImportError: print(1)",
    "import function": (
        "import builtins; old = __import__\n"
        "builtins.__import__ = lambda *args: print(args[0]) or old(*args); import heapq"
    ),
    "blocked": "import sys; sys.modules['_heapq'] = None; import heapq; print(heapq.heappop)",
    "twice": "import sys, heapq as old; del sys.modules['heapq']; import heapq; print(heapq is old)",
    "submodule": "import collections as c; print('abc' in dir(c)); import collections.abc; print(c.abc.Set)",
    "traceback": "import heapq, no_such_module",
    "annotation": f"import typing\n{NODE}typing.List[Node]",
    "attribute": f"import heapq\n{NODE}heapq.mine = node",
    "thread": (
        "import atexit, threading as t; atexit.register(print, 2); main = t.main_thread()\n"
        "t.Thread(target=lambda: main.join() or print(1)).start()\n"
        "print(main.native_id == t.get_native_id())"
    ),
    "fork": (
        "import os, random; state = random.getstate()\n"
        "os.wait() if os.fork() else print(random.getstate() == state)"
    ),
}


def run(provider, program, files=(), mounts=(), preload=CACHE, **extra):
    with closing(provider.open(0, DISK_BYTES, mounts, user="ann", preload=preload)) as sandbox:
        for path, text in {"main.py": program, **dict(files)}.items():
            sandbox.write(path, [text.encode()])
        return run_main(sandbox, **extra)


def assert_same_as_fresh(provider, program, **extra):
    fresh, forked = (
        run(provider, program, fresh_interpreter=own, **extra) for own in (True, False)
    )
    assert (forked[0].exit_code, *forked[1:]) == (fresh[0].exit_code, *fresh[1:])
    assert fresh[1] or fresh[2] or fresh[0].exit_code, "it shows nothing"


def test_cached_modules_are_not_executed_again(provider):
    assert run(provider, PRINT_EXECUTED + IMPORT_ALL)[1:] == ("", "")
    assert "heapq" in run(provider, PRINT_EXECUTED + IMPORT_ALL, preload=Preload())[1]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_imports_behave_the_same(scenario, provider):
    assert_same_as_fresh(provider, SCENARIOS[scenario])


@pytest.mark.parametrize("scenario", [scenario for scenario in PROGRAMS if scenario != "modules"])
def test_program_behaves_the_same_after_its_imports(scenario, provider):
    assert_same_as_fresh(provider, f"import random, threading, typing\n{PROGRAMS[scenario]}")


@pytest.mark.parametrize("module", ALL_MODULES)
def test_a_module_comes_with_exactly_its_dependencies(module, provider):
    assert_same_as_fresh(provider, f"import sys, {module}; print(sorted(sys.modules))")


@pytest.mark.parametrize("path", ["string.py", "json/__init__.py", "keyword.py", "operator.py"])
def test_own_files_shadow_cached_modules_and_their_dependencies(path, provider):
    assert_same_as_fresh(provider, "import string, json", files={path: "print('mine')"})


def test_random_is_seeded_afresh(provider):
    assert len({run(provider, "import random; print(random.random())")[1] for _ in range(2)}) == 2


def test_tasks_with_different_preloads_keep_their_sandboxes(provider):
    def open_each(user):
        for preload in (CACHE, Preload()):
            with closing(provider.open(0, DISK_BYTES, user=user, preload=preload)) as sandbox:
                yield sandbox.init_pid

    first = set(open_each("ann"))
    assert set(open_each("ann")) == first
    assert set(open_each("bob")).isdisjoint(first)


@pytest.fixture
def new_provider(provider, monkeypatch):
    """A provider without the spares of other tests, and whose own do not expire."""
    monkeypatch.setattr("accord.sandbox.pool._SPARE_TTL_SECONDS", 600)
    with closing(LinuxSandboxProvider(SETTINGS, SystemClock(), FIRST_UID)) as own:
        yield own


def test_a_single_run_never_waits_for_the_cache_but_later_ones_get_it(new_provider):
    optional = Preload(cached=("heapq",), is_optional=True)

    def is_cached():
        return (
            "heapq" not in run(new_provider, f"{PRINT_EXECUTED}import heapq", preload=optional)[1]
        )

    assert not is_cached()
    poll_until(is_cached, 60)
    assert is_cached()


def test_a_spare_with_other_modules_does_not_keep_single_runs_from_theirs(new_provider):
    other, own = (Preload(cached=(name,), is_optional=True) for name in ("bisect", "heapq"))

    def has_cached_spare():
        return any(spare.key.preload.cached for spare in list(new_provider._pool._spares.values()))

    def is_cached():
        return "heapq" not in run(new_provider, f"{PRINT_EXECUTED}import heapq", preload=own)[1]

    run(new_provider, "pass", preload=other)
    poll_until(lambda: new_provider._pool._spares, 60)
    run(new_provider, "pass", preload=other)
    poll_until(has_cached_spare, 60)

    poll_until(is_cached, 20)


@pytest.mark.parametrize("cgroup", [SETTINGS.cgroup, "poll"])
def test_a_program_is_not_charged_for_the_cache(cgroup, monkeypatch):
    settings = msgspec.structs.replace(SETTINGS, cgroup=cgroup)
    limits = msgspec.structs.replace(LIMITS, memory=6 * MIB, cpu=0.1)
    monkeypatch.setattr(test_fork_server, "LIMITS", limits)
    large = Preload(cached=(*ALL_MODULES, "asyncio", "unittest", "pydoc"))
    with closing(LinuxSandboxProvider(settings, SystemClock(), FIRST_UID)) as own:
        plain, cached = (run(own, "while 1: pass", preload=one)[0] for one in (Preload(), large))
    assert cached.limit == plain.limit == "cpu"
    assert abs(cached.peak_memory - plain.peak_memory) < 2 * MIB


@pytest.mark.parametrize("records", [False, True])
@pytest.mark.parametrize(
    ("path", "is_fork"),
    [("heapq.py", True), ("sitecustomize.py", False), (".python/bin/python3", False)],
)
def test_packages_get_a_fork_unless_they_change_the_startup(
    path, is_fork, records, provider, tmp_path
):
    tmp_path.chmod(0o755)
    (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / path).write_text("print('mine')")
    mount = Mount(source=str(tmp_path), target=PACKAGES_MOUNT_POINT)
    env = package_variables(mount, sandbox_env()["PATH"])
    if records:
        env["PYTHONPATH"] = f"{provider.recorder_dir}:{env['PYTHONPATH']}"
    program = "import heapq, os, sys; print(sys.path, os.environ, sorted(sys.modules))"
    assert_same_as_fresh(provider, program, mounts=[mount], env=env)
    output = run(provider, PRINT_EXECUTED + "import typing", mounts=[mount], env=env)[1]
    assert ("typing" not in output) == is_fork
