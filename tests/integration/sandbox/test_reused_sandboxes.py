"""A sandbox reused for the same user's next task keeps nothing of the previous task. Each kind of leftover
is first shown to be detectable without the wipe.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import threading
from pathlib import Path

import msgspec
import pytest

from accord.core.model.limits import MIB
from accord.ports.sandbox import Command, Mount
from accord.sandbox.accounting.base import UsageTotal
from accord.sandbox.handle import LinuxSandbox
from accord.sandbox.launch import code_bundle, native_library
from accord.sandbox.linux import LinuxSandboxProvider
from accord.sandbox.pool import RunningSandbox
from accord.system.clock import SystemClock
from accord.system.syscalls import pidfd_open, wait_for_exit
from tests.integration.sandbox.test_sandbox import SETTINGS, leakable_resources
from tests.support.leaks import open_descriptors
from tests.support.suites.sandbox_suite import (
    DISK_BYTES,
    LIMITS,
    PATH,
    SingleUserProvider,
    bash,
    execute,
    open_sandbox,
    python,
)
from tests.support.uids import FIRST_UID
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(300)

USER = "ann"


def make_provider(cgroup="auto", backend="auto", wipe_timeout=20):
    """Return a provider that keeps idle sandboxes for the whole test run. Each wipe gets ``wipe_timeout``
    seconds, since the default 50 ms is too short on a busy machine.
    """
    settings = msgspec.structs.replace(SETTINGS, cgroup=cgroup, backend=backend)
    read_source = code_bundle.read_source
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            code_bundle,
            "read_source",
            lambda name: read_source(name).replace(
                "_WIPE_TIMEOUT_SECONDS = 0.05", f"_WIPE_TIMEOUT_SECONDS = {wipe_timeout}"
            ),
        )
        provider = LinuxSandboxProvider(settings, SystemClock(), FIRST_UID)
    provider._pool._idle_ttl = 3600.0
    return provider


@pytest.fixture(scope="module")
def provider():
    provider = make_provider("poll", "bwrap")
    yield provider
    provider.close()


@pytest.fixture
def dedicated_provider():
    provider = make_provider()
    yield provider
    provider.close()


# -- what may be left ------------------------------------------------------------------------

# Priority is not checked: under load the executor lowers it for sandboxes without cgroups.
STATE_PROBE = """
import os
found = []
found.append(os.stat("/box/..").st_mode)
for top in ("/box", "/tmp", "/dev/shm", "/dev/mqueue", "/dev/pts"):
    about = os.stat(top)
    found += [oct(about.st_mode), about.st_mtime > 1e9, os.listxattr(top)]
    found += sorted(os.listdir(top))
for kind in ("shm", "sem", "msg"):
    found.append(open("/proc/sysvipc/" + kind).read().count("\\n"))
found.append(sum(name.isdigit() for name in os.listdir("/proc")))
for kind in ("tcp", "tcp6", "udp", "udp6", "unix"):
    found += open("/proc/net/" + kind).read().splitlines()[1:]
found += [line for line in open("/proc/net/dev") if "lo:" in line]
found += [os.popen("umask; ulimit -a; cat /proc/self/oom_score_adj; pwd; env").read()]
found += [[os.statvfs(top).f_ffree, os.statvfs(top).f_bfree] for top in ("/box", "/tmp", "/dev/shm")]
import ctypes, struct
flags = ctypes.c_long()
import fcntl
flags = fcntl.ioctl(os.open("/box", os.O_RDONLY), 0x80086601, struct.pack("l", 0))
found.append(flags)
print(found)
"""

LEFTOVERS = {
    "a file": "open('/box/left', 'w')",
    "a file in /tmp": "open('/tmp/left', 'w')",
    "shared memory": "open('/dev/shm/left', 'w').write('x')",
    "a hidden name": "open('/box/...', 'w'); open(b'/tmp/\\xff\\n', 'w'); open('/tmp/' + 'a' * 255, 'w')",
    "links": "os.symlink('/etc', '/box/l'); os.link('/box/l', '/tmp/l') if 0 else 0; os.mkfifo('/tmp/f')",
    "a link out of the box's places": "os.mkdir('/box/d'); os.symlink('/usr', '/box/d/usr')",
    "a shut tree": "os.makedirs('/box/a/b/c'); open('/box/a/b/f', 'w'); os.chmod('/box/a/b', 0);"
    " os.chmod('/box/a', 0)",
    "read-only files": "open('/box/f', 'w'); os.chmod('/box/f', 0); os.mkdir('/box/r', 0o500)",
    "a deep tree": "[(os.mkdir('d'), os.chdir('d')) for _ in range(2000)]",
    "many files": "[os.close(os.open('/tmp/' + str(n), 64)) for n in range(2000)]",
    "very many files": "[os.close(os.open('/box/' + str(n), 64)) for n in range(15000)]",
    "a full disk": "open('/box/full', 'wb').write(bytes(15 << 20))",
    "a socket": "socket.socket(socket.AF_UNIX).bind('/tmp/socket')",
    "modes of the roots": "[os.chmod(p, 0) for p in ('/box', '/tmp', '/dev/shm')]",
    "the mode of the roots' parent": "os.chmod('/box/..', 0o700)",
    "swapped roots": "os.chdir('..'); os.chmod('.', 0o700);"
    " [os.rename(*p) for p in (('box', 'x'), ('tmp', 'box'), ('x', 'tmp'))]; os.chmod('.', 0o555)",
    "times of a root": "os.utime('/box', (5, 5))",
    "times of /dev/pts": "os.utime('/dev/pts', (5, 5))",
    "attributes of a root": "os.setxattr('/box', 'user.left', b'x')",
    "an access list of a root": "os.setxattr('/tmp', 'system.posix_acl_default', bytes.fromhex("
    "'0200000001000700ffffffff04000700ffffffff20000700ffffffff'))",
    "a message queue": "assert libc.mq_open(b'/left', 66, 0o600, None) >= 0",
    "a message queue of System V": "assert libc.msgget(7, 0o1600) >= 0",
    "semaphores of System V": "assert libc.semget(7, 3, 0o1600) >= 0",
    "shared memory of System V": "assert libc.shmget(7, 4096, 0o1600) >= 0",
    "a connection": "s = socket.create_server(('127.0.0.1', 8080));"
    " c = socket.create_connection(('127.0.0.1', 8080)); s.accept()[0].close(); c.close()",
    "a datagram": "socket.socket(2, 2).sendto(b'x', ('127.0.0.1', 9))",
}
"""Programs, keyed by what they would leave behind without the wipe."""
FORCES_DISCARD = {
    "the mode of the roots' parent",
    "swapped roots",
    *("a deep tree", "very many files", "a connection", "a datagram", "a message queue"),
    *("a message queue of System V", "semaphores of System V", "shared memory of System V"),
}
"""Leftovers that cause the sandbox to be discarded."""
NEEDS_USER_NAMESPACE = {"the mode of the roots' parent", "swapped roots", "times of /dev/pts"}
"""Leftovers in a directory that programs own only inside a user namespace."""
NEEDS_CGROUP = {"shared memory of System V", "a message queue of System V"}
"""Leftovers that cannot be created without a cgroup to account for them."""

PREFIX = """
import ctypes, fcntl, os, socket, struct
libc = ctypes.CDLL('librt.so.1')
"""


def probe_state(sandbox):
    outcome = python(sandbox, STATE_PROBE)
    assert outcome.ran.exit_code == 0 or outcome.err, outcome
    return outcome.out or outcome.err


@pytest.fixture(scope="module")
def fresh_state(provider):
    with open_sandbox(provider) as sandbox:
        return probe_state(sandbox)


@pytest.mark.parametrize("scenario", LEFTOVERS)
def test_leftover_is_visible_without_the_wipe(scenario, provider, fresh_state):
    if scenario in NEEDS_CGROUP and provider.isolation().level == "bwrap+poll":
        pytest.skip(
            "without cgroups the seccomp filter refuses to create it, so nothing can be left"
        )
    if scenario in NEEDS_USER_NAMESPACE and provider.backend == "bwrap-root":
        pytest.skip("the directory belongs to root, so a program cannot change it")
    with open_sandbox(provider) as sandbox:
        ran = python(sandbox, PREFIX + LEFTOVERS[scenario])
        assert ran.ran.exit_code == 0, ran.err
        assert probe_state(sandbox) != fresh_state


@pytest.mark.parametrize("scenario", LEFTOVERS)
def test_leftover_is_invisible_to_the_next_task(scenario, provider, fresh_state):
    reused = SingleUserProvider(provider)
    with open_sandbox(reused) as sandbox:
        python(sandbox, PREFIX + LEFTOVERS[scenario], last=True)
    with open_sandbox(reused) as sandbox:
        assert probe_state(sandbox) == fresh_state


PROCESSES = {
    "a daemon": "os.fork() or (os.setsid(), os.fork() or time.sleep(60))",
    "a stopped process": "os.fork() or os.kill(os.getpid(), 19)",
    "one that ignores all signals": "[signal.signal(n, signal.SIG_IGN) for n in range(1, 32)"
    " if n not in (9, 19)]; os.fork() or time.sleep(60)",
    "a bomb": "[os.fork() or time.sleep(60) for _ in range(6)]",
    "a zombie": "os.fork() or os._exit(0)",
    "threads": "[threading.Thread(target=time.sleep, args=(60,), daemon=True).start() for _ in '123']",
    "a queue of signals": "[os.kill(1, n) for n in range(1, 65)]; libc.sigqueue(1, 40, 0)",
    "timers": "signal.setitimer(signal.ITIMER_REAL, 60); libc.inotify_init(); libc.timerfd_create(0, 0)",
    "locks": "fcntl.flock(os.open('/usr/bin/env', 0), 6)",
    "files in flight": "a, b = socket.socketpair(); socket.send_fds(a, [b'x'],"
    " [a.fileno(), b.fileno(), os.memfd_create('x') if 0 else os.open('/box', 0)])",
}


@pytest.mark.parametrize("scenario", PROCESSES)
def test_no_process_or_process_state_survives(scenario, provider, fresh_state):
    program = PREFIX + "import signal, threading, time\n" + PROCESSES[scenario]
    reused = SingleUserProvider(provider)
    with open_sandbox(reused) as sandbox:
        python(sandbox, program, last=True)
    with open_sandbox(reused) as sandbox:
        assert probe_state(sandbox) == fresh_state


def test_program_cannot_alter_limits_or_devices_of_the_next(provider, fresh_state):
    program = """
import os, resource
for path in ("/dev", "/dev/pts", "/dev/pts/ptmx", "/dev/mqueue", "/dev/null"):
    try: os.chmod(path, 0)
    except OSError: pass
for number in range(16):
    for pid in (1, 0):
        try: resource.prlimit(pid, number, (3, 3))
        except (OSError, ValueError): pass
os.umask(0o777)
try: os.nice(19)
except OSError: pass
for path in ("oom_score_adj", "autogroup", "timerslack_ns", "coredump_filter", "comm", "clear_refs"):
    try: open("/proc/1/" + path, "w").write("5")
    except OSError: pass
"""

    reused = SingleUserProvider(provider)
    with open_sandbox(reused) as sandbox:
        python(sandbox, program)

    with open_sandbox(reused) as sandbox:
        assert probe_state(sandbox) == fresh_state
        assert (
            bash(sandbox, "for i in 1 2 3 4 5 6; do sleep 0.01 & done; wait; echo ok").out
            == b"ok\n"
        )
        terminal = "import os, pty; print(pty.spawn(['echo', 'hello']))"
        assert python(sandbox, terminal).out == b"hello\r\n0\n"


# -- files reused for the next test case -----------------------------------------------------

CHANGES = {
    "nothing": "",
    "reading": "open('main').read(); os.listdir('lib'); os.readlink('link')",
    "a new file": "open('new', 'w'); open('lib/new', 'w').write('x')",
    "a new tree": "os.makedirs('lib/a/b'); open('lib/a/b/c', 'w')",
    "writing": "open('main', 'r+').write('x')",
    "writing in a folder": "open('lib/part', 'r+').write('x')",
    "a mapping": "m = mmap.mmap(os.open('main', 2), 0); m[0]; m[:1] = b'x'; os._exit(0)",
    "a mapping of a process that is killed": "m = mmap.mmap(os.open('main', 2), 0); m[0]; m[:1] = b'x';"
    " os.kill(os.getpid(), 9)",
    "cutting without opening": "os.truncate('main', 2); os.truncate('main', 4)",
    "a mode": "os.chmod('main', 0o777)",
    "the mode of the work directory": "os.chmod('.', 0o777)",
    "the mode of a folder": "os.chmod('lib', 0)",
    "the time of a change": "os.utime('main', (7, 7))",
    "an attribute": "os.setxattr('lib/part', 'user.left', b'x')",
    "flags": "fcntl.ioctl(os.open('main', 0), 0x40086602, struct.pack('l', 0x40))",
    "another in its place": "open('x', 'w').write('text'); os.rename('x', 'main')",
    "two that change places": "os.rename('main', 'x'); os.rename('lib/part', 'main');"
    " os.rename('x', 'lib/part')",
    "a second name": "os.link('main', 'lib/x'); open('lib/x', 'r+').write('x')",
    "a second name that is gone again": "os.link('main', 'lib/x'); open('lib/x', 'r+').write('x');"
    " os.unlink('lib/x')",
    "a second name elsewhere": "os.link('main', '../tmp/x'); open('../tmp/x', 'r+').write('x')",
    "a hint for the disk": "fcntl.fcntl(os.open('main', 0), 1036, struct.pack('Q', 3))",
    "a generation": "fcntl.ioctl(os.open('main', 0), 0x40087602, struct.pack('l', 7))",
    "a removed file": "os.unlink('main')",
    "more than the kernel tells of": "[os.close(os.open(str(n), 64)) for n in range(20000)];"
    " os.chmod('main', 0)",
}
"""Programs by what they do with the files of a case."""
FILES = """
import fcntl, os
print(fcntl.fcntl(os.open("main", 0), 1035, bytes(8)))
for path in (".", "lib", "main", "lib/part", "link"):
    about = os.lstat(path)
    try: attributes = os.listxattr(path)
    except OSError as error: attributes = error.strerror  # Landlock refuses them
    print(path, oct(about.st_mode), attributes, about.st_nlink, about.st_atime)
    print(sorted(os.listdir(path)) if path.endswith((".", "b")) else (about.st_mtime, open(path).read()))
os.system("lsattr -d main lib/part; lsattr -v main | grep '^7 '")
"""


@pytest.fixture
def any_backend_provider(provider):
    """For tests that hold without namespaces too. The release tier gives them the other backends."""
    return provider


@pytest.mark.parametrize("scenario", CHANGES)
def test_next_case_sees_unmodified_files(scenario, any_backend_provider, tmp_path):
    saved = tmp_path / "saved"
    with open_sandbox(any_backend_provider) as sandbox:
        bash(sandbox, "mkdir lib; echo -n text > main; echo -n part > lib/part; ln -s main link")
        saved.write_bytes(b"".join(sandbox.save(10, MIB)))
    outputs = []
    for program in ("", PREFIX + "import mmap\n" + CHANGES[scenario], ""):
        with saved.open("rb") as file:
            sandbox = any_backend_provider.open(0, DISK_BYTES, user=USER, snapshot_fd=file.fileno())
        outputs.append(python(sandbox, FILES + program, last=True).out)
        sandbox.close()
    assert outputs[0].count(b"\n") >= 8, outputs
    assert outputs[0] == outputs[2]


def test_directory_offsets_do_not_leak_files_of_another_case(provider, tmp_path):
    saved = tmp_path / "saved"
    with open_sandbox(provider) as sandbox:
        bash(sandbox, "mkdir lib; touch lib/a")
        saved.write_bytes(b"".join(sandbox.save(10, MIB)))

    probe = """
import ctypes, os
libc = ctypes.CDLL(None)
libc.opendir.restype = libc.readdir.restype = ctypes.c_void_p
libc.telldir.restype = ctypes.c_long
open("lib/x", "w").close()
folder = ctypes.c_void_p(libc.opendir(b"lib"))
while libc.readdir(folder):
    print(libc.telldir(folder))
"""
    makes = "[(open(f'lib/{n}', 'w').close(), os.unlink(f'lib/{n}')) for n in range(37)]"

    outputs = []
    for program in (probe, f"import os; {makes}", probe):
        with saved.open("rb") as file:
            sandbox = provider.open(0, DISK_BYTES, user=USER, snapshot_fd=file.fileno())
        outputs.append(python(sandbox, program, last=True).out)
        sandbox.close()

    assert outputs[0] == outputs[2] != b""


def test_untouched_files_are_not_copied_again(any_backend_provider, tmp_path, monkeypatch):
    saved = tmp_path / "saved"
    with open_sandbox(any_backend_provider) as sandbox:
        bash(sandbox, "echo text > main")
        saved.write_bytes(b"".join(sandbox.save(10, MIB)))

    copies: list[None] = []
    restore = LinuxSandbox.restore
    monkeypatch.setattr(LinuxSandbox, "restore", lambda *a: copies.append(restore(*a)))

    for script, copied in (
        ("cat main", 1),
        ("touch new", 1),
        ("cat main", 1),
        ("rm main", 1),
        ("", 2),
    ):
        with saved.open("rb") as file:
            sandbox = any_backend_provider.open(0, DISK_BYTES, user=USER, snapshot_fd=file.fileno())
        bash(sandbox, script, last=True)
        sandbox.close()
        assert len(copies) == copied

    with open_sandbox(SingleUserProvider(any_backend_provider)) as sandbox:
        assert bash(sandbox, "ls").out == b""


# -- when a sandbox is not reused ------------------------------------------------------------


def consecutive_init_pids(provider, between=lambda sandbox: None, **other):
    """Open two sandboxes in turn and return the pids of their inits."""
    defaults = {"slot": 0, "disk": DISK_BYTES, "mounts": (), "user": USER}
    pids = []
    for extra in ({}, other):
        sandbox = provider.open(**{**defaults, **extra})
        pids.append(sandbox.init_pid)
        between(sandbox)
        sandbox.close()
    return pids


def test_sandbox_is_reused_for_the_same_user(dedicated_provider):
    first, second = consecutive_init_pids(dedicated_provider)
    assert first == second


@pytest.mark.requires("cc")
def test_last_program_without_directories_needs_no_separate_wipe(dedicated_provider, monkeypatch):
    monkeypatch.setattr(RunningSandbox, "_request_wipe", lambda _: False)
    first, second = consecutive_init_pids(
        dedicated_provider, lambda sandbox: execute(sandbox, "echo", last=True)
    )
    assert first == second
    first, second = consecutive_init_pids(
        dedicated_provider, lambda sandbox: bash(sandbox, "mkdir x", last=True)
    )
    assert first != second


@pytest.mark.parametrize(
    "other",
    [
        {"user": "bob"},
        {"user": ""},
        {"disk": 2 * DISK_BYTES},
        {"slot": 1},
        {"mounts": (Mount(source="/usr", target="/opt/usr"),)},
    ],
    ids=["another user", "nobody", "another disk", "another slot", "another mount"],
)
def test_sandbox_is_not_reused_with_different_options(other, dedicated_provider):
    first, second = consecutive_init_pids(dedicated_provider, **other)
    assert first != second


def test_sandbox_without_user_is_not_reused(dedicated_provider):
    pids = []
    for _ in range(2):
        sandbox = dedicated_provider.open(0, DISK_BYTES)
        pids.append(sandbox.init_pid)
        sandbox.close()
    assert pids[0] != pids[1]


def test_replaced_mount_prevents_reuse(dedicated_provider, tmp_path):
    outputs = []
    for text in ("before", "after"):
        directory = tmp_path / "tools"
        if directory.exists():
            directory.rename(tmp_path / "old")
        directory.mkdir()
        tmp_path.chmod(0o755)
        (directory / "text").write_text(text)
        sandbox = dedicated_provider.open(
            0, DISK_BYTES, [Mount(source=str(directory), target="/opt/t")], user=USER
        )
        outputs.append(bash(sandbox, "cat /opt/t/text").out)
        sandbox.close()
    assert outputs == [b"before", b"after"]


def test_killed_sandbox_is_not_reused(dedicated_provider):
    first, second = consecutive_init_pids(dedicated_provider, lambda sandbox: sandbox.kill())
    assert first != second


def test_sandbox_whose_output_sink_failed_is_not_reused(dedicated_provider):
    def fail(data):
        raise ValueError(data)

    def run(sandbox):
        with pytest.raises(ValueError, match="x"):
            execute_into(sandbox, fail)

    first, second = consecutive_init_pids(dedicated_provider, run)
    assert first != second


def execute_into(sandbox, sink):
    command = Command(argv=("echo", "x"), env={"PATH": PATH}, limits=LIMITS)
    return sandbox.run(command, sink, sink, threading.Event())


@pytest.mark.parametrize("scenario", sorted(FORCES_DISCARD - {"very many files"}))
def test_sandbox_that_cannot_be_wiped_is_discarded(scenario, dedicated_provider):
    if scenario in NEEDS_CGROUP and dedicated_provider.isolation().level == "bwrap+poll":
        pytest.skip(
            "without cgroups the seccomp filter refuses to create it, so nothing can be left"
        )
    first, second = consecutive_init_pids(
        dedicated_provider, lambda sandbox: python(sandbox, PREFIX + LEFTOVERS[scenario])
    )
    assert first != second


def test_sandbox_with_slow_wipe_is_discarded():
    provider = make_provider(wipe_timeout=0)
    try:
        first, second = consecutive_init_pids(
            provider, lambda sandbox: bash(sandbox, "touch {1..50}")
        )
        assert first == second  # too few to trigger a deadline check
        first, second = consecutive_init_pids(
            provider, lambda sandbox: bash(sandbox, "touch {1..500}")
        )
        assert first != second
    finally:
        provider.close()


@pytest.mark.parametrize(
    "scenario", [scenario for scenario in LEFTOVERS if scenario not in FORCES_DISCARD]
)
def test_wipeable_sandbox_is_reused(scenario, provider):
    first, second = consecutive_init_pids(
        provider, lambda sandbox: python(sandbox, PREFIX + LEFTOVERS[scenario])
    )
    assert first == second


def test_deleted_but_open_file_prevents_reuse(dedicated_provider):
    sandbox = dedicated_provider.open(0, DISK_BYTES, user=USER)
    bash(sandbox, "echo secret > hidden")
    files = sandbox.collect(["hidden"], 1, 100)
    next(files)  # whose descriptor keeps the file
    pid = sandbox.init_pid
    sandbox.close()
    files.close()
    sandbox = dedicated_provider.open(0, DISK_BYTES, user=USER)
    assert sandbox.init_pid != pid
    sandbox.close()


def test_init_claim_of_a_clean_sandbox_is_verified(dedicated_provider, monkeypatch):
    sandbox = dedicated_provider.open(0, DISK_BYTES, user=USER)
    monkeypatch.setattr(sandbox._running, "_empty_usage", [(0, 0)] * 3)
    pid = sandbox.init_pid
    sandbox.close()
    sandbox = dedicated_provider.open(0, DISK_BYTES, user=USER)
    assert sandbox.init_pid != pid
    sandbox.close()


def test_killing_a_closed_sandbox_does_not_affect_the_next_task(dedicated_provider):
    before = dedicated_provider.open(0, DISK_BYTES, user=USER)
    before.close()
    now = dedicated_provider.open(0, DISK_BYTES, user=USER)
    before.kill()
    before.close()
    assert execute(now, "echo", "lives").out == b"lives\n"
    now.close()


def test_sandbox_is_reused_after_a_timeout(dedicated_provider):
    first, second = consecutive_init_pids(
        dedicated_provider, lambda sandbox: bash(sandbox, "sleep 60", wall=0.1)
    )
    assert first == second


# -- spares and shutdown ---------------------------------------------------------------------


def wait_for_spare(sandbox, slot=0):
    """Wait until the slot has its spare."""
    pool = sandbox._pool
    with pool._changed:
        assert pool._changed.wait_for(lambda: slot in pool._spares, 10.0)
        return pool._spares[slot].sandbox


def test_a_spare_is_made_for_the_next_user(dedicated_provider):
    dedicated_provider.open(0, DISK_BYTES, user=USER).close()
    spare = wait_for_spare(dedicated_provider)
    sandbox = dedicated_provider.open(0, DISK_BYTES, user="bob")
    assert sandbox.init_pid == spare.started.pid
    assert probe_state(sandbox)
    sandbox.close()
    assert wait_for_spare(dedicated_provider) is not spare


def test_no_spare_is_made_if_no_task_follows(dedicated_provider):
    dedicated_provider.stop_spares()
    pool = dedicated_provider._pool
    with pool._changed:  # so that the pool's thread cannot take a request first
        sandbox = dedicated_provider.open(0, DISK_BYTES, user=USER)
        assert not pool._spare_requests
    sandbox.close()


def test_an_idle_slot_keeps_only_one_sandbox(dedicated_provider, monkeypatch):
    monkeypatch.setattr("accord.sandbox.pool._SPARE_TTL_SECONDS", 0.05)
    sandbox = dedicated_provider.open(0, DISK_BYTES, user=USER)
    pid = sandbox.init_pid
    spare = os.dup(wait_for_spare(dedicated_provider).started.pidfd)
    sandbox.close()
    assert wait_for_exit(spare, 30.0)
    os.close(spare)
    again = dedicated_provider.open(0, DISK_BYTES, user=USER)
    assert again.init_pid == pid
    again.close()


def test_idle_sandboxes_are_closed():
    provider = make_provider()
    provider._pool._idle_ttl = 0.2
    try:
        sandbox = provider.open(0, DISK_BYTES, user=USER)
        pidfd = pidfd_open(sandbox.init_pid)
        spare = os.dup(wait_for_spare(provider).started.pidfd)
        sandbox.close()
        assert wait_for_exit(pidfd, 10.0)
        assert wait_for_exit(spare, 10.0)
        os.close(pidfd)
        os.close(spare)
    finally:
        provider.close()


def test_many_tasks_leave_nothing_behind(monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    provider = make_provider()
    try:
        with open_sandbox(SingleUserProvider(provider, USER)) as sandbox:
            bash(sandbox, "sleep 0.1")  # long enough for a sample, which opens its files
        wait_for_spare(provider)
        before = leakable_resources(provider)
        for number in range(40):
            sandbox = provider.open(0, DISK_BYTES, user=USER)
            sandbox.write("a", [b"x"])
            bash(sandbox, "setsid sleep 60 & echo up > b" if number % 2 else "true")
            sandbox.close()
        # A fork of the init may be about to end.
        poll_until(lambda: leakable_resources(provider) <= before)
    finally:
        provider.close()


def test_closing_the_provider_closes_every_sandbox():
    provider = make_provider()
    before, threads = len(open_descriptors()), set(threading.enumerate())
    idle = provider.open(0, DISK_BYTES, user=USER)
    pidfds = [pidfd_open(idle.init_pid)]
    idle.close()
    pidfds.append(os.dup(wait_for_spare(provider).started.pidfd))
    (worker,) = (one for one in set(threading.enumerate()) - threads if one.name == "sandbox-pool")
    provider.close()
    assert all(wait_for_exit(fd, 10.0) for fd in pidfds)
    for fd in pidfds:
        os.close(fd)
    assert len(open_descriptors()) < before
    assert not worker.is_alive()


def test_failure_to_create_a_spare_does_not_fail_the_task(dedicated_provider, monkeypatch):
    dedicated_provider.open(0, DISK_BYTES, user=USER).close()
    wait_for_spare(dedicated_provider)
    started, failed = dedicated_provider._backends.launcher.start, threading.Event()

    def fail(uid, disk, mounts, **extra):
        if threading.current_thread().name == "sandbox-pool":
            failed.set()
            raise OSError(24, "Too many open files")
        return started(uid, disk, mounts, **extra)

    monkeypatch.setattr(dedicated_provider._backends.launcher, "start", fail)
    dedicated_provider.open(0, DISK_BYTES, user="bob").close()
    assert failed.wait(10.0)
    sandbox = dedicated_provider.open(0, DISK_BYTES, user="eve")
    assert execute(sandbox, "echo", "runs").out == b"runs\n"
    sandbox.close()
    assert dedicated_provider._pool._worker.is_alive()


# -- how a program is started ----------------------------------------------------------------


@pytest.mark.parametrize("compiler", [None, "/bin/false", "/no/such/cc"])
def test_without_a_compiler_only_a_library_from_the_same_source_is_used(
    compiler, monkeypatch, tmp_path
):
    monkeypatch.setattr(shutil, "which", lambda _: compiler)
    monkeypatch.setattr(native_library, "SOURCE", tmp_path / "native_init.c")
    native_library.SOURCE.write_text("old")
    library = next(Path(msgspec.__file__).parent.glob("*.so")).read_bytes()  # any that loads
    native_library.locate_prebuilt(os.uname().machine).write_bytes(library)
    assert code_bundle.find_native_library() == library
    native_library.SOURCE.write_text("new")
    assert code_bundle.open_native_library() is None


def test_a_prebuilt_library_that_cannot_be_loaded_is_not_used(monkeypatch, tmp_path):
    monkeypatch.setattr(shutil, "which", lambda _: None)
    monkeypatch.setattr(native_library, "SOURCE", tmp_path / "native_init.c")
    native_library.SOURCE.touch()
    native_library.locate_prebuilt(os.uname().machine).write_bytes(b"for another libc")
    assert code_bundle.find_native_library() is None


@pytest.mark.requires("cc")
def test_native_library_is_read_only():
    fd = code_bundle.open_native_library()
    assert fd is not None
    with pytest.raises(PermissionError):
        os.write(fd, b"x")
    with pytest.raises(PermissionError):
        os.ftruncate(fd, 0)
    os.close(fd)


def test_exception_recorder_is_precompiled(provider):
    env = {"PATH": "/usr/bin:/bin", "PYTHONPATH": provider.recorder_dir}
    with open_sandbox(provider) as sandbox:
        ran = execute(sandbox, provider.python, "-v", "-c", "1 / 0", env=env, recorded=True)
    for name in ("usercustomize", "accord_exception"):
        assert f"code object from '{provider.recorder_dir}/__pycache__/{name}".encode() in ran.err


def test_program_inherits_no_descriptors_or_signal_masks_from_the_init(provider):
    program = """
import os
print(len(os.listdir("/proc/self/fd")))
print(os.getsid(0) == os.getpid(), os.getppid())
"""
    with open_sandbox(SingleUserProvider(provider)) as sandbox:
        out = execute(sandbox, "python3", "-c", program).out.decode().splitlines()
        lists = execute(sandbox, "grep", "Sig[IB]", "/proc/self/status").out
    assert out == ["4", "True 1"]
    assert lists == b"SigBlk:\t0000000000000000\nSigIgn:\t0000000000000000\n"


def test_oversized_arguments_are_reported(provider):
    with open_sandbox(SingleUserProvider(provider)) as sandbox:
        ran = execute(sandbox, "echo", "x" * (1 << 18))
        assert ran.ran.exit_code == 126
        assert b"Argument list too long" in ran.err
        assert execute(sandbox, "echo", "usable").out == b"usable\n"


def test_oom_killed_init_is_a_memory_limit(dedicated_provider, monkeypatch):
    """The kernel's OOM killer may pick the smallest process of a cgroup."""
    total = UsageTotal(
        cpu=0.1, peak_memory=MIB, processes=1, out_of_memory=True, hit_process_limit=False
    )
    sandbox = dedicated_provider.open(0, DISK_BYTES, user=USER)
    meter = type(sandbox._running.account.create_meter(LIMITS))
    monkeypatch.setattr(meter, "finish", lambda _: total)
    command = Command(argv=("bash", "-c", "echo; sleep 60"), env={"PATH": PATH}, limits=LIMITS)
    ran = sandbox.run(command, lambda _: sandbox._running.kill(), lambda _: None, threading.Event())
    assert (ran.limit, ran.signal, ran.killed) == ("memory", 9, False)
    sandbox.close()


def test_the_wipe_after_the_last_command_does_not_hide_a_full_disk(provider):
    for _ in range(10):  # a sample sometimes sees it first
        with open_sandbox(provider, MIB) as sandbox:
            result = bash(sandbox, "head -c 2000000 /dev/zero > a; true", last=True, disk=MIB).ran
        assert result.limit == "disk", result
