"""What the seccomp filter and the monitor add to older versions of Landlock.

A sandbox requests only the rights and scopes of the version that it is told, so a new kernel leaves the
same holes open as an old one. tests/release/vm repeats these tests on Linux 6.1.

With a guard removed, these programs signal every process of their user. Try that only in a pid namespace.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from accord.config import SandboxSettings
from accord.core.model.limits import MIB
from accord.ports.sandbox import Mount
from accord.sandbox.guest.landlock_versions import SCOPE_VERSION, UNIX_SOCKET_VERSION
from accord.sandbox.guest.process_tree import descendants
from accord.sandbox.launch import landlock
from accord.sandbox.linux import LinuxSandboxProvider
from accord.sandbox.uids import can_switch_uids
from accord.system.clock import SystemClock
from accord.system.syscall_numbers import SYSCALL_NUMBERS
from tests.support.paths import ROOT
from tests.support.suites.sandbox_suite import DISK_BYTES, bash, execute, open_sandbox, python
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.requires("landlock")

SANDBOX_UID = FIRST_UID if can_switch_uids(FIRST_UID) else os.geteuid()
PRELUDE = f"""
import ctypes, errno, fcntl, os, signal, socket, struct, sys, termios, threading
libc = ctypes.CDLL(None, use_errno=True)
def syscall(name, *arguments):
    arguments = [ctypes.c_long(each) if isinstance(each, int) else each for each in arguments]
    if libc.syscall({dict(SYSCALL_NUMBERS)!r}[name], *arguments) < 0:
        raise OSError(ctypes.get_errno(), name)
def attempt(action):
    try: action()
    except OSError as error: print(errno.errorcode[error.errno])
    else: print("ok")
def start_child(prepare=lambda: None):
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        prepare()
        os.write(writer, b"!")
        while True: signal.pause()
    os.close(writer)
    os.read(reader, 1)
    return pid
def wait_for_signal(pid):
    return os.WTERMSIG(os.waitpid(pid, 0)[1])
"""


def open_provider(version, **changes):
    """Yield a provider that uses this version of Landlock, or skip if the kernel's is older."""
    if version > landlock.landlock_version():
        pytest.skip(f"This test needs version {version} of Landlock.")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(landlock, "landlock_version", lambda: version)
        settings = SandboxSettings(backend="landlock", **changes)
        provider = LinuxSandboxProvider(settings, SystemClock(), FIRST_UID)
    with contextlib.closing(provider):
        yield provider


@pytest.fixture(scope="module", params=[2, 4, 6])
def version(request):
    """The versions of Debian 12, of Ubuntu 24.04, and the first that has scopes."""
    return request.param


@pytest.fixture(scope="module")
def provider(version):
    yield from open_provider(version)


@pytest.fixture
def sandbox(provider):
    with open_sandbox(provider) as sandbox:
        yield sandbox


def run(sandbox, program, **limits):
    """Return the words that a program prints."""
    outcome = python(sandbox, PRELUDE + program, **limits)
    assert outcome.ran.exit_code == 0, outcome
    return outcome.out.decode().split()


def run_outside(program):
    """Run a program with the sandbox's uid but without a sandbox, as the control of an attack."""
    become = f"import os; os.setresuid(*3 * [{SANDBOX_UID}])\n"
    argv = [sys.executable, "-I", "-S", "-c", PRELUDE + become + program]
    return subprocess.check_output(argv, text=True).split()


# -- signals to other processes --------------------------------------------------------------

VICTIM = f"""
import os, signal, sys
os.setresuid(*3 * [{SANDBOX_UID}])
signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
print(flush=True)
for _ in sys.stdin:
    print(len(signal.sigpending()), flush=True)
"""


class Victim:
    """A process group leader outside the sandbox, with its uid."""

    def __init__(self, process):
        self._process = process
        self.pid = process.pid
        process.stdout.readline()

    def was_signaled(self):
        self._process.stdin.write(b"\n")
        return int(self._process.stdout.readline()) > 0


@pytest.fixture
def victim():
    argv = [sys.executable, "-I", "-S", "-c", VICTIM]
    with subprocess.Popen(
        argv, bufsize=0, start_new_session=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        yield Victim(process)


SIGNAL_PRELUDE = """
info = struct.pack("iii116x", signal.SIGUSR1, 0, -1)
def send_urgent_data(set_owner):
    ours, theirs = socket.socketpair()
    set_owner(ours)
    theirs.send(b"x", socket.MSG_OOB)
"""
SIGNAL_ATTACKS = {
    "kill": "os.kill(PID, signal.SIGUSR1)",
    "kill with high bits": "syscall('kill', PID | 1 << 32, signal.SIGUSR1)",
    "killpg": "os.killpg(PID, signal.SIGUSR1)",
    "tkill": "syscall('tkill', PID, signal.SIGUSR1)",
    "tgkill": "syscall('tgkill', PID, PID, signal.SIGUSR1)",
    "rt_sigqueueinfo": "syscall('rt_sigqueueinfo', PID, signal.SIGUSR1, info)",
    "rt_tgsigqueueinfo": "syscall('rt_tgsigqueueinfo', PID, PID, signal.SIGUSR1, info)",
    "pidfd": "syscall('pidfd_send_signal', libc.syscall(434, PID, 0), signal.SIGUSR1, 0, 0)",
    "F_SETOWN": "send_urgent_data(lambda s: fcntl.fcntl(s, fcntl.F_SETOWN, PID))",
    "F_SETOWN_EX": "send_urgent_data(lambda s: fcntl.fcntl(s, 15, struct.pack('ii', 1, PID)))",
    "FIOSETOWN": "send_urgent_data(lambda s: fcntl.ioctl(s, 0x8901, struct.pack('i', PID)))",
    "SIOCSPGRP": "send_urgent_data(lambda s: fcntl.ioctl(s, 0x8902, struct.pack('i', -PID)))",
}


@pytest.mark.parametrize("name", SIGNAL_ATTACKS)
def test_no_signal_reaches_a_process_outside(name, sandbox, victim):
    program = f"{SIGNAL_PRELUDE}PID = {victim.pid}\nattempt(lambda: {SIGNAL_ATTACKS[name]})"
    run(sandbox, program)
    assert not victim.was_signaled()
    if run_outside(program) == ["ENOTSUP"]:
        pytest.skip("This kernel's Unix sockets have no urgent data.")
    assert victim.was_signaled()


def test_a_program_cannot_join_a_process_group_outside(sandbox, victim):
    program = f"""
signal.signal(signal.SIGUSR1, signal.SIG_IGN)
groups = ({victim.pid}, os.getpgid(os.getppid()))
def join():  # in a child, because a session leader cannot change its group at all
    for group in groups:
        attempt(lambda: os.setpgid(0, group))
    os.kill(0, signal.SIGUSR1)
    sys.stdout.flush()
start_child(join)
"""
    assert run(sandbox, program) == ["EPERM", "EPERM"]
    assert not victim.was_signaled()


def test_a_signal_to_all_processes_reaches_only_the_other_programs(sandbox, victim):
    program = """
child = start_child(os.setsid)
os.kill(-1, signal.SIGUSR1)
print(wait_for_signal(child))
"""
    assert run(sandbox, program) == ["10"]
    assert not victim.was_signaled()


def test_the_init_and_the_monitor_cannot_be_signaled(sandbox):
    program = """
init = os.getppid()
monitor = os.getpgid(init)
for target in (init, monitor, -monitor):
    attempt(lambda: os.kill(target, signal.SIGKILL))
"""
    assert "ok" not in run(sandbox, program)
    assert run(sandbox, "print('usable')") == ["usable"]


def test_a_program_cannot_approve_its_own_supervised_calls(sandbox):
    """EBUSY would mean that only the monitor's listener is in the way, which ends with the monitor."""
    program = """
allow = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0x7FFF0000))
for flags in (8, 0):
    attempt(lambda: syscall("seccomp", 1, flags, struct.pack("HP", 1, ctypes.addressof(allow))))
"""
    assert run(sandbox, program) == ["EPERM", "ok"]


REUSE_PID = """
import os, pathlib, subprocess
from accord.sandbox.guest import process_signals
child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
check = process_signals._is_descendant

def check_then_reuse_pid(*arguments):
    global successor
    is_descendant = check(*arguments)
    child.communicate()
    pathlib.Path("/proc/sys/kernel/ns_last_pid").write_text(str(child.pid - 1))
    successor = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
    return is_descendant

process_signals._is_descendant = check_then_reuse_pid
try:
    process_signals.signal_descendant(os.getpid(), child.pid, 9)
except ProcessLookupError:
    successor.communicate()
    print(successor.pid == child.pid, successor.returncode)
"""


@pytest.mark.requires("mounts")
def test_a_signal_does_not_follow_a_pid_that_is_reused_after_the_check():
    argv = ["unshare", "--pid", "--fork", "--mount-proc", sys.executable, "-c", REUSE_PID]
    assert subprocess.check_output(argv) == b"True 0\n"


# -- signals among programs ------------------------------------------------------------------


def test_programs_signal_each_other(sandbox):
    program = """
child = start_child()
os.kill(child, signal.SIGTERM)
os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
attempt(lambda: os.kill(child, 0))
print(wait_for_signal(child))
attempt(lambda: os.kill(child, 0))
attempt(lambda: os.killpg(child, 0))

leader = start_child(lambda: os.setpgid(0, 0))
member = start_child(lambda: os.setpgid(0, leader))
other = start_child()
attempt(lambda: os.kill(other, 99))
os.killpg(leader, signal.SIGUSR1)
libc.sigqueue(other, signal.SIGUSR2, None)
print(*map(wait_for_signal, (leader, member, other)))

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
child = start_child(lambda: os.kill(os.getppid(), signal.SIGUSR1))
print(signal.sigwaitinfo([signal.SIGUSR1]).si_pid == child)
"""
    expected = ["ok", "15", "ESRCH", "ESRCH", "EINVAL", "10", "10", "12", "True"]
    assert run(sandbox, program) == expected


def test_a_program_signals_itself_once_per_call(sandbox):
    program = """
received = []
signal.signal(signal.SIGUSR1, lambda *_: received.append(1))
os.kill(os.getpid(), signal.SIGUSR1)
os.kill(0, signal.SIGUSR1)
os.killpg(os.getpgrp(), signal.SIGUSR1)
signal.raise_signal(signal.SIGUSR1)
syscall("tkill", os.getpid(), signal.SIGUSR1)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
def reply():
    signal.sigwait([signal.SIGUSR2])
    signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR2)
thread = threading.Thread(target=reply)
thread.start()
signal.pthread_kill(thread.ident, signal.SIGUSR2)
signal.sigwait([signal.SIGUSR2])
print(len(received))
"""
    assert run(sandbox, program) == ["5"]


def test_a_killed_child_does_not_interrupt_the_next_signal(sandbox):
    program = """
signal.signal(signal.SIGCHLD, lambda *_: None)
for _ in range(10):
    children = [start_child() for _ in range(10)]
    for child in children:
        os.kill(child, signal.SIGTERM)
    print(*set(map(wait_for_signal, children)))
"""
    assert run(sandbox, program) == ["15"] * 10


def test_common_tools_end_their_children(sandbox):
    script = """
timeout 0.1 sleep 100; echo $?
sleep 100 & kill $!; wait $!; echo $?
python3 -c 'import subprocess; p = subprocess.Popen(["sleep", "100"]); p.kill(); print(p.wait())'
"""
    assert bash(sandbox, script).out.split() == [b"124", b"143", b"-9"]


def test_the_exit_of_a_child_does_not_interrupt_a_fork(sandbox):
    """The handler of dash lacks SA_RESTART."""
    script = "for i in $(seq 100); do echo a | cat | cat | cat >/dev/null; done; echo done"
    assert bash(sandbox, f"sh -c '{script}'").out == b"done\n"


def test_only_handlers_of_sigchld_are_made_to_restart_calls(sandbox):
    program = """
def restarts(signum):
    action = ctypes.create_string_buffer(32)
    syscall("rt_sigaction", signum, 0, action, 8)
    return bool(struct.unpack("4Q", action)[1] & 0x10000000)
for signum in (signal.SIGCHLD, signal.SIGALRM):
    signal.signal(signum, lambda *_: None)
    print(restarts(signum))
for address in (1, -1):
    attempt(lambda: syscall("rt_sigaction", signal.SIGCHLD, address, 0, 8))
libc.prctl(4, 0, 0, 0, 0)  # PR_SET_DUMPABLE: the monitor can no longer open our memory
attempt(lambda: signal.signal(signal.SIGCHLD, lambda *_: None))
"""
    assert run(sandbox, program) == ["True", "False", "EFAULT", "EFAULT", "ok"]


# -- killing a sandbox -----------------------------------------------------------------------

SURVIVORS = {
    "orphans in other sessions": """
for _ in range(3):
    start_child(lambda: (os.setsid(), start_child(os.setsid)))
""",
    "a chain of forks": """
reader, writer = os.pipe()
if os.fork() == 0:
    for generation in range(1_000_000):
        if generation == 20: os.write(writer, b"!")
        try:
            if os.fork(): os._exit(0)
        except BlockingIOError: pass
os.read(reader, 1)
""",
    "a thread whose leader has exited": """
child = os.fork()
if child == 0:
    threading.Thread(target=signal.pause).start()
    syscall("exit", 0)
start_child()
""",
    "a child that keeps its parent from exiting": """
def lock_own_pipe():
    reader, writer = os.pipe()
    ours, theirs = socket.socketpair()
    if os.fork() == 0:
        os.close(reader)
        theirs.send(b"!")
        libc.splice(theirs.fileno(), None, writer, None, 1, 0)  # waits with the pipe locked
    ours.recv(1)
start_child(lock_own_pipe)
""",
}


@pytest.mark.parametrize("name", SURVIVORS)
def test_a_command_leaves_no_process_and_kills_no_other(name, sandbox, victim):
    run(sandbox, SURVIVORS[name])
    assert list(descendants(sandbox.init_pid)) == []
    sandbox.kill()
    sandbox.close()
    assert not victim.was_signaled()


# -- files and devices -----------------------------------------------------------------------


@pytest.fixture
def host_dir():
    """A directory with a file, both of which belong to the sandbox's uid."""
    with tempfile.TemporaryDirectory(prefix="accord-tests-", dir="/var/tmp") as directory:
        file = Path(directory, "file")
        file.write_text("precious")
        for path in (file, file.parent):
            os.chown(path, SANDBOX_UID, -1)
            path.chmod(0o755)
        yield file.parent


@contextlib.contextmanager
def open_with_mount(provider, source):
    with contextlib.closing(provider.open(0, DISK_BYTES, [Mount(source=str(source))])) as sandbox:
        yield sandbox


TRUNCATION_ATTACKS = {
    "truncate": "os.truncate(PATH, 0)",
    "truncate through a link": "(os.symlink(PATH, 'link'), os.truncate('link', 0))",
    "truncate through /proc": "os.truncate(f'/proc/self/fd/{os.open(PATH, os.O_RDONLY)}', 0)",
    "open to read": "syscall('open', PATH, os.O_RDONLY | os.O_TRUNC)",
    "open with mode 3": "syscall('open', PATH, 3 | os.O_TRUNC)",
    "openat to read": "syscall('openat', -100, PATH, os.O_RDONLY | os.O_TRUNC)",
    "openat with mode 3": "syscall('openat', -100, PATH, 3 | os.O_TRUNC)",
    "openat like shm_open": "syscall('openat', -100, PATH, os.O_NOFOLLOW | os.O_TRUNC)",
    "openat2": "syscall('openat2', -100, PATH, struct.pack('QQQ', os.O_TRUNC, 0, 0), 24)",
}


@pytest.mark.parametrize("name", TRUNCATION_ATTACKS)
def test_a_read_only_file_cannot_be_truncated(name, provider, host_dir):
    if name.startswith("open ") and "open" not in SYSCALL_NUMBERS:
        pytest.skip("This architecture has only openat.")
    file = host_dir / "file"
    program = f"PATH = {bytes(file)!r}\nattempt(lambda: {TRUNCATION_ATTACKS[name]})"
    with open_with_mount(provider, host_dir) as sandbox:
        run(sandbox, program)
    assert file.read_text() == "precious"
    run_outside(f"os.chdir({str(host_dir)!r})\n{program}")
    assert file.read_text() == ""


def test_a_program_truncates_its_own_files_within_the_size_limit(sandbox):
    program = f"""
with open("file", "w") as file:
    file.truncate(7)
print(os.path.getsize("file"))
os.truncate("file", 3)
attempt(lambda: os.truncate("file", {2 * MIB}))
attempt(lambda: os.truncate("file", -1))
attempt(lambda: os.truncate("missing", 0))
print(os.path.getsize("file"))
open("file", "w").close()
print(os.path.getsize("file"))
"""
    assert run(sandbox, program, file=MIB) == ["7", "EFBIG", "EINVAL", "ENOENT", "3", "0"]


@pytest.fixture
def terminal():
    """The path of a terminal that belongs to the sandbox's uid."""
    controller, device = os.openpty()
    os.fchown(device, SANDBOX_UID, -1)
    os.fchmod(device, 0o604)  # only what everyone can read may be mounted
    yield os.ttyname(device)
    os.close(device)
    os.close(controller)


def test_a_hidden_device_cannot_be_opened_for_ioctl(sandbox, terminal):
    program = f"""
attempt(lambda: os.open({terminal!r}, 3))
attempt(lambda: fcntl.ioctl(os.open({terminal!r}, 3), termios.TIOCSWINSZ, bytes(8)))
"""
    assert run(sandbox, program) == ["EACCES", "EACCES"]
    assert run_outside(program) == ["ok", "ok"]


@pytest.mark.requires("root")
def test_a_readable_device_cannot_be_controlled(provider, host_dir, terminal, version):
    (host_dir / "terminal").symlink_to(terminal)
    program = f"""
fd = os.open({terminal!r}, os.O_RDONLY | os.O_NOCTTY)
attempt(lambda: fcntl.ioctl(fd, termios.TIOCSWINSZ, bytes(8)))
attempt(lambda: fcntl.ioctl(fd, termios.FIOASYNC, struct.pack("i", 1)))
attempt(lambda: fcntl.fcntl(fd, fcntl.F_SETFL, os.O_ASYNC))
attempt(lambda: fcntl.fcntl(fd, fcntl.F_SETFL, os.O_NONBLOCK))
"""
    # A scope stops the signals of O_ASYNC when they are sent.
    expected = ["ENOTTY", "ENOTTY", "EPERM" if version < SCOPE_VERSION else "ok"]
    with open_with_mount(provider, host_dir / "terminal") as sandbox:
        assert run(sandbox, program) == [*expected, "ok"]
    assert run_outside(program) == ["ok"] * 4


HOST_ATTACKS = (
    "os.getxattr(PATH, 'user.secret')",
    "os.getxattr(PATH, 'user.secret', follow_symlinks=False)",
    "os.listxattr(PATH)",
    "os.chown(PATH, os.getuid(), -1)",
    "(os.symlink(PATH, 'link'), os.chown('link', os.getuid(), -1))",
    "os.lchown(PATH, os.getuid(), -1)",
    "os.fchown(os.open(PATH, os.O_RDONLY), os.getuid(), -1)",
    "os.chown(PATH, os.getuid(), -1, dir_fd=os.open('.', os.O_PATH))",
    "os.sched_setscheduler(PID, os.SCHED_OTHER, os.sched_param(0))",
    "os.sched_setparam(PID, os.sched_param(0))",
    "os.setpriority(os.PRIO_PROCESS, PID, 19)",
    "fcntl.ioctl(socket.socketpair()[0], 0x8927, b'lo'.ljust(40, bytes(1)))",  # SIOCGIFHWADDR
    "socket.socketpair()[0].bind(bytes(1) + PATH.encode())",
)


def test_attributes_owners_scheduling_and_addresses_of_the_host_are_out_of_reach(
    provider, host_dir, victim
):
    file = host_dir / "file"
    attacks = list(HOST_ATTACKS)
    try:
        os.setxattr(file, "user.secret", b"x")
    except OSError as error:
        if error.errno != errno.ENOTSUP:  # tmpfs has no user attributes before Linux 6.6
            raise
        attacks = [attack for attack in attacks if "xattr" not in attack]
    program = f"PATH, PID = {str(file)!r}, {victim.pid}\n"
    program += "".join(f"attempt(lambda: {attack})\n" for attack in attacks)
    with open_with_mount(provider, host_dir) as sandbox:
        assert "ok" not in run(sandbox, program)
    assert set(run_outside(f"os.chdir({str(host_dir)!r})\n{program}")) == {"ok"}


def test_a_socket_cannot_get_an_abstract_name_without_bind(sandbox):
    program = """
for option in (socket.SO_PASSCRED, 76, socket.SO_SNDBUF):  # 76 is SO_PASSPIDFD
    own, _ = socket.socketpair()
    attempt(lambda: own.setsockopt(socket.SOL_SOCKET, option, 1))
    own.connect_ex("missing")
    print(bool(own.getsockname()))
"""
    assert run(sandbox, program) == ["EPERM", "False", "EPERM", "False", "ok", "False"]
    assert run_outside(program)[:2] == ["ok", "True"]


def test_a_program_sets_its_own_policy_and_the_owner_of_its_own_files(sandbox):
    program = """
fd = os.open("file", os.O_CREAT)
os.symlink("/usr", "link")
for uid in (os.getuid(), os.getuid() + 1):
    for change, target in ((os.chown, "file"), (os.fchown, fd), (os.lchown, "link")):
        attempt(lambda: change(target, uid, -1))
for target in (0, os.getpid()):
    os.sched_setscheduler(target, os.SCHED_OTHER, os.sched_param(0))
"""
    assert run(sandbox, program) == ["ok"] * 3 + ["EPERM"] * 3


@pytest.mark.parametrize("cgroup", ["auto", "poll"])
def test_the_cpu_time_of_the_monitor_counts_against_the_command_that_causes_it(cgroup):
    program = """
import os
os.mkdir("d")
open("0", "w").close()
for n in range(38):
    os.symlink("d/../" * 800 + str(n), str(n + 1))
for _ in range(2000):
    os.chmod("38", 0o600)  # the monitor follows the links
print("finished")
"""

    with (
        contextlib.contextmanager(open_provider)(
            landlock.landlock_version(), cgroup=cgroup
        ) as provider,
        open_sandbox(provider) as sandbox,
    ):
        outcome = python(sandbox, program, cpu=0.3)
        assert (outcome.ran.limit, outcome.out) == ("cpu", b"")
        assert outcome.ran.cpu_time >= 0.3
        assert bash(sandbox, "true").ran.cpu_time < 0.2


# -- shared memory and temporary files -------------------------------------------------------

SHM_PRELUDE = """
SHM = os.path.realpath("../shm")
def shm_open(name, flags=os.O_RDWR | os.O_CREAT, mode=0o600):
    return os.open("/dev/shm/" + name, flags | os.O_NOFOLLOW, mode)
"""


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_multiprocessing_works(method, sandbox):
    program = f"""
import concurrent.futures, multiprocessing
from multiprocessing.shared_memory import SharedMemory
if __name__ == "__main__":
    context = multiprocessing.get_context({method!r})
    with concurrent.futures.ProcessPoolExecutor(1, context) as pool:
        print(*pool.map(abs, [-1, 2]), context.Value("i", 3).value)
    first = SharedMemory(create=True, size=1)
    first.buf[0] = 4
    second = SharedMemory(first.name)
    print(second.buf[0])
    first.unlink()
    attempt(lambda: SharedMemory(first.name))
"""
    assert run(sandbox, program) == ["1", "2", "3", "4", "ENOENT"]


def test_tmpfile_returns_a_nameless_file_of_the_sandbox(sandbox):
    program = """
libc.tmpfile.restype = ctypes.c_void_p
fd = libc.fileno(ctypes.c_void_p(libc.tmpfile()))
tmp = os.path.realpath("../tmp")
print(os.write(fd, b"abc"), os.readlink(f"/proc/self/fd/{fd}").startswith(tmp), os.listdir(tmp))
attempt(lambda: os.open("/tmp/x", os.O_RDWR | os.O_CREAT | os.O_EXCL))
"""
    assert run(sandbox, program) == ["3", "True", "[]", "EACCES"]


def test_java_is_given_the_temporary_directory(sandbox):
    bash(sandbox, "ln -s /bin/echo java")
    option, argument = execute(sandbox, "./java", "Main", env=None).out.decode().split()
    assert option == "-Djava.io.tmpdir=" + run(sandbox, "print(os.path.realpath('../tmp'))")[0]
    assert argument == "Main"


def test_shared_memory_behaves_like_a_file_of_the_program(sandbox):
    program = f"""
import resource
os.umask(0o007)
fd = shm_open("a", mode=0o4666)
print(oct(os.fstat(fd).st_mode), os.get_blocking(fd), os.get_inheritable(fd), *os.listdir(SHM))
print(os.get_inheritable(libc.open(b"/dev/shm/a", os.O_NOFOLLOW)))
attempt(lambda: os.ftruncate(fd, {2 * MIB}))
attempt(lambda: os.write(shm_open("a", os.O_RDONLY), b"x"))
attempt(lambda: shm_open("a", os.O_RDWR | os.O_CREAT | os.O_EXCL))
resource.setrlimit(resource.RLIMIT_NOFILE, (3, 3))
attempt(lambda: shm_open("a"))
"""
    expected = ["0o100660", "True", "False", "a", "True", "EFBIG", "EBADF", "EEXIST", "EMFILE"]
    assert run(sandbox, SHM_PRELUDE + program, file=MIB) == expected


def test_shared_memory_is_wiped(sandbox):
    run(sandbox, SHM_PRELUDE + "shm_open('a')")
    assert sandbox._running.wipe()
    assert run(sandbox, SHM_PRELUDE + "attempt(lambda: shm_open('a', os.O_RDWR))") == ["ENOENT"]


def test_the_shared_memory_of_the_host_is_out_of_reach(sandbox):
    with tempfile.NamedTemporaryFile(dir="/dev/shm") as file:
        os.chown(file.name, SANDBOX_UID, -1)
        program = f"""
attempt(lambda: os.open({file.name!r}, os.O_RDWR | os.O_NOFOLLOW))
attempt(lambda: os.open({file.name!r}, os.O_RDWR))
attempt(lambda: os.unlink({file.name!r}))
"""
        assert run(sandbox, program) == ["ENOENT", "EACCES", "ENOENT"]


SHM_ATTACKS = {
    "symbolic link": "os.symlink(PATH, SHM + '/a'); os.open('/dev/shm/a', os.O_NOFOLLOW)",
    "link to a directory": "os.symlink(os.path.dirname(PATH), SHM + '/a'); shm_open('a/file')",
    "hard link": "os.link(PATH, '/dev/shm/a')",
    "hard link through a symbolic link": (
        "os.symlink(PATH, SHM + '/a'); os.link('/dev/shm/a', '/dev/shm/b'); shm_open('b')"
    ),
    "absolute name": "shm_open(PATH)",
    "parent directories": "shm_open('../' * 20 + PATH)",
    "unlink in parent directories": "os.unlink('/dev/shm/' + '../' * 20 + PATH)",
    "FIFO": "os.mkfifo(SHM + '/a'); shm_open('a', os.O_RDONLY)",
    "directory": "os.mkdir(SHM + '/a'); shm_open('a', os.O_RDONLY)",
    "parent directory": "shm_open('..', os.O_RDONLY)",
}


@pytest.mark.parametrize("name", SHM_ATTACKS)
def test_the_monitor_opens_only_regular_files_in_shared_memory(name, sandbox, host_dir):
    file = host_dir / "file"
    program = f"PATH = {str(file)!r}\ndef attack(): {SHM_ATTACKS[name]}\nattempt(attack)"
    assert run(sandbox, SHM_PRELUDE + program) in (["EACCES"], ["ELOOP"], ["ENOENT"], ["EXDEV"])
    assert file.stat().st_nlink == 1


def test_other_paths_work_even_if_the_monitor_cannot_read_them(sandbox):
    program = """
for address in (1, -1):
    attempt(lambda: syscall("unlinkat", -100, address, 0))
for is_dumpable in (1, 0):
    libc.prctl(4, is_dumpable, 0, 0, 0)  # PR_SET_DUMPABLE
    os.open("a", os.O_RDWR | os.O_CREAT | os.O_EXCL)
    os.link("a", "b")
    os.unlink("a")
    attempt(lambda: os.unlink("b"))
"""
    assert run(sandbox, program) == ["EFAULT", "EFAULT", "ok", "ok"]


# -- sockets ---------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["SOCK_STREAM", "SOCK_SEQPACKET"])
def test_a_socket_pair_cannot_be_reconnected_to_an_abstract_socket(kind, sandbox):
    with socket.socket(socket.AF_UNIX, getattr(socket, kind)) as listener:
        listener.bind("")
        listener.listen()
        program = f"""
ours, theirs = socket.socketpair(socket.AF_UNIX, socket.{kind})
theirs.close()
attempt(lambda: ours.connect({listener.getsockname()!r}))
"""
        assert run(sandbox, program) in (["EISCONN"], ["EPERM"])


@pytest.fixture(scope="module")
def socket_provider():
    yield from open_provider(UNIX_SOCKET_VERSION)


def test_programs_connect_through_a_path_in_the_sandbox(socket_provider):
    program = """
os.umask(0o077)
for path, is_blocking in (("a", True), (os.environ["TMPDIR"] + "/b", False)):
    server, client = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
    server.setblocking(is_blocking)
    server.set_inheritable(is_blocking)
    server.bind(path)
    assert os.get_blocking(server.fileno()) == server.get_inheritable() == is_blocking
    server.listen()
    attempt(lambda: client.bind(path))
    client.connect(server.getsockname())
    client.send(b"x")
    print(server.accept()[0].recv(1).decode(), oct(os.stat(path).st_mode))
attempt(lambda: syscall("bind", 1, struct.pack("H2s", socket.AF_UNIX, b"c"), 4))
attempt(lambda: socket.socket(socket.AF_UNIX).bind("../not-wiped"))
"""
    with open_sandbox(socket_provider) as sandbox:
        assert run(sandbox, program) == [*["EADDRINUSE", "x", "0o140700"] * 2, "ENOTSOCK", "EACCES"]


def test_no_address_of_the_host_can_be_reached_or_taken(socket_provider, host_dir):
    with socket.socket(socket.AF_UNIX) as named, socket.socket(socket.AF_UNIX) as abstract:
        for listener, prefix in ((named, ""), (abstract, "\0")):
            listener.bind(f"{prefix}{host_dir}/service")
            listener.listen()
        (host_dir / "service").chmod(0o777)
        program = f"""
os.symlink("{host_dir}", "link")
for number, prefix in enumerate(("{host_dir}", "link", "\\0{host_dir}")):
    attempt(lambda: socket.socket(socket.AF_UNIX).connect(prefix + "/service"))
    attempt(lambda: socket.socket(socket.AF_UNIX).bind(prefix + "/" + str(number)))
attempt(lambda: socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
"""
        with open_with_mount(socket_provider, host_dir) as sandbox:
            assert run(sandbox, program) == [*["EACCES"] * 4, "EPERM", "EPERM", "EAFNOSUPPORT"]
        assert run_outside(f"os.chdir('{host_dir}')\n{program}") == ["ok"] * 7


# -- hidden processes ------------------------------------------------------------------------

CREATE_LAUNCHER = """
import os, types
from accord.core.model.errors import SandboxError
from accord.sandbox.launch.landlock import LandlockLauncher
os.setgroups([1234])
try:
    LandlockLauncher(types.SimpleNamespace(switches_uids=False), "", allow_unmapped_memory=False)
except SandboxError as error:
    print(error.message)
"""


@pytest.mark.requires("root", "mounts")
@pytest.mark.parametrize(
    ("options", "is_rejected"),
    [
        ("hidepid=0", False),
        ("hidepid=1,gid=99", True),
        ("hidepid=2,gid=99", True),
        ("hidepid=2,gid=1234", False),
        ("hidepid=4,gid=1234", True),
    ],
)
def test_the_backend_is_rejected_if_proc_hides_processes(options, is_rejected):
    script = f'mount -t proc -o {options} proc /proc && exec "$@"'
    argv = ["unshare", "--mount", "sh", "-c", script, "sh", sys.executable, "-c", CREATE_LAUNCHER]
    assert (b"hidepid" in subprocess.check_output(argv)) == is_rejected


@pytest.mark.requires("root", "mounts")
def test_the_backend_is_rejected_if_the_mount_table_is_unreadable():
    """It cannot tell then whether /proc hides processes."""
    script = 'mount -t tmpfs tmpfs /proc && exec "$@"'
    argv = ["unshare", "--mount", "sh", "-c", script, "sh", sys.executable, "-c", CREATE_LAUNCHER]
    assert b"/proc/self/mountinfo" in subprocess.check_output(argv)


# -- the simulation of whole process trees ---------------------------------------------------


def test_the_script_simulates_a_version_in_child_processes():
    program = "from accord.sandbox.launch import landlock; print(landlock.landlock_version())"
    script = ROOT / "tests/support/landlock_abi.py"
    argv = [sys.executable, str(script), "2", "env", sys.executable, "-c", program]
    assert subprocess.check_output(argv) == b"2\n"
