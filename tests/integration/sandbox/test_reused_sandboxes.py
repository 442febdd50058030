"""A box that passes from one task to the next of the same user: nothing of the first is left for the
second. Each thing that a program tries to leave is first seen to be found where nobody wipes.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import threading
from pathlib import Path

import msgspec
import pytest

from accord.clock import SystemClock
from accord.core.model.limits import MIB
from accord.ports.sandbox import Command, Mount
from accord.sandbox.accounting import procfs
from accord.sandbox.accounting.base import UsageTotal
from accord.sandbox.launch import code_bundle
from accord.sandbox.linux import LinuxBox, LinuxSandbox
from accord.sandbox.pool import RunningBox, gone
from tests.integration.sandbox.test_sandbox import SETTINGS, remains
from tests.support.absent import absent
from tests.support.suites.sandbox_suite import (
    DISK,
    LIMITS,
    PATH,
    Reused,
    bash,
    execute,
    opened,
    python,
)
from tests.support.uids import FIRST_UID
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(300)

USER = "ann"


def make(cgroup="auto", kind="auto", patience=20):
    """A sandbox that keeps its boxes for as long as the tests last, and gives each wipe so many seconds:
    what takes 50 ms at most takes longer on a busy machine.
    """
    settings = msgspec.structs.replace(SETTINGS, cgroup=cgroup, kind=kind)
    whole = code_bundle.read_source
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            code_bundle,
            "read_source",
            lambda name: whole(name).replace("_PATIENCE = 0.05", f"_PATIENCE = {patience}"),
        )
        made = LinuxSandbox(settings, SystemClock(), FIRST_UID)
    made._pool._idle = 3600.0
    return made


@pytest.fixture(scope="module")
def sandbox():
    made = make("poll", "bwrap")
    yield made
    made.close()


@pytest.fixture
def own():
    made = make()
    yield made
    made.close()


# -- what may be left ------------------------------------------------------------------------

# The priority is not looked at: on a busy machine the executor itself lowers that of a box without cgroups.
LOOK = """
import os
found = []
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

LEFT = {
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
    "times of a root": "os.utime('/box', (5, 5))",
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
"""Programs by what they leave, and whether they can without the wipe."""
THROWN_AWAY = {
    *("a deep tree", "very many files", "a connection", "a datagram", "a message queue"),
    *("a message queue of System V", "semaphores of System V", "shared memory of System V"),
}
"""What costs the box."""
OF_A_CGROUP = {"shared memory of System V", "a message queue of System V"}
"""What is refused where no control group counts it."""

PREFIX = """
import ctypes, fcntl, os, socket, struct
libc = ctypes.CDLL('librt.so.1')
"""


def seen(box):
    found = python(box, LOOK)
    assert found.ran.exit_code == 0 or found.err, found
    return found.out or found.err


@pytest.fixture(scope="module")
def as_new(sandbox):
    with opened(sandbox) as box:
        return seen(box)


@pytest.mark.parametrize("what", LEFT)
def test_without_the_wipe_the_next_program_finds(what, sandbox, as_new):
    if what in OF_A_CGROUP and sandbox.isolation().level == "bwrap+poll":
        pytest.skip("without control groups the filter refuses to make it, so nothing can be left")
    with opened(sandbox) as box:
        ran = python(box, PREFIX + LEFT[what])
        assert ran.ran.exit_code == 0, ran.err
        assert seen(box) != as_new


@pytest.mark.parametrize("what", LEFT)
def test_the_next_task_does_not_find(what, sandbox, as_new):
    reused = Reused(sandbox)
    with opened(reused) as box:
        python(box, PREFIX + LEFT[what], last=True)
    with opened(reused) as box:
        assert seen(box) == as_new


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


@pytest.mark.parametrize("what", PROCESSES)
def test_no_process_and_nothing_of_one_is_left(what, sandbox, as_new):
    program = PREFIX + "import signal, threading, time\n" + PROCESSES[what]
    reused = Reused(sandbox)
    with opened(reused) as box:
        python(box, program, last=True)
    with opened(reused) as box:
        assert seen(box) == as_new


def test_a_program_cannot_spoil_the_limits_and_devices_of_the_next(sandbox, as_new):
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
    reused = Reused(sandbox)
    with opened(reused) as box:
        python(box, program)
    with opened(reused) as box:
        assert seen(box) == as_new
        assert bash(box, "for i in 1 2 3 4 5 6; do sleep 0.01 & done; wait; echo ok").out == b"ok\n"
        terminal = "import os, pty; print(pty.spawn(['echo', 'hello']))"
        assert python(box, terminal).out == b"hello\r\n0\n"


# -- files that stay for the next case -------------------------------------------------------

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
    print(path, oct(about.st_mode), os.listxattr(path), about.st_nlink, about.st_atime)
    print(sorted(os.listdir(path)) if path.endswith((".", "b")) else (about.st_mtime, open(path).read()))
os.system("lsattr -d main lib/part; lsattr -v main | grep '^7 '")
"""


@pytest.fixture
def any_kind(sandbox):
    """For tests that hold without namespaces too. The system tier gives them the other backends."""
    return sandbox


@pytest.mark.parametrize("what", CHANGES)
def test_the_next_case_finds_the_files_as_they_were_after(what, any_kind, tmp_path):
    saved = tmp_path / "saved"
    with opened(any_kind) as box:
        bash(box, "mkdir lib; echo -n text > main; echo -n part > lib/part; ln -s main link")
        saved.write_bytes(b"".join(box.save(10, MIB)))
    found = []
    for program in ("", PREFIX + "import mmap\n" + CHANGES[what], ""):
        with saved.open("rb") as file:
            box = any_kind.open(0, DISK, user=USER, saved=file.fileno())
        found.append(python(box, FILES + program, last=True).out)
        box.close()
    assert found[0].count(b"\n") >= 8, found
    assert found[0] == found[2]


def test_a_folder_does_not_tell_how_many_files_another_case_has_made_there(sandbox, tmp_path):
    saved = tmp_path / "saved"
    with opened(sandbox) as box:
        bash(box, "mkdir lib; touch lib/a")
        saved.write_bytes(b"".join(box.save(10, MIB)))
    look = """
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
    found = []
    for program in (look, f"import os; {makes}", look):
        with saved.open("rb") as file:
            box = sandbox.open(0, DISK, user=USER, saved=file.fileno())
        found.append(python(box, program, last=True).out)
        box.close()
    assert found[0] == found[2] != b""


def test_files_that_no_case_has_touched_are_not_copied_again(any_kind, tmp_path, monkeypatch):
    saved = tmp_path / "saved"
    with opened(any_kind) as box:
        bash(box, "echo text > main")
        saved.write_bytes(b"".join(box.save(10, MIB)))
    copies: list[None] = []
    restore = LinuxBox.restore
    monkeypatch.setattr(LinuxBox, "restore", lambda *a: copies.append(restore(*a)))
    for script, copied in (
        ("cat main", 1),
        ("touch new", 1),
        ("cat main", 1),
        ("rm main", 1),
        ("", 2),
    ):
        with saved.open("rb") as file:
            box = any_kind.open(0, DISK, user=USER, saved=file.fileno())
        bash(box, script, last=True)
        box.close()
        assert len(copies) == copied
    with opened(Reused(any_kind)) as box:
        assert bash(box, "ls").out == b""


# -- when a box is not used again ------------------------------------------------------------


def first_and_next(sandbox, between=lambda box: None, **other):
    """The inits of two boxes in a row."""
    wanted = {"slot": 0, "disk": DISK, "mounts": (), "user": USER}
    pids = []
    for more in ({}, other):
        box = sandbox.open(**{**wanted, **more})
        pids.append((box._started.pid, box._started.pidfd))
        between(box)
        box.close()
    return pids[0][0], pids[1][0]


def test_it_is_used_again_by_the_same_user(own):
    first, following = first_and_next(own)
    assert first == following


def test_a_last_program_that_leaves_no_folder_needs_no_wipe_of_its_own(own, monkeypatch):
    if shutil.which("cc") is None:
        absent("There is no C compiler here. make deps-system installs it.")
    monkeypatch.setattr(RunningBox, "_wipe", lambda _: False)
    first, following = first_and_next(own, lambda box: execute(box, "echo", last=True))
    assert first == following
    first, following = first_and_next(own, lambda box: bash(box, "mkdir x", last=True))
    assert first != following


@pytest.mark.parametrize(
    "other",
    [
        {"user": "bob"},
        {"user": ""},
        {"disk": 2 * DISK},
        {"slot": 1},
        {"mounts": (Mount(source="/usr", target="/opt/usr"),)},
    ],
    ids=["another user", "nobody", "another disk", "another slot", "another mount"],
)
def test_it_is_not_used_again_by(other, own):
    first, following = first_and_next(own, **other)
    assert first != following


def test_nobodys_box_is_not_used_again(own):
    pids = []
    for _ in range(2):
        box = own.open(0, DISK)
        pids.append(box._started.pid)
        box.close()
    assert pids[0] != pids[1]


def test_a_mount_that_was_replaced_ends_the_reuse(own, tmp_path):
    said = []
    for text in ("before", "after"):
        folder = tmp_path / "tools"
        if folder.exists():
            folder.rename(tmp_path / "old")
        folder.mkdir()
        tmp_path.chmod(0o755)
        (folder / "text").write_text(text)
        box = own.open(0, DISK, [Mount(source=str(folder), target="/opt/t")], user=USER)
        said.append(bash(box, "cat /opt/t/text").out)
        box.close()
    assert said == [b"before", b"after"]


def test_a_killed_box_is_not_used_again(own):
    first, following = first_and_next(own, lambda box: box.kill())
    assert first != following


def test_a_box_whose_sink_failed_is_not_used_again(own):
    def fail(data):
        raise ValueError(data)

    def run(box):
        with pytest.raises(ValueError, match="x"):
            execute_into(box, fail)

    first, following = first_and_next(own, run)
    assert first != following


def execute_into(box, sink):
    command = Command(argv=("echo", "x"), env={"PATH": PATH}, limits=LIMITS)
    return box.run(command, sink, sink, threading.Event())


@pytest.mark.parametrize("what", sorted(THROWN_AWAY - {"very many files"}))
def test_a_box_that_cannot_be_made_as_new_is_thrown_away(what, own):
    if what in OF_A_CGROUP and own.isolation().level == "bwrap+poll":
        pytest.skip("without control groups the filter refuses to make it, so nothing can be left")
    first, following = first_and_next(own, lambda box: python(box, PREFIX + LEFT[what]))
    assert first != following


def test_a_box_that_takes_long_to_empty_is_thrown_away():
    made = make(patience=0)
    try:
        first, following = first_and_next(made, lambda box: bash(box, "touch {1..50}"))
        assert first == following  # too few for a look at the clock
        first, following = first_and_next(made, lambda box: bash(box, "touch {1..500}"))
        assert first != following
    finally:
        made.close()


@pytest.mark.parametrize("what", [what for what in LEFT if what not in THROWN_AWAY])
def test_a_box_that_can_be_emptied_is_kept(what, sandbox):
    first, following = first_and_next(sandbox, lambda box: python(box, PREFIX + LEFT[what]))
    assert first == following


def test_a_file_that_hides_is_found_by_its_count(own):
    box = own.open(0, DISK, user=USER)
    bash(box, "echo secret > hidden")
    files = box.collect(["hidden"], 1, 100)
    next(files)  # whose descriptor keeps the file
    pid = box._started.pid
    box.close()
    files.close()
    box = own.open(0, DISK, user=USER)
    assert box._started.pid != pid
    box.close()


def test_an_init_that_says_it_is_clean_is_not_believed(own, monkeypatch):
    box = own.open(0, DISK, user=USER)
    monkeypatch.setattr(box._running, "_new", [(0, 0)] * 3)
    pid = box._started.pid
    box.close()
    box = own.open(0, DISK, user=USER)
    assert box._started.pid != pid
    box.close()


def test_killing_a_closed_box_does_not_touch_the_next_task(own):
    before = own.open(0, DISK, user=USER)
    before.close()
    now = own.open(0, DISK, user=USER)
    before.kill()
    before.close()
    assert execute(now, "echo", "lives").out == b"lives\n"
    now.close()


def test_a_stopped_or_timed_out_program_leaves_a_box_that_is_used_again(own):
    first, following = first_and_next(own, lambda box: bash(box, "sleep 60", wall=0.1))
    assert first == following


# -- the spare, and the end ------------------------------------------------------------------


def spare_of(sandbox, slot=0):
    """Wait until the slot has its spare."""
    found = sandbox._pool
    with found._changed:
        assert found._changed.wait_for(lambda: slot in found._spares, 10.0)
        return found._spares[slot].box


def test_a_spare_is_made_for_the_next_user(own):
    own.open(0, DISK, user=USER).close()
    spare = spare_of(own)
    box = own.open(0, DISK, user="bob")
    assert box._running is spare
    assert seen(box)
    box.close()
    assert spare_of(own) is not spare


def test_boxes_are_let_go_after_a_while():
    made = make()
    made._pool._idle = 0.2
    try:
        box = made.open(0, DISK, user=USER)
        pidfd = os.dup(box._started.pidfd)
        spare = os.dup(spare_of(made).started.pidfd)
        box.close()
        assert gone(pidfd, 10.0)
        assert gone(spare, 10.0)
        os.close(pidfd)
        os.close(spare)
    finally:
        made.close()


def test_many_tasks_leave_nothing_behind(monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    made = make()
    try:
        with opened(Reused(made, USER)) as box:
            bash(box, "sleep 0.1")  # long enough for a sample, which opens its files
        spare_of(made)
        before = remains(made)
        for number in range(40):
            box = made.open(0, DISK, user=USER)
            box.write("a", [b"x"])
            bash(box, "setsid sleep 60 & echo up > b" if number % 2 else "true")
            box.close()
        until(lambda: remains(made) == before)  # a fork of the init may be about to end
    finally:
        made.close()


def test_the_end_ends_every_box():
    made = make()
    before = sum(1 for _ in Path("/proc/self/fd").iterdir())
    kept = made.open(0, DISK, user=USER)
    pidfds = [os.dup(kept._started.pidfd)]
    kept.close()
    pidfds.append(os.dup(spare_of(made).started.pidfd))
    made.close()
    assert all(gone(fd, 10.0) for fd in pidfds)
    for fd in pidfds:
        os.close(fd)
    assert sum(1 for _ in Path("/proc/self/fd").iterdir()) < before
    assert not made._pool._worker.is_alive()


def test_a_spare_that_cannot_be_made_is_no_fault_of_the_task(own, monkeypatch):
    own.open(0, DISK, user=USER).close()
    spare_of(own)
    started, failed = own._kinds.launcher.start, threading.Event()

    def fail(uid, disk, mounts, **more):
        if threading.current_thread().name == "boxes":
            failed.set()
            raise OSError(24, "Too many open files")
        return started(uid, disk, mounts, **more)

    monkeypatch.setattr(own._kinds.launcher, "start", fail)
    own.open(0, DISK, user="bob").close()
    assert failed.wait(10.0)
    box = own.open(0, DISK, user="eve")
    assert execute(box, "echo", "runs").out == b"runs\n"
    box.close()
    assert own._pool._worker.is_alive()


# -- how a program is started ----------------------------------------------------------------


def test_a_program_waits_where_it_must_first_be_attached(own, monkeypatch):
    attached = []

    def attach(meter, pid):
        status = Path(f"/proc/{pid}/status").read_text()
        attached.append(f"PPid:\t{meter._init}\n" in status)

    made = make("poll")
    monkeypatch.setattr(procfs._TreeAccount, "attaches", True)
    monkeypatch.setattr(procfs._TreeMeter, "attach", attach)
    try:
        for _ in range(2):
            with opened(Reused(made)) as box:
                assert execute(box, "echo", "runs").out == b"runs\n"
    finally:
        made.close()
    assert attached[-2:] == [True, True]
    assert len(attached) == 3  # the self-test's is the first


@pytest.mark.parametrize("compiler", [None, "/bin/false", "/no/such/cc"])
def test_without_a_compiler_of_use_there_is_no_native_library(compiler, monkeypatch):
    monkeypatch.setattr(shutil, "which", lambda _: compiler)
    assert code_bundle.native_library() is None


def test_nobody_can_change_the_native_library():
    fd = code_bundle.native_library()
    if fd is None:
        absent("There is no C compiler here. make deps-system installs it.")
    with pytest.raises(PermissionError):
        os.write(fd, b"x")
    with pytest.raises(PermissionError):
        os.ftruncate(fd, 0)
    os.close(fd)


def test_python_need_not_compile_what_records_its_exceptions(sandbox):
    env = {"PATH": "/usr/bin:/bin", "PYTHONPATH": sandbox.recorder}
    with opened(sandbox) as box:
        ran = execute(box, "python3", "-v", "-c", "1 / 0", env=env, recorded=True)
    for name in ("usercustomize", "accord_exception"):
        assert f"code object from '{sandbox.recorder}/__pycache__/{name}".encode() in ran.err


def test_the_program_has_nothing_of_the_inits(sandbox):
    program = """
import os
print(len(os.listdir("/proc/self/fd")))
print(os.getsid(0) == os.getpid(), os.getppid())
"""
    with opened(Reused(sandbox)) as box:
        out = execute(box, "python3", "-c", program).out.decode().splitlines()
        lists = execute(box, "grep", "Sig[IB]", "/proc/self/status").out
    assert out == ["4", "True 1"]
    assert lists == b"SigBlk:\t0000000000000000\nSigIgn:\t0000000000000000\n"


def test_arguments_that_are_too_long_are_told(sandbox):
    with opened(Reused(sandbox)) as box:
        ran = execute(box, "echo", "x" * (1 << 18))
        assert ran.ran.exit_code == 126
        assert b"Argument list too long" in ran.err
        assert execute(box, "echo", "usable").out == b"usable\n"


def test_an_init_that_is_killed_for_memory_is_a_memory_limit(own, monkeypatch):
    """The kernel chooses whom it kills, and may choose the smallest of a group."""
    total = UsageTotal(
        cpu=0.1, peak_memory=MIB, processes=1, out_of_memory=True, refused_forks=False
    )
    box = own.open(0, DISK, user=USER)
    meter = type(box._running.account.meter(LIMITS))
    monkeypatch.setattr(meter, "finish", lambda _: total)
    command = Command(argv=("bash", "-c", "echo; sleep 60"), env={"PATH": PATH}, limits=LIMITS)
    ran = box.run(command, lambda _: box._running.kill(), lambda _: None, threading.Event())
    assert (ran.limit, ran.signal, ran.killed) == ("memory", 9, False)
    box.close()
