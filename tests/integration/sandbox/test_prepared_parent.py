"""Test cases that are forked from a prepared parent behave as if each had started by itself."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from accord.core.model.limits import MIB
from accord.executor.run.preload import USUAL_MODULES
from accord.executor.toolchains import sandbox_env
from accord.grader.tasks.preludes import build_prelude
from accord.ports.sandbox import Command, Preload
from accord.sandbox import prepared_parent
from accord.sandbox.guest.prelude import RUN_SOLUTION
from accord.sandbox.guest.process_tree import descendants
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.integration.sandbox import test_fork_server
from tests.integration.sandbox.test_fork_server import DEFAULT_ENV, PROGRAMS, run_main
from tests.integration.sandbox.test_sandbox import SETTINGS
from tests.support.suites.sandbox_suite import DISK_BYTES, LIMITS
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.requires("cc", Path("/usr/bin/python3"), "namespaces", "signal scopes")

NOT_PREPARED = ("syntax", "warnings")
"""The programs for which the compiler prints something."""
RECORDING_ENV = {**DEFAULT_ENV, "PYTHONPATH": "/etc/accord/python"}


@pytest.fixture(scope="module")
def provider():
    with closing(LinuxSandboxProvider(SETTINGS, SystemClock(), FIRST_UID)) as provider:
        yield provider


@pytest.fixture(scope="module", params=[SETTINGS.cgroup, "poll"])
def each_provider(request):
    settings = msgspec.structs.replace(SETTINGS, cgroup=request.param)
    with closing(LinuxSandboxProvider(settings, SystemClock(), FIRST_UID)) as provider:
        yield provider


def as_reply(code: str) -> dict[str, str]:
    """Return the files that the grader writes for a reply."""
    return {"solution.py": code, "main.py": f"{build_prelude('all', code)}{RUN_SOLUTION}\n"}


@contextmanager
def prepare(
    provider, files: str | Mapping[str, str | bytes], *, with_parent: bool = True
) -> Iterator[Any]:
    preload = Preload(cached=USUAL_MODULES)
    with closing(provider.open(0, DISK_BYTES, user="ann", preload=preload)) as sandbox:
        for name, text in ({"main.py": files} if isinstance(files, str) else files).items():
            sandbox.write(name, [text.encode() if isinstance(text, str) else text])
        if with_parent:
            command = Command(
                argv=("python3", "main.py"),
                env=sandbox_env(RECORDING_ENV),
                limits=vars(test_fork_server)["LIMITS"],  # which some tests replace
                record_crash=True,
            )
            sandbox.start_parent(command)
        yield sandbox


def run_case(sandbox, stdin: bytes = b"4\n5\n"):
    return run_main(sandbox, env=RECORDING_ENV, stdin=stdin, record_crash=True, is_last=True)


def run_cases(provider, files: str | Mapping[str, str], *inputs: bytes) -> list[str]:
    """Return the output for each input. All must run from one parent."""
    outputs = []
    with prepare(provider, files) as sandbox:
        for stdin in inputs:
            assert sandbox.has_parent
            outputs.append("".join(run_case(sandbox, stdin)[1:]))
    return outputs


def observe(sandbox) -> tuple[object, ...]:
    ran, *streams = run_case(sandbox)
    return ran.exit_code, ran.signal, ran.limit, ran.crash_record, *streams


@pytest.mark.parametrize("is_reply", [False, True])
@pytest.mark.parametrize("scenario", [name for name in PROGRAMS if name != "process"])
def test_a_case_behaves_as_without_a_parent(scenario, is_reply, provider):
    files = as_reply(PROGRAMS[scenario]) if is_reply else PROGRAMS[scenario]
    with prepare(provider, files, with_parent=False) as sandbox:
        expected = observe(sandbox)
    with prepare(provider, files) as sandbox:
        assert sandbox.has_parent == (scenario not in NOT_PREPARED)
        assert observe(sandbox) == expected
        if sandbox.has_parent:
            assert observe(sandbox) == expected


def test_the_reply_is_compiled_and_its_prelude_is_run_only_once(provider):
    code = "print(Counter(input()).most_common(1), id(sys._getframe().f_code), os.getppid() > 1)"
    first, second = run_cases(provider, as_reply(code), b"aab", b"abb")
    assert first.startswith("[('a', 2)]")
    assert first.endswith("True\n")
    assert second == first.replace("'a'", "'b'")


def test_a_case_takes_fewer_page_faults_than_without_a_parent(provider):
    files = as_reply("print(Counter([1])[1] and open('/proc/self/stat').read().split()[9])")
    with prepare(provider, files, with_parent=False) as sandbox:
        alone = int(run_case(sandbox)[1])
    assert int(run_cases(provider, files, b"")[0]) < 0.6 * alone


MARK = (
    "import os; print(os.getpid(), file=open('/tmp/pids', 'a'), flush=True); "
    "print(open('/tmp/pids').read().split() == [str(os.getpid())], flush=True); os._exit(0)"
)
"""Prints whether it has run in no other process before."""


@pytest.mark.parametrize(
    "files",
    [
        {"main.py": MARK},
        {"main.py": "import helper", "helper.py": MARK},
        {"main.py": "import heapq", "heapq.py": MARK},
        {"main.py": "import re", "enum.py": MARK},
        {"main.py": "# coding: idna\npass", "stringprep.py": MARK},
        {"main.py": f"# coding: utf-7\n#+AAo-{MARK}\n\n\n"},
        {"main.py": f"#\r{MARK}"},
        {"main.py": RUN_SOLUTION, "solution.py": MARK},
    ],
    ids=["line", "module", "cached", "dependency", "compiler", "coding", "carriage", "solution"],
)
def test_no_code_of_the_task_runs_in_the_parent(files, provider):
    with prepare(provider, files) as sandbox:
        assert run_case(sandbox)[1:] == ("True\n", "")


def test_a_nul_does_not_move_code_into_the_prelude(provider):
    """Before 3.11.4, Python joins such a line with the next."""
    with prepare(provider, f"#\0\n#\n{MARK}\n") as sandbox:
        assert not sandbox.has_parent


def test_bytecode_under_the_name_of_a_source_file_gets_no_parent(provider):
    """Its line table can hide all of its lines from a trace function."""
    write_bytecode = (
        "import marshal, importlib.util; code = compile('print(1)', 'main.py', 'exec'); "
        "print((importlib.util.MAGIC_NUMBER + bytes(12) + marshal.dumps(code)).hex())"
    )
    bytecode = bytes.fromhex(run_cases(provider, write_bytecode, b"")[0])
    with prepare(provider, {"main.py": bytecode}) as sandbox:
        assert not sandbox.has_parent
        assert run_case(sandbox)[1] == "1\n"


def test_a_replaced_builtin_is_not_called_in_the_parent(provider):
    files = {"main.py": f"from sys import exit as open\n{RUN_SOLUTION}", "solution.py": ""}
    assert "TypeError" in run_cases(provider, files, b"")[0]


ATTACKS = """
import ctypes, fcntl, os, signal, socket
parent = os.getppid()
def attempt(action):
    try: action()
    except PermissionError: print("denied")
attempt(lambda: os.kill(parent, signal.SIGKILL))
attempt(lambda: os.kill(parent, signal.SIGSTOP))
def send_through_pidfd():  # some builds of Python lack both calls
    syscall = ctypes.CDLL(None, use_errno=True).syscall
    if syscall(424, syscall(434, parent, 0), signal.SIGKILL, None, 0):
        raise OSError(ctypes.get_errno(), "")
attempt(send_through_pidfd)
attempt(lambda: open(f"/proc/{parent}/mem", "rb"))
attempt(lambda: os.listdir(f"/proc/{parent}/fd"))
attempt(lambda: os.open(f"/proc/{parent}/oom_score_adj", os.O_WRONLY))
read, write = os.pipe()
fcntl.fcntl(read, fcntl.F_SETOWN, parent)
fcntl.fcntl(read, fcntl.F_SETFL, os.O_ASYNC)
os.write(write, b"x")
os.kill(-1, signal.SIGKILL)
"""


def test_a_case_can_neither_signal_nor_read_its_parent(provider):
    assert run_cases(provider, ATTACKS, b"", b"") == ["denied\n" * 6] * 2


LEAVE_TRACES = """
import math, os, subprocess
print(sorted(os.listdir()), os.listdir("/tmp"), os.listdir("/dev/shm"), hasattr(math, "mine"))
print(open("data").read(), oct(os.stat("data").st_mode), sum(map(str.isdigit, os.listdir("/proc"))))
math.mine = 1
for path in ("data", "new", "/tmp/new", "/dev/shm/new"):
    with open(path, "w") as file: file.write("changed")
os.chmod("data", 0o700)
subprocess.Popen("sleep 100 &", shell=True).wait()
raise SystemExit(int(input()))
"""


def test_each_case_finds_the_original_files_and_no_other_process(each_provider):
    outputs = run_cases(each_provider, {"main.py": LEAVE_TRACES, "data": "kept"}, b"0", b"1", b"0")
    assert outputs == ["['data', 'main.py'] [] [] False\nkept 0o100644 3\n"] * 3


@pytest.mark.parametrize(
    "leftover",
    [
        "os.mkdir('folder')",
        "os.chmod('..', 0o755)",
        "import ctypes; ctypes.CDLL(None).semget(1, 1, 0o1600)",
    ],
)
def test_the_parent_ends_if_a_case_leaves_what_it_cannot_remove(leftover, provider):
    with prepare(provider, f"import os; {leftover}") as sandbox:
        assert sandbox.has_parent
        assert run_case(sandbox)[0].exit_code == 0
        assert not sandbox.has_parent


SCAN_MEMORY = """
import os, re
if word := input():
    open(word, "w").close()
    raise SystemExit(word)
found = 0
with open("/proc/self/mem", "rb", 0) as memory:
    for line in open("/proc/self/maps"):
        begin, end, rights = re.match(r"(\\w+)-(\\w+) (\\S+)", line).groups()
        if rights[:2] == "rw":
            memory.seek(int(begin, 16))
            found += len(re.findall(b"(?:hi[d]den){3}", memory.read(int(end, 16) - int(begin, 16))))
print(found)
"""


def test_a_case_finds_no_earlier_input_in_its_memory(provider):
    assert run_cases(provider, SCAN_MEMORY, b"hidden" * 20, b"\n")[1] == "0\n"


def test_each_case_has_its_own_random_numbers(provider):
    first, second = run_cases(provider, "import random\nprint(random.random())", b"", b"")
    assert first != second


def test_a_case_is_measured_by_itself(each_provider):
    program = (
        "import time\nn = int(input()); data = b'x' * (n << 20)\nwhile time.process_time() < n / 400: pass\n"
        "print(end='abc')"
    )
    with prepare(each_provider, program) as sandbox:
        large, small = (run_case(sandbox, size)[0] for size in (b"80", b"0"))
    assert large.cpu_time > 0.2 > small.cpu_time
    assert large.peak_memory > 80 * MIB > 20 * MIB > small.peak_memory
    assert large.processes == 1
    assert large.bytes_written == small.bytes_written in (0, 3)  # only root can measure it


FORK_ALL = """
import os, time
count = 1
try:
    while os.fork(): count += 1
    time.sleep(60)
except BlockingIOError: print(count)
"""


@pytest.mark.parametrize(
    ("program", "changes", "limit", "output"),
    [
        ("print('flushed')\nwhile 1: pass", {"cpu": 0.2}, "cpu", "flushed\n"),
        ("import time; time.sleep(60)", {"wall": 1}, "wall", ""),
        ("import time; x = b'x' * (99 << 20); time.sleep(60)", {"memory": 64 * MIB}, "memory", ""),
        ("open('x', 'w').truncate(4097); 1 / 0", {"file": 4096}, "file", ""),
        (FORK_ALL, {"processes": 5}, None, "5\n"),
    ],
    ids=["cpu", "wall", "memory", "file", "processes"],
)
def test_each_case_has_its_limits(program, changes, limit, output, each_provider, monkeypatch):
    limits = msgspec.structs.replace(LIMITS, **changes)
    monkeypatch.setattr(test_fork_server, "LIMITS", limits)
    monkeypatch.setattr(prepared_parent, "_MAX_WALL_SHARE", 1)
    with prepare(each_provider, program) as sandbox:
        assert sandbox.has_parent
        ran, stdout, _ = run_case(sandbox)
    assert (ran.limit, stdout) == (limit, output)


def test_each_case_is_charged_for_the_preparation(provider):
    with prepare(provider, "pass") as sandbox:
        parent = sandbox._running.parent
        usage = msgspec.structs.replace(parent.preparation, cpu_seconds=100.0)
        sandbox._running.parent = msgspec.structs.replace(parent, preparation=usage)
        assert run_case(sandbox)[0].limit == "cpu"


def write_slow_program(depth: int) -> str:
    """Return code whose compiled size doubles with each level."""
    blocks = (f"{' ' * level}try: pass\n{' ' * level}finally:\n" for level in range(depth))
    return "".join(blocks) + " " * depth + "print(1)"


@pytest.mark.parametrize(
    "files",
    [
        as_reply(write_slow_program(14)),
        {"main.py": "print(1)" + "\n" * 70_000},
        {"main.py": "print(1)", "folder/file": ""},
        {"main.py": "print(1)", **{f"file{number}": "" for number in range(8)}},
    ],
    ids=["slow", "large", "folder", "many"],
)
def test_a_program_that_cannot_be_prepared_runs_by_itself(files, provider):
    with prepare(provider, files) as sandbox:
        assert not sandbox.has_parent
        assert run_case(sandbox)[1] == "1\n"


def test_the_preparation_must_be_short_beside_the_wall_limit(provider, monkeypatch):
    limits = msgspec.structs.replace(LIMITS, wall=0.01)
    monkeypatch.setattr(test_fork_server, "LIMITS", limits)
    with prepare(provider, "pass") as sandbox:
        assert not sandbox.has_parent


def test_there_is_no_parent_unless_the_kernel_protects_it(provider, monkeypatch):
    monkeypatch.setattr("accord.sandbox.handle.can_protect_parent", lambda: False)
    with prepare(provider, "pass") as sandbox:
        assert not sandbox.has_parent


def test_the_parent_ends_with_its_task_and_the_sandbox_is_reused(provider):
    with prepare(provider, "pass") as sandbox:
        run_case(sandbox)
        init_pid = sandbox.init_pid
        assert len(list(descendants(init_pid))) == 1
    assert not list(descendants(init_pid))

    with prepare(provider, "import os; print(os.getppid())", with_parent=False) as sandbox:
        assert (sandbox.init_pid, run_case(sandbox)[1]) == (init_pid, "1\n")


def test_no_descriptor_is_left_open(provider):
    run_cases(provider, "pass", b"")
    before = len(list(Path("/proc/self/fd").iterdir()))
    for program in ("pass", "syntax error", "1 is 1"):
        with prepare(provider, program) as sandbox:
            run_case(sandbox)
    assert len(list(Path("/proc/self/fd").iterdir())) <= before
