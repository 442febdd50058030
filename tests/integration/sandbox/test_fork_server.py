"""A Python program forked from the init behaves as it does in a fresh interpreter."""

from __future__ import annotations

import io
import os
import re
import subprocess
import tempfile
import threading
import zipfile
from pathlib import Path

import msgspec
import pytest

from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.languages import FIXED_HASH_ENV
from accord.core.model.limits import MIB
from accord.executor.run.step import open_anonymous_file
from accord.executor.toolchains import sandbox_env
from accord.ports.sandbox import Command, Preload
from accord.sandbox.guest.attacks import ATTACKS, ROOT_ATTACKS
from accord.sandbox.handle import LinuxSandbox
from accord.sandbox.linux import LinuxSandboxProvider
from accord.sandbox.selftest import SelfTest
from accord.system.clock import SystemClock
from tests.integration.sandbox.test_sandbox import SETTINGS
from tests.support.requirements import require
from tests.support.suites.sandbox_suite import DISK_BYTES, LIMITS, _readable, execute, open_sandbox
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.timeout(300)

PROGRAMS = dict(
    part.split("\n", 1)
    for part in Path(__file__).with_name("python_programs.txt").read_text().split("=== ")[1:]
)
"""Programs that show what a Python looks like from inside, by name."""
DEFAULT_ENV = {"X": "ü", "TZ": "Asia/Tokyo"}

SLOT_UID = FIRST_UID if os.geteuid() == 0 else os.geteuid()
"""The uid of slot 0."""


@pytest.fixture(scope="module")
def provider():
    require("cc", Path("/usr/bin/python3"))
    provider = LinuxSandboxProvider(SETTINGS, SystemClock(), FIRST_UID)
    provider.isolation()
    assert getattr(provider._backends.launcher, "use_fork_server", False)
    yield provider
    provider.close()


def run_main(sandbox, *arguments, env=DEFAULT_ENV, stdin=b"4\n5\n", piped=False, **extra):
    """Run ``python3 main.py``; return its result, stdout and stderr, with memory addresses masked."""
    out, err = bytearray(), bytearray()
    temp_dir = Path(tempfile.gettempdir())
    with _readable(stdin) if piped else open_anonymous_file(len(stdin), [stdin], temp_dir) as fd:
        command = Command(
            argv=("python3", "main.py", *arguments),
            env=sandbox_env(env),
            limits=LIMITS,
            stdin=fd,
            **extra,
        )
        ran = sandbox.run(command, out.extend, err.extend, threading.Event())
    streams = [re.sub(r"0x[0-9a-f]+", "0x", text.decode("latin-1")) for text in (out, err)]
    return ran, *streams


def run_fresh_and_forked(provider, program, *arguments, **extra):
    """Return the outcomes in a fresh interpreter and in a fork, in that order."""
    outcomes = []
    for own in (True, False):
        sandbox = provider.open(0, DISK_BYTES, user="ann")
        for name, text in {"main.py": program, "random.py": "x = 6", "helper.py": "y = 7"}.items():
            sandbox.write(name, [text.encode()])
        outcomes.append(run_main(sandbox, *arguments, fresh_interpreter=own, **extra))
        sandbox.close()
    return outcomes


def skip_before_python_3_10(provider):
    """The init runs on the system's Python, which may be older than Accord's."""
    argv = [provider.python, "-c", "import sys; sys.exit(sys.version_info < (3, 10))"]
    if subprocess.run(argv, check=False).returncode:
        pytest.skip("Before Python 3.10, a fork shuts down completely, with its at-fork hooks.")


def test_fork_is_used_when_requested(provider):
    """Otherwise the other tests here would compare two fresh interpreters."""
    program = "print(open('/proc/self/environ').read().count('ACCORD_LINE'))"
    assert [output[1] for output in run_fresh_and_forked(provider, program)] == ["0\n", "1\n"]


def test_numpy_startup_variables_force_a_fresh_interpreter(provider):
    program = "print(open('/proc/self/environ').read().count('ACCORD_LINE'))"
    outcomes = run_fresh_and_forked(provider, program, env={"OPENBLAS_NUM_THREADS": "1"})
    assert [output[1] for output in outcomes] == ["0\n", "0\n"]


@pytest.mark.parametrize("scenario", PROGRAMS)
def test_forked_program_behaves_the_same(scenario, provider):
    if scenario == "what only a hook holds":
        skip_before_python_3_10(provider)
    arguments = ("a", "ü b") if scenario != "command line" else ()
    fresh, forked = run_fresh_and_forked(provider, PROGRAMS[scenario], *arguments)
    assert forked[1:] == fresh[1:]
    assert (forked[0].exit_code, forked[0].signal) == (fresh[0].exit_code, fresh[0].signal)
    assert fresh[1] or fresh[2] or fresh[0].exit_code, "it shows nothing"


@pytest.mark.parametrize("scenario", ["streams", "input", "finalizers", "what is not flushed"])
def test_forked_program_behaves_the_same_on_a_pipe(scenario, provider):
    fresh, forked = run_fresh_and_forked(provider, PROGRAMS[scenario], piped=True)
    assert forked[1:] == fresh[1:]


@pytest.mark.parametrize("piped", [False, True])
def test_stdin_is_seekable_unless_it_is_a_pipe(piped, provider):
    program = "import sys; print(sys.stdin.seekable(), sys.stdout.seekable(), sys.stdin.read(1))"
    for outcome in run_fresh_and_forked(provider, program, piped=piped):
        assert outcome[1:] == (f"{not piped} False 4\n", "")


@pytest.mark.parametrize("kind", ["zip file", "directory", "missing"])
def test_main_need_not_be_source_code(kind, provider):
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as file:
        file.writestr("__main__.py", "print(__file__)")
        file.comment = bytes(60_000)
    files = {
        "zip file": {"main.py": b"#" * 100_000 + archive.getvalue()},
        "directory": {"main.py/__main__.py": b"print(__file__)"},
        "missing": {},
    }
    outcomes = []
    for own in (True, False):
        sandbox = provider.open(0, DISK_BYTES, user="ann")
        for path, content in files[kind].items():
            sandbox.write(path, [content])
        outcomes.append(run_main(sandbox, fresh_interpreter=own)[1:])
        sandbox.close()
    assert outcomes[1] == outcomes[0]
    assert outcomes[1][0].endswith("main.py/__main__.py\n") == (kind != "missing")


def test_preloaded_random_is_reseeded(provider):
    sandbox = provider.open(0, DISK_BYTES, user="ann", preload=Preload(imported=("random",)))
    sandbox.write("main.py", [b"import random; print(random.random())"])
    assert run_main(sandbox)[1] != run_main(sandbox)[1]
    sandbox.close()


@pytest.mark.parametrize("scenario", [scenario for scenario in PROGRAMS if scenario != "modules"])
def test_forked_program_behaves_the_same_with_a_preloaded_module(scenario, provider):
    """The module imports threading and random, like numpy, which may not be installed."""
    if scenario == "what only a hook holds":
        skip_before_python_3_10(provider)
    outcomes = []
    for own in (True, False):
        sandbox = provider.open(
            0, DISK_BYTES, user="ann", preload=Preload(imported=("multiprocessing.heap",))
        )
        sandbox.write("main.py", [f"import multiprocessing.heap\n{PROGRAMS[scenario]}".encode()])
        ran, *output = run_main(sandbox, fresh_interpreter=own)
        sandbox.close()
        outcomes.append((ran.exit_code, ran.signal, *output))
    assert outcomes[1] == outcomes[0]


@pytest.mark.parametrize(
    "env",
    [{"PYTHONHASHSEED": "0"}, {"LANG": "C"}, {"PATH": "/nowhere:/usr/bin"}, {"HOME": "/tmp"}],
    ids=lambda env: next(iter(env)),
)
def test_python_startup_variables_take_effect(env, provider):
    program = (
        "import os, sys; print('PYTHONHASHSEED' in os.environ and hash('a'), sys.flags, os.environ)"
    )
    fresh, forked = run_fresh_and_forked(provider, program, env=env)
    assert forked[1:] == fresh[1:]


def test_an_exception_is_recorded(provider):
    fresh, forked = run_fresh_and_forked(
        provider, "x = 5\n1 / 0", record_crash=True, env={"PYTHONPATH": provider.recorder_dir}
    )
    assert b"ZeroDivisionError" in fresh[0].crash_record
    assert (forked[0].crash_record, *forked[1:]) == (fresh[0].crash_record, *fresh[1:])


@pytest.mark.parametrize(
    ("program", "limit"),
    [
        ("while True: pass", "wall"),
        ("x = bytearray(600 << 20)", "memory"),
        ("while True: print('x' * 1000)", "output"),
        ("open('f', 'wb').write(bytes(9 << 20))", "file"),
    ],
)
def test_limits_are_enforced(program, limit, provider, monkeypatch):
    limits = msgspec.structs.replace(LIMITS, wall=0.5, output=MIB, file=8 * MIB)
    if limit != "wall":
        limits = msgspec.structs.replace(limits, wall=20.0)
    monkeypatch.setitem(globals(), "LIMITS", limits)
    fresh, forked = run_fresh_and_forked(provider, program)
    assert (fresh[0].limit, forked[0].limit) == (limit, limit)


def test_timeout_before_start_does_not_affect_the_next_program(provider, monkeypatch):
    monkeypatch.setitem(globals(), "LIMITS", msgspec.structs.replace(LIMITS, wall=1e-6))
    assert [
        outcome[0].limit for outcome in run_fresh_and_forked(provider, "print(1)", is_last=True)
    ] == ["wall", "wall"]
    monkeypatch.undo()
    assert [outcome[1] for outcome in run_fresh_and_forked(provider, "print(2)")] == ["2\n", "2\n"]


def test_program_never_runs_in_the_init_if_fork_fails(provider):
    """It would inherit the connection to the executor and could forge its result."""
    program = """
import os, struct
fields = [struct.pack("!I", len(one)) + one for one in (b"done", *[b"0"] * 5)]
said = struct.pack("!I", len(b"".join(fields))) + b"".join(fields)
for fd in range(3, 50):
    try: os.write(fd, said)
    except OSError: pass
"""
    sandbox = provider.open(0, DISK_BYTES, user="ann")
    sandbox.write("main.py", [program.encode()])
    uid = SLOT_UID  # only this uid may change the limit
    argv = ["/usr/bin/prlimit", f"--pid={sandbox.init_pid}", "--nproc=1:1"]
    subprocess.run(
        argv, check=True, user=uid, group=uid, extra_groups=[] if os.geteuid() == 0 else None
    )
    with pytest.raises(SandboxError, match="init exited"):
        run_main(sandbox)
    sandbox.close()


def test_normal_exit_skips_copy_on_write_teardown(provider):
    skip_before_python_3_10(provider)

    def faults(program):
        sandbox = provider.open(0, DISK_BYTES, user="ann")
        sandbox.write("main.py", [program])
        counts = Path(f"/proc/{sandbox.init_pid}/stat")
        before = int(counts.read_text().split()[10])  # of its children
        run_main(sandbox)
        after = int(counts.read_text().split()[10])
        sandbox.close()
        return after - before

    with_finalizer = faults(b"file = open('main.py')")
    assert faults(b"pass") < 0.9 * with_finalizer
    assert with_finalizer < 0.9 * faults(b"raise SystemExit")


def test_a_file_is_written_without_a_fork(provider):
    sandbox = provider.open(0, DISK_BYTES, user="ann")
    sandbox.write("main.py", [b"import os; print(os.getpid())"])
    before = int(run_main(sandbox)[1])
    sandbox.write("other", [b"x" * 200_000])
    assert int(run_main(sandbox)[1]) == before + 1
    sandbox.close()


@pytest.mark.parametrize(("path", "forks"), [("other", 0), ("folder/other", 1)])
def test_plain_files_are_restored_without_a_fork(path, forks, provider):
    with tempfile.TemporaryFile() as file:
        with open_sandbox(provider) as sandbox:
            sandbox.write(path, [b"x" * 200_000])
            file.writelines(sandbox.save(10, MIB))
        file.seek(0)
        with open_sandbox(provider) as sandbox:
            sandbox.write("main.py", [b"import os; print(os.getpid())"])
            before = int(run_main(sandbox)[1])
            sandbox.restore(file.fileno())
            assert int(run_main(sandbox)[1]) == before + 1 + forks


def test_a_failed_restore_gives_the_reason(provider):
    with tempfile.TemporaryFile() as file, open_sandbox(provider) as sandbox:
        sandbox.write("taken", [b"x"])
        file.writelines(sandbox.save(10, MIB))
        file.seek(0)
        with pytest.raises(SandboxError, match="File exists"):
            sandbox.restore(file.fileno())


@pytest.mark.parametrize("name", [b"..", b"a/"])
def test_a_snapshot_cannot_name_another_directory(name, provider):
    with tempfile.TemporaryFile() as file:
        with open_sandbox(provider) as sandbox:
            sandbox.write("ZZ", [b"x"])
            file.write(b"".join(sandbox.save(10, MIB)).replace(b"ZZx", name + b"x"))
        file.seek(0)
        with open_sandbox(provider) as sandbox, pytest.raises(Invalid, match="leaves the dir"):
            sandbox.restore(file.fileno())


def test_arguments_can_be_long(provider):
    fresh, forked = run_fresh_and_forked(
        provider, "import sys; print(len(sys.argv[1]))", "x" * 70_000
    )
    assert fresh[1:] == forked[1:] == ("70000\n", "")


def test_no_task_data_remains_in_the_next_tasks_memory(provider):
    secret = "hidden" * 20
    program = f"import os; print(len('{secret}'), os.environ['SECRET'])"

    for own in (True, False):
        sandbox = provider.open(0, DISK_BYTES, user="ann")
        sandbox.write("main.py", [program.encode()])
        for env in ({"SECRET": secret}, {"SECRET": secret, "LANG": "C"}):
            assert secret in run_main(sandbox, env=env, fresh_interpreter=own)[1]
        sandbox.close()

    with tempfile.TemporaryFile() as file:
        sandbox = provider.open(0, DISK_BYTES, user="ann")
        sandbox.write("main.py", [b"#" * 30_000 + program.encode()])
        file.writelines(sandbox.save(10, MIB))
        run_main(sandbox)  # which erases what writing the file has left
        sandbox.close()
        file.seek(0)
        sandbox = provider.open(0, DISK_BYTES, user="ann")
        sandbox.restore(file.fileno())
        sandbox.close()

    scanner = """
import re
found = reading = 0
with open("/proc/self/mem", "rb", 0) as memory:
    for line in open("/proc/self/maps"):
        begin, end, rights = re.match("(\\\\w+)-(\\\\w+) (\\\\S+)", line).groups()
        if rights[0] == "r" and "[v" not in line:
            memory.seek(int(begin, 16))
            data = memory.read(int(end, 16) - int(begin, 16))
            found += len(re.findall(b"(?:hi[d]den){3}", data))
            reading += data.count(b"usercustomize")
print(found, reading > 0)
"""

    sandbox = provider.open(0, DISK_BYTES, user="ann")
    sandbox.write("main.py", [scanner.encode()])
    assert execute(sandbox, secret * 60).ran.exit_code == 126  # the init prints the name
    _, out, err = run_main(sandbox)
    sandbox.close()

    assert provider._pool.reuse_count
    assert (out, err) == ("0 True\n", "")


def test_module_can_be_preloaded(provider):
    program = "import sys; print('decimal' in sys.modules); import random; print(random.random())"
    outcomes = []
    for preloads in ("decimal", "", "no_such_module"):
        sandbox = provider.open(0, DISK_BYTES, user="ann", preload=Preload(imported=(preloads,)))
        sandbox.write("main.py", [program.encode()])
        outcomes += [run_main(sandbox)[1].split() for _ in range(2)]
        sandbox.close()
    assert [preloaded for preloaded, _ in outcomes] == ["True"] * 2 + ["False"] * 4
    assert len({number for _, number in outcomes}) == 6  # random numbers do not repeat


def test_inherited_memory_of_a_fork_is_counted(provider):
    peaks = []
    for own in (True, False):
        sandbox = provider.open(0, DISK_BYTES, user="ann", preload=Preload(imported=("asyncio",)))
        sandbox.write("main.py", [b"import asyncio"])
        peaks.append(run_main(sandbox, fresh_interpreter=own)[0].peak_memory)
        sandbox.close()
    assert peaks[0] * 0.7 < peaks[1] < peaks[0] * 1.7


def test_fresh_interpreter_has_its_own_hash_seed(provider):
    sandbox = provider.open(0, DISK_BYTES, user="ann")
    sandbox.write("main.py", [b"print(hash('a'))"])
    forks = {run_main(sandbox)[1] for _ in range(2)}
    others = {run_main(sandbox, fresh_interpreter=True)[1] for _ in range(2)}
    sandbox.close()
    assert (len(forks), len(others)) == (1, 2)


def test_fixed_hashes_are_those_of_a_fresh_interpreter_in_every_fork_server(provider):
    program = b"print(hash('a'), 'ACCORD_LINE' in open('/proc/self/environ').read())"
    outputs = []
    for user, is_fresh in (("ann", False), ("bob", False), ("bob", True)):
        sandbox = provider.open(0, DISK_BYTES, user=user, preload=Preload(has_fixed_hashes=True))
        sandbox.write("main.py", [program])
        outputs.append(run_main(sandbox, env=FIXED_HASH_ENV, fresh_interpreter=is_fresh)[1].split())
        sandbox.close()

    hashes, are_forks = zip(*outputs, strict=True)
    assert len(set(hashes)) == 1
    assert are_forks == ("True", "True", "False")


def test_every_attack_of_the_self_test_fails(provider, monkeypatch):
    """Runs the attacks as main.py."""
    usual = LinuxSandbox.run
    test = SelfTest(provider._spawner, provider.python, SLOT_UID)
    first = "from __future__ import annotations\n"
    probe = "assert 'ACCORD_LINE' in open('/proc/self/environ').read()\n"
    source = test._source.replace(first, first + probe).encode()

    def as_fork(sandbox, command, *extra):
        sandbox.write("main.py", [source])
        argv = ("python3", "main.py", *command.argv[4:])
        return usual(
            sandbox, msgspec.structs.replace(command, argv=argv, env=sandbox_env()), *extra
        )

    monkeypatch.setattr(LinuxSandbox, "run", as_fork)
    with open_sandbox(provider) as sandbox:
        checks = test.run(sandbox)
    allowed = set(ATTACKS) if os.geteuid() == 0 else set(ATTACKS) - ROOT_ATTACKS
    assert {name for name, result in checks.items() if result == "blocked"} >= allowed, checks


def test_fork_server_can_be_disabled():
    provider = LinuxSandboxProvider(
        msgspec.structs.replace(SETTINGS, fork_server=False), SystemClock(), FIRST_UID
    )
    try:
        fresh, forked = run_fresh_and_forked(provider, "print(open('/proc/self/environ').read())")
    finally:
        provider.close()
    assert fresh[1:] == forked[1:]
