"""Real containers with a real judicator: users, output, checkpoints, and what counts as a loss."""

import contextlib
import errno
import itertools
import math
import os
import shlex
import signal
import threading
from pathlib import Path

import pytest
from msgspec.structs import replace

from accord.apps.workspaces.executor.checkpoints import Checkpoints
from accord.apps.workspaces.executor.git_refresh import TIMEOUT_SECONDS, refresh_git_indexes
from accord.apps.workspaces.executor.instance import Instance, NotStarted
from accord.apps.workspaces.executor.judicators import Judicators
from accord.apps.workspaces.executor.shares import SharedPool, WorkspaceDescriptors
from accord.apps.workspaces.protocol import Control, ListProcesses, Read, Start
from accord.config import SandboxSettings
from accord.core.model.errors import (
    AccordError,
    AlreadyDone,
    Invalid,
    OwnLimitExceeded,
    SandboxError,
    TooLarge,
    Unavailable,
)
from accord.core.model.limits import MIB
from accord.sandbox.accounting.cgroup import CgroupManager
from accord.sandbox.container.container import Container, ContainerSpec
from accord.sandbox.container.id_ranges import find_id_range
from accord.sandbox.container.kill_detector import KillDetector
from accord.sandbox.container.runtime import Runtime
from accord.sandbox.container.self_test import run_self_test
from accord.sandbox.container.zygote import JobFailed
from accord.sandbox.guest.container.faults import MACHINE_ERRNOS
from accord.sandbox.guest.container.root import HOST_BIN_DIR
from accord.sandbox.guest.process_tree import descendants
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock, SystemIds
from tests.support.requirements import require
from tests.support.waiting import poll_until
from tests.support.workspaces import WorkspaceWorld

CLOCK = SystemClock()
DAEMON = "sleep 600 >/dev/null 2>&1 &"
PATH = f"{HOST_BIN_DIR}:/usr/sbin:/usr/bin:/bin"
MAX_COMMANDS = 10
"""How many commands the descriptors of a ``Box`` suffice for."""
DESCRIBE = """
import os, stat, zlib
def visit():
    for name in sorted(os.listdir()):
        s = os.lstat(name)
        if stat.S_ISSOCK(s.st_mode): continue
        xattrs = [(n, os.getxattr(name, n)) for n in sorted(os.listxattr(name, follow_symlinks=False))]
        print(ascii((name, s.st_mode, s.st_uid, s.st_gid, s.st_mtime_ns, s.st_nlink, xattrs)))
        if stat.S_ISREG(s.st_mode): print(zlib.crc32(open(name, 'rb').read()), s.st_blocks < 100)
        if stat.S_ISDIR(s.st_mode): os.chdir(name); visit(); os.chdir('..')
visit()
"""


def python(code):
    return f"/usr/bin/python3 -ISc {shlex.quote(code)}"


@pytest.fixture(scope="module")
def runtime(tmp_path_factory):
    require("uid range", Path("/usr/bin/python3"))
    with contextlib.closing(LinuxSandboxProvider(SandboxSettings(), CLOCK)) as provider:
        provider.isolation()
        directory = tmp_path_factory.mktemp("executor") / "sandboxes"
        created = Runtime(provider.get_container_host(), find_id_range(), directory, CLOCK)
        yield created
        created.close()


class Box:
    """A container that starts from the stored checkpoint of the world's workspace."""

    def __init__(
        self,
        runtime,
        world,
        cleanup,
        user="ann",
        memory_bytes=128 * MIB,
        git_timeout=TIMEOUT_SECONDS,
        **spec,
    ):
        workspace = world.place()
        self.container = Container(
            runtime,
            ContainerSpec(user=user, memory_bytes=memory_bytes, disk_bytes=100 * MIB, **spec),
            CLOCK,
        )
        cleanup.callback(self.container.close)

        for layer in workspace.setup.layers:
            with self.container.create_temp_file() as file:
                file.write(world.judicator.read_blob(layer.digest, 0, layer.size))
                file.seek(0)
                self.container.request("load", [file.fileno()])

        self.judicators = Judicators(
            world.judicator.channel, world.judicator, "e", CLOCK, SystemIds()
        )
        checkpoints = Checkpoints(
            workspace, self.container, self.judicators, CLOCK, threading.Event()
        )
        cleanup.callback(checkpoints.close)

        self.executor_stopping = threading.Event()
        self.instance = Instance(
            workspace,
            self.container,
            checkpoints,
            CLOCK,
            variables={"PATH": PATH},
            descriptors=WorkspaceDescriptors(
                SharedPool("file descriptors", 28, 1.0), workspace.user
            ),
            fail=lambda error: pytest.fail(error.message),
            executor_stopping=self.executor_stopping,
            refresh_git=lambda: refresh_git_indexes(self.container, PATH, CLOCK, git_timeout),
        )
        self._ids = (f"{workspace.generation}-{number}" for number in itertools.count())

    def start(self, command, user="root"):
        start = Start(argv=("bash", "-ec", command), cwd="/tmp", user=user, text=command)
        return self.instance.perform(next(self._ids), start).id

    def has_git_timed_out(self):
        started = self.instance.perform(
            next(self._ids), Start(argv=("true",), cwd="/", user="root")
        )
        self.wait(started.id)
        return started.has_git_timed_out

    def start_idle(self, *argv):
        start = Start(argv=argv, cwd="/tmp", user="root", has_stdin=True, is_idle=True)
        return self.instance.perform(next(self._ids), start).id

    def wait(self, process):
        text = b""
        while True:
            output = self.instance.perform("", Read(process=process, offset=len(text)))
            text += b"".join(data for _, data in output.chunks)
            if output.end:
                return text.decode(), output.end

    def run(self, command, user="root"):
        text, end = self.wait(self.start(command, user))
        assert end.exit_code == 0, text
        return text


@pytest.fixture
def world(tmp_path):
    created = WorkspaceWorld(tmp_path)
    created.add_host()
    return created


@pytest.fixture
def create(runtime, world):
    with contextlib.ExitStack() as cleanup:
        yield lambda **options: Box(runtime, world, cleanup, **options)


@pytest.fixture
def box(create):
    return create()


# -- a real container ------------------------------------------------------------------------


def test_the_attacks_on_tasks_fail_here_too(runtime):
    assert run_self_test(runtime, CLOCK)["read a host file"] == "blocked"


@pytest.mark.parametrize(
    "attack",
    [
        "echo 1000 > /proc/1/oom_score_adj",
        "ls /proc/1/fd/",
        "cat /proc/1/exe",
        python("import ctypes; assert ctypes.CDLL(None).ptrace(0x4206, 1, 0, 0) == 0"),
        python(
            "import fcntl, struct; "
            "fcntl.ioctl(open('f', 'w'), 0x40305828, struct.pack('6q', 0, 0, 9, 0, 0, 0))"
        ),
        "mknod disk b 8 0",
        "mount -t tmpfs none /tmp",
        "touch /usr/file",
        "chmod 666 /dev/full",
        "mkdir /sys/fs/cgroup/own",
        "echo 1 > /proc/sys/net/ipv4/ip_forward",
        python("import os; os.setuid(65536)"),
        python("import socket; socket.socket(socket.AF_INET, socket.SOCK_RAW, 1)"),
        python("import os; os.chroot('/root'); os.chdir('../' * 9); os.stat('etc/shadow')"),
    ],
)
def test_root_has_no_power_outside(box, attack):
    assert box.wait(box.start(attack))[1].exit_code not in (0, 127)


def test_overcommitted_containers_are_lost_at_their_common_limit(runtime, world, tmp_path):
    capped = Runtime(runtime.host, runtime.ids, tmp_path / "capped", CLOCK)
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(capped.close)
        if not isinstance(runtime.accounting, CgroupManager):
            with pytest.raises(SandboxError, match="no cgroups"):
                capped.cap_memory(150 * MIB)
            return
        capped.cap_memory(150 * MIB)
        boxes = [Box(capped, world, cleanup, user) for user in ("ann", "bob")]
        for box, size in zip(boxes, (100, 60), strict=True):
            hold = python(
                f"import os; data = b'x' * ({size} << 20); print(flush=True); os.read(os.pipe()[0], 1)"
            )
            box.run(f"{hold} >ready 2>&1 & until [ -s ready ]; do :; done")
        with pytest.raises(SandboxError, match="ran out of memory"):
            boxes[0].instance.record_memory_kills()
        boxes[1].instance.record_memory_kills()


def test_the_hosts_disks_are_hidden(box):
    assert box.run("ls /sys /sys/devices/virtual; cat /proc/diskstats; ls /proc/fs").split() == [
        *("/sys:", "class", "devices", *(["fs"] if box.container.has_cgroup else []), "kernel"),
        *("/sys/devices/virtual:", "net"),
    ]


def test_disk_space_can_be_reserved_only_in_a_volume(box):
    end = box.wait(box.start("fallocate -l 1M large"))[1]
    assert (end.exit_code == 0) == box.container.has_volume


def test_users_are_real(box):
    box.run("echo agent:x:1000:1000::/: >> /etc/passwd; echo staff:x:50:agent >> /etc/group")
    box.run("echo answer > key; chmod 600 key")
    assert box.run("id -u; id -G > /dev/stdout", "agent") == "1000\n1000 50\n"
    assert "denied" in box.run("! cat key", "agent")
    assert "denied" in box.run("! sudo cat key", "agent")
    assert box.run("sudo cat key > /dev/stderr", "user") == "answer\n"
    with pytest.raises(Invalid, match="no user 'absent'"):
        box.run("true", "absent")


def test_file_operations_do_not_raise_the_privileges_of_a_templates_user(box):
    box.run("echo answer > /root/key; ln -s /root/key out")
    workspace = box.instance.workspace
    box.instance.workspace = replace(workspace, setup=replace(workspace.setup, user="1000"))
    box.instance.perform("read", Start(argv=("read", '["/tmp/out"]'), cwd="/", is_helper=True))
    assert "denied" in box.wait("read")[0]


STEAL_DESCRIPTORS = """
import ctypes, os
libc = ctypes.CDLL(None)
open('ready', 'w')
while not os.path.exists('done'):
    pid = int(open('/proc/loadavg').read().split()[-1])
    if pid > os.getpid() and libc.ptrace(0x4206, pid, 0, 0) == 0:  # PTRACE_SEIZE
        raise SystemExit(f'traced {pid}')
    if pid > os.getpid() and os.access(f'/proc/{pid}/fd/1', os.F_OK):
        raise SystemExit(f'found the output of {pid}')
"""


@pytest.mark.requires("two CPUs")
def test_no_process_can_reach_a_helper_even_for_a_moment(box):
    files = Path(f"/proc/{box.container.pid}/root", "tmp")
    attacker = box.start(f"exec {python(STEAL_DESCRIPTORS)}")
    poll_until((files / "ready").exists)

    for number in range(100):
        start = Start(argv=("stat", '["/tmp"]'), cwd="/", user="root", is_helper=True)
        box.wait(box.instance.perform(f"stat-{number}", start).id)
    box.instance.perform("end", replace(start, argv=("write", '["/tmp/done"]')))

    assert box.wait(attacker)[0] == ""


def test_a_link_cannot_make_a_helper_write_to_its_own_output(box):
    box.run("ln -s /proc/self/fd/1 link")
    start = Start(argv=("write", '["/tmp/link"]'), cwd="/", is_helper=True)
    box.instance.perform("write", start)
    assert box.wait("write")[1].exit_code == errno.ENXIO


def test_no_container_runs_where_helpers_would_become_dumpable(runtime, tmp_path, monkeypatch):
    (setting := tmp_path / "suid_dumpable").write_text("1\n")
    monkeypatch.setattr("accord.sandbox.container.self_test._SUID_DUMPABLE_PATH", setting)
    with pytest.raises(SandboxError, match=r"fs\.suid_dumpable=0"):
        run_self_test(runtime, CLOCK)


def test_what_works_in_docker_works(box):
    code = """
import os, socket, threading
socket.create_server(('127.0.0.1', 80)); os.memfd_create('m'); os.chroot('/'); os.nice(1)
os.mkdir('d'); assert next(os.scandir()).inode() == os.stat('d').st_ino
assert os.stat('/').st_dev == os.stat('/etc/hosts').st_dev
open('/sys/devices/system/cpu/online'); socket.gethostbyname(socket.gethostname())
for _ in range(600): threading.Thread(target=threading.Event().wait, daemon=True).start()
"""
    box.run(python(code))
    assert box.run("grep CapEff /proc/self/status").split()[1] == "00000000a80c25fb"


def test_output_that_follows_the_exit_is_complete(box):
    late_tee = "exec > >(while [ -e /proc/$$ ]; do :; done; cat; seq 200000); echo result"
    assert box.run(late_tee).split() == ["result", *map(str, range(1, 200_001))]


# -- checkpoints -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "steps",
    [
        ["mkdir d; touch d/f; ln -s f l; chown -hR 5:7 d l; chmod 6751 d d/f", "chown 9 d"],
        ["mkdir d; echo x > d/f; ln d/f twin", "mv d moved", "echo y >> twin"],
        ["mkdir a b; echo 1 > a/f; echo 2 > b/f", "mv a c; mv b a; mv c b", "rm -r a; touch a"],
        ["ln -s nowhere l; mkfifo p; ln -P l l2; ln p p2; touch .wh.l"],
        ["truncate -s 4M a b; echo x | dd of=b bs=1M seek=2 conv=notrunc status=none"],
        ["touch s", python("import os; os.remove('s'); os.mknod('s', 0o140600)")],
        [
            python(
                "import os; os.mkdir('d'); "
                "[os.setxattr('d', b'user.' + n, n) for n in (b'=', b'%3D', b'\\xff')]"
            ),
            python("import os; os.removexattr('d', 'user.=')"),
        ],
        [
            python(
                "import os; open('f', 'w'); "
                "os.setxattr('f', 'security.capability', b'\\1\\0\\0\\2\\1' + bytes(15))"
            )
        ],
        [
            python(
                "import os\nfor _ in range(20): os.mkdir('d' * 255); os.chdir('d' * 255)\n"
                "os.mknod('f'); os.link('f', 'g')"
            ),
            "rm -r d*",
        ],
    ],
    ids=["owners", "links", "swaps", "special", "holes", "socket", "xattrs", "capability", "deep"],
)
def test_a_checkpoint_reproduces_the_files(box, create, world, steps):
    for step in steps:
        expected = box.run(f"{step}; {python(DESCRIBE)}")
        box.instance.save()
        world.update(generation=world.read().generation, is_release=True)
        box = create()
        assert box.run(python(DESCRIBE)) == expected


COMMIT = "git -c user.name=A -c user.email=a@example.org commit -q"
REPOSITORY = (
    f"git init -q r; cd r; echo 1 | tee a > b; touch -t 200101010101 a b; git add .; {COMMIT} -m 1"
)
LIST_FILES = "find /tmp -mindepth 1 -printf '%p %m %U %G %T@\\n' | sort"


def move(box, create, world, **options):
    box.instance.save()
    world.update(generation=world.read().generation, is_release=True)
    return create(**options)


@pytest.mark.requires("git")
@pytest.mark.parametrize(
    ("script", "work_tree", "user"),
    [
        ("echo 2 > b; chmod 600 .git/index", "r", "root"),
        ("rm b", "r", "1000:7"),
        ("git worktree add -q ../w", "w", "root"),
        ("git init -q --separate-git-dir ../elsewhere", "r", "root"),
        ("git update-index --split-index; git config core.splitIndex true", "r", "root"),
        (
            f"git init -q ../o; cd ../o; git -c protocol.file.allow=always submodule -q add ../r s; "
            f"{COMMIT} -m 1",
            "o/s",
            "root",
        ),
    ],
    ids=["modified", "owner", "worktree", "separate", "split", "submodule"],
)
def test_git_does_not_notice_a_move(box, create, world, script, work_tree, user):
    box.run(f"{REPOSITORY}; {script}", user)
    files = box.run(LIST_FILES)

    moved = move(box, create, world)

    # Unlike most commands, this one trusts the index. Git ignores a change time within the same second.
    inodes = moved.run(
        f"cd {work_tree}; stat -c %i a; git ls-files --debug a | sed -n 's/.*ino: //p'", user
    )
    assert len(set(inodes.split())) == 1
    assert moved.run(f"cd {work_tree}; git diff-files --name-only a", user) == ""
    shared_index = "sharedindex"  # git touches it, so that it does not expire
    assert [line for line in moved.run(LIST_FILES).splitlines() if shared_index not in line] == [
        line for line in files.splitlines() if shared_index not in line
    ]


@pytest.mark.requires("git")
@pytest.mark.parametrize(
    "script",
    [
        "cp ../spy .git/hooks/post-index-change",
        "git config core.fsmonitor /tmp/spy",
        "echo '* filter=a.b' > .gitattributes; git config filter.a.b.clean /tmp/spy",
        "echo '* filter=x' > .gitattributes; git config --global filter.x.process /tmp/spy",
        "echo '* filter=a=b' > .gitattributes; git config filter.a=b.clean /tmp/spy",
        "echo broken > .git/index",
        "touch .git/index.lock",
        f"install -o 1000 ../spy {HOST_BIN_DIR}/git",
    ],
    ids=["hook", "monitor", "filter", "global", "odd name", "broken", "locked", "another's git"],
)
def test_a_refresh_runs_nothing_else_and_skips_what_it_cannot_open(box, create, world, script):
    box.run(f"printf '#!/bin/sh\\ntouch /tmp/ran' > spy; chmod +x spy; {REPOSITORY}; {script}")
    files = box.run(LIST_FILES)

    moved = move(box, create, world)

    assert not moved.has_git_timed_out()
    assert moved.run(LIST_FILES) == files


@pytest.mark.requires("git")
def test_a_git_that_hangs_is_ended_and_leaves_no_lock(box, create, world):
    git = f"{HOST_BIN_DIR}/git"
    box.run(
        f"{REPOSITORY}; printf '#!/bin/sh\\ntouch .git/index.lock; sleep 600' > {git}; chmod +x {git}"
    )

    moved = move(box, create, world, git_timeout=0.5)

    assert moved.has_git_timed_out()
    assert moved.run("ls r/.git | grep index") == "index\n"
    poll_until(lambda: moved.instance.observe().has_only_files)


@pytest.mark.requires("git")
def test_a_download_runs_nothing_of_the_workspace(box, create, world):
    git = f"{HOST_BIN_DIR}/git"
    box.run(f"{REPOSITORY}; printf '#!/bin/sh\\ntouch /tmp/ran' > {git}; chmod +x {git}")
    moved = move(box, create, world)

    download = Start(argv=("ls",), cwd="/tmp", user="root", is_read_only=True)

    assert moved.wait(moved.instance.perform("download", download).id)[0] == "r\n"
    assert moved.run("ls") == "r\nran\n"


@pytest.mark.requires("git")
def test_a_git_that_runs_out_of_memory_is_blamed_on_no_command(box, create, world):
    git = f"{HOST_BIN_DIR}/git"
    box.run(f"{REPOSITORY}; printf '#!/bin/sh\\nexec tail /dev/zero' > {git}; chmod +x {git}")

    moved = move(box, create, world)

    assert not moved.wait(moved.start("true"))[1].out_of_memory


def test_the_files_that_accord_adds_stay_deleted(box, create, world):
    paths = f"/etc/hosts /etc/sudoers.d /home {HOST_BIN_DIR}/sudo"
    box.run(f"sudo rm -r {paths}", "user")
    box.instance.save()
    world.update(is_release=True)
    assert create().run(f"! ls -d {paths} 2>/dev/null", "user") == ""


def test_without_a_freezer_a_file_that_changes_meanwhile_fails_the_checkpoint(box):
    box.run("head -c 1M /dev/zero > database")
    read_fd, write_fd = os.pipe()

    def change_file_half_way():
        with os.fdopen(read_fd, "rb") as pipe:
            pipe.read(1)
            box.run("echo changed 1<> database")
            pipe.read()

    reader = threading.Thread(target=change_file_half_way)
    reader.start()
    with (
        box.container.create_temp_file() as old_index,
        box.container.create_temp_file() as new_index,
        os.fdopen(write_fd, "wb") as layer,
        pytest.raises(Invalid, match="changed files meanwhile"),
    ):
        box.container.save(old_index, new_index, layer, verifies=True)
    reader.join()


def test_a_command_stores_nothing_and_a_checkpoint_only_the_changes(box, world):
    box.run("head -c 900K /dev/zero > large")
    assert (world.read().setup.layers, world.read().is_checkpoint_current) == ((), False)
    for number in range(17):
        box.instance.save()
        assert world.read().is_checkpoint_current
        assert len(world.read().setup.layers) == number % 16 + 1
        assert sum(layer.size for layer in world.read().setup.layers) < MIB
        box.run(f"echo {number} > small")
        assert not world.read().is_checkpoint_current


@pytest.mark.parametrize(
    "command", [DAEMON, "touch /dev/shm/state", "touch /dev/own", "ipcmk -M 4096"]
)
def test_a_checkpoint_is_not_current_beside_what_it_cannot_hold(box, world, command):
    box.run(command)
    box.instance.save()
    assert not world.read().is_checkpoint_current
    assert not box.instance.stop(only_if_saved=True)


def test_a_stopping_executor_waits_for_a_command_and_admits_only_those_beside_it(box):
    assert not box.instance.is_in_use(math.inf)
    box.run("mkfifo go")
    waiting = box.start("read < go")
    box.executor_stopping.set()
    assert box.instance.is_in_use(0)
    box.run("echo > go")
    poll_until(lambda: box.instance.observe().has_only_files)
    with pytest.raises(NotStarted):
        box.start("true")
    assert box.instance.is_in_use(0)  # its result is unread
    box.wait(waiting)
    assert not box.instance.is_in_use(math.inf)


@pytest.mark.parametrize("command", [DAEMON, "touch /dev/shm/a"])
def test_what_no_checkpoint_holds_delays_a_stop_only_after_a_recent_call(box, command):
    box.run(command)
    assert box.instance.is_in_use(600)
    assert not box.instance.is_in_use(0)


def test_a_command_during_the_upload_keeps_the_checkpoint_stale(box, world):
    upload = box.judicators.upload
    box.judicators.upload = lambda *arguments: box.run("touch late") or upload(*arguments)
    box.run("touch early")
    box.instance.save()
    assert not world.read().is_checkpoint_current
    assert not box.instance.stop(only_if_saved=True)


def test_a_download_during_the_upload_does_not_keep_the_next_checkpoint_stale(box, world):
    upload = box.judicators.upload
    download = Start(argv=("cat", "pipe"), cwd="/tmp", user="root", is_read_only=True)

    def upload_beside_a_download(*arguments):
        box.judicators.upload = upload
        box.instance.perform("download", download)
        return upload(*arguments)

    box.judicators.upload = upload_beside_a_download
    box.run("mkfifo pipe")
    box.instance.save_early()
    assert not world.read().is_checkpoint_current

    end_download = Start(argv=("sh", "-c", ": > pipe"), cwd="/tmp", user="root", is_read_only=True)
    box.wait(box.instance.perform("end", end_download).id)
    box.wait("download")
    poll_until(lambda: box.instance.observe().has_only_files)
    box.instance.save()
    assert world.read().is_checkpoint_current


@pytest.mark.parametrize(
    "argv",
    [
        ("sleep", "600"),
        ("tail", "-f", "/dev/null"),
        ("bash",),
        ("sh", "-c", "while :; do sleep 2147483647; done"),
        ("sh", "-c", "trap 'exit 0' TERM; while :; do sleep 3600 & wait $!; done"),
    ],
    ids=["sleep", "tail", "shell", "loop", "loop with a trap"],
)
def test_an_idle_command_keeps_no_container_from_moving(box, world, argv):
    box.start_idle(*argv)
    box.run("touch file")
    poll_until(lambda: box.instance.observe().has_only_files)

    box.instance.save_early()

    assert world.read().is_checkpoint_current
    assert not box.instance.is_in_use(math.inf)
    assert box.instance.stop(only_if_saved=True)


@pytest.mark.parametrize(
    "profile",
    ["while :; do :; done", "sleep 600; :", f"({DAEMON}); read", "exec cat"],
    ids=["builtins", "child", "orphan", "other program"],
)
def test_a_shell_that_does_more_than_wait_is_not_idle(box, world, profile):
    box.run("mkfifo ready")
    box.start_idle("bash", "-c", f"echo > ready; {profile}")
    box.run("read < ready")

    box.instance.save_early()

    assert not world.read().is_checkpoint_current


def test_an_idle_command_that_cannot_be_suspended_does_not_count_as_paused(box, monkeypatch):
    monkeypatch.setattr(Container, "can_freeze", False)
    monkeypatch.setattr(Container, "freeze", contextlib.nullcontext)
    box.start_idle("bash", "-c", "read -t 600; cat /dev/zero > large")
    poll_until(lambda: box.instance.observe().has_only_files)

    assert not box.instance.pause()


def test_input_gives_an_idle_shell_state(box, world):
    shell = box.start_idle("bash")
    poll_until(lambda: box.instance.observe().has_only_files)
    box.instance.save_early()

    box.instance.perform("", Control(process=shell, data=b"state=1\n"))
    box.instance.save_early()

    assert not world.read().is_checkpoint_current


def test_an_early_checkpoint_that_a_command_overlaps_is_discarded(box, world):
    save = box.container.save

    def save_beside_a_command(*arguments, **options):
        box.run("touch late")
        assert not box.container.is_frozen
        return save(*arguments, **options)

    box.container.save = save_beside_a_command
    box.run("touch early")
    box.instance.save_early()

    assert (world.read().setup.layers, world.read().is_checkpoint_current) == ((), False)


def test_an_early_checkpoint_takes_no_permit_that_a_restore_needs(box, world):
    box.run("touch file")

    with box.container.group.save_permits, box.container.group.save_permits:
        box.instance.save_early()

    assert world.read().is_checkpoint_current


def test_large_changes_wait_for_a_later_checkpoint(box, world):
    box.run("head -c 65M /dev/zero > large")

    with pytest.raises(JobFailed):
        box.instance.save_early()
    assert not world.read().is_checkpoint_current

    box.run("rm large")
    box.instance.save_early()
    assert world.read().is_checkpoint_current


def test_a_new_container_does_not_run_a_command_of_its_checkpoint_again(box, create, world):
    start = Start(argv=("bash", "-c", "echo once >> log"), cwd="/tmp", user="root")
    box.wait(box.instance.perform("key", start).id)
    box.instance.save_early()
    world.update(generation=world.read().generation, is_release=True)

    moved = create()
    with pytest.raises(AlreadyDone):
        moved.instance.perform("key", start)
    assert moved.run("cat log") == "once\n"


def test_a_checkpoint_says_how_many_commands_it_holds_unless_it_is_incomplete(box, create, world):
    box.run("true")
    box.run("touch file")
    box.instance.save_early()
    assert world.read().checkpoint_start_count == 2

    world.update(generation=world.read().generation, is_release=True)
    moved = create()
    start = Start(argv=("sleep", "600"), cwd="/tmp", user="root")
    assert moved.instance.perform("key", start).start_number == 3

    moved.instance.save()
    assert world.read().checkpoint_start_count is None


def test_a_result_says_whether_a_process_is_left(box):
    box.start_idle("sleep", "600")
    poll_until(lambda: box.instance.observe().has_only_files)

    ends = [box.wait(box.start(command))[1] for command in ("true", DAEMON)]

    assert [end.has_other_processes for end in ends] == [False, True]


def test_a_checkpoint_whose_response_is_lost_becomes_stale_again(box, world):
    box.run("touch early")
    store = box.judicators.store

    def lose_response(*arguments):
        box.judicators.store = store
        store(*arguments)
        raise Unavailable

    box.judicators.store = lose_response
    with pytest.raises(Unavailable):
        box.instance.save()
    box.run("touch late")
    assert not world.read().is_checkpoint_current


def test_a_sandbox_that_has_been_replaced_starts_nothing(box, world):
    world.add_host(session="next")
    with pytest.raises(SandboxError):
        box.start("sleep 600")
    assert not box.container.count_process_trees()


def test_a_checkpoint_that_fails_leaves_the_container_intact(box, world):
    box.run(python("import os\nfor _ in range(65): os.mkdir('d' * 255); os.chdir('d' * 255)"))
    with pytest.raises(Invalid, match="16,384 characters"):
        box.instance.save()
    box.run("rm -r d*")
    box.instance.save()
    assert world.read().is_checkpoint_current


@pytest.mark.parametrize(
    ("command", "options", "is_lost"),
    [
        ("true", {}, False),
        (DAEMON, {}, True),
        (DAEMON, {"is_requested": True}, False),
        ("true", {"is_damaged": True}, True),
    ],
)
def test_ending_processes_is_a_loss_unless_it_was_requested(
    box, create, world, command, options, is_lost
):
    box.run(f"echo kept > file; {command}")
    box.instance.stop(**options)
    with pytest.raises(NotStarted):
        box.start("true")
    box.instance.save()
    world.update(is_release=True)
    assert world.read().is_lost == is_lost
    world.restore()
    assert create().run("cat file") == "kept\n"


def test_processes_that_died_with_their_container_have_not_simply_ended(box, world):
    process = box.start("sleep 600")
    box.container.kill()
    with pytest.raises(SandboxError):
        box.wait(process)
    box.instance.save()
    assert not world.read().is_checkpoint_current


# -- limits ----------------------------------------------------------------------------------


@pytest.mark.parametrize("may_use_volume", [True, False])
def test_killing_measuring_and_saving_need_no_help_from_inside(
    runtime, create, monkeypatch, may_use_volume
):
    monkeypatch.setattr(runtime, "has_volumes", runtime.has_volumes and may_use_volume)
    box = create()
    box.run(f"exec 3> deleted; head -c 2M /dev/zero >&3; rm deleted; {DAEMON}")
    pids = [*descendants(box.container.pid)]
    os.kill(box.container.pid, signal.SIGSTOP)
    assert box.container.measure_disk().used_bytes >= 2 * MIB
    box.instance.save()
    box.instance.pause()
    box.instance.stop()
    assert pids
    assert not any(Path(f"/proc/{pid}").exists() for pid in pids)


HIDE_IN_MAPPING = "libc.mmap(0, 1, 1, 1, fd, 0); os.close(fd)"
HIDE_IN_SOCKET = "pair = socket.socketpair(); socket.send_fds(pair[0], [b'x'], [fd]); os.close(fd)"


def hold_deleted_file(box, hiding):
    """Start a process that deletes an open file of 2 MiB, and then runs the code ``hiding``."""
    code = f"""
import ctypes, mmap, os, signal, socket, threading
libc = ctypes.CDLL(None); end = int
fd = os.open('/memfd:x', os.O_CREAT | os.O_RDWR); os.write(fd, bytes(2 << 20)); os.remove('/memfd:x')
{hiding}
threading.Thread(target=signal.pause).start(); os.mkdir('ready'); end(0)
"""
    box.start(python(code))
    box.run("until [ -e ready ]; do :; done")


@pytest.mark.requires("loop devices", "mkfs.ext4")
@pytest.mark.parametrize("hiding", [HIDE_IN_MAPPING, HIDE_IN_SOCKET], ids=["mapping", "socket"])
def test_no_file_can_be_hidden_in_a_volume(box, hiding):
    hold_deleted_file(box, hiding)
    assert 2 * MIB <= box.container.measure_disk().used_bytes < 3 * MIB


@pytest.mark.requires("loop devices", "mkfs.ext4")
def test_a_write_that_the_disk_has_lost_fails_commands_and_checkpoints(box):
    box.run("touch file")
    (box.container._volume._counters_dir / "trigger_fs_error").write_text("a test")
    with pytest.raises(AccordError, match="disk was full"):
        box.instance.save()
    reasons: list[SandboxError] = []
    box.instance._fail = reasons.append
    with pytest.raises(SandboxError):
        box.run("true")
    assert [*map(str, reasons)] == ["Its executor's disk was full or has failed."]


@pytest.mark.parametrize(
    ("hiding", "is_incomplete"),
    [
        ("shared = mmap.mmap(-1, 9)", False),
        ("end = libc.pthread_exit", False),
        (HIDE_IN_MAPPING, True),
        (HIDE_IN_SOCKET, True),
    ],
)
def test_a_deleted_file_is_counted_or_makes_the_measurement_incomplete(box, hiding, is_incomplete):
    hold_deleted_file(box, hiding)
    measurement = box.container.measure_deleted_files()
    assert measurement.is_incomplete == is_incomplete
    assert is_incomplete or measurement.used_bytes >= 2 * MIB


@pytest.mark.requires("root")
def test_a_kill_for_memory_is_blamed_on_the_limit_that_caused_it(box, create):
    hog = python("b'x' * (200 << 20)")
    assert box.wait(box.start(hog))[1].out_of_memory
    other = create(user="squeezed")
    other.run("head -c 150M /dev/zero > fills-the-page-cache; rm fills-the-page-cache")
    other.container.group.cgroup.set_limits(memory_bytes=64 * MIB, processes=100)
    reasons: list[SandboxError] = []
    other.instance._fail = reasons.append
    with pytest.raises(SandboxError):
        other.run(hog)
    assert [*map(str, reasons)] == ["Its executor ran out of memory."]


def exceed_memory_between_commands(box):
    hog = python("open('go').read(); b'x' * (200 << 20)")
    box.run(f"mkfifo go; {hog} >/dev/null 2>&1 &")
    os.close(os.open(Path(f"/proc/{box.container.pid}/root", "tmp/go"), os.O_WRONLY))
    poll_until(lambda: not box.container.count_process_trees())


@pytest.mark.requires("root")
def test_the_next_command_reports_a_kill_in_the_background(box):
    exceed_memory_between_commands(box)
    assert box.wait(box.start("true"))[1].out_of_memory
    assert not box.wait(box.start("true"))[1].out_of_memory


@pytest.mark.requires("root")
def test_no_checkpoint_hides_a_kill_at_a_limit_that_nobody_chose(box, world):
    workspace = box.instance.workspace
    setup = replace(workspace.setup, is_lost_at_memory_limit=True)
    box.instance.workspace = replace(workspace, setup=setup)
    exceed_memory_between_commands(box)
    box.instance.save()
    assert not world.read().is_checkpoint_current
    with pytest.raises(OwnLimitExceeded, match="default memory limit"):
        box.start("true")


@pytest.mark.parametrize("parent", ["wait", "exec sleep 600"], ids=["reaped", "a zombie"])
def test_without_cgroups_a_process_that_ends_when_the_machine_kills_is_a_loss(box, parent):
    box.run(f"(sleep 600 & echo $! > pid; {parent}) >/dev/null 2>&1 & until [ -s pid ]; do :; done")
    proc_dir = Path(f"/proc/self/fd/{box.container._observed_fds['/proc']}")
    with_kills = KillDetector(proc_dir, itertools.count().__next__)
    without_kills = KillDetector(proc_dir, lambda: 0)
    for command, is_loss in (("true", False), ("kill -9 $(< pid)", True)):
        box.run(command)
        with_kills.sample(())
        without_kills.sample(())
        assert with_kills.has_detected_kill == is_loss
        assert not without_kills.has_detected_kill


@pytest.mark.requires("root")
def test_timeouts_stand_still_while_the_container_is_frozen(box):
    with box.container.freeze():
        assert box.container.read_running_time() == box.container.read_running_time()


def test_code_contexts_are_limited_and_listed_without_their_variables(box, monkeypatch):
    monkeypatch.setattr("accord.apps.workspaces.executor.instance._MAX_CODE_CONTEXTS", 1)
    start = Start(argv=("sleep", "600"), cwd="/", env={"A": "large"}, is_internal=True)
    box.instance.perform("first", start)
    assert [info.start.env for info in box.instance.perform("", ListProcesses())] == [{}]
    with pytest.raises(TooLarge, match="code contexts"):
        box.instance.perform("second", start)


def test_large_commands_all_run_and_are_listed_whole_while_there_is_room(box):
    argv = ("sh", "-c", "sleep 600", *["x" * 65536] * 24)
    for name in ("first", "second"):
        box.instance.perform(name, Start(argv=argv, cwd="/"))

    listed = box.instance.perform("", ListProcesses(has_commands=True))
    assert [info.start.argv for info in listed] == [argv, ("sh",)]


@pytest.mark.parametrize(
    ("memory_mib", "argument_count"), [(128, 24), (16, 10)], ids=["frame", "memory"]
)
def test_a_command_that_is_too_large_for_the_agent_fails_alone(create, memory_mib, argument_count):
    box = create(memory_bytes=memory_mib * MIB)
    argument = "\N{SNAKE}" + "\1" * 65536  # JSON has six bytes for a control character
    with pytest.raises(Invalid, match="too large"):
        box.instance.perform("large", Start(argv=("true", *[argument] * argument_count), cwd="/"))
    assert box.run("echo alive") == "alive\n"


@pytest.mark.requires("java")
def test_java_finds_the_limits_of_memory_and_cpus(create):
    box = create(cores=[0])
    if not box.container.has_cgroup:
        pytest.skip("The limits are not in a cgroup.")
    output = box.run(
        "java -XX:+UseG1GC -Xlog:gc+init --version; find /sys/fs/cgroup -path '*/cpuset/*' -type d"
    )
    assert "Memory: 136M" in output
    assert " 1 available" in output
    assert "cpuset/" not in output  # the cgroups of others


def test_children_that_keep_their_output_open_take_no_descriptors_of_the_executor(box, monkeypatch):
    monkeypatch.setattr("accord.apps.workspaces.executor.process._OUTPUT_GRACE_SECONDS", 0.0)
    writer = "until [ -e go ]; do sleep 0.1; done; head -c 1M /dev/zero && touch written"

    for _ in range(MAX_COMMANDS + 1):
        box.run(f"({writer}; sleep 600) &")

    box.run("touch go; until [ -e written ]; do sleep 0.1; done")


def test_the_outputs_that_children_keep_open_are_bounded(box, monkeypatch):
    monkeypatch.setattr("accord.apps.workspaces.executor.process._OUTPUT_GRACE_SECONDS", 0.0)

    def leave_children():
        for _ in range(200):
            box.run("sleep 600 &")

    with pytest.raises(Invalid, match="background processes keep the output"):
        leave_children()


def test_all_workspaces_of_a_user_take_turns_to_drop_unread_output(box, create):
    box.instance.perform("", Control(process=box.start("yes"), detaches=True))
    poll_until(create().container.group.pause_lock.locked)


def test_a_read_returns_no_more_than_it_asks_for(box):
    process = box.start("echo whole")
    box.wait(process)

    output = box.instance.perform("", Read(process=process, offset=1, max_bytes=2))

    assert (output.chunks, output.next_offset, output.end) == ((("stdout", b"ho"),), 3, None)


def test_long_paths_cannot_inflate_the_index_of_a_checkpoint(box):
    code = """
import os
for _ in range(50): os.mkdir('d' * 255); os.chdir('d' * 255)
for number in range(500): os.mknod(str(number))
"""
    box.run(python(code))
    with pytest.raises(Invalid, match="on average"):
        box.instance.save()


@pytest.mark.requires("root")
def test_a_checkpoint_uses_the_cpu_share_of_its_user(box):
    box.run("touch file")
    cgroup = box.container.group.jobs_cgroup
    before = cgroup.read_cpu_seconds()
    box.instance.save()
    assert cgroup.read_cpu_seconds() > before


def test_shared_memory_counts_as_memory(box):
    box.run("head -c 40M /dev/zero > /dev/shm/a")
    assert box.container.read_memory_bytes() >= 40 * MIB
    assert "No space" in box.run("! head -c 40M /dev/zero > /dev/shm/b")


@pytest.mark.requires("root")
def test_a_command_that_the_machine_cannot_start_is_not_the_workspaces_fault(create):
    box = create(user="crowded")
    outer = box.container.group.cgroup  # its limit stands for the machine's
    outer.set_limits(memory_bytes=1000 * MIB, processes=1)
    with pytest.raises(Unavailable, match="executor has failed"):
        box.start("true")

    outer.set_limits(memory_bytes=1000 * MIB, processes=100)
    assert box.run("echo ran") == "ran\n"


@pytest.mark.requires("root")
def test_a_command_beyond_the_limit_on_processes_is_the_workspaces_fault(create):
    box = create(processes=1)
    box.start("exec sleep 600")
    with pytest.raises(Invalid, match="at its process limit"):
        box.start("true")


@pytest.mark.requires("loop devices", "mkfs.ext4")
def test_a_command_that_a_full_volume_keeps_from_starting_is_the_workspaces_fault(box):
    box.container.limit_writes()
    box.run("! cat /dev/zero > large; mkdir -p d; while mktemp -dp d; do :; done > /dev/null")
    with pytest.raises(Invalid, match="at its disk limit"):
        box.start("true", "user")  # its home must be created first


def test_a_link_into_sys_cannot_fake_a_fault_of_the_machine(box):
    box.run("ln -sf /sys/class/net/lo/power/autosuspend_delay_ms /etc/group")
    assert box.run("echo ran") == "ran\n"

    start = Start(argv=("read", '["/etc/group"]'), cwd="/", user="root", is_helper=True)
    box.instance.perform("read", start)
    assert box.wait("read")[1].exit_code not in MACHINE_ERRNOS


@pytest.mark.requires("root")
def test_no_command_waits_for_a_snapshot_to_thaw_its_container(box):
    with box.container.freeze(), pytest.raises(NotStarted):
        box.start("true")


def test_a_pause_ends_a_long_read(box):
    read = Read(process=box.start("sleep 3600"), offset=0, wait=3600)
    box.instance.pause()
    assert not box.instance.perform("", read).chunks


def test_the_descriptors_of_all_commands_are_bounded(box):
    for _ in range(MAX_COMMANDS):
        box.start("sleep 600")
    with pytest.raises(Unavailable, match="share of the executor's file descriptors"):
        box.start("true")


@pytest.mark.requires("root")
def test_each_user_has_one_cpu_share_and_uids_of_their_own(create):
    def describe(box):
        lines = Path(f"/proc/{box.container.pid}/cgroup").read_text().split()
        parents = {line.rpartition("/")[0] for line in lines if "-user" in line}
        return parents, Path(f"/proc/{box.container.pid}/uid_map").read_text()

    first, second, other = map(describe, (create(), create(), create(user="bob")))
    assert first == second
    assert first[0] != other[0]
    assert first[1] != other[1]


def test_a_start_can_be_withdrawn_until_the_checkpoint_is_marked_stale(box, world):
    def withdraw():
        assert not world.read().is_checkpoint_current
        raise NotStarted

    with pytest.raises(NotStarted):
        box.instance.perform("late", Start(argv=("touch", "/tmp/ran"), cwd="/"), withdraw)
    box.run("test ! -e /tmp/ran")
