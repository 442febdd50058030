"""A Python program that is a fork of the init does what it does with a Python of its own."""

from __future__ import annotations

import os
import re
import subprocess
import threading
from pathlib import Path

import msgspec
import pytest

from accord.clock import SystemClock
from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB
from accord.executor.toolchains import environment
from accord.ports.sandbox import Command
from accord.sandbox.guest.attacks import ATTACKS, ROOTS
from accord.sandbox.linux import LinuxBox, LinuxSandbox
from accord.sandbox.selftest import SelfTest
from tests.integration.sandbox.test_sandbox import SETTINGS
from tests.support.absent import absent
from tests.support.suites.sandbox_suite import DISK, LIMITS, _readable, opened
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.timeout(300)

PROGRAMS = dict(
    part.split("\n", 1)
    for part in Path(__file__).with_name("python_programs.txt").read_text().split("=== ")[1:]
)
"""Programs that show what a Python looks like from inside, by name."""
ALWAYS = {"X": "ü", "TZ": "Asia/Tokyo"}


@pytest.fixture(scope="module")
def sandbox():
    made = LinuxSandbox(SETTINGS, SystemClock(), FIRST_UID)
    made.isolation()
    if not getattr(made._kinds.launcher, "warm", False):
        made.close()
        absent(
            "There is no C compiler or no /usr/bin/python3 here. make deps-system installs them."
        )
    yield made
    made.close()


def ended(box, *arguments, env=ALWAYS, stdin=b"4\n5\n", **more):
    """How ``python3 main.py`` ends, and what it says, without addresses."""
    out, err = bytearray(), bytearray()
    with _readable(stdin) as fd:
        command = Command(
            argv=("python3", "main.py", *arguments),
            env=environment(env),
            limits=LIMITS,
            stdin=fd,
            **more,
        )
        ran = box.run(command, out.extend, err.extend, threading.Event())
    said = [re.sub(r"0x[0-9a-f]+", "0x", text.decode("latin-1")) for text in (out, err)]
    return ran, *said


def both(sandbox, program, *arguments, **more):
    """How it ends with a Python of its own, and as a fork."""
    found = []
    for own in (True, False):
        box = sandbox.open(0, DISK, user="ann")
        for name, text in {"main.py": program, "random.py": "x = 6", "helper.py": "y = 7"}.items():
            box.write(name, [text.encode()])
        found.append(ended(box, *arguments, own_interpreter=own, **more))
        box.close()
    return found


def test_there_is_a_fork_where_it_is_told(sandbox):
    """Else all others here compare the same with the same."""
    program = "print(open('/proc/self/environ').read().count('ACCORD_LINE'))"
    assert [said[1] for said in both(sandbox, program)] == ["0\n", "1\n"]


def test_variables_that_numpy_reads_at_its_start_count(sandbox):
    program = "print(open('/proc/self/environ').read().count('ACCORD_LINE'))"
    found = both(sandbox, program, env={"OPENBLAS_NUM_THREADS": "1"})
    assert [said[1] for said in found] == ["0\n", "0\n"]


@pytest.mark.parametrize("what", PROGRAMS)
def test_a_program_does_the_same(what, sandbox):
    arguments = ("a", "ü b") if what != "command line" else ()
    one, other = both(sandbox, PROGRAMS[what], *arguments)
    assert other[1:] == one[1:]
    assert (other[0].exit_code, other[0].signal) == (one[0].exit_code, one[0].signal)
    assert one[1] or one[2] or one[0].exit_code, "it shows nothing"


@pytest.mark.parametrize("what", [what for what in PROGRAMS if what != "modules"])
def test_a_program_does_the_same_where_a_module_is_there_already(what, sandbox):
    """It brings threading and random along, as numpy does, which not every machine has."""
    found = []
    for own in (True, False):
        box = sandbox.open(0, DISK, user="ann", preloads="multiprocessing.heap")
        box.write("main.py", [f"import multiprocessing.heap\n{PROGRAMS[what]}".encode()])
        ran, *said = ended(box, own_interpreter=own)
        box.close()
        found.append((ran.exit_code, ran.signal, *said))
    assert found[1] == found[0]


@pytest.mark.parametrize(
    "env",
    [{"PYTHONHASHSEED": "0"}, {"LANG": "C"}, {"PATH": "/nowhere:/usr/bin"}, {"HOME": "/tmp"}],
    ids=lambda env: next(iter(env)),
)
def test_variables_that_python_reads_at_its_start_count(env, sandbox):
    program = (
        "import os, sys; print('PYTHONHASHSEED' in os.environ and hash('a'), sys.flags, os.environ)"
    )
    one, other = both(sandbox, program, env=env)
    assert other[1:] == one[1:]


def test_an_exception_is_recorded(sandbox):
    one, other = both(sandbox, "x = 5\n1 / 0", recorded=True, env={"PYTHONPATH": sandbox.recorder})
    assert b"ZeroDivisionError" in one[0].record
    assert (other[0].record, *other[1:]) == (one[0].record, *one[1:])


@pytest.mark.parametrize(
    ("program", "limit"),
    [
        ("while True: pass", "wall"),
        ("x = bytearray(600 << 20)", "memory"),
        ("while True: print('x' * 1000)", "output"),
        ("open('f', 'wb').write(bytes(9 << 20))", "file"),
    ],
)
def test_limits_hold(program, limit, sandbox, monkeypatch):
    limits = msgspec.structs.replace(LIMITS, wall=0.5, output=MIB, file=8 * MIB)
    if limit != "wall":
        limits = msgspec.structs.replace(limits, wall=20.0)
    monkeypatch.setitem(globals(), "LIMITS", limits)
    one, other = both(sandbox, program)
    assert (one[0].limit, other[0].limit) == (limit, limit)


def test_a_program_that_is_late_before_it_begins_leaves_nothing_for_the_next(sandbox, monkeypatch):
    monkeypatch.setitem(globals(), "LIMITS", msgspec.structs.replace(LIMITS, wall=1e-6))
    assert [one[0].limit for one in both(sandbox, "print(1)", last=True)] == ["wall", "wall"]
    monkeypatch.undo()
    assert [one[1] for one in both(sandbox, "print(2)")] == ["2\n", "2\n"]


def test_no_program_runs_as_the_init_where_that_cannot_fork(sandbox):
    """It would have the connection to the executor, and could say there what it did."""
    program = """
import os, struct
fields = [struct.pack("!I", len(one)) + one for one in (b"done", *[b"0"] * 5)]
said = struct.pack("!I", len(b"".join(fields))) + b"".join(fields)
for fd in range(3, 50):
    try: os.write(fd, said)
    except OSError: pass
"""
    box = sandbox.open(0, DISK, user="ann")
    box.write("main.py", [program.encode()])
    uid = sandbox._uid(0)  # as which alone it can be done
    argv = ["/usr/bin/prlimit", f"--pid={box.init}", "--nproc=1:1"]
    subprocess.run(
        argv, check=True, user=uid, group=uid, extra_groups=[] if os.geteuid() == 0 else None
    )
    with pytest.raises(SandboxError, match="has ended"):
        ended(box)
    box.close()


def test_a_program_that_runs_to_its_last_line_copies_no_memory_only_to_free_it(sandbox):
    def faults(program):
        box = sandbox.open(0, DISK, user="ann")
        box.write("main.py", [program])
        counts = Path(f"/proc/{box.init}/stat")
        before = int(counts.read_text().split()[10])  # of its children
        ended(box)
        after = int(counts.read_text().split()[10])
        box.close()
        return after - before

    assert faults(b"pass") < 0.9 * faults(b"raise SystemExit")


def test_a_file_is_written_without_a_fork(sandbox):
    box = sandbox.open(0, DISK, user="ann")
    box.write("main.py", [b"import os; print(os.getpid())"])
    before = int(ended(box)[1])
    box.write("other", [b"x" * 200_000])
    assert int(ended(box)[1]) == before + 1
    box.close()


def test_arguments_can_be_long(sandbox):
    one, other = both(sandbox, "import sys; print(len(sys.argv[1]))", "x" * 70_000)
    assert one[1:] == other[1:] == ("70000\n", "")


def test_nothing_of_a_task_is_in_the_memory_of_the_next(sandbox):
    secret = "hidden" * 20
    program = f"import os; print(len('{secret}'), os.environ['SECRET'])"
    for own in (True, False):
        box = sandbox.open(0, DISK, user="ann")
        box.write("main.py", [program.encode()])
        for env in ({"SECRET": secret}, {"SECRET": secret, "LANG": "C"}):
            assert secret in ended(box, env=env, own_interpreter=own)[1]
        box.close()
    look = """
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
    box = sandbox.open(0, DISK, user="ann")
    box.write("main.py", [look.encode()])
    _, out, err = ended(box)
    box.close()
    assert sandbox._pool.reused
    assert (out, err) == ("0 True\n", "")


def test_a_module_can_be_there_already(sandbox):
    program = "import sys; print('decimal' in sys.modules); import random; print(random.random())"
    found = []
    for preloads in ("decimal", "", "no_such_module"):
        box = sandbox.open(0, DISK, user="ann", preloads=preloads)
        box.write("main.py", [program.encode()])
        found += [ended(box)[1].split() for _ in range(2)]
        box.close()
    assert [there for there, _ in found] == ["True"] * 2 + ["False"] * 4
    assert len({number for _, number in found}) == 6  # random numbers do not repeat


def test_memory_that_a_fork_has_from_the_beginning_counts(sandbox):
    peaks = []
    for own in (True, False):
        box = sandbox.open(0, DISK, user="ann", preloads="asyncio")
        box.write("main.py", [b"import asyncio"])
        peaks.append(ended(box, own_interpreter=own)[0].peak_memory)
        box.close()
    assert peaks[0] * 0.7 < peaks[1] < peaks[0] * 1.7


def test_its_hashes_are_its_own_where_replicas_are_compared(sandbox):
    box = sandbox.open(0, DISK, user="ann")
    box.write("main.py", [b"print(hash('a'))"])
    forks = {ended(box)[1] for _ in range(2)}
    others = {ended(box, own_interpreter=True)[1] for _ in range(2)}
    box.close()
    assert (len(forks), len(others)) == (1, 2)


def test_every_attack_of_the_self_test_fails(sandbox, monkeypatch):
    """The attacks are main.py here."""
    usual = LinuxBox.run
    test = SelfTest(sandbox._spawner, sandbox.python, sandbox._uid(0))
    first = "from __future__ import annotations\n"
    where = "assert 'ACCORD_LINE' in open('/proc/self/environ').read()\n"
    source = test._source.replace(first, first + where).encode()

    def as_fork(box, command, *more):
        box.write("main.py", [source])
        argv = ("python3", "main.py", *command.argv[4:])
        return usual(box, msgspec.structs.replace(command, argv=argv, env=environment()), *more)

    monkeypatch.setattr(LinuxBox, "run", as_fork)
    with opened(sandbox) as box:
        checks = test.run(box)
    allowed = set(ATTACKS) if os.geteuid() == 0 else set(ATTACKS) - ROOTS
    assert {name for name, result in checks.items() if result == "held"} >= allowed, checks


def test_it_can_be_turned_off():
    made = LinuxSandbox(msgspec.structs.replace(SETTINGS, warm=False), SystemClock(), FIRST_UID)
    try:
        one, other = both(made, "print(open('/proc/self/environ').read())")
    finally:
        made.close()
    assert one[1:] == other[1:]
