"""The contract of ``ports.sandbox`` as executable checks.

``PROMISES`` maps each guarantee to a function that takes a sandbox provider and raises AssertionError. The
checks need no test runner, so ``run_all`` can run them as another user. They use bash and python3 inside
the sandbox, where ``$HOME`` is the work directory and ``$TMPDIR`` the temp directory.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
import threading
import traceback
import zipfile
from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from accord.core.model.errors import AccordError, Invalid, SandboxError
from accord.core.model.limits import MIB, Limits
from accord.core.model.output_files import DroppedFile, DropReason
from accord.core.model.result import ExceptionInfo
from accord.core.scheduling.executor import Isolation
from accord.executor.toolchains import DEFAULT_PATH
from accord.ports.sandbox import (
    Command,
    CommandResult,
    ImageRoot,
    Mount,
    OutputFile,
    Preload,
    Sandbox,
    SandboxProvider,
)
from accord.sandbox.uids import Capability, has_capabilities
from accord.system import syscalls
from accord.system.clock import SystemClock
from tests.support.archives import Unseekable, hostile_archives, make_zip, single_entry_zip

Promise = Callable[[SandboxProvider], None]
PROMISES: dict[str, Promise] = {}
UNLISTED = "passed over: …"
"""What ``contents`` has for the files of the directories that could not be searched."""
EXCEPTIONS = {
    "landlock": {
        "full disk is reported": "it has no disk of its own: the program is killed instead",
    },
    "none": {"full disk is reported": "same as landlock"},
}
"""The guarantees that an isolation level does not give, with the reasons."""
EXHAUSTS_ITS_UID = {"exhausting per user limits does not affect other sandboxes"}
"""Checks that would disturb other tests with the same uid, which all unprivileged tests share."""

PATH = DEFAULT_PATH
DISK_BYTES = 16 * MIB
LIMITS = Limits(wall=20.0, cpu=10.0, memory=256 * MIB, disk=DISK_BYTES)
_TIMEOUT_SECONDS = 10.0
"""The timeout for events that should be immediate."""


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """What a command did, with all its output."""

    ran: CommandResult
    out: bytes
    err: bytes


def promise(check: Promise) -> Promise:
    """Register a check in ``PROMISES`` under its name, with spaces for underscores."""
    PROMISES[check.__name__.replace("_", " ")] = check
    return check


class SingleUserProvider:
    """Opens every sandbox for the same user, so that sandboxes are reused."""

    def __init__(self, provider: SandboxProvider, user: str = "suite") -> None:
        self._provider = provider
        self._user = user

    @property
    def python(self) -> str:
        return self._provider.python

    @property
    def recorder_dir(self) -> str:
        return self._provider.recorder_dir

    @property
    def switches_uid(self) -> bool:
        return self._provider.switches_uid

    def isolation(self) -> Isolation:
        return self._provider.isolation()

    def measure_disk_space(self) -> int | None:
        return None

    def check_images(self, directory: str) -> str:
        return self._provider.check_images(directory)

    def check_allowed_hosts(self) -> str:
        return self._provider.check_allowed_hosts()

    def open(
        self,
        slot: int,
        disk: int,
        mounts: Sequence[Mount] = (),
        user: str = "",
        *,
        network: bool = False,
        snapshot_fd: int | None = None,
        preload: Preload = Preload(),
        confidential: bool = False,
        image: ImageRoot | None = None,
    ) -> Sandbox:
        """Open a sandbox, by default for the fixed user."""
        return self._provider.open(
            slot,
            disk,
            mounts,
            user or self._user,
            network=network,
            snapshot_fd=snapshot_fd,
            preload=preload,
            confidential=confidential,
            image=image,
        )

    def close(self) -> None:
        self._provider.close()


@contextlib.contextmanager
def open_sandbox(provider: SandboxProvider, disk: int = DISK_BYTES) -> Iterator[Sandbox]:
    """Yield a sandbox and close it afterwards."""
    sandbox = provider.open(0, disk)
    try:
        yield sandbox
    finally:
        sandbox.close()


def execute(
    sandbox: Sandbox,
    *argv: str,
    env: Mapping[str, str] | None = None,
    stdin: bytes | None = None,
    last: bool = False,
    recorded: bool = False,
    cpus: int = 0,
    **limits: float,
) -> Outcome:
    """Run a command to completion."""
    out, err = bytearray(), bytearray()
    with _readable(stdin) as fd:
        command = Command(
            argv=argv,
            env=env if env is not None else {"PATH": PATH, "HOME": "/box", "TMPDIR": "/tmp"},
            limits=msgspec.structs.replace(LIMITS, **limits),
            stdin=fd,
            is_last=last,
            record_crash=recorded,
            processors=cpus,
        )
        result = sandbox.run(command, out.extend, err.extend, threading.Event())
    assert (result.exit_code is None) != (result.signal is None), result
    return Outcome(ran=result, out=bytes(out), err=bytes(err))


def bash(
    sandbox: Sandbox,
    script: str,
    stdin: bytes | None = None,
    *,
    last: bool = False,
    **limits: float,
) -> Outcome:
    """Run a shell script."""
    return execute(
        sandbox,
        "bash",
        "-c",
        script,
        env=None,
        stdin=stdin,
        last=last,
        recorded=False,
        cpus=0,
        **limits,
    )


def python(
    sandbox: Sandbox,
    program: str,
    stdin: bytes | None = None,
    *,
    last: bool = False,
    **limits: float,
) -> Outcome:
    """Run a Python program."""
    return execute(
        sandbox,
        "python3",
        "-c",
        program,
        env=None,
        stdin=stdin,
        last=last,
        recorded=False,
        cpus=0,
        **limits,
    )


@contextlib.contextmanager
def _readable(data: bytes | None) -> Iterator[int | None]:
    if data is None:
        yield None
        return
    fd = syscalls.memfd_create("stdin")
    try:
        os.write(fd, data)
        os.lseek(fd, 0, os.SEEK_SET)
        yield fd
    finally:
        os.close(fd)


def assert_raises(error: type[AccordError], call: Callable[[], object], words: str = "") -> None:
    """Assert that a call raises this error with a message that contains ``words``."""
    try:
        call()
    except error as raised:
        message = raised.message
    else:
        raise AssertionError(f"{error.__name__} was expected")
    assert words in message, message


# -- files in --------------------------------------------------------------------------------


@promise
def written_file_keeps_its_content_and_mode(provider: SandboxProvider) -> None:
    data = bytes(range(256)) * 1000
    with open_sandbox(provider) as sandbox:
        sandbox.write("deep/er/täst file", [data[:7], b"", data[7:]])
        sandbox.write("run.sh", [b"#!/bin/sh\necho ran"], mode=0o755)
        assert bash(sandbox, "cat 'deep/er/täst file'").out == data
        assert execute(sandbox, "./run.sh").out == b"ran\n"
        assert bash(sandbox, "stat -c %a run.sh 'deep/er/täst file'").out == b"755\n644\n"


@promise
def every_sandbox_has_python(provider: SandboxProvider) -> None:
    code = "import sys; print(sys.version_info >= (3, 8))"
    with open_sandbox(provider) as sandbox:
        assert execute(sandbox, provider.python, "-I", "-S", "-c", code).out == b"True\n"


@promise
def a_file_that_is_written_again_is_replaced(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        sandbox.write("a", [b"long before"])
        sandbox.write("a", [b"new"])
        assert bash(sandbox, "cat a").out == b"new"


BAD_PATHS = (
    *("", "/", "/etc/x", "..", "../x", "a/../../x", "a/..", "a\0b", "x" * 256, "a/" * 3000 + "b"),
    *(".", "./.", "\ud800"),
)


@promise
def bad_paths_are_refused(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        for path in BAD_PATHS:
            assert_raises(Invalid, lambda path=path: sandbox.write(path, [b"x"]))  # type: ignore[misc]
        assert bash(sandbox, "find . -type f").out == b""


@promise
def write_beyond_the_disk_limit_is_refused(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        assert_raises(Invalid, lambda: sandbox.write("big", [bytes(MIB)] * 20), "disk")


@promise
def writing_never_follows_a_planted_link(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        bash(
            sandbox, "ln -s $TMPDIR/elsewhere file; ln -s $TMPDIR folder; mkfifo pipe; touch plain"
        )
        sandbox.write("file", [b"new"])
        sandbox.write("pipe", [b"new"])
        assert bash(sandbox, "test ! -L file && cat file pipe; ls $TMPDIR").out == b"newnew"
        assert_raises(Invalid, lambda: sandbox.write("folder/x", [b"x"]))
        assert_raises(Invalid, lambda: sandbox.write("plain/x", [b"x"]))
        assert bash(sandbox, "ls $TMPDIR").out == b""


@promise
def inaccessible_directory_is_not_a_sandbox_error(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        bash(sandbox, "mkdir data; chmod 0 data .")
        assert_raises(Invalid, lambda: sandbox.write("x", [b"x"]))
        assert_raises(Invalid, lambda: sandbox.unpack([single_entry_zip("x")], "data"))
        assert contents(sandbox, ["**"]) == {UNLISTED: b""}


# -- archives --------------------------------------------------------------------------------


@promise
def a_good_archive_is_unpacked_whole(provider: SandboxProvider) -> None:
    files = {"a": b"x" * 100_000, "über/ß.txt": b"\0\1", "empty": b"", "deep/er/b": os.urandom(999)}
    with open_sandbox(provider) as sandbox:
        sandbox.unpack([make_zip(files)])
        sandbox.unpack(iter([make_zip(files, zipfile.ZIP_STORED)]), "data")
        for name, data in files.items():
            assert execute(sandbox, "cat", name).out == data, name
            assert execute(sandbox, "cat", f"data/{name}").out == data, name


@promise
def an_archive_keeps_the_execute_bit_and_no_other(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        sandbox.unpack([single_entry_zip("run", b"#!/bin/sh\necho ran", 0o106777)])
        assert execute(sandbox, "./run").out == b"ran\n"
        assert bash(sandbox, "stat -c %a run").out == b"755\n"


@promise
def streamed_archive_is_unpacked(provider: SandboxProvider) -> None:
    buffer = Unseekable()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("a", b"streamed")
        with archive.open("b", "w", force_zip64=True) as file:
            file.write(b"zip64")
    with open_sandbox(provider) as sandbox:
        sandbox.unpack([bytes(buffer.written)])
        assert bash(sandbox, "cat a b").out == b"streamedzip64"


@promise
def hostile_archives_are_refused_with_the_reason(provider: SandboxProvider) -> None:
    archives = hostile_archives()
    fitting = {name: archives.pop(name) for name in list(archives) if "disk" not in name}
    _assert_all_rejected(provider, 64 * MIB, fitting)
    _assert_all_rejected(provider, DISK_BYTES, archives)


def _assert_all_rejected(
    provider: SandboxProvider, disk: int, archives: Mapping[str, tuple[bytes, str]]
) -> None:
    with open_sandbox(provider, disk) as sandbox:
        passwd = execute(sandbox, "cat", "/etc/passwd", disk=disk).out
        for defect, (raw, words) in archives.items():
            assert_raises(Invalid, lambda raw=raw: sandbox.unpack([raw]), words)  # type: ignore[misc]
            script = "ls -A $TMPDIR; cat /etc/passwd; rm -rf $HOME/*"
            output = bash(sandbox, script, disk=disk)
            assert output.out == passwd, defect


@promise
def an_archive_is_not_unpacked_through_a_planted_link(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        bash(
            sandbox, "ln -s $TMPDIR data; mkdir into; ln -s $TMPDIR into/d; ln -s $TMPDIR/x into/f"
        )
        assert_raises(Invalid, lambda: sandbox.unpack([single_entry_zip("x")], "data"))
        assert_raises(Invalid, lambda: sandbox.unpack([single_entry_zip("d/x")], "into"))
        sandbox.unpack([single_entry_zip("f", b"new")], "into")
        assert bash(sandbox, "cat into/f; ls -A $TMPDIR").out == b"new"


# -- running ---------------------------------------------------------------------------------

_PRINT_ARGV = (
    "import sys; sys.stdout.buffer.write(b'|'.join(map(__import__('os').fsencode, sys.argv[1:])))"
)


@promise
def arguments_arrive_exactly(provider: SandboxProvider) -> None:
    words = ["", " ", "a b", "'\"$(id)`\\", "*", "ünï\n", "-x", "\t", "😀", "x" * 100_000]
    with open_sandbox(provider) as sandbox:
        result = execute(sandbox, "python3", "-c", _PRINT_ARGV, *words)
        assert result.out == "|".join(words).encode()


@promise
def environment_is_exactly_as_given(provider: SandboxProvider) -> None:
    env = {"PATH": PATH, "A": "", "B": "x=y\nz", "Ü": "ß"}
    with open_sandbox(provider) as sandbox:
        output = execute(sandbox, "env", "-0", env=env).out
    assert dict(item.split("=", 1) for item in output.decode().split("\0") if item) == env


@promise
def invalid_command_is_refused(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        assert_raises(Invalid, lambda: execute(sandbox))
        assert_raises(Invalid, lambda: execute(sandbox, "echo", "a\0b"))
        assert_raises(Invalid, lambda: execute(sandbox, "env", env={"A=B": "x"}))
        assert execute(sandbox, "echo", "still here").out == b"still here\n"


@promise
def missing_program_exits_as_in_a_shell(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        sandbox.write("text", [b"no program"])
        missing, plain = execute(sandbox, "no-such-program"), execute(sandbox, "./text")
    assert (missing.ran.exit_code, plain.ran.exit_code) == (127, 126)
    assert b"no-such-program" in missing.err


@promise
def a_program_that_fails_and_leaves_no_file_has_its_exit_code(provider: SandboxProvider) -> None:
    for left in ("", "mkdir a; ", "ln -s /nowhere a; "):
        with open_sandbox(provider) as sandbox:
            result = bash(sandbox, f"{left}exit 3").ran
        assert (result.exit_code, result.limit) == (3, None), left


@promise
def the_program_is_an_ordinary_process_in_the_work_directory(provider: SandboxProvider) -> None:
    program = """
import os
print(os.path.samefile(".", os.environ["HOME"]), os.getpid() > 1, os.getsid(0) == os.getpid())
print(oct(os.umask(0)), len(os.listdir("/proc/self/fd")))
"""
    with open_sandbox(provider) as sandbox:
        assert python(sandbox, program).out == b"True True True\n0o22 4\n"


@promise
def stdin_arrives_exactly(provider: SandboxProvider) -> None:
    data = os.urandom(MIB + 1)
    with open_sandbox(provider) as sandbox:
        assert execute(sandbox, "cat", stdin=data).out == data
        assert execute(sandbox, "cat", stdin=b"").out == b""
        assert execute(sandbox, "cat").out == b""


@promise
def a_sealed_stdin_is_a_file_that_nobody_can_write(provider: SandboxProvider) -> None:
    program = """
import mmap, os, sys
print(mmap.mmap(0, 0, access=mmap.ACCESS_READ)[:], sys.stdin.read(), sys.stdin.seek(0), input())
for flags in (os.O_RDWR, os.O_WRONLY | os.O_TRUNC, os.O_WRONLY | os.O_APPEND):
    try:
        os.write(os.open('/dev/stdin', flags), b'spoilt')
        print('written')
    except OSError:
        pass
"""

    fd = syscalls.memfd_create("stdin")
    try:
        os.write(fd, b"12")
        syscalls.seal(fd)
        os.lseek(fd, 0, os.SEEK_SET)

        with open_sandbox(provider) as sandbox:
            argv = ("python3", "-c", program)
            command = Command(argv=argv, env={"PATH": PATH}, limits=LIMITS, stdin=fd)
            out = bytearray()
            sandbox.run(command, out.extend, out.extend, threading.Event())

        assert bytes(out) == b"b'12' 12 0 12\n"
        assert os.pread(fd, 10, 0) == b"12"
    finally:
        os.close(fd)


@promise
def standard_streams_can_be_opened_by_name(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        outcome = bash(sandbox, "cat /dev/stdin > /dev/stdout; echo b > /dev/stderr", stdin=b"a\n")
        assert (outcome.out, outcome.err) == (b"a\n", b"b\n")


@promise
def unread_stdin_does_not_block(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        assert execute(sandbox, "true", stdin=bytes(MIB)).ran.exit_code == 0
        assert bash(sandbox, "exec <&-; sleep 0.05; echo x", stdin=bytes(MIB)).out == b"x\n"


@promise
def stdin_without_eof_does_not_block(provider: SandboxProvider) -> None:
    reading, writing = os.pipe()
    try:
        with open_sandbox(provider) as sandbox:
            command = Command(
                argv=("head", "-c", "2"), env={"PATH": PATH}, limits=LIMITS, stdin=reading
            )
            os.write(writing, b"abc")
            out = bytearray()
            result = sandbox.run(command, out.extend, out.extend, threading.Event())
            assert (result.exit_code, bytes(out)) == (0, b"ab")
    finally:
        os.close(reading)
        os.close(writing)


@promise
def output_is_streamed(provider: SandboxProvider) -> None:
    reading, writing = os.pipe()
    output = bytearray()

    def on_stdout(data: bytes) -> None:
        output.extend(data)
        if data == b"ready\n":
            os.write(writing, b"go\n")

    try:
        with open_sandbox(provider) as sandbox:
            argv = ("bash", "-c", "echo ready; read line; echo got $line >&2")
            command = Command(argv=argv, env={"PATH": PATH}, limits=LIMITS, stdin=reading)
            result = sandbox.run(command, on_stdout, output.extend, threading.Event())
            assert (result.exit_code, bytes(output)) == (0, b"ready\ngot go\n")
    finally:
        os.close(reading)
        os.close(writing)


@promise
def two_programs_talk_through_pipes(provider: SandboxProvider) -> None:
    forward, back = os.pipe(), os.pipe()
    ended: list[CommandResult] = []
    output = bytearray()

    def run(slot: int, script: str, pipes: tuple[int, int]) -> None:
        sandbox = provider.open(slot, DISK_BYTES)
        try:
            argv = ("bash", "-c", script)
            command = Command(argv=argv, env={"PATH": PATH}, limits=LIMITS, pipes=pipes)
            ended.append(sandbox.run(command, output.extend, output.extend, threading.Event()))
        finally:
            sandbox.close()

    squarer = "while read n; do echo $((n * n)); done < /dev/stdin > /dev/stdout"
    other = threading.Thread(target=run, args=(1, squarer, (forward[0], back[1])))
    other.start()
    try:
        run(0, "echo 6; read n; echo got $n >&2", (back[0], forward[1]))
    finally:
        for fd in (back[0], back[1], forward[1]):
            os.close(fd)
        other.join()  # it exits at EOF
        os.close(forward[0])
    assert [result.exit_code for result in ended] == [0, 0]
    assert bytes(output) == b"got 36\n"


@promise
def exit_codes_are_kept(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        for code in (0, 1, 2, 126, 127, 128, 137, 255):
            assert bash(sandbox, f"exit {code}").ran.exit_code == code


@promise
def signals_are_reported_by_number(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        assert python(sandbox, "import os; os.abort()").ran.signal == 6
        for number in (1, 2, 3, 8, 9, 11, 13, 15):
            result = python(
                sandbox,
                f"import os, signal as s; s.signal({number}, s.SIG_DFL) if {number} != 9"
                f" else 0; os.kill(os.getpid(), {number})",
            ).ran
            assert (result.signal, result.limit, result.killed) == (number, None, False)


@promise
def usage_is_measured(provider: SandboxProvider) -> None:
    program = f"x = bytearray({60 * MIB}); import time\nwhile time.process_time() < 0.3: pass"
    with open_sandbox(provider) as sandbox:
        result = python(sandbox, program).ran
    assert 0.29 < result.cpu_time < 2.0, result
    assert result.wall_time > 0.2, result  # its CPU time also counts what precedes the exec
    assert 55 * MIB < result.peak_memory < 120 * MIB, result


@promise
def bytes_written_include_all_processes(provider: SandboxProvider) -> None:
    program = (
        "head -c 300000 /dev/zero > file; (head -c 200000 /dev/zero > $TMPDIR/other) &"
        " setsid sh -c 'head -c 100000 /dev/zero > /dev/null'; wait"
    )
    with open_sandbox(provider) as sandbox:
        before = bash(sandbox, "true").ran.bytes_written
        result = bash(sandbox, program).ran
    # Reading the init's I/O counters takes this capability.
    if has_capabilities(Capability.SYS_PTRACE) or result.bytes_written:
        assert before < 10_000
        assert 600_000 <= result.bytes_written < 610_000, result


# -- termination-----------------------------------------------------------------------------


@promise
def stop_kills_the_program_at_once(provider: SandboxProvider) -> None:
    stop = threading.Event()
    with open_sandbox(provider) as sandbox:
        command = Command(
            argv=("bash", "-c", "trap '' TERM INT; echo up; sleep 60 & sleep 60"),
            env={"PATH": PATH},
            limits=LIMITS,
        )
        result = sandbox.run(command, lambda _: stop.set(), lambda _: None, stop)
        assert result.killed
        assert result.wall_time < 2.0, result
        assert result.limit is None
        assert execute(sandbox, "echo", "usable").out == b"usable\n"


@promise
def killing_a_sandbox_kills_its_program(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        command = Command(argv=("sleep", "60"), env={"PATH": PATH}, limits=LIMITS)
        up = Command(argv=("bash", "-c", "echo; sleep 60"), env={"PATH": PATH}, limits=LIMITS)
        result = sandbox.run(up, lambda _: sandbox.kill(), lambda _: None, threading.Event())
        assert result.killed
        assert result.wall_time < 5.0
        sandbox.kill()
        assert_raises(SandboxError, lambda: sandbox.run(command, print, print, threading.Event()))


@promise
def close_is_idempotent(provider: SandboxProvider) -> None:
    sandbox = provider.open(0, DISK_BYTES)
    sandbox.close()
    sandbox.close()
    sandbox.kill()
    assert_raises(SandboxError, lambda: sandbox.write("a", [b"x"]))


_DAEMON = """
import os, sys, time
if os.fork() == 0:
    os.setsid()
    if os.fork() == 0:
        while True:
            time.sleep(1)
    os._exit(0)
os.wait()
print("parent ends")
"""


@promise
def nothing_outlives_its_command(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        result = python(sandbox, _DAEMON)
        assert (result.ran.exit_code, result.out) == (0, b"parent ends\n")
        assert result.ran.wall_time < 5.0, "a daemon that holds the pipe held it up"
        result = bash(sandbox, "sleep 100 & (trap '' HUP TERM; sleep 100) & disown -a; echo out")
        assert result.out == b"out\n"
        bash(sandbox, "(while :; do echo x >> grows; sleep 0.01; done) & sleep 0.1")
        before = bash(sandbox, "cat grows; sleep 0.1").out
        assert before
        assert bash(sandbox, "cat grows").out == before


# -- limits ----------------------------------------------------------------------------------


@promise
def the_wall_limit_ends_a_program_that_waits(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        result = execute(sandbox, "sleep", "60", wall=0.3).ran
    assert (result.limit, result.signal, result.killed) == ("wall", 9, False)
    assert 0.1 < result.wall_time < 2.0  # the limit counts from before the program begins


@promise
def slow_output_sink_does_not_count_as_wall_time(provider: SandboxProvider) -> None:
    clock = SystemClock()

    def busy(printed: bytes) -> None:
        until = clock.monotonic() + (1.7 if printed.startswith(b"x") else 0.0)
        while clock.monotonic() < until:
            pass

    limits = msgspec.structs.replace(LIMITS, wall=0.5)
    results = []
    with open_sandbox(provider) as sandbox, _readable(bytes(200_000)) as stdin:
        for script in ("echo x", "echo x; sleep 0.05; cat", "echo x; sleep 60"):
            argv = ("sh", "-c", script)
            command = Command(argv=argv, env={"PATH": PATH}, limits=limits, stdin=stdin)
            results.append(sandbox.run(command, busy, busy, threading.Event()))
            os.lseek(stdin or 0, 0, os.SEEK_SET)
    *quick, endless = results
    for result in quick:
        assert (result.exit_code, result.limit) == (0, None), result
        assert result.wall_time < 0.5
    assert (endless.signal, endless.limit) == (9, "wall"), endless
    assert endless.wall_time >= 0.5, endless


_HERD = """
import os, threading, time
def tick():
    while True: time.sleep(0.02 - time.time() % 0.02)
for _ in range(40): threading.Thread(target=tick, daemon=True).start()
for _ in range(4):
    if os.fork() == 0:
        while time.process_time() < 0.03: pass
        os._exit(0)
time.sleep(60)
"""


@promise
def a_programs_own_threads_do_not_buy_it_time(provider: SandboxProvider) -> None:
    spinners = "for n in 1 2 3 4 5 6 7 8; do while :; do :; done & done; sleep 60"
    with open_sandbox(provider) as sandbox:
        spinning = execute(sandbox, "bash", "-c", spinners, cpus=1, wall=0.3).ran
        ticking = execute(sandbox, "python3", "-c", _HERD, cpus=1, wall=0.3).ran
    assert (spinning.limit, ticking.limit) == ("wall", "wall")
    assert spinning.cpu_time < 1.2, spinning


@promise
def only_the_precise_cpu_time_decides(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        backstop = bash(sandbox, "ulimit -St", cpu=1.0).out
        signaled = bash(sandbox, "kill -XCPU $$", cpu=1.0).ran
    assert int(backstop) >= 2
    assert (signaled.signal, signaled.limit) == (24, None)


@promise
def overtime_lets_a_program_finish_over_its_limit(provider: SandboxProvider) -> None:
    limits = msgspec.structs.replace(LIMITS, wall=0.05)
    command = Command(argv=("sleep", "0.5"), env={"PATH": PATH}, limits=limits, overtime=100)
    with open_sandbox(provider) as sandbox:
        result = sandbox.run(command, print, print, threading.Event())
    assert (result.exit_code, result.limit) == (0, "wall")


@promise
def the_cpu_limit_ends_a_program_that_spins(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        result = bash(sandbox, "while :; do :; done", cpu=0.4).ran
    assert result.limit == "cpu"
    assert 0.4 <= result.cpu_time < 2.0, result


_FOUR_SPINNERS = """
import os
for _ in range(4):
    if os.fork() == 0:
        while True: pass
for _ in range(4): os.wait()
"""


@promise
def cpu_limit_covers_all_processes(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        result = python(sandbox, _FOUR_SPINNERS, cpu=1.0).ran
    assert result.limit == "cpu"
    assert 1.0 <= result.cpu_time < 3.0, result


@promise
def cpu_time_of_processes_that_ended_counts(provider: SandboxProvider) -> None:
    program = """
import os, time
for _ in range(8):
    if os.fork() == 0:
        while time.process_time() < 0.1: pass
        os._exit(0)
    os.wait()
"""
    with open_sandbox(provider) as sandbox:
        result = python(sandbox, program, cpu=0.5).ran
    assert result.limit == "cpu", result


@promise
def the_memory_limit_ends_a_program_that_takes_too_much(provider: SandboxProvider) -> None:
    hold = f"x = bytearray({300 * MIB}); import time; time.sleep(20)"
    with open_sandbox(provider) as sandbox:
        result = python(sandbox, hold, memory=100 * MIB).ran
        assert (result.limit, result.exit_code) == ("memory", None), result
        assert result.wall_time < 10.0
        assert python(sandbox, "print(1)", memory=100 * MIB).out == b"1\n"


_SIX_ALLOCATORS = f"""
import os, time
for _ in range(6):
    if os.fork() == 0:
        x = bytearray({40 * MIB})
        for i in range(0, len(x), 4096): x[i] = 1
        time.sleep(0.5)
        os._exit(0)
for _ in range(6): os.wait()
"""


@promise
def memory_limit_covers_all_processes(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        over, within = (
            python(sandbox, _SIX_ALLOCATORS, memory=128 * MIB).ran,
            python(sandbox, _SIX_ALLOCATORS).ran,
        )
    assert over.limit == "memory", over
    assert (within.limit, within.exit_code) == (None, 0), within


@promise
def memory_that_forked_processes_share_counts_once(provider: SandboxProvider) -> None:
    program = f"""
import os, time
x = b"x" * {40 * MIB}
for _ in range(6):
    if os.fork() == 0:
        time.sleep(0.3); os._exit(0)
for _ in range(6): os.wait()
"""
    with open_sandbox(provider) as sandbox:
        result = python(sandbox, program, memory=128 * MIB).ran
    assert (result.limit, result.exit_code) == (None, 0), result


_SHARED_MAPPING = """
import mmap, os, time
shared = mmap.mmap(-1, SIZE)
for _ in range(SIZE >> 20): shared.write(bytes(1 << 20))
for _ in range(3):
    if os.fork() == 0:
        any(shared[at] for at in range(0, SIZE, 4096)); time.sleep(0.5); os._exit(0)
for _ in range(3): os.wait()
"""


@promise
def anonymous_memory_that_processes_share_is_memory_too(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        over = python(
            sandbox, _SHARED_MAPPING.replace("SIZE", str(200 * MIB)), memory=100 * MIB
        ).ran
        within = python(
            sandbox, _SHARED_MAPPING.replace("SIZE", str(10 * MIB)), memory=100 * MIB
        ).ran
    assert over.limit == "memory", over
    assert (within.limit, within.exit_code) == (None, 0), within
    assert within.peak_memory > 10 * MIB, within


_FULL_SOCKETS = """
import os, socket, time
os.fork(); os.fork()
held = []
for _ in range(100):
    if FAMILY == "unix":
        pair = socket.socketpair()
    else:
        with socket.create_server(("127.0.0.1", 0)) as server:
            pair = socket.create_connection(server.getsockname()), server.accept()[0]
    held.append(pair)
    for end in pair:
        end.setblocking(False)
        try:
            for _ in range(3): end.send(bytes(60000))
        except BlockingIOError: pass
time.sleep(5)
"""


@promise
def socket_buffers_count_as_memory_with_cgroups(provider: SandboxProvider) -> None:
    if not provider.isolation().level.startswith("bwrap+cg"):
        return
    for family in ("unix", "tcp"):
        with open_sandbox(provider) as sandbox:
            program = _FULL_SOCKETS.replace("FAMILY", repr(family))
            # The kernel's hard limit includes the disk limit, so it is not reached.
            result = python(sandbox, program, memory=64 * MIB, disk=256 * MIB).ran
        assert result.limit == "memory", (family, result)


@promise
def peak_memory_is_that_of_each_command(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        large, small, medium = (
            execute(sandbox, "dd", "if=/dev/zero", "of=/dev/null", "count=1", f"bs={size}M").ran
            for size in (80, 1, 30)
        )
    assert small.peak_memory < 25 * MIB < medium.peak_memory < 60 * MIB < large.peak_memory, [
        ran.peak_memory for ran in (small, medium, large)
    ]


@promise
def files_do_not_count_as_memory(provider: SandboxProvider) -> None:
    script = "head -c 12000000 /dev/zero > a; rm a; head -c 12000000 /dev/zero > $HOME/b; sleep 0.1"
    with open_sandbox(provider) as sandbox:
        result = bash(sandbox, script, memory=8 * MIB).ran
    assert (result.limit, result.exit_code) == (None, 0), result


_FORKS = """
import os, sys, time
made = 0
try:
    for _ in range(60):
        if os.fork() == 0:
            time.sleep(20); os._exit(0)
        made += 1
except BlockingIOError:
    print(made, flush=True)
    time.sleep(0.1)
    sys.exit(CODE)
"""


@promise
def forks_are_refused_beyond_the_limit(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        failing = python(sandbox, _FORKS.replace("CODE", "3"), processes=10)
        coping = python(sandbox, _FORKS.replace("CODE", "0"), processes=10)
    assert failing.out == coping.out == b"9\n", (failing, coping)
    assert (failing.ran.limit, failing.ran.exit_code) == ("processes", 3), failing.ran
    assert (coping.ran.limit, coping.ran.exit_code) == (None, 0), coping.ran


@promise
def process_limit_is_reported_even_after_a_timeout(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        waits = _FORKS.replace("sys.exit(CODE)", "time.sleep(60)")
        refused = python(sandbox, waits, processes=10, wall=2.0)
        only_waits = execute(sandbox, "sleep", "60", processes=10, wall=0.5)
    assert refused.ran.limit == "processes", refused
    assert only_waits.ran.limit == "wall", only_waits


@promise
def a_program_sees_as_many_processors_as_it_may_use(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        counts = [int(execute(sandbox, "nproc", cpus=limit).out) for limit in (1, 0, 1)]
    assert counts == [1, len(os.sched_getaffinity(0)), 1], counts


@promise
def a_fork_bomb_harms_nobody(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        result = bash(sandbox, "b() { b | b & }; b; sleep 60", processes=20, wall=1.0).ran
        assert result.limit in ("wall", "processes"), result
        assert execute(sandbox, "echo", "usable").out == b"usable\n"


@promise
def output_is_cut_at_the_limit_to_the_byte(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        for size in (0, 1, 4096, 100_001):
            whole = bash(sandbox, f"head -c {size} /dev/zero", output=size)
            assert (len(whole.out), whole.ran.limit, whole.ran.exit_code) == (size, None, 0)
            assert not whole.ran.stdout_truncated
            over = bash(sandbox, f"head -c {size + 1} /dev/zero; sleep 60", output=size)
            assert (len(over.out), over.ran.limit, over.ran.signal) == (size, "output", 9)
            assert over.ran.stdout_truncated
            assert not over.ran.stderr_truncated


@promise
def stdout_and_stderr_share_one_limit(provider: SandboxProvider) -> None:
    script = "head -c 600 /dev/zero; sleep 0.1; head -c 600 /dev/zero >&2; sleep 60"
    with open_sandbox(provider) as sandbox:
        result = bash(sandbox, script, output=1000)
    assert (len(result.out), len(result.err), result.ran.limit) == (600, 400, "output")
    assert (result.ran.stdout_truncated, result.ran.stderr_truncated) == (False, True)


@promise
def endless_output_is_stopped_quickly(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        result = execute(sandbox, "yes", output=MIB)
    assert (len(result.out), result.ran.limit) == (MIB, "output")
    assert result.ran.wall_time < 5.0


@promise
def file_size_limit_is_reported(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        killed = execute(sandbox, "dd", "if=/dev/zero", "of=a", "bs=1000", file=MIB)
        outcome = python(sandbox, f"open('b', 'wb').write(bytes({2 * MIB})) and exit(1)", file=MIB)
        within = bash(sandbox, f"rm a b; head -c {MIB} /dev/zero > c", file=MIB)
        argv = ("sh", "-c", "cat /dev/zero > c; true")
        command = Command(
            argv=argv, env={"PATH": "/usr/bin:/bin"}, limits=Limits(file=MIB), is_last=True
        )
        hidden = sandbox.run(command, lambda _: None, lambda _: None, threading.Event())
    assert (hidden.limit, hidden.exit_code) == ("file", 0), hidden
    assert (killed.ran.limit, killed.ran.signal) == ("file", 25), killed.ran
    assert (outcome.ran.limit, outcome.ran.exit_code) == ("file", 1), outcome
    assert (within.ran.limit, within.ran.exit_code) == (None, 0), within.ran


@promise
def large_input_does_not_affect_the_file_size_limit(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        sandbox.write("input", [bytes(2 * MIB)])
        failed = bash(sandbox, "exit 1", file=MIB)
        hidden = bash(sandbox, "cat input > copy; true", file=MIB)
    assert (failed.ran.limit, hidden.ran.limit) == (None, "file")


@promise
def full_disk_is_reported(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        result = bash(sandbox, "head -c 60000000 /dev/zero > big")
        assert (result.ran.limit, result.ran.exit_code) == ("disk", 1), result
        assert b"No space left" in result.err


@promise
def disk_limit_covers_work_and_temp_directories(provider: SandboxProvider) -> None:
    script = "head -c 10000000 /dev/zero > big; head -c 10000000 /dev/zero > $TMPDIR/big; sleep 60"
    with open_sandbox(provider) as sandbox:
        result = bash(sandbox, script, wall=10.0).ran
    assert result.limit == "disk", result


@promise
def files_without_content_fill_the_disk_too(provider: SandboxProvider) -> None:
    program = "i = 0\nwhile True:\n    open(str(i), 'w').close(); i += 1"
    with open_sandbox(provider, 4 * MIB) as sandbox:
        result = python(sandbox, program, disk=4 * MIB).ran
    assert result.limit == "disk", result


@promise
def open_files_are_bounded(provider: SandboxProvider) -> None:
    program = "import os\ntry:\n  while True: n = os.open('/usr', 0)\nexcept OSError as e: print(n, e.errno)"
    with open_sandbox(provider) as sandbox:
        assert python(sandbox, program, open_files=20).out == b"19 24\n"


@promise
def no_core_is_dumped(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        assert bash(sandbox, "ulimit -c; ulimit -Hc").out == b"0\n0\n"
        python(sandbox, "import os; os.abort()")
        assert bash(sandbox, "ls -A").out == b""


@promise
def output_files_are_collected_after_a_limit(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        bash(sandbox, "echo kept > out.txt; sleep 60", wall=0.3)
        assert contents(sandbox, ["*.txt"]) == {"out.txt": b"kept\n"}


# -- neighbours ------------------------------------------------------------------------------

_HOG = """
import ctypes, fcntl, os, socket, time
libc, kept, ends = ctypes.CDLL("librt.so.1"), [], socket.socketpair()
def take(one):
    try:
        for number in range(1000): kept.append(one(number))
    except OSError: pass
def large_pipe(_):
    kept.append(os.pipe()[0])
    fcntl.fcntl(kept[-1], 1031, 1 << 20)
take(lambda _: socket.send_fds(ends[0], [b"x"], [0] * 250))
take(lambda n: libc.mq_open(b"/%d" % n, os.O_CREAT | os.O_RDWR, 0o600, None))
for _ in range(4): take(lambda _: libc.timer_create(1, None, ctypes.byref(ctypes.c_long())))
take(large_pipe)
take(lambda _: os.pipe()[0])
print("held", flush=True)
time.sleep(60)
"""
"""Exhausts the resources that the kernel accounts per user."""


@contextlib.contextmanager
def neighbor(provider: SandboxProvider, program: str) -> Iterator[None]:
    """Run a Python program in another slot, and yield once it has printed something."""
    started, stop = threading.Event(), threading.Event()
    limits = msgspec.structs.replace(LIMITS, wall=60.0, open_files=4096)
    command = Command(argv=("python3", "-c", program), env={"PATH": PATH}, limits=limits)
    sandbox = provider.open(1, DISK_BYTES)

    def run() -> None:
        try:
            sandbox.run(command, lambda _: started.set(), lambda _: None, stop)
        finally:
            started.set()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        assert started.wait(_TIMEOUT_SECONDS)
        yield
    finally:
        stop.set()
        thread.join()
        sandbox.close()


@promise
def exhausting_per_user_limits_does_not_affect_other_sandboxes(provider: SandboxProvider) -> None:
    with neighbor(provider, _HOG), open_sandbox(provider, 2 * DISK_BYTES) as sandbox:
        sandbox.write("in", [bytes(100_000)])
        assert bash(sandbox, "cat in - > out; echo done", stdin=bytes(100_000)).out == b"done\n"
        assert contents(sandbox, ["out"]) == {"out": bytes(200_000)}


# -- files out -------------------------------------------------------------------------------


def contents(
    sandbox: Sandbox, globs: Sequence[str], files: int = 100, size: int = MIB
) -> dict[str, bytes]:
    """Return the collected files. A skipped file is empty, with ``passed over:`` before its name."""
    collected: dict[str, bytes] = {}
    for output_file in sandbox.collect(globs, files, size):
        if isinstance(output_file, OutputFile):
            collected[output_file.path] = b"".join(output_file.chunks)
            assert len(collected[output_file.path]) == output_file.size
        else:
            collected["passed over: " + output_file.path] = b""
    return collected


@promise
def files_that_match_come_out_exactly(provider: SandboxProvider) -> None:
    data = os.urandom(100_000)
    with open_sandbox(provider) as sandbox:
        sandbox.write("out/a.bin", [data])
        bash(sandbox, "mkdir -p out/deep; echo 1 > out/deep/b.txt; echo 2 > c.txt; touch 'ä ?.txt'")
        assert contents(sandbox, ["out/*"]) == {"out/a.bin": data}
        assert contents(sandbox, ["**/*.txt"]) == {
            "c.txt": b"2\n",
            "out/deep/b.txt": b"1\n",
            "ä ?.txt": b"",
        }
        assert list(contents(sandbox, ["*.txt", "out/**"])) == [
            *("c.txt", "out/a.bin", "out/deep/b.txt", "ä ?.txt")
        ]
        assert contents(sandbox, ["nothing", "[xyz]*", "out"]) == {}


_CREATE_VARIED_FILES = """
mkdir -p a/b empty; echo 1 > a/b/run; chmod 750 a/b/run; echo 2 > .hidden; touch "$(printf 'a\\377')"
ln -s /etc/passwd link; ln -s a/b folder; ln -s nowhere "$(printf 'new\\nline')"; mkfifo pipe
head -c 200000 /dev/urandom > large; truncate -s 5000 holes; touch -d 2001-02-03 .hidden a
mkdir shut; echo 3 > shut/file; chmod 444 shut/file; chmod 500 shut; chmod 700 .
"""
_CREATE_PLAIN_FILES = """
head -c 200000 /dev/urandom > main; chmod 750 main; echo 2 > .hidden; touch "$(printf 'a\\377')"
truncate -s 5000 holes; touch "$(printf 'n%.0s' {1..255})"; touch -d 2001-02-03 .hidden .; chmod 700 .
"""
"""Like most compiled programs, which the native init restores by itself."""
_CREATE_UNREADABLE_FILES = """
mkdir -p a/b; echo 1 > a/b/file; echo 2 > a/c; chmod 200 a/c; chmod 0 a/b a
"""
_DESCRIBE_WORK_DIRECTORY = """
import hashlib, os, stat
def see(path):
    about = os.lstat(path)
    kind, mode = stat.S_IFMT(about.st_mode), stat.S_IMODE(about.st_mode)
    if kind not in (stat.S_IFDIR, stat.S_IFREG):
        print(ascii(path), oct(kind), os.readlink(path) if kind == stat.S_IFLNK else "")
        return
    print(ascii(path), oct(about.st_mode), about.st_mtime_ns, end=" ")
    os.chmod(path, 0o700)
    print(hashlib.sha256(open(path, "rb").read()).hexdigest() if kind == stat.S_IFREG else "")
    for name in sorted(os.listdir(path)) if kind == stat.S_IFDIR else ():
        see(os.path.join(path, name))
    os.chmod(path, mode)
see(".")
"""
"""Prints the name, mode, mtime and hash of everything in the work directory."""


@promise
def work_directory_is_restored_exactly_in_another_sandbox(provider: SandboxProvider) -> None:
    _assert_restored_exactly(provider, _CREATE_VARIED_FILES, 15)


@promise
def a_directory_of_plain_files_is_restored_exactly(provider: SandboxProvider) -> None:
    _assert_restored_exactly(provider, _CREATE_PLAIN_FILES, 6)


@promise
def unreadable_files_are_restored_too(provider: SandboxProvider) -> None:
    _assert_restored_exactly(provider, _CREATE_UNREADABLE_FILES, 5)


def _assert_restored_exactly(provider: SandboxProvider, script: str, count: int) -> None:
    with tempfile.TemporaryFile() as file:
        with open_sandbox(provider) as sandbox:
            assert bash(sandbox, script).ran.exit_code == 0
            for chunk in sandbox.save(100, MIB):
                file.write(chunk)
            before = python(sandbox, _DESCRIBE_WORK_DIRECTORY).out
            assert before.count(b"\n") == count, before
        file.seek(0)
        with open_sandbox(provider) as sandbox:
            sandbox.restore(file.fileno())
            assert python(sandbox, _DESCRIBE_WORK_DIRECTORY).out == before


@promise
def sandboxes_restored_from_one_snapshot_are_independent(provider: SandboxProvider) -> None:
    with tempfile.TemporaryFile() as file:
        with open_sandbox(provider) as sandbox:
            bash(sandbox, _CREATE_VARIED_FILES)
            file.writelines(sandbox.save(100, MIB))
        listings = []
        for script in ("true", "touch new folder/new", "chmod 600 *; rm -r *", "true"):
            file.seek(0)
            sandbox = provider.open(0, DISK_BYTES, user="ann", snapshot_fd=file.fileno())
            listings.append(python(sandbox, _DESCRIBE_WORK_DIRECTORY).out)
            bash(sandbox, script, last=True)
            sandbox.close()
        assert len(set(listings)) == 1, listings


@promise
def a_work_directory_that_is_too_large_is_not_saved(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        bash(sandbox, "touch 1 2 3; head -c 100000 /dev/zero > 4")
        assert_raises(Invalid, lambda: list(sandbox.save(4, MIB)), "more than 4 files")
        assert_raises(Invalid, lambda: list(sandbox.save(5, 99_999)), "more than 99999 bytes")
        bash(sandbox, f"mkdir -p {'d/' * 80}")
        assert_raises(Invalid, lambda: list(sandbox.save(100, MIB)), "deep")
        assert bash(sandbox, "ls").out == b"1\n2\n3\n4\nd\n"


@promise
def sandbox_is_usable_after_an_abandoned_save(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        bash(sandbox, "head -c 300000 /dev/zero > a")
        saved = sandbox.save(10, MIB)
        next(iter(saved))
        del saved
        assert contents(sandbox, ["a"]) == {"a": bytes(300_000)}


@promise
def non_regular_files_are_skipped(provider: SandboxProvider) -> None:
    script = """
ln -s /etc/passwd link; ln -s /proc/1/environ secret; ln -s . loop; mkfifo pipe; mkdir folder
ln -s /etc folder/etc; echo good > good; touch hidden; chmod 0 hidden; mkdir shut; chmod 0 shut
"""
    listen = "import socket; socket.socket(socket.AF_UNIX).bind('sock')"
    with open_sandbox(provider) as sandbox:
        assert bash(sandbox, script).ran.exit_code == 0
        # Not every sandbox allows sockets.
        sockets = ["sock"] if python(sandbox, listen).ran.exit_code == 0 else []
        assert contents(sandbox, ["**"]) == {
            **{
                f"passed over: {name}": b""
                for name in ("folder/etc", "hidden", "link", "loop", "pipe", "secret", *sockets)
            },
            UNLISTED: b"",
            "good": b"good\n",
        }


@promise
def inaccessible_directories_are_reported_and_keep_the_exit_code(provider: SandboxProvider) -> None:
    expected = {
        "0 .": {UNLISTED},
        "444 .": {UNLISTED},
        "444 dir": {"b", UNLISTED},
        "0 $TMPDIR": {"b", "dir/a"},
    }
    for chmod_args, names in expected.items():
        with open_sandbox(provider) as sandbox:
            result = bash(sandbox, f"mkdir dir; touch dir/a b; chmod {chmod_args}; exit 3").ran
            assert (result.exit_code, result.limit) == (3, None), (chmod_args, result)
            assert set(contents(sandbox, ["**"])) == names, chmod_args


@promise
def collect_enforces_its_limits(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        bash(
            sandbox,
            "for i in 1 2 3; do head -c 100 /dev/zero > $i; done; head -c 900 /dev/zero > 4",
        )
        assert contents(sandbox, ["*"], files=2) == {
            "1": bytes(100),
            "2": bytes(100),
            "passed over: 3": b"",
            "passed over: 4": b"",
        }
        assert contents(sandbox, ["*"], size=250) == {
            "1": bytes(100),
            "2": bytes(100),
            "passed over: 3": b"",
            "passed over: 4": b"",
        }


@promise
def collect_says_why_it_drops_a_file(provider: SandboxProvider) -> None:
    def list_reasons(glob: str, max_files: int = 9, max_bytes: int = MIB) -> list[DropReason]:
        items = sandbox.collect([glob], max_files, max_bytes)
        return [item.reason for item in items if isinstance(item, DroppedFile)]

    with open_sandbox(provider) as sandbox:
        bash(sandbox, "echo 1 > file; ln -s file link; mkdir -p $(printf 'd/%.0s' $(seq 140))")
        assert list_reasons("file") == []
        assert list_reasons("file", max_files=0) == [DropReason.COUNT]
        assert list_reasons("file", max_bytes=1) == [DropReason.SIZE]
        assert list_reasons("link") == [DropReason.UNREADABLE]
        assert list_reasons("**/file") == [DropReason.UNLISTED]


@promise
def non_utf8_names_are_escaped(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        bash(sandbox, "touch $'\\xff\\xfe'; touch $'new\\nline'; touch plain $'\\xe9' %E9")
        collected = contents(sandbox, ["*"])
    assert set(collected) == {"%FF%FE", "%E9", "passed over: %E9", "new\nline", "plain"}


@promise
def files_can_be_renamed_between_tmp_and_the_working_directory(provider: SandboxProvider) -> None:
    program = (
        "import os, tempfile\n"
        "os.replace(tempfile.mkstemp()[1], 'file'); os.rename(tempfile.mkdtemp(), 'directory')\n"
        "os.link('file', os.environ['TMPDIR'] + '/link'); print(sorted(os.listdir()))"
    )
    with open_sandbox(provider) as sandbox:
        assert python(sandbox, program).out == b"['directory', 'file']\n"


@promise
def pathological_globs_are_fast(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        bash(sandbox, f"touch {'a' * 250}")
        assert contents(sandbox, ["*a" * 100 + "b", "**/" * 100 + "*a" * 50 + "b"]) == {}


# -- exception records ------------------------------------------------------------------------

_HOSTILE_EXCEPTION = """
import sys
class Loop:
    def __repr__(self):
        while True: pass
    __str__ = __repr__
class Odd(Exception):
    calls = 0
    def __str__(self):
        Odd.calls += 1
        return f"call {Odd.calls}"
def inner(number, loop, huge):
    open_too = open("/dev/null").fileno()
    raise Odd(loop)
print(sorted(__import__("os").environ), sys.path, file=sys.stderr)
inner(7, Loop(), "x" * 10_000_000)
"""


@promise
def uncaught_exception_is_recorded_without_changing_output(
    provider: SandboxProvider,
) -> None:
    outcomes = []
    for recorded in (False, True):
        with open_sandbox(provider) as sandbox:
            sandbox.write("main.py", [_HOSTILE_EXCEPTION.encode()])
            env = {"PATH": PATH, "HOME": "/box"}
            if recorded:
                env["PYTHONPATH"] = provider.recorder_dir
            outcomes.append(execute(sandbox, "python3", "main.py", env=env, recorded=recorded))

    plain, outcome = outcomes
    assert plain.ran.crash_record == b"", plain
    assert (plain.ran.exit_code, outcome.ran.exit_code) == (1, 1), outcome
    assert plain.err.endswith(b"Odd: call 1\n"), plain.err
    if b"/accord-sandbox-" not in plain.err:  # otherwise the paths differ between sandboxes
        assert outcome.err == plain.err, outcome.err

    if not provider.recorder_dir:
        return
    exception = msgspec.json.decode(outcome.ran.crash_record, type=ExceptionInfo)
    assert (exception.type, exception.message) == ("__main__.Odd", "call 1"), exception

    last = exception.frames[-1]
    assert (last.file.rpartition("/")[2], last.line, last.function) == ("main.py", 14, "inner")
    assert last.locals["number"] == "7", last
    assert last.locals["open_too"] == "3", last
    assert "Loop" in last.locals["loop"], last
    assert len(last.locals["huge"]) < 100, last


@promise
def a_recorded_program_keeps_a_file_that_a_script_opened_for_it(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        script = "echo mine >f; python3 -c 'print(open(3).read())' 3<f"
        env = {"PATH": PATH, "HOME": "/box", "PYTHONPATH": provider.recorder_dir}
        assert execute(sandbox, "bash", "-c", script, env=env, recorded=True).out == b"mine\n\n"


@promise
def only_recorded_programs_write_a_record_of_bounded_size(provider: SandboxProvider) -> None:
    with open_sandbox(provider) as sandbox:
        assert bash(sandbox, "echo lie >&3").ran.exit_code == 1
        ended = execute(sandbox, "bash", "-c", "echo hi >&3; exit 3", recorded=True)
        assert (ended.ran.exit_code, ended.ran.crash_record) == (3, b"hi\n"), ended
        flood = "while printf %01000d 0 >&3; do :; done 2>/dev/null; exit 4"
        ended = execute(sandbox, "bash", "-c", flood, recorded=True)
        assert ended.ran.exit_code == 4, ended
        assert 0 < len(ended.ran.crash_record) <= 64 << 10, len(ended.ran.crash_record)


# -- without a test runner -------------------------------------------------------------------


def run_all(provider: SandboxProvider) -> dict[str, str]:
    """Run every check. Map each name to its traceback, or to "" if it passed."""
    tracebacks = {}
    for name, check in PROMISES.items():
        try:
            check(provider)
        except (AssertionError, AccordError, OSError):
            tracebacks[name] = traceback.format_exc()
        else:
            tracebacks[name] = ""
    return tracebacks
