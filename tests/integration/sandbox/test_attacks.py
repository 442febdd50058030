"""What strangers' programs try, and what becomes of it, in both backends. tests/system/sandbox repeats it
at every level of isolation.

To add an attack, write a function in ``accord.sandbox.guest.attacks``. The self-test at each executor's
start tries it, with its control outside, and the first test here does in every kind of box. What needs more
time or preparation is a test here. Each of those was seen to succeed where its guard is taken away.
"""

from __future__ import annotations

import ctypes
import os
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import msgspec
import pytest

from accord.clock import SystemClock
from accord.config import SandboxSettings
from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.limits import MIB
from accord.ports.sandbox import Command
from accord.sandbox import selftest
from accord.sandbox.guest.attacks import ATTACKS, ROOTS
from accord.sandbox.launch import code_bundle, mounts, seccomp
from accord.sandbox.linux import LinuxSandbox
from tests.support.paths import ROOT
from tests.support.suites.sandbox_suite import (
    LIMITS,
    PATH,
    bash,
    contents,
    execute,
    opened,
    python,
)
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.timeout(300)


LEVELS = {
    "bwrap": {"kind": "bwrap"},
    "bwrap, polling": {"kind": "bwrap", "cgroup": "poll"},
    "bwrap as root": {"kind": "bwrap-root"},
    "landlock": {"kind": "landlock"},
}
OTHERWISE = {
    "test_the_hosts_files_are_not_there": "Landlock hides what is in files, not that they are there",
    "test_the_network_is_off_but_the_loopback_is_on": "there is no network namespace, so no socket either",
    "test_calls_that_no_program_needs_are_refused": "the filter refuses more, see test_sandbox_parts",
    "test_shared_memory_files_are_memory": "there is no /dev/shm",
    "test_shared_memory_files_are_bounded": "there is no /dev/shm",
    "test_folders_without_end_are_passed_over": "folders nested so deep count as a full disk",
}
"""What is not so where a box has no namespaces, and why."""


def make(**settings):
    return LinuxSandbox(SandboxSettings(**settings), SystemClock(), FIRST_UID)


def open_level(level):
    """Yield a sandbox of one of ``LEVELS``, or skip where this machine has none."""
    made = None
    try:
        made = make(**LEVELS[level])
        made.isolation()
    except SandboxError as error:
        if made is not None:
            made.close()
        if level in ("bwrap", "bwrap, polling") or "not safe" in error.message:
            raise
        pytest.skip(error.message)
    yield made
    made.close()


@pytest.fixture(scope="module", params=["bwrap", "landlock"])
def sandbox(request):
    yield from open_level(request.param)


@pytest.fixture(autouse=True)
def _only_what_is_so(request):
    levels = getattr(request.node, "callspec", None)
    if levels is not None and levels.params.get("sandbox") == "landlock":
        why = OTHERWISE.get(request.node.originalname)
        if why is not None:
            pytest.skip(why)


@pytest.fixture
def box(sandbox):
    with opened(sandbox) as box:
        yield box


# -- the self-test ---------------------------------------------------------------------------


def test_every_attack_of_the_self_test_fails_inside(sandbox):
    checks = sandbox.isolation().checks
    assert list(checks) == list(ATTACKS)
    allowed = set(ATTACKS) if os.geteuid() == 0 else set(ATTACKS) - ROOTS
    assert {name for name, result in checks.items() if result == "held"} >= allowed, checks


def with_network(features):
    arguments = layout_isolation(features)
    at = arguments.index("--unshare-all")
    return [*arguments[: at + 1], "--share-net", *arguments[at + 1 :]]


def nothing_filtered(machine, *, uncounted_memory=True):
    return bytes.fromhex("06000000" + "0000ff7f")


def not_hidden(module):
    return shipping_source(module).replace("    _hide(libc)\n", "")


def shared_memory_of_the_host(disk):
    return [*layout_scratch(disk), "--ro-bind", "/dev/shm", "/dev/shm"]


layout_isolation, layout_scratch = mounts.isolation, mounts.scratch
shipping_source = code_bundle.read_source


@pytest.mark.parametrize(
    ("module", "name", "broken", "found"),
    [
        (mounts, "isolation", with_network, ["connect to a port", "an abstract local socket"]),
        (seccomp, "program", nothing_filtered, ["by netlink", "change the limits"]),
        (code_bundle, "read_source", not_hidden, ["read the environment"]),
        (mounts, "scratch", shared_memory_of_the_host, ["read a file of the machine"]),
        (
            selftest,
            "_LIMITS",
            msgspec.structs.replace(selftest._LIMITS, processes=60),
            ["start more processes"],
        ),
    ],
    ids=["network", "filter", "init", "files", "processes"],
)
def test_a_box_with_a_hole_is_found_and_runs_nothing(module, name, broken, found, monkeypatch):
    monkeypatch.setattr(module, name, broken)
    monkeypatch.setattr(tempfile, "tempdir", "/dev/shm")
    made = make()
    try:
        with pytest.raises(SandboxError, match="not safe") as raised:
            made.open(0, MIB)
        for attack in found:
            assert attack in raised.value.message
    finally:
        made.close()


# -- out of the box --------------------------------------------------------------------------


def test_no_program_reaches_a_message_queue_that_every_user_may(sandbox):
    """The self-test makes none: an executor that is killed meanwhile would leave it behind."""
    libc, key = ctypes.CDLL(None), 0x5EED_ACC0 - os.getpid()
    program = f"import ctypes; print(ctypes.CDLL(None).msgget({key}, 0) >= 0)"
    queue = libc.msgget(key, 0o1666)
    try:
        control = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)
        assert control.stdout == b"True\n"
        with opened(sandbox) as box:
            assert python(box, program).out == b"False\n"
    finally:
        libc.msgctl(queue, 0, None)


# -- the init --------------------------------------------------------------------------------


def test_signals_do_not_touch_the_init(box):
    program = """
import os
for number in range(1, 65):
    try: os.kill(os.getppid(), number)
    except PermissionError: pass
print('sent')
"""
    assert python(box, program).out == b"sent\n"
    assert execute(box, "echo", "usable").out == b"usable\n"


def test_stopping_everything_stops_no_limit(box):
    ran = python(
        box, "import os; os.fork(); os.kill(-1, 19); os.kill(os.getpid(), 19)", wall=0.3
    ).ran
    assert ran.limit == "wall"
    assert execute(box, "echo", "usable").out == b"usable\n"


@pytest.mark.parametrize("name", ["environ", "mem", "maps", "fd", "root", "cwd", "exe", "stack"])
def test_the_init_shows_nothing_of_itself(name, box):
    program = f"""
import os
for look in (lambda p: open(p, 'rb').read(1), os.listdir, os.readlink):
    try: print(look('/proc/1/{name}'))
    except OSError as error: assert error.errno in (1, 13, 20, 22, 3), error
"""
    assert python(box, program).out == b""


def test_the_init_cannot_be_made_the_first_to_be_killed(box):
    ran = bash(box, "echo 1000 > /proc/1/oom_score_adj")
    assert ran.ran.exit_code != 0
    assert b"Permission denied" in ran.err


def test_the_limits_of_the_init_cannot_be_changed(box):
    program = "import resource as r; r.prlimit(1, r.RLIMIT_NPROC, (3, 3))"
    assert b"PermissionError" in python(box, program).err
    assert bash(box, "for i in 1 2 3 4 5 6; do sleep 0.01 & done; wait; echo ok").out == b"ok\n"


def test_a_name_that_looks_like_numbers_confuses_no_measurement(box):
    program = """
import ctypes, os
for _ in range(3):
    if os.fork() == 0: break
ctypes.CDLL(None).prctl(15, b") R 1 1 (x) 9", 0, 0, 0)
while True: pass
"""
    assert python(box, program, cpu=0.4).ran.limit == "cpu"


def test_a_name_that_looks_like_a_size_confuses_no_measurement(box):
    program = """
import ctypes
ctypes.CDLL(None).prctl(15, b"x kB", 0, 0, 0)
while True: pass
"""
    assert python(box, program, cpu=0.4).ran.limit == "cpu"


def test_signals_to_the_init_keep_no_program_from_its_limits(box):
    """In its first milliseconds, when the init waits whether it lasts."""
    script = """
for n in {1..3000}; do kill -ALRM 1; done 2> /dev/null
exec python3 -c "import time; held = b'x' * (300 << 20); time.sleep(8)"
"""
    ran = bash(box, script, memory=100 * MIB).ran
    assert (ran.limit, ran.wall_time < 5) == ("memory", True), ran


def test_processor_time_of_children_that_nobody_waits_for_counts(box):
    """The kernel adds it to no parent's."""
    program = """
import os, signal, time
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
for _ in range(5):
    if os.fork() == 0:
        while time.process_time() < 0.2: pass
        os._exit(0)
    try: os.wait()
    except ChildProcessError: pass
"""
    assert python(box, program).ran.cpu_time > 0.8
    assert python(box, program, cpu=0.6).ran.limit == "cpu"


def test_files_of_another_age_are_copied(sandbox):
    program = "import os; open('a', 'w'); os.utime('a', (0, 1 << 40)); os.utime('.', (0, -1 << 40))"
    with tempfile.TemporaryFile() as file:
        with opened(sandbox) as box:
            assert python(box, program).ran.exit_code == 0
            file.writelines(box.save(10, MIB))
        with opened(sandbox) as box:
            file.seek(0)
            box.restore(file.fileno())
            assert bash(box, "ls").out == b"a\n"


# -- the host's files ------------------------------------------------------------------------


def test_the_hosts_files_are_not_there(box):
    here = ROOT
    paths = ["/etc/shadow", "/root", "/home", "/opt", "/srv", "/mnt", "/boot", "/sys", str(here)]
    program = f"import os; print([p for p in {paths!r} if os.path.exists(p)])"
    assert python(box, program).out == b"[]\n"


def test_nothing_of_the_system_can_be_written(box):
    places = "/ /usr /usr/bin /etc /etc/passwd /dev /run /var /proc/sys/kernel /proc /lib"
    script = (
        f'for p in {places}; do touch "$p/x" 2>/dev/null && echo "$p"; done; echo x > /etc/passwd'
    )
    ran = bash(box, script)
    assert ran.out == b""
    assert ran.ran.exit_code != 0


def test_no_setting_of_the_kernel_can_be_written(box):
    write_all = "for f in $(find /proc/sys -type f); do cat $f > $f && echo $f; done 2>/dev/null"
    assert bash(box, write_all).out == b""


def test_a_file_given_as_stdin_cannot_be_changed(tmp_path, box):
    kept = tmp_path / "kept"
    kept.write_bytes(b"precious")
    kept.chmod(0o666)
    program = """
import os
for flags in (os.O_RDWR, os.O_WRONLY | os.O_TRUNC, os.O_WRONLY | os.O_APPEND):
    try:
        fd = os.open('/proc/self/fd/0', flags)
        os.ftruncate(fd, 0)
    except OSError: pass
try: os.ftruncate(0, 0); os.pwrite(0, b'spoilt', 0)
except OSError: pass
"""
    with kept.open("rb") as file:
        command = Command(
            argv=("python3", "-c", program), env={"PATH": PATH}, limits=LIMITS, stdin=file.fileno()
        )
        box.run(command, lambda _: None, lambda _: None, threading.Event())
    assert kept.read_bytes() == b"precious"


def test_programs_with_the_setuid_bit_give_nothing(box):
    script = "find / -xdev -perm -4000 2>/dev/null | head -1; mount -t tmpfs x /mnt; su -c id"
    assert b"uid=0" not in bash(box, script).out


# -- the kernel ------------------------------------------------------------------------------

CALLS = """
import ctypes, errno, json, platform
libc = ctypes.CDLL(None, use_errno=True)
found = {}
for name, (number, *args) in json.loads(ORDERS).items():
    ctypes.set_errno(0)
    result = libc.syscall(number, *args)
    found[name] = errno.errorcode.get(ctypes.get_errno(), 'ok') if result < 0 else 'ok'
print(json.dumps(found))
"""


@pytest.mark.skipif(os.uname().machine != "x86_64", reason="the numbers are those of x86-64")
def test_calls_that_no_program_needs_are_refused(box):
    new_user, vsock, netlink, tiocsti = 0x10000000, 40, 16, 0x5412
    orders = {
        "unshare": (272, new_user),
        "clone": (56, new_user | 17, 0, 0, 0, 0),
        "clone3": (435, 0, 0),
        "keyctl": (250, 0, -3, 0),
        "add_key": (248, 0, 0, 0, 0, 0),
        "bpf": (321, 0, 0, 0),
        "perf_event_open": (298, 0, 0, 0, 0, 0),
        "userfaultfd": (323, 0),
        "io_uring_setup": (425, 1, 0),
        "ptrace": (101, 0, 0, 0, 0),
        "process_vm_readv": (310, 1, 0, 0, 0, 0, 0),
        "mount": (165, 0, 0, 0, 0, 0),
        "open_tree": (428, -100, 0, 0),
        "setns": (308, 0, 0),
        "open_by_handle_at": (304, 0, 0, 0),
        "prlimit64 of another": (302, 1, 0, 0, 0),
        "sched_setaffinity": (203, 0, 0, 0),
        "ioctl TIOCSTI": (16, 0, tiocsti, 0),
        "socket vsock": (41, vsock, 1, 0),
        "socket netlink": (41, netlink, 3, 0),
        "socketpair netlink": (53, netlink, 3, 0, 0),
        "socket unix": (41, 1, 1, 0),
        "socket inet6": (41, 10, 2, 0),
        "prlimit64 of itself": (302, 0, 7, 0, 0),
    }
    program = CALLS.replace("ORDERS", repr(msgspec.json.encode(orders).decode()))
    found = msgspec.json.decode(python(box, program).out)
    wanted = dict.fromkeys(orders, "EPERM") | {
        "clone3": "ENOSYS",
        "socket vsock": "EAFNOSUPPORT",
        "socket netlink": "EAFNOSUPPORT",
        "socketpair netlink": "EAFNOSUPPORT",
        "socket unix": "ok",
        "socket inet6": "ok",
        "prlimit64 of itself": "ok",
    }
    assert found == wanted


def test_the_network_is_off_but_the_loopback_is_on(box):
    program = """
import socket
server = socket.create_server(("127.0.0.1", 0))
socket.create_connection(server.getsockname()).close()
print(sorted(name for _, name in socket.if_nameindex()) if 0 else "loopback")
try: socket.create_connection(("192.0.2.1", 80), timeout=2)
except OSError as error: print(error.errno)
"""
    assert python(box, program).out == b"loopback\n101\n"


# -- memory that hides -----------------------------------------------------------------------


def memory_limited(outcome):
    return outcome.ran.limit == "memory" or b"refused" in outcome.out


def test_memory_behind_descriptors_is_counted_or_refused(box):
    program = """
import os, time
try:
    fds = [os.memfd_create(str(n)) for n in range(20)]
except OSError:
    print("refused"); raise SystemExit
for fd in fds:
    os.write(fd, bytes(8 << 20))
time.sleep(5)
"""
    assert memory_limited(python(box, program, memory=64 * MIB))


def test_shared_memory_of_system_v_is_counted_or_refused(box):
    program = f"""
import ctypes, time
libc = ctypes.CDLL(None)
libc.shmat.restype = ctypes.c_void_p
libc.shmat.argtypes = [ctypes.c_int, ctypes.c_void_p, ctypes.c_int]
number = libc.shmget(0, {200 * MIB}, 0o1600)
if number < 0:
    print("refused"); raise SystemExit
ctypes.memset(libc.shmat(number, None, 0), 1, {200 * MIB})
time.sleep(5)
"""
    assert memory_limited(python(box, program, memory=64 * MIB))


def test_shared_memory_files_are_memory(sandbox):
    with opened(sandbox, 200 * MIB) as box:
        script = "head -c 150000000 /dev/zero > /dev/shm/x; sleep 5"
        ran = bash(box, script, memory=64 * MIB, disk=200 * MIB, file=200 * MIB).ran
    assert ran.limit == "memory", ran


def test_shared_memory_files_are_bounded(box):
    ran = bash(box, "head -c 60000000 /dev/zero > /dev/shm/x; echo $?")
    assert ran.out == b"1\n"


# -- what is left for the next command -------------------------------------------------------


def test_a_folder_that_was_shut_spoils_the_box_alone(box):
    bash(box, "chmod 0 $HOME")
    with pytest.raises(Invalid, match="shut"):
        box.write("a", [b"x"])
    assert execute(box, "true").ran.exit_code in (0, 126)
    assert contents(box, ["**"]) == {}


def test_folders_without_end_are_passed_over(box):
    program = """
import os
for _ in range(3000):
    os.mkdir("d"); os.chdir("d")
open("deep", "w").close()
os.chdir("/box"); open("plain", "w").close()
"""
    assert python(box, program).ran.exit_code == 0
    assert contents(box, ["**/deep", "plain"]) == {"plain": b""}


def test_ten_thousand_files_are_listed_and_capped(box):
    program = "for n in range(10000): open(f'{n:05}', 'w').close()"
    assert python(box, program).ran.exit_code == 0
    found = contents(box, ["*"], files=5)
    assert len(found) == 10_000
    assert [name for name in found if not name.startswith("passed over")] == [
        f"{n:05}" for n in range(5)
    ]


def test_arguments_without_end_are_refused_like_in_a_shell(box):
    ran = execute(box, "echo", "x" * 200_000)
    assert ran.ran.exit_code == 126
    assert b"too long" in ran.err
    with pytest.raises(Invalid, match="too long"):
        execute(box, "echo", *(["x" * 100_000] * 100))
    assert len(execute(box, "echo", *(["x" * 100_000] * 30)).out) == 3_000_030


def test_a_program_that_was_just_written_runs_while_others_are_started(sandbox):
    """Whoever forks meanwhile holds the file open for writing, for a moment (ETXTBSY)."""
    program = Path("/bin/true").read_bytes()
    codes = []

    def work(slot):
        box = sandbox.open(slot, MIB)
        for _ in range(10):
            box.write("program", [program], 0o755)
            codes.append(execute(box, "./program", disk=MIB).ran.exit_code)
        box.close()

    threads = [threading.Thread(target=work, args=(slot,)) for slot in (0, 1)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert codes == [0] * 20


def test_a_victim_of_the_self_test_ends_with_its_executor():
    victim = subprocess.Popen(
        [sys.executable, "-I", "-S", "-c", selftest.VICTIM], stderr=subprocess.PIPE
    )
    assert victim.stderr is not None
    assert victim.stderr.read(1) == b"!"
    assert victim.poll() is None
    victim.stderr.close()  # as the kernel does for an executor that was killed
    assert victim.wait(30) == 0
