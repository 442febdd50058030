"""Attacks by untrusted code, against both backends. tests/release/sandbox repeats it
at every level of isolation.

To add an attack, write a function in ``accord.sandbox.guest.attacks``. The self-test at each executor's
start tries it, with its control outside, and the first test here does in every backend. What needs more
time or preparation is a test here. Each was seen to succeed with its defense removed.
"""

from __future__ import annotations

import ctypes
import os
import re
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import msgspec
import pytest

from accord.config import SandboxSettings
from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.limits import MIB
from accord.ports.sandbox import Command
from accord.sandbox import selftest
from accord.sandbox.guest.attacks import ATTACKS, ROOT_ATTACKS
from accord.sandbox.launch import code_bundle, mounts, seccomp
from accord.sandbox.launch.bwrap import find_interpreter
from accord.sandbox.linux import LinuxSandboxProvider
from accord.sandbox.uids import can_mount
from accord.system.clock import SystemClock
from tests.support.paths import ROOT
from tests.support.requirements import require
from tests.support.suites.sandbox_suite import (
    LIMITS,
    PATH,
    UNLISTED,
    bash,
    contents,
    execute,
    open_sandbox,
    python,
)
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.timeout(300)


LEVELS = {
    "bwrap": {"backend": "bwrap"},
    "bwrap, polling": {"backend": "bwrap", "cgroup": "poll"},
    "bwrap as root": {"backend": "bwrap-root"},
    "landlock": {"backend": "landlock"},
}
SKIP_UNDER_LANDLOCK = {
    "test_host_files_are_not_visible": "Landlock hides the contents of files, not their existence",
    "test_the_network_is_off_but_the_loopback_is_on": "there is no network namespace, so no socket either",
    "test_dangerous_syscalls_are_rejected": "the filter refuses more, see test_sandbox_parts",
    "test_dev_shm_files_count_as_memory": "they may be on a disk, where a cgroup sees only a cache",
    "test_deeply_nested_directories_are_skipped": "directories nested this deep count as a full disk",
}
"""Tests that do not apply to a sandbox without namespaces, with the reason."""


def make_provider(**settings):
    return LinuxSandboxProvider(SandboxSettings(**settings), SystemClock(), FIRST_UID)


def open_level(level):
    """Yield a provider for one of ``LEVELS``, or skip if this machine cannot run it."""
    require("namespaces" if level.startswith("bwrap") else "landlock")
    provider = None
    try:
        provider = make_provider(**LEVELS[level])
        provider.isolation()
    except SandboxError as error:
        if provider is not None:
            provider.close()
        if level != "bwrap as root" or "not safe" in error.message:
            raise
        pytest.skip(error.message)
    yield provider
    provider.close()


@pytest.fixture(scope="module", params=["bwrap", "landlock"])
def provider(request):
    yield from open_level(request.param)


@pytest.fixture(autouse=True)
def _skip_unsupported(request):
    levels = getattr(request.node, "callspec", None)
    if levels is not None and levels.params.get("provider") == "landlock":
        reason = SKIP_UNDER_LANDLOCK.get(request.node.originalname)
        if reason is not None:
            pytest.skip(reason)


@pytest.fixture
def sandbox(provider):
    with open_sandbox(provider) as sandbox:
        yield sandbox


# -- the self-test ---------------------------------------------------------------------------


def test_every_self_test_attack_is_blocked(provider):
    checks = provider.isolation().checks
    assert list(checks) == list(ATTACKS)
    not_run = {name for name, result in checks.items() if result != "blocked"}
    # A container already forbids these, so their controls fail too.
    optional = set() if can_mount() and provider.switches_uid else set(ROOT_ATTACKS)
    if b"\nSeccomp:\t2" in Path("/proc/self/status").read_bytes():
        optional |= {name for name in ATTACKS if re.search("user namespace|io_uring|vsock", name)}
    assert not_run <= optional, checks


def with_network(features):
    arguments = layout_isolation(features)
    at = arguments.index("--unshare-all")
    return [*arguments[: at + 1], "--share-net", *arguments[at + 1 :]]


def nothing_filtered(machine, **options):
    return bytes.fromhex("06000000" + "0000ff7f")


def not_hidden(module):
    return shipping_source(module).replace("    _make_undumpable(libc)\n", "")


def shared_memory_of_the_host(*args):
    """Only the test's own directory, because other programs' files would count toward the disk limit."""
    return [*layout_scratch(*args), "--ro-bind", tempfile.gettempdir(), tempfile.gettempdir()]


@pytest.fixture
def temp_dir_in_shared_memory(monkeypatch):
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        Path(directory).chmod(0o755)
        monkeypatch.setattr(tempfile, "tempdir", directory)
        yield


layout_isolation, layout_scratch = mounts.isolation_args, mounts.scratch_mount_args
shipping_source = code_bundle.read_source


@pytest.mark.parametrize(
    ("module", "name", "broken", "detected_by"),
    [
        (
            mounts,
            "isolation_args",
            with_network,
            ["connect to a host port", "send a packet", "an abstract Unix socket"],
        ),
        (seccomp, "build_filter", nothing_filtered, ["a netlink socket", "change the limits"]),
        (code_bundle, "read_source", not_hidden, ["read the environment"]),
        (mounts, "scratch_mount_args", shared_memory_of_the_host, ["read a host file"]),
        (
            selftest,
            "_LIMITS",
            msgspec.structs.replace(selftest._LIMITS, processes=60),
            ["exceed the process limit"],
        ),
    ],
    ids=["network", "filter", "init", "files", "processes"],
)
@pytest.mark.requires("namespaces")
@pytest.mark.usefixtures("temp_dir_in_shared_memory")
def test_leaky_sandbox_fails_the_self_test(module, name, broken, detected_by, monkeypatch):
    monkeypatch.setattr(module, name, broken)
    provider = make_provider()
    try:
        with pytest.raises(SandboxError, match="not safe") as raised:
            provider.open(0, MIB)
        for attack in detected_by:
            assert attack in raised.value.message
    finally:
        provider.close()


# -- sandbox escapes -------------------------------------------------------------------------


def test_world_accessible_message_queue_is_unreachable(provider):
    """The self-test creates no queue, because an executor killed meanwhile would leak it."""
    libc, key = ctypes.CDLL(None), 0x5EED_ACC0 - os.getpid()
    program = f"import ctypes; print(ctypes.CDLL(None).msgget({key}, 0) >= 0)"
    queue = libc.msgget(key, 0o1666)
    try:
        control = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)
        assert control.stdout == b"True\n"
        with open_sandbox(provider) as sandbox:
            assert python(sandbox, program).out == b"False\n"
    finally:
        libc.msgctl(queue, 0, None)


# -- the init --------------------------------------------------------------------------------


def test_signals_do_not_affect_the_init(sandbox):
    program = """
import os
for number in range(1, 65):
    try: os.kill(os.getppid(), number)
    except PermissionError: pass
print('sent')
"""
    assert python(sandbox, program).out == b"sent\n"
    assert execute(sandbox, "echo", "usable").out == b"usable\n"


def test_sigstop_to_all_processes_does_not_defeat_the_wall_limit(sandbox):
    ran = python(
        sandbox, "import os; os.fork(); os.kill(-1, 19); os.kill(os.getpid(), 19)", wall=0.3
    ).ran
    assert ran.limit == "wall"
    assert execute(sandbox, "echo", "usable").out == b"usable\n"


@pytest.mark.parametrize("name", ["environ", "mem", "maps", "fd", "root", "cwd", "exe", "stack"])
def test_proc_entries_of_the_init_are_unreadable(name, sandbox):
    program = f"""
import os
for look in (lambda p: open(p, 'rb').read(1), os.listdir, os.readlink):
    try: print(look('/proc/1/{name}'))
    except OSError as error: assert error.errno in (1, 13, 20, 22, 3), error
"""
    assert python(sandbox, program).out == b""


def test_oom_score_of_the_init_cannot_be_raised(sandbox):
    ran = bash(sandbox, "echo 1000 > /proc/1/oom_score_adj")
    assert ran.ran.exit_code != 0
    assert b"Permission denied" in ran.err


def test_the_limits_of_the_init_cannot_be_changed(sandbox):
    program = "import resource as r; r.prlimit(1, r.RLIMIT_NPROC, (3, 3))"
    assert b"PermissionError" in python(sandbox, program).err
    assert bash(sandbox, "for i in 1 2 3 4 5 6; do sleep 0.01 & done; wait; echo ok").out == b"ok\n"


def test_process_name_mimicking_stat_fields_does_not_break_accounting(sandbox):
    program = """
import ctypes, os
for _ in range(3):
    if os.fork() == 0: break
ctypes.CDLL(None).prctl(15, b") R 1 1 (x) 9", 0, 0, 0)
while True: pass
"""
    assert python(sandbox, program, cpu=0.4).ran.limit == "cpu"


def test_process_name_mimicking_a_size_does_not_break_accounting(sandbox):
    program = """
import ctypes
ctypes.CDLL(None).prctl(15, b"x kB", 0, 0, 0)
while True: pass
"""
    assert python(sandbox, program, cpu=0.4).ran.limit == "cpu"


def test_signals_to_the_init_do_not_defeat_limits(sandbox):
    """The signals arrive in the first milliseconds, while the init waits for a quick exit."""
    script = """
for n in {1..3000}; do kill -ALRM 1; done 2> /dev/null
exec python3 -c "import time; held = b'x' * (300 << 20); time.sleep(8)"
"""
    ran = bash(sandbox, script, memory=100 * MIB).ran
    assert (ran.limit, ran.wall_time < 5) == ("memory", True), ran


def test_cpu_time_of_unwaited_children_is_counted(sandbox):
    """The kernel does not add it to any parent's CPU time."""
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
    assert python(sandbox, program).ran.cpu_time > 0.8
    assert python(sandbox, program, cpu=0.6).ran.limit == "cpu"


def test_files_with_extreme_timestamps_are_restored(provider):
    program = "import os; open('a', 'w'); os.utime('a', (0, 1 << 40)); os.utime('.', (0, -1 << 40))"
    with tempfile.TemporaryFile() as file:
        with open_sandbox(provider) as sandbox:
            assert python(sandbox, program).ran.exit_code == 0
            file.writelines(sandbox.save(10, MIB))
        with open_sandbox(provider) as sandbox:
            file.seek(0)
            sandbox.restore(file.fileno())
            assert bash(sandbox, "ls").out == b"a\n"


# -- the host's files ------------------------------------------------------------------------


def test_host_files_are_not_visible(sandbox):
    here = ROOT
    paths = ["/etc/shadow", "/root", "/home", "/opt", "/srv", "/media", "/boot", "/sys", str(here)]
    for mount in find_interpreter()[1]:  # Accord's own Python, if the system has none
        paths = [path for path in paths if not Path(mount.source).is_relative_to(path)]
    program = f"import os; print([p for p in {paths!r} if os.path.exists(p)])"
    assert python(sandbox, program).out == b"[]\n"


def test_system_directories_are_read_only(sandbox):
    places = "/ /usr /usr/bin /etc /etc/passwd /dev /run /var /proc/sys/kernel /proc /lib"
    script = (
        f'for p in {places}; do touch "$p/x" 2>/dev/null && echo "$p"; done; echo x > /etc/passwd'
    )
    ran = bash(sandbox, script)
    assert ran.out == b""
    assert ran.ran.exit_code != 0


def test_sysctls_are_read_only(sandbox):
    write_all = "for f in $(find /proc/sys -type f); do cat $f > $f && echo $f; done 2>/dev/null"
    assert bash(sandbox, write_all).out == b""


def test_a_file_given_as_stdin_cannot_be_changed(tmp_path, sandbox):
    stdin_path = tmp_path / "kept"
    stdin_path.write_bytes(b"precious")
    stdin_path.chmod(0o666)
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
    with stdin_path.open("rb") as file:
        command = Command(
            argv=("python3", "-c", program), env={"PATH": PATH}, limits=LIMITS, stdin=file.fileno()
        )
        sandbox.run(command, lambda _: None, lambda _: None, threading.Event())
    assert stdin_path.read_bytes() == b"precious"


def test_setuid_programs_grant_no_privileges(sandbox):
    script = "find / -xdev -perm -4000 2>/dev/null | head -1; mount -t tmpfs x /mnt; su -c id"
    assert b"uid=0" not in bash(sandbox, script).out


# -- the kernel ------------------------------------------------------------------------------

SYSCALL_PROGRAM = """
import ctypes, errno, json, platform
libc = ctypes.CDLL(None, use_errno=True)
found = {}
for name, (number, *args) in json.loads(ORDERS).items():
    ctypes.set_errno(0)
    result = libc.syscall(number, *args)
    found[name] = errno.errorcode.get(ctypes.get_errno(), 'ok') if result < 0 else 'ok'
print(json.dumps(found))
"""


@pytest.mark.requires("x86-64")
def test_dangerous_syscalls_are_rejected(sandbox):
    new_user, vsock, netlink, tiocsti = 0x10000000, 40, 16, 0x5412
    syscalls = {
        "unshare": (272, new_user),
        "clone": (56, new_user | 17, 0, 0, 0, 0),
        "clone3": (435, 0, 0),
        "futex WAIT_REQUEUE_PI": (202, 0, 11, 0, 0, 0),
        "futex CMP_REQUEUE_PI": (202, 0, 12 | 128, 1, 0, 0),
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
        "socket netlink": (41, netlink, 3, 12),
        "socket netlink route": (41, netlink, 3, 0),
        "socketpair netlink": (53, netlink, 3, 12, 0),
        "socket unix": (41, 1, 1, 0),
        "socket inet6": (41, 10, 2, 0),
        "prlimit64 of itself": (302, 0, 7, 0, 0),
    }

    program = SYSCALL_PROGRAM.replace("ORDERS", repr(msgspec.json.encode(syscalls).decode()))
    errors = msgspec.json.decode(python(sandbox, program).out)

    expected = dict.fromkeys(syscalls, "EPERM") | {
        "clone3": "ENOSYS",
        "futex WAIT_REQUEUE_PI": "ENOSYS",
        "futex CMP_REQUEUE_PI": "ENOSYS",
        "socket vsock": "EAFNOSUPPORT",
        "socket netlink": "EAFNOSUPPORT",
        "socketpair netlink": "EAFNOSUPPORT",
        "socket netlink route": "ok",
        "socket unix": "ok",
        "socket inet6": "ok",
        "prlimit64 of itself": "ok",
        "sched_setaffinity": "ok",  # skipped: the kernel would reject this empty set
    }
    assert errors == expected


def test_the_network_is_off_but_the_loopback_is_on(sandbox):
    program = """
import socket
server = socket.create_server(("127.0.0.1", 0))
socket.create_connection(server.getsockname()).close()
print(sorted(name for _, name in socket.if_nameindex()) if 0 else "loopback")
try: socket.socket(type=socket.SOCK_DGRAM).connect(("192.0.2.1", 80))  # finds a route, and sends nothing
except OSError as error: print(error.errno)
"""
    assert python(sandbox, program).out == b"loopback\n101\n"


# -- hidden memory use -----------------------------------------------------------------------


def memory_limited(outcome):
    return outcome.ran.limit == "memory" or b"refused" in outcome.out


def test_memfd_memory_is_counted_or_rejected(sandbox):
    program = """
import ctypes, os, time
fds = [ctypes.CDLL(None).memfd_create(b"file", 0) for _ in range(20)]  # some builds lack os.memfd_create
if -1 in fds:
    print("refused"); raise SystemExit
for fd in fds:
    os.write(fd, bytes(8 << 20))
time.sleep(5)
"""
    assert memory_limited(python(sandbox, program, memory=64 * MIB))


def test_shared_memory_of_system_v_is_counted_or_refused(sandbox):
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
    assert memory_limited(python(sandbox, program, memory=64 * MIB))


def test_dev_shm_files_count_as_memory(provider):
    with open_sandbox(provider, 200 * MIB) as sandbox:
        script = "head -c 150000000 /dev/zero > /dev/shm/x; sleep 5"
        ran = bash(sandbox, script, memory=64 * MIB, disk=200 * MIB, file=200 * MIB).ran
    assert ran.limit == "memory", ran


def test_dev_shm_size_is_limited(sandbox):
    write = "dd if=/dev/zero oflag=nofollow bs=1M count=10"  # opens the file as shm_open does
    script = f"{write} of=/dev/shm/x && {write} of=/dev/shm/y && sleep 5; echo $?"
    outcome = bash(sandbox, script)
    # Without a file system of its own, the sandbox is killed instead.
    assert outcome.out == b"1\n" or outcome.ran.limit == "disk", outcome


# -- leftovers for the next command ----------------------------------------------------------


def test_unreadable_work_directory_breaks_only_its_sandbox(sandbox):
    bash(sandbox, "chmod 0 $HOME")
    with pytest.raises(Invalid, match="inaccessible"):
        sandbox.write("a", [b"x"])
    assert execute(sandbox, "true").ran.exit_code in (0, 126)
    assert contents(sandbox, ["**"]) == {}


def test_deeply_nested_directories_are_skipped(sandbox):
    program = """
import os
for _ in range(3000):
    os.mkdir("d"); os.chdir("d")
open("deep", "w").close()
os.chdir("/box"); open("plain", "w").close()
"""
    assert python(sandbox, program).ran.exit_code == 0
    assert contents(sandbox, ["**/deep", "plain"]) == {"plain": b"", UNLISTED: b""}


def test_ten_thousand_files_are_listed_and_capped(sandbox):
    program = "for n in range(10000): open(f'{n:05}', 'w').close()"
    assert python(sandbox, program).ran.exit_code == 0
    files = contents(sandbox, ["*"], files=5)
    assert len(files) == 10_000
    assert [name for name in files if not name.startswith("passed over")] == [
        f"{n:05}" for n in range(5)
    ]


def test_oversized_arguments_fail_as_in_a_shell(sandbox):
    ran = execute(sandbox, "echo", "x" * 200_000)
    assert ran.ran.exit_code == 126
    assert b"too long" in ran.err
    with pytest.raises(Invalid, match="too long"):
        execute(sandbox, "echo", *(["x" * 100_000] * 100))
    assert len(execute(sandbox, "echo", *(["x" * 100_000] * 30)).out) == 3_000_030


def test_freshly_written_program_runs_during_concurrent_starts(provider):
    """A concurrent fork briefly holds the file open for writing (ETXTBSY)."""
    program = Path("/bin/true").read_bytes()
    codes = []

    def work(slot):
        sandbox = provider.open(slot, MIB)
        for _ in range(10):
            sandbox.write("program", [program], 0o755)
            codes.append(execute(sandbox, "./program", disk=MIB).ran.exit_code)
        sandbox.close()

    threads = [threading.Thread(target=work, args=(slot,)) for slot in (0, 1)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert codes == [0] * 20


@pytest.mark.requires("sandbox")
def test_a_victim_of_the_self_test_ends_with_its_executor():
    victim = subprocess.Popen(
        [sys.executable, "-I", "-S", "-c", selftest.VICTIM_SOURCE], stderr=subprocess.PIPE
    )
    assert victim.stderr is not None
    assert victim.stderr.read(1) == b"!"
    assert victim.poll() is None
    victim.stderr.close()  # as the kernel does for an executor that was killed
    assert victim.wait(30) == 0
