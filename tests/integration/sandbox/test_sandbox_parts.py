"""Sandbox components in isolation: seccomp filter, frames, globs, accounting, and the host's handling of a
malicious init.
"""

from __future__ import annotations

import _socket
import errno
import fcntl
import os
import platform
import signal
import socket
import struct
import subprocess
import tempfile
import threading
import zipfile
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from accord.config import SandboxSettings
from accord.core.model.errors import SandboxError
from accord.core.model.globs import compile_globs
from accord.core.model.limits import MIB, Limits
from accord.ports.sandbox import Command
from accord.sandbox.accounting import disk as disk_usage
from accord.sandbox.accounting.copy_up import CopyUpMonitor
from accord.sandbox.accounting.procfs import CpuAllocator, ProcAccounting
from accord.sandbox.accounting.selection import choose_accounting
from accord.sandbox.guest import frames, safe_paths, unzip
from accord.sandbox.guest.frames import ConnectionBroken, FrameSocket
from accord.sandbox.guest.landlock_versions import UNIX_SOCKET_VERSION
from accord.sandbox.guest.seccomp_supervisor import list_supervised_calls
from accord.sandbox.handle import LinuxSandbox
from accord.sandbox.launch import seccomp
from accord.sandbox.launch import syscalls as policy
from accord.sandbox.launch.bwrap import StartedSandbox
from accord.sandbox.linux import LinuxSandboxProvider
from accord.sandbox.pool import RunningSandbox
from accord.system import syscalls
from accord.system.clock import SystemClock
from accord.system.linux_constants import O_TMPFILE_BIT
from tests.support.archives import make_zip
from tests.support.leaks import open_descriptors

# -- the filter ------------------------------------------------------------------------------

ALLOW, EPERM, EINVAL, ENOSYS, EAFNOSUPPORT, KILL = (
    0x7FFF0000,
    0x50001,
    0x50016,
    0x50026,
    0x50061,
    0x80000000,
)
USER_NOTIFY, SKIP = 0x7FC00000, 0x50000


def run_filter(program, audit, number, *args):
    """Interpret the BPF program and return its action for this syscall."""
    data = struct.pack(
        "<iIQ6Q", number, audit, 0, *(arg % (1 << 64) for arg in (*args, *[0] * (6 - len(args))))
    )
    code = list(struct.iter_unpack("<HBBI", program))
    at = accumulator = 0

    while True:
        operation, yes, no, value = code[at]
        at += 1
        if operation == 0x20:  # BPF_LD | BPF_W | BPF_ABS
            (accumulator,) = struct.unpack_from("<I", data, value)
        elif operation == 0x54:  # BPF_ALU | BPF_AND
            accumulator &= value
        elif operation == 0x06:  # BPF_RET
            return value
        else:
            test = {
                0x15: accumulator == value,  # BPF_JMP | BPF_JEQ
                0x35: accumulator >= value,  # BPF_JMP | BPF_JGE
                0x45: accumulator & value,  # BPF_JMP | BPF_JSET
            }
            at += yes if test[operation] else no


@pytest.fixture(params=["x86_64", "aarch64"])
def machine(request):
    return seccomp.ARCHITECTURES[request.param]


def numbers_of(machine, names):
    numbers = machine.numbers
    return [numbers[name] for name in names if name in numbers]


def test_policies_name_only_calls_that_exist():
    groups = [value for value in vars(policy).values() if isinstance(value, frozenset)]
    known = seccomp.ARCHITECTURES["x86_64"].numbers
    assert set(list_supervised_calls(2)).union(*groups) - set(known) == set()


def test_only_listed_syscalls_pass_the_filter(machine):
    program = seccomp.build_filter(machine)
    expected = dict.fromkeys(numbers_of(machine, policy.ALLOWED_CALLS), ALLOW)
    assert not expected.keys() & set(numbers_of(machine, policy.DENIED_CALLS))
    expected |= dict.fromkeys(numbers_of(machine, policy.DENIED_CALLS), EPERM) | {
        machine.numbers["fadvise64"]: SKIP
    }
    expected[machine.numbers["sched_setaffinity"]] = SKIP
    expected |= dict.fromkeys(
        (machine.numbers["socket"], machine.numbers["socketpair"]), EAFNOSUPPORT
    )
    for number in (*range(1100), 0x3FFF_FFFF):
        assert run_filter(program, machine.audit_arch, number) == expected.get(number, ENOSYS), (
            number
        )


def test_requeue_pi_and_unknown_futex_operations_are_refused(machine):
    program = seccomp.build_filter(machine)
    for operation in range(32):
        expected = ENOSYS if operation in (2, 11, 12) or operation > 13 else ALLOW
        for flags in (0, 128, 256, 384, 1 << 32):  # the kernel ignores the high word
            action = run_filter(
                program, machine.audit_arch, machine.numbers["futex"], 0, operation | flags
            )
            assert action == expected, (operation, flags)
    for futex2_call in (449, 454, 455, 456):
        assert run_filter(program, machine.audit_arch, futex2_call) == ENOSYS


def test_filter_allows_threads_but_no_new_namespaces(machine):
    program, audit = seccomp.build_filter(machine), machine.audit_arch

    # What threads are made with.
    assert run_filter(program, audit, machine.numbers["clone"], 0x3D0F00) == ALLOW
    # Each CLONE_NEW* flag creates a namespace.
    for flag in (0x20000, 0x2000000, 0x4000000, 0x8000000, 0x10000000, 0x20000000, 0x40000000):
        assert run_filter(program, audit, machine.numbers["clone"], flag | 17) == EPERM
    assert run_filter(program, audit, 435) == ENOSYS  # clone3


def test_filter_protects_the_limits_of_others_and_the_scheduling_policy(machine):
    program, audit = seccomp.build_filter(machine), machine.audit_arch

    assert run_filter(program, audit, machine.numbers["prlimit64"], 0) == ALLOW
    assert run_filter(program, audit, machine.numbers["prlimit64"], 1) == EPERM
    assert run_filter(program, audit, machine.numbers["sched_setscheduler"], 0, 0) == ALLOW
    for scheduler in (1, 2, 3, 5, 6):
        assert (
            run_filter(program, audit, machine.numbers["sched_setscheduler"], 0, scheduler) == EPERM
        )


def test_filter_rejects_terminal_injection_leases_and_notifications(machine):
    program, audit = seccomp.build_filter(machine), machine.audit_arch

    assert run_filter(program, audit, machine.numbers["ioctl"], 0, 0x5401) == ALLOW  # TCGETS
    assert run_filter(program, audit, machine.numbers["ioctl"], 0, 0x5412) == EPERM  # TIOCSTI
    for command in (0, 3, 6, 1030, 1031, 1032, 1033):
        assert run_filter(program, audit, machine.numbers["fcntl"], 0, command) == ALLOW
    for command in (fcntl.F_SETLEASE, fcntl.F_NOTIFY):
        assert run_filter(program, audit, machine.numbers["fcntl"], 0, command) == EINVAL


def test_filter_allows_only_ordinary_socket_families(machine):
    program, audit = seccomp.build_filter(machine), machine.audit_arch

    for family in (1, 2, 10):
        assert run_filter(program, audit, machine.numbers["socket"], family) == ALLOW
    for family in (0, 3, 16, 17, 38, 40, 44):
        assert run_filter(program, audit, machine.numbers["socket"], family, 3, 12) == EAFNOSUPPORT
        assert (
            run_filter(program, audit, machine.numbers["socketpair"], family, 3, 12) == EAFNOSUPPORT
        )
    assert (
        run_filter(program, audit, machine.numbers["socket"], 16, 3, 0) == ALLOW
    )  # lists interfaces


def test_page_cache_cannot_be_queried_or_steered(machine):
    ordinary, audit = seccomp.build_filter(machine), machine.audit_arch
    confidential = seccomp.build_filter(machine, confidential=True)
    madvise = machine.numbers["madvise"]

    for advice in range(26):
        expected = SKIP if advice in (3, 20, 21) else ALLOW  # WILLNEED, COLD, PAGEOUT
        assert run_filter(confidential, audit, madvise, 0, 0, advice) == expected
        assert run_filter(ordinary, audit, madvise, 0, 0, advice) == ALLOW

    for name, arguments, error in (
        *((name, (), 0) for name in ("readahead", "mlock", "mlock2", "mlockall")),
        *((name, (), errno.EINVAL) for name in ("sendfile", "splice", "vmsplice")),
        ("mmap", (0, 4096, 1, 0x2001), errno.EPERM),  # MAP_LOCKED
        ("setsockopt", (3, 1, 60), errno.EINVAL),  # SO_ZEROCOPY
    ):
        call = machine.numbers[name]
        assert run_filter(confidential, audit, call, *arguments) == SKIP | error
        assert run_filter(ordinary, audit, call, *arguments) == ALLOW

    refused = run_filter(
        ordinary, audit, machine.numbers["preadv2"], 0, 0, 0, 0, 0, 8
    )  # RWF_NOWAIT
    assert refused == SKIP | errno.EOPNOTSUPP


def test_foreign_architectures_are_killed(machine):
    program = seccomp.build_filter(machine)
    assert run_filter(program, 0x40000003, 1) == KILL  # 32-bit x86
    if machine.has_x32_abi:
        assert run_filter(program, machine.audit_arch, 0x40000000 | 1) == KILL


def test_unaccounted_memory_is_rejected_only_without_a_cgroup(machine):
    for number in numbers_of(machine, policy.UNMAPPED_MEMORY_CALLS):
        assert run_filter(seccomp.build_filter(machine), machine.audit_arch, number) == ALLOW
        strict = seccomp.build_filter(machine, allow_unmapped_memory=False)
        assert run_filter(strict, machine.audit_arch, number) == ENOSYS


def test_without_namespaces_outbound_sockets_are_rejected(machine):
    program = seccomp.build_filter(machine, has_namespaces=False)
    networked = seccomp.build_filter(machine, has_namespaces=False, network=True)

    for family in (1, 2, 10, 16, 40):
        assert (
            run_filter(program, machine.audit_arch, machine.numbers["socket"], family, 1)
            == EAFNOSUPPORT
        )
        expected = ALLOW if family in (2, 10) else EAFNOSUPPORT
        assert (
            run_filter(networked, machine.audit_arch, machine.numbers["socket"], family, 1)
            == expected
        )

    for kind, expected in {1: ALLOW, 5: ALLOW, 2: EAFNOSUPPORT, 3: EAFNOSUPPORT}.items():
        for flags in (0, 0x80000, 0x800):
            action = run_filter(
                program, machine.audit_arch, machine.numbers["socketpair"], 1, kind | flags
            )
            assert action == expected, (kind, flags)
    assert (
        run_filter(program, machine.audit_arch, machine.numbers["socketpair"], 2, 1) == EAFNOSUPPORT
    )


def test_without_namespaces_shared_resources_are_rejected(machine):
    program = seccomp.build_filter(machine, has_namespaces=False)
    for number in numbers_of(machine, policy.HOST_IPC_CALLS):
        assert run_filter(program, machine.audit_arch, number) == ENOSYS
    for number in numbers_of(machine, policy.OLD_FILE_TIME_CALLS):
        assert run_filter(program, machine.audit_arch, number) == EPERM
    for number in numbers_of(machine, [name for name in machine.numbers if "xattr" in name]):
        assert run_filter(program, machine.audit_arch, number) != ALLOW
    assert run_filter(program, machine.audit_arch, 435) == ENOSYS


@pytest.mark.parametrize("version", range(2, 10))
def test_supervisor_is_notified_of_supervised_syscalls_only(version, machine):
    program = seccomp.build_landlock_filter(machine, version)
    notified = {n for n in range(470) if run_filter(program, machine.audit_arch, n) == USER_NOTIFY}
    calls = set(list_supervised_calls(version)) - {
        "rt_sigaction",
        "open",
        "openat",
        "linkat",
        "unlinkat",
    }
    if version < UNIX_SOCKET_VERSION:
        calls.remove("bind")
    assert notified == set(numbers_of(machine, calls))


@pytest.mark.parametrize("version", [2, 4, 6])
def test_supervisor_is_not_notified_of_ordinary_file_calls(version, machine):
    program = seccomp.build_landlock_filter(machine, version)
    cwd = -100

    def notifies(call, *args):
        return run_filter(program, machine.audit_arch, machine.numbers[call], *args) == USER_NOTIFY

    assert notifies("openat", cwd, 1, machine.o_nofollow)
    assert notifies("openat", cwd, 1, os.O_RDWR | os.O_CREAT | os.O_EXCL)
    assert notifies("openat", cwd, 1, os.O_RDWR | O_TMPFILE_BIT | machine.o_directory)
    assert notifies("linkat", cwd, 1, cwd, 1, 0)
    assert notifies("unlinkat", cwd, 1, 0)
    assert not notifies("openat", cwd, 1, os.O_RDONLY)
    assert not notifies("openat", cwd, 1, os.O_RDWR | os.O_CREAT | os.O_TRUNC)
    assert not notifies("openat", cwd, 1, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    assert not notifies("openat", cwd, 1, machine.o_nofollow | machine.o_directory)
    assert not notifies("openat", 3, 1, machine.o_nofollow)
    assert not notifies("unlinkat", 3, 1, 0)
    assert not notifies("unlinkat", cwd, 1, 0x200)  # AT_REMOVEDIR


def test_supervisor_is_notified_only_of_new_actions_for_sigchld(machine):
    program = seccomp.build_landlock_filter(machine, 6)
    sigaction = (program, machine.audit_arch, machine.numbers["rt_sigaction"])
    assert run_filter(*sigaction, signal.SIGCHLD, 1) == USER_NOTIFY
    assert run_filter(*sigaction, signal.SIGCHLD, 1 << 32) == USER_NOTIFY
    assert run_filter(*sigaction, signal.SIGCHLD, 0) == ALLOW
    assert run_filter(*sigaction, signal.SIGALRM, 1) == ALLOW


# -- frames ----------------------------------------------------------------------------------


@pytest.fixture
def ends():
    pair = [FrameSocket(_socket.socket(fileno=end.detach())) for end in socket.socketpair()]
    for end in pair:
        end.socket.settimeout(5.0)
    yield pair
    for end in pair:
        end.socket.close()


@given(st.lists(st.binary(max_size=300), max_size=20))
def test_frames_arrive_as_they_were_sent(fields):
    ours, theirs = (FrameSocket(_socket.socket(fileno=end.detach())) for end in socket.socketpair())
    try:
        ours.send(b"verb", *fields)
        frame = theirs.recv()
        assert (frame.verb, frame.fields) == (b"verb", fields)
    finally:
        ours.socket.close()
        theirs.socket.close()


@given(st.binary(max_size=64))
def test_garbage_raises_only_connection_broken(data):
    ours, theirs = (FrameSocket(_socket.socket(fileno=end.detach())) for end in socket.socketpair())
    try:
        ours.socket.sendall(data)
        ours.socket.close()
        for _ in range(20):
            theirs.recv()
        raise AssertionError
    except ConnectionBroken:
        pass
    finally:
        theirs.socket.close()


def test_a_huge_length_takes_no_memory(ends):
    ends[0].socket.sendall(b"\xff\xff\xff\xff")
    with pytest.raises(ConnectionBroken, match="4294967295"):
        ends[1].recv()


def test_receive_times_out(ends):
    ends[1].socket.settimeout(0.05)
    with pytest.raises(ConnectionBroken, match="timed out"):
        ends[1].recv()


def test_descriptors_are_not_inherited(ends):
    with tempfile.TemporaryFile() as file:
        ends[0].send(b"take", fds=[file.fileno()])
        frame = ends[1].recv()
        assert [os.get_inheritable(fd) for fd in frame.fds] == [False]
        frame.close()


# -- archives and patterns -------------------------------------------------------------------


def test_only_regular_files_are_opened_and_never_through_a_link(tmp_path):
    (tmp_path / "good").write_bytes(b"12")
    (tmp_path / "link").symlink_to(tmp_path / "good")
    (tmp_path / "folder").mkdir()
    (tmp_path / "round").symlink_to(tmp_path / "folder")
    (tmp_path / "folder" / "inner").write_bytes(b"x")
    os.mkfifo(tmp_path / "pipe")
    directory = safe_paths.SafeDirectory(os.open(tmp_path, os.O_RDONLY))
    try:
        fd, size = directory.open_file([b"good"])
        os.close(fd)
        assert size == 2
        for name in (b"link", b"folder", b"pipe", b"missing", b"round/inner"):
            with pytest.raises(safe_paths.BadPath):
                directory.open_file(name.split(b"/"))
    finally:
        os.close(directory.fd)


def test_unsupported_architecture_is_rejected(monkeypatch):
    monkeypatch.setattr(platform, "machine", lambda: "riscv64")
    with pytest.raises(SandboxError, match="riscv64"):
        LinuxSandboxProvider(SandboxSettings(), SystemClock())


def test_what_zipfile_writes_is_read(tmp_path):
    target = tmp_path / "x.zip"
    with zipfile.ZipFile(target, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("a/b", b"1" * 1000)
        archive.mkdir("empty")
    out = tmp_path / "out"
    out.mkdir()
    directory = safe_paths.SafeDirectory(os.open(out, os.O_RDONLY))
    with target.open("rb") as file:
        unzip.unpack(file.fileno(), directory, unzip.UnpackLimits(MIB, 10, 8))
    os.close(directory.fd)
    assert (out / "a" / "b").read_bytes() == b"1" * 1000
    assert (out / "empty").is_dir()


@pytest.fixture
def unpacked(tmp_path):
    """Unpack a zip of the given files as a program; return its files by path."""

    def unpack(files, file=b"", suffixes=()):
        packed = tmp_path / "x.zip"
        packed.write_bytes(make_zip(files))
        out = Path(tempfile.mkdtemp(dir=tmp_path))
        directory = safe_paths.SafeDirectory(os.open(out, os.O_RDONLY))
        program = unzip.ExpectedFiles(file, suffixes)
        try:
            with packed.open("rb") as opened:
                unzip.unpack(opened.fileno(), directory, unzip.UnpackLimits(MIB, 100, 8), program)
        finally:
            os.close(directory.fd)
        return {str(p.relative_to(out)): p for p in out.rglob("*") if p.is_file()}

    return unpack


PROJECT = {"app/main.py": b"1", "app/lib/a.py": b"2", "__MACOSX/app/._main.py": b"3"}


@pytest.mark.parametrize(
    ("files", "expected", "extracted"),
    [
        (PROJECT, (b"main.py", (b".py",)), {"main.py", "lib/a.py"}),
        (PROJECT, (), {"app/main.py", "app/lib/a.py"}),
        (PROJECT, (b"", (b".py",)), {"main.py", "lib/a.py"}),
        (
            {"main.py": b"1", "app/main.py": b"2"},
            (b"main.py", (b".py",)),
            {"main.py", "app/main.py"},
        ),
        ({"app/a.c": b"1", "b.c": b"2"}, (b"", (b".c",)), {"app/a.c", "b.c"}),
        ({"lib\\a.c": b"1", "./b.c": b"2", "./": b""}, (b"", (b".c",)), {"lib/a.c", "b.c"}),
    ],
)
def test_single_top_level_directory_is_stripped(unpacked, files, expected, extracted):
    assert unpacked(files, *expected).keys() == extracted


def test_missing_main_file_error_lists_the_archive(unpacked):
    with pytest.raises(unzip.MissingProgramFile, match=r"^app/other\.py, b\.txt$"):
        unpacked({"app/other.py": b"", "b.txt": b""}, b"main.py", (b".py",))


def test_bom_and_crlf_are_stripped_from_sources_only(unpacked):
    text = b"\xef\xbb\xbfa\r\nb\r\n"
    inputs = {"a.sh": text, "a.csv": text, "b.sh": text + b"\0", "run": b"#!/bin/sh\r\n"}
    files = {name: path.read_bytes() for name, path in unpacked(inputs, b"", (b".sh",)).items()}
    assert files == {**inputs, "a.sh": b"a\nb\n", "run": b"#!/bin/sh\n"}


def test_scripts_and_elf_files_without_mode_become_executable(unpacked):
    files = unpacked({"run": b"#!/bin/sh\n", "elf": b"\x7fELF\1", "text": b"x"})
    assert {
        n for n, path in files.items() if os.access(path, os.X_OK) and path.stat().st_mode & 1
    } == {
        "run",
        "elf",
    }


@pytest.mark.parametrize(
    ("glob", "yes", "no"),
    [
        ("*.txt", ["a.txt", ".txt"], ["a/b.txt", "a.txt2"]),
        ("**", ["a", "a/b/c"], []),
        ("out/**", ["out/a", "out/a/b"], ["a"]),
        ("**/x", ["x", "a/x", "a/b/x"], ["ax"]),
        ("a/**/b", ["a/b", "a/x/y/b"], ["b"]),
        ("?[0-9]", ["a1"], ["a", "1a", "a12"]),
        ("[!a-c]*", ["dx", "d"], ["ax"]),
        ("[]x]", ["]", "x"], ["y"]),
        ("[a", ["[a"], ["a"]),
        ("./a//b", ["a/b"], ["a"]),
        ("*a*b*", ["ab", "xaxbx"], ["ba"]),
        ("", [], ["a"]),
    ],
)
def test_glob_patterns(glob, yes, no):
    matches = compile_globs([glob])
    assert [path for path in yes if not matches(path)] == []
    assert [path for path in no if matches(path)] == []


# -- accounting ------------------------------------------------------------------------------


def test_accounting_explains_its_fallback():
    chosen = choose_accounting("auto", SystemClock())
    assert chosen.level == "bwrap+cgv2" or chosen.fallback_reason
    assert choose_accounting("poll", SystemClock()).level == "bwrap+poll"


# -- a malicious init ------------------------------------------------------------------------


class FakeInit:
    """A sandbox whose init is played by the test."""

    def __init__(self):
        ours, theirs = socket.socketpair()
        self.process = subprocess.Popen(["sleep", "60"])
        self.connection = FrameSocket(_socket.socket(fileno=theirs.detach()))
        self.connection.socket.settimeout(5.0)
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        pidfd = syscalls.pidfd_open(self.process.pid)
        started = StartedSandbox(
            connection=FrameSocket(_socket.socket(fileno=ours.detach())),
            pidfd=pidfd,
            pid=self.process.pid,
            launcher_pidfd=os.dup(pidfd),
            stderr=os.open("/dev/null", os.O_RDONLY),
            root_fds=tuple(os.open("/tmp", os.O_RDONLY) for _ in range(3)),
        )
        self.running = RunningSandbox(started, "0", ProcAccounting("a test"), CopyUpMonitor())
        settings, clock = SandboxSettings(), SystemClock()
        self.sandbox = LinuxSandbox(
            self.running, lambda: False, settings, clock, CpuAllocator(), has_cgroup=False
        )

    def respond_with(self, *frames, fds=()):
        """Send these frames in response to the next request."""

        def lie():
            try:
                self.connection.recv()
                for frame in frames:
                    self.connection.send(*frame, fds=fds)
            except ConnectionBroken:
                pass

        thread = threading.Thread(target=lie)
        thread.start()
        return thread

    def close(self):
        self.process.kill()
        self.process.wait()
        self.sandbox.close()
        self.connection.socket.close()


@pytest.fixture
def liar():
    fake_init = FakeInit()
    yield fake_init
    fake_init.close()


@pytest.mark.parametrize(
    "frames",
    [
        [(b"nonsense",)],
        [(b"file",)],
        [(b"file", b"a", b"many", b"33188")],
        [(b"file", b"a", b"1", b"rw")],
        [(b"file", b"a" * 100_000, b"1", b"33188")],
        [(b"done", b"0", b"0", b"0", b"0", b"0")],
    ],
)
def test_malformed_file_list_is_an_error(frames, liar):
    thread = liar.respond_with(*frames)
    with pytest.raises(SandboxError):
        list(liar.sandbox.collect(["*"], 10, 1000))
    thread.join()


@pytest.mark.parametrize("cancelled", [False, True])
def test_collection_stops_once_the_sandbox_is_killed(cancelled, liar):
    def lie():
        liar.connection.recv()
        liar.connection.send(b"file", b"a", b"3", b"33188")
        if cancelled:
            liar.sandbox.kill()
        liar.connection.send(b"end")

    thread = threading.Thread(target=lie)
    thread.start()
    if cancelled:
        with pytest.raises(SandboxError, match="closed"):
            list(liar.sandbox.collect(["*"], 0, 0))
    else:
        assert [item.path for item in liar.sandbox.collect(["*"], 0, 0)] == ["a"]
    thread.join()


def test_only_regular_files_of_the_reported_size_are_collected(liar):
    reading, writing = os.pipe()
    with tempfile.TemporaryFile() as file:
        file.write(b"12345")
        file.flush()
        for fds in ([reading], [file.fileno()], [file.fileno(), reading], []):

            def lie(fds=fds):
                liar.connection.recv()
                liar.connection.send(b"file", b"a", b"3", b"33188")
                liar.connection.send(b"end")
                liar.connection.recv()
                liar.connection.send(b"ok", b"3", fds=fds)

            thread = threading.Thread(target=lie)
            thread.start()
            before = open_descriptors()
            assert [item.path for item in liar.sandbox.collect(["*"], 10, 1000)] == ["a"]
            thread.join()
            assert open_descriptors() <= before
    os.close(reading)
    os.close(writing)


@pytest.mark.parametrize(
    "numbers",
    [
        (b"x", b"0", b"0", b"0", b"0"),
        (b"99999999999999", b"0", b"0", b"0", b"0"),
        (b"4991", b"0", b"0", b"0", b"0"),
        (b"0", b"0", b"0", b"0"),
        (b"1" * 5000, b"0", b"0", b"0", b"0"),
    ],
)
def test_malformed_result_numbers_are_an_error(numbers, liar):
    command = Command(argv=("true",), env={}, limits=Limits())
    thread = liar.respond_with(
        (b"ready",), (b"done", *numbers, b"0", b"0"), fds=[liar.running.started.pidfd]
    )
    with pytest.raises(SandboxError):
        liar.sandbox.run(command, lambda _: None, lambda _: None, threading.Event())
    thread.join()


def test_impossible_cpu_time_is_capped(liar):
    limits = Limits(file=0)  # so that the init is not asked for its largest file
    command = Command(argv=("true",), env={}, limits=limits)
    done = (b"done", b"0", b"999999999999999", b"0", b"0", b"0", b"0", b"0")
    thread = liar.respond_with((b"ready",), done, fds=[liar.running.started.pidfd])
    ran = liar.sandbox.run(command, lambda _: None, lambda _: None, threading.Event())
    thread.join()
    assert ran.cpu_time <= (ran.wall_time + 1) * (os.cpu_count() or 1)


def test_frames_larger_than_any_request_are_not_read(liar):
    def lie():
        liar.connection.recv()
        liar.connection.socket.sendall(struct.pack("!I", frames.MAX_FRAME_BYTES + 1))

    thread = threading.Thread(target=lie)
    thread.start()
    with pytest.raises(SandboxError):
        list(liar.sandbox.collect(["*"], 10, 1000))
    thread.join()


def test_directories_locked_during_a_scan_are_rescanned(tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    root = os.open(tmp_path, os.O_RDONLY)
    disk = disk_usage.WalkingDiskMeter(os.getpid(), MIB, in_memory=False)
    below, errors = disk_usage._walk, [PermissionError()] * 3

    def racing(directory, depth, *, unlock):
        if errors:
            raise errors.pop()
        yield from below(directory, depth, unlock=unlock)

    monkeypatch.setattr(disk_usage, "_walk", racing)
    try:
        assert disk.measure([root] * 3, fresh=True)[0].file_count == 1
        errors += [PermissionError()] * 1000
        assert disk.is_over_limit([root] * 3), "nobody hides files by being quick"
    finally:
        os.close(root)
