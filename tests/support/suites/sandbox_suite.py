"""What every sandbox promises: the contract of ``ports.sandbox`` as checks that can be run.

``PROMISES`` maps the promise to a function that takes a sandbox and raises AssertionError. They
need no test runner, so that they can also be run as another user, by ``run_all``. Inside they use
bash and python3. The work directory is ``$HOME`` there, and what programs know as /tmp ``$TMPDIR``.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import tempfile
import threading
import traceback
import zipfile
from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from accord.clock import SystemClock
from accord.core.model.errors import AccordError, Invalid, SandboxError
from accord.core.model.limits import MIB, Limits
from accord.core.model.result import Raised
from accord.core.scheduling.executor import Isolation
from accord.ports.sandbox import Box, Command, Kept, Mount, Ran, Sandbox
from tests.support.archives import Unseekable, entry, hostile_archives, zipped

Promise = Callable[[Sandbox], None]
PROMISES: dict[str, Promise] = {}
EXCEPTIONS = {
    "landlock": {
        "a full disk is named": "it has no disk of its own: the program is killed instead",
    },
    "none": {"a full disk is named": "as by landlock"},
}
"""What is not promised at an isolation level, and why."""
EXHAUSTS_ITS_UID = {"whoever uses up what a user may have keeps nobody from a box"}
"""Promises that would disturb other tests of the same uid, as all tests of an ordinary user are."""

PATH = "/usr/local/bin:/usr/bin:/bin"
DISK = 16 * MIB
LIMITS = Limits(wall=20.0, cpu=10.0, memory=256 * MIB, disk=DISK)
_STUCK = 10.0
"""Seconds after which a thing that should happen at once has failed."""


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """What a command did, with all its output."""

    ran: Ran
    out: bytes
    err: bytes


def promise(check: Promise) -> Promise:
    """Put a check among the promises, under its name in words."""
    PROMISES[check.__name__.replace("_", " ")] = check
    return check


class Reused:
    """A sandbox of which every box is opened for one and the same user, so that boxes come back."""

    def __init__(self, sandbox: Sandbox, user: str = "suite") -> None:
        self._sandbox = sandbox
        self._user = user

    @property
    def python(self) -> str:
        """That of the sandbox."""
        return self._sandbox.python

    @property
    def recorder(self) -> str:
        """That of the sandbox."""
        return self._sandbox.recorder

    def isolation(self) -> Isolation:
        """That of the sandbox."""
        return self._sandbox.isolation()

    def open(
        self,
        slot: int,
        disk: int,
        mounts: Sequence[Mount] = (),
        user: str = "",
        *,
        network: bool = False,
        saved: int | None = None,
        preloads: str = "",
    ) -> Box:
        """A box of the one user."""
        return self._sandbox.open(
            slot, disk, mounts, user or self._user, network=network, saved=saved, preloads=preloads
        )

    def close(self) -> None:
        """Close the sandbox."""
        self._sandbox.close()


@contextlib.contextmanager
def opened(sandbox: Sandbox, disk: int = DISK) -> Iterator[Box]:
    """A box, closed at the end."""
    box = sandbox.open(0, disk)
    try:
        yield box
    finally:
        box.close()


def execute(
    box: Box,
    *argv: str,
    env: Mapping[str, str] | None = None,
    stdin: bytes | None = None,
    last: bool = False,
    recorded: bool = False,
    processors: int = 0,
    **limits: float,
) -> Outcome:
    """Run a command to its end."""
    out, err = bytearray(), bytearray()
    with _readable(stdin) as fd:
        command = Command(
            argv=argv,
            env=env if env is not None else {"PATH": PATH, "HOME": "/box", "TMPDIR": "/tmp"},
            limits=msgspec.structs.replace(LIMITS, **limits),
            stdin=fd,
            last=last,
            recorded=recorded,
            processors=processors,
        )
        ran = box.run(command, out.extend, err.extend, threading.Event())
    assert (ran.exit_code is None) != (ran.signal is None), ran
    return Outcome(ran=ran, out=bytes(out), err=bytes(err))


def bash(
    box: Box, script: str, stdin: bytes | None = None, *, last: bool = False, **limits: float
) -> Outcome:
    """Run a shell script."""
    return execute(
        box,
        "bash",
        "-c",
        script,
        env=None,
        stdin=stdin,
        last=last,
        recorded=False,
        processors=0,
        **limits,
    )


def python(
    box: Box, program: str, stdin: bytes | None = None, *, last: bool = False, **limits: float
) -> Outcome:
    """Run a Python program."""
    return execute(
        box,
        "python3",
        "-c",
        program,
        env=None,
        stdin=stdin,
        last=last,
        recorded=False,
        processors=0,
        **limits,
    )


@contextlib.contextmanager
def _readable(data: bytes | None) -> Iterator[int | None]:
    if data is None:
        yield None
        return
    fd = os.memfd_create("stdin")
    try:
        os.write(fd, data)
        os.lseek(fd, 0, os.SEEK_SET)
        yield fd
    finally:
        os.close(fd)


def refused(error: type[AccordError], call: Callable[[], object], words: str = "") -> None:
    """That a call raises such an error, whose message holds those words."""
    try:
        call()
    except error as raised:
        said = raised.message
    else:
        raise AssertionError(f"{error.__name__} was expected")
    assert words in said, said


# -- files in --------------------------------------------------------------------------------


@promise
def what_is_written_is_read_inside_with_its_mode(sandbox: Sandbox) -> None:
    data = bytes(range(256)) * 1000
    with opened(sandbox) as box:
        box.write("deep/er/täst file", [data[:7], b"", data[7:]])
        box.write("run.sh", [b"#!/bin/sh\necho ran"], mode=0o755)
        assert bash(box, "cat 'deep/er/täst file'").out == data
        assert execute(box, "./run.sh").out == b"ran\n"
        assert bash(box, "stat -c %a run.sh 'deep/er/täst file'").out == b"755\n644\n"


@promise
def every_box_has_the_python(sandbox: Sandbox) -> None:
    code = "import sys; print(sys.version_info >= (3, 8))"
    with opened(sandbox) as box:
        assert execute(box, sandbox.python, "-I", "-S", "-c", code).out == b"True\n"


@promise
def a_file_that_is_written_again_is_replaced(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        box.write("a", [b"long before"])
        box.write("a", [b"new"])
        assert bash(box, "cat a").out == b"new"


BAD_PATHS = (
    *("", "/", "/etc/x", "..", "../x", "a/../../x", "a/..", "a\0b", "x" * 256, "a/" * 3000 + "b"),
    *(".", "./.", "\ud800"),
)


@promise
def bad_paths_are_refused(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        for path in BAD_PATHS:
            refused(Invalid, lambda path=path: box.write(path, [b"x"]))  # type: ignore[misc]
        assert bash(box, "find . -type f").out == b""


@promise
def what_the_disk_does_not_hold_is_refused(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        refused(Invalid, lambda: box.write("big", [bytes(MIB)] * 20), "disk")


@promise
def writing_never_follows_a_planted_link(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        bash(box, "ln -s $TMPDIR/elsewhere file; ln -s $TMPDIR folder; mkfifo pipe; touch plain")
        box.write("file", [b"new"])
        box.write("pipe", [b"new"])
        assert bash(box, "test ! -L file && cat file pipe; ls $TMPDIR").out == b"newnew"
        refused(Invalid, lambda: box.write("folder/x", [b"x"]))
        refused(Invalid, lambda: box.write("plain/x", [b"x"]))
        assert bash(box, "ls $TMPDIR").out == b""


@promise
def a_folder_that_a_program_has_shut_is_no_fault_of_the_box(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        bash(box, "mkdir data; chmod 0 data .")
        refused(Invalid, lambda: box.write("x", [b"x"]))
        refused(Invalid, lambda: box.unpack([entry("x")], "data"))
        assert contents(box, ["**"]) == {}


# -- archives --------------------------------------------------------------------------------


@promise
def a_good_archive_is_unpacked_whole(sandbox: Sandbox) -> None:
    files = {"a": b"x" * 100_000, "über/ß.txt": b"\0\1", "empty": b"", "deep/er/b": os.urandom(999)}
    with opened(sandbox) as box:
        box.unpack([zipped(files)])
        box.unpack(iter([zipped(files, zipfile.ZIP_STORED)]), "data")
        for name, data in files.items():
            assert execute(box, "cat", name).out == data, name
            assert execute(box, "cat", f"data/{name}").out == data, name


@promise
def an_archive_keeps_the_execute_bit_and_no_other(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        box.unpack([entry("run", b"#!/bin/sh\necho ran", 0o106777)])
        assert execute(box, "./run").out == b"ran\n"
        assert bash(box, "stat -c %a run").out == b"755\n"


@promise
def an_archive_of_unknown_length_is_unpacked(sandbox: Sandbox) -> None:
    buffer = Unseekable()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("a", b"streamed")
        with archive.open("b", "w", force_zip64=True) as file:
            file.write(b"zip64")
    with opened(sandbox) as box:
        box.unpack([bytes(buffer.written)])
        assert bash(box, "cat a b").out == b"streamedzip64"


@promise
def hostile_archives_are_refused_with_the_reason(sandbox: Sandbox) -> None:
    archives = hostile_archives()
    fitting = {what: archives.pop(what) for what in list(archives) if "disk" not in what}
    _all_refused(sandbox, 64 * MIB, fitting)
    _all_refused(sandbox, DISK, archives)


def _all_refused(sandbox: Sandbox, disk: int, archives: Mapping[str, tuple[bytes, str]]) -> None:
    with opened(sandbox, disk) as box:
        users = execute(box, "cat", "/etc/passwd", disk=disk).out
        for what, (raw, words) in archives.items():
            refused(Invalid, lambda raw=raw: box.unpack([raw]), words)  # type: ignore[misc]
            script = "ls -A $TMPDIR; cat /etc/passwd; rm -rf $HOME/*"
            seen = bash(box, script, disk=disk)
            assert seen.out == users, what


@promise
def an_archive_is_not_unpacked_through_a_planted_link(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        bash(box, "ln -s $TMPDIR data; mkdir into; ln -s $TMPDIR into/d; ln -s $TMPDIR/x into/f")
        refused(Invalid, lambda: box.unpack([entry("x")], "data"))
        refused(Invalid, lambda: box.unpack([entry("d/x")], "into"))
        box.unpack([entry("f", b"new")], "into")
        assert bash(box, "cat into/f; ls -A $TMPDIR").out == b"new"


# -- running ---------------------------------------------------------------------------------

_ARGV = (
    "import sys; sys.stdout.buffer.write(b'|'.join(map(__import__('os').fsencode, sys.argv[1:])))"
)


@promise
def arguments_arrive_exactly(sandbox: Sandbox) -> None:
    words = ["", " ", "a b", "'\"$(id)`\\", "*", "ünï\n", "-x", "\t", "😀", "x" * 100_000]
    with opened(sandbox) as box:
        ran = execute(box, "python3", "-c", _ARGV, *words)
        assert ran.out == "|".join(words).encode()


@promise
def the_environment_is_what_was_given_and_nothing_else(sandbox: Sandbox) -> None:
    env = {"PATH": PATH, "A": "", "B": "x=y\nz", "Ü": "ß"}
    with opened(sandbox) as box:
        found = execute(box, "env", "-0", env=env).out
    assert dict(item.split("=", 1) for item in found.decode().split("\0") if item) == env


@promise
def a_command_that_cannot_be_is_refused(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        refused(Invalid, lambda: execute(box))
        refused(Invalid, lambda: execute(box, "echo", "a\0b"))
        refused(Invalid, lambda: execute(box, "env", env={"A=B": "x"}))
        assert execute(box, "echo", "still here").out == b"still here\n"


@promise
def a_program_that_is_not_there_ends_as_in_a_shell(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        box.write("text", [b"no program"])
        missing, plain = execute(box, "no-such-program"), execute(box, "./text")
    assert (missing.ran.exit_code, plain.ran.exit_code) == (127, 126)
    assert b"no-such-program" in missing.err


@promise
def a_program_that_fails_and_leaves_no_file_has_its_exit_code(sandbox: Sandbox) -> None:
    for left in ("", "mkdir a; ", "ln -s /nowhere a; "):
        with opened(sandbox) as box:
            ran = bash(box, f"{left}exit 3").ran
        assert (ran.exit_code, ran.limit) == (3, None), left


@promise
def the_program_is_an_ordinary_process_in_the_work_directory(sandbox: Sandbox) -> None:
    program = """
import os
print(os.getcwd() == os.environ["HOME"], os.getpid() > 1, os.getsid(0) == os.getpid())
print(oct(os.umask(0)), len(os.listdir("/proc/self/fd")))
"""
    with opened(sandbox) as box:
        assert python(box, program).out == b"True True True\n0o22 4\n"


@promise
def stdin_arrives_exactly(sandbox: Sandbox) -> None:
    data = os.urandom(MIB + 1)
    with opened(sandbox) as box:
        assert execute(box, "cat", stdin=data).out == data
        assert execute(box, "cat", stdin=b"").out == b""
        assert execute(box, "cat").out == b""


@promise
def a_sealed_stdin_is_a_file_that_nobody_can_write(sandbox: Sandbox) -> None:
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
    fd = os.memfd_create("stdin", os.MFD_ALLOW_SEALING)
    try:
        os.write(fd, b"12")
        fcntl.fcntl(fd, fcntl.F_ADD_SEALS, 0b1111)  # seal, shrink, grow, write
        os.lseek(fd, 0, os.SEEK_SET)
        with opened(sandbox) as box:
            argv = ("python3", "-c", program)
            command = Command(argv=argv, env={"PATH": PATH}, limits=LIMITS, stdin=fd)
            out = bytearray()
            box.run(command, out.extend, out.extend, threading.Event())
        assert bytes(out) == b"b'12' 12 0 12\n"
        assert os.pread(fd, 10, 0) == b"12"
    finally:
        os.close(fd)


@promise
def standard_streams_can_be_opened_by_name(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        told = bash(box, "cat /dev/stdin > /dev/stdout; echo b > /dev/stderr", stdin=b"a\n")
        assert (told.out, told.err) == (b"a\n", b"b\n")


@promise
def stdin_that_nobody_reads_holds_nothing_up(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        assert execute(box, "true", stdin=bytes(MIB)).ran.exit_code == 0
        assert bash(box, "exec <&-; sleep 0.05; echo x", stdin=bytes(MIB)).out == b"x\n"


@promise
def stdin_that_never_ends_holds_nothing_up(sandbox: Sandbox) -> None:
    reading, writing = os.pipe()
    try:
        with opened(sandbox) as box:
            command = Command(
                argv=("head", "-c", "2"), env={"PATH": PATH}, limits=LIMITS, stdin=reading
            )
            os.write(writing, b"abc")
            out = bytearray()
            ran = box.run(command, out.extend, out.extend, threading.Event())
            assert (ran.exit_code, bytes(out)) == (0, b"ab")
    finally:
        os.close(reading)
        os.close(writing)


@promise
def output_is_passed_on_as_it_comes(sandbox: Sandbox) -> None:
    reading, writing = os.pipe()
    seen = bytearray()

    def answer(data: bytes) -> None:
        seen.extend(data)
        if data == b"ready\n":
            os.write(writing, b"go\n")

    try:
        with opened(sandbox) as box:
            argv = ("bash", "-c", "echo ready; read line; echo got $line >&2")
            command = Command(argv=argv, env={"PATH": PATH}, limits=LIMITS, stdin=reading)
            ran = box.run(command, answer, seen.extend, threading.Event())
            assert (ran.exit_code, bytes(seen)) == (0, b"ready\ngot go\n")
    finally:
        os.close(reading)
        os.close(writing)


@promise
def two_programs_talk_through_pipes(sandbox: Sandbox) -> None:
    there, back = os.pipe(), os.pipe()
    ended: list[Ran] = []
    seen = bytearray()

    def run(slot: int, script: str, pipes: tuple[int, int]) -> None:
        box = sandbox.open(slot, DISK)
        try:
            argv = ("bash", "-c", script)
            command = Command(argv=argv, env={"PATH": PATH}, limits=LIMITS, pipes=pipes)
            ended.append(box.run(command, seen.extend, seen.extend, threading.Event()))
        finally:
            box.close()

    answers = "while read n; do echo $((n * n)); done < /dev/stdin > /dev/stdout"
    other = threading.Thread(target=run, args=(1, answers, (there[0], back[1])))
    other.start()
    try:
        run(0, "echo 6; read n; echo got $n >&2", (back[0], there[1]))
    finally:
        for fd in (back[0], back[1], there[1]):
            os.close(fd)
        other.join()  # it ends by the end of what it reads
        os.close(there[0])
    assert [ran.exit_code for ran in ended] == [0, 0]
    assert bytes(seen) == b"got 36\n"


@promise
def exit_codes_are_kept(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        for code in (0, 1, 2, 126, 127, 128, 137, 255):
            assert bash(box, f"exit {code}").ran.exit_code == code


@promise
def signals_are_told_by_number(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        assert python(box, "import os; os.abort()").ran.signal == 6
        for number in (1, 2, 3, 8, 9, 11, 13, 15):
            ran = python(
                box,
                f"import os, signal as s; s.signal({number}, s.SIG_DFL) if {number} != 9"
                f" else 0; os.kill(os.getpid(), {number})",
            ).ran
            assert (ran.signal, ran.limit, ran.killed) == (number, None, False)


@promise
def usage_is_measured(sandbox: Sandbox) -> None:
    program = f"x = bytearray({60 * MIB}); import time\nwhile time.process_time() < 0.3: pass"
    with opened(sandbox) as box:
        ran = python(box, program).ran
    assert 0.29 < ran.cpu_time < 2.0, ran
    assert ran.wall_time >= 0.3, ran
    assert 55 * MIB < ran.peak_memory < 120 * MIB, ran


@promise
def what_is_written_is_counted_of_all_processes(sandbox: Sandbox) -> None:
    program = (
        "head -c 300000 /dev/zero > file; (head -c 200000 /dev/zero > $TMPDIR/other) &"
        " setsid sh -c 'head -c 100000 /dev/zero > /dev/null'; wait"
    )
    with opened(sandbox) as box:
        before = bash(box, "true").ran.written
        ran = bash(box, program).ran
    if os.geteuid() == 0 or ran.written:  # the init shows nobody else what it counts
        assert before < 10_000
        assert 600_000 <= ran.written < 610_000, ran


# -- ends ------------------------------------------------------------------------------------


@promise
def stop_kills_the_program_at_once(sandbox: Sandbox) -> None:
    stop = threading.Event()
    with opened(sandbox) as box:
        command = Command(
            argv=("bash", "-c", "trap '' TERM INT; echo up; sleep 60 & sleep 60"),
            env={"PATH": PATH},
            limits=LIMITS,
        )
        ran = box.run(command, lambda _: stop.set(), lambda _: None, stop)
        assert ran.killed
        assert ran.wall_time < 2.0, ran
        assert ran.limit is None
        assert execute(box, "echo", "usable").out == b"usable\n"


@promise
def a_box_that_is_killed_ends_what_runs_in_it(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        command = Command(argv=("sleep", "60"), env={"PATH": PATH}, limits=LIMITS)
        up = Command(argv=("bash", "-c", "echo; sleep 60"), env={"PATH": PATH}, limits=LIMITS)
        ran = box.run(up, lambda _: box.kill(), lambda _: None, threading.Event())
        assert ran.killed
        assert ran.wall_time < 5.0
        box.kill()
        refused(SandboxError, lambda: box.run(command, print, print, threading.Event()))


@promise
def closing_twice_is_closing_once(sandbox: Sandbox) -> None:
    box = sandbox.open(0, DISK)
    box.close()
    box.close()
    box.kill()
    refused(SandboxError, lambda: box.write("a", [b"x"]))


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
def nothing_outlives_its_command(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        ran = python(box, _DAEMON)
        assert (ran.ran.exit_code, ran.out) == (0, b"parent ends\n")
        assert ran.ran.wall_time < 5.0, "a daemon that holds the pipe held it up"
        ran = bash(box, "sleep 100 & (trap '' HUP TERM; sleep 100) & disown -a; echo out")
        assert ran.out == b"out\n"
        bash(box, "(while :; do echo x >> grows; sleep 0.01; done) & sleep 0.1")
        before = bash(box, "cat grows; sleep 0.1").out
        assert before
        assert bash(box, "cat grows").out == before


# -- limits ----------------------------------------------------------------------------------


@promise
def the_wall_limit_ends_a_program_that_waits(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        ran = execute(box, "sleep", "60", wall=0.3).ran
    assert (ran.limit, ran.signal, ran.killed) == ("wall", 9, False)
    assert 0.1 < ran.wall_time < 2.0  # the limit counts from before the program begins


@promise
def time_for_which_the_executor_is_busy_is_not_the_programs(sandbox: Sandbox) -> None:
    clock = SystemClock()

    def busy(printed: bytes) -> None:
        until = clock.monotonic() + (1.7 if printed.startswith(b"x") else 0.0)
        while clock.monotonic() < until:
            pass

    limits = msgspec.structs.replace(LIMITS, wall=0.5)
    ends = []
    with opened(sandbox) as box, _readable(bytes(200_000)) as stdin:
        for script in ("echo x", "echo x; sleep 0.05; cat", "echo x; sleep 60"):
            argv = ("sh", "-c", script)
            command = Command(argv=argv, env={"PATH": PATH}, limits=limits, stdin=stdin)
            ends.append(box.run(command, busy, busy, threading.Event()))
            os.lseek(stdin or 0, 0, os.SEEK_SET)
    *quick, endless = ends
    for ran in quick:
        assert (ran.exit_code, ran.limit) == (0, None), ran
        assert ran.wall_time < 0.5
    assert (endless.signal, endless.limit) == (9, "wall"), endless
    assert 0.5 <= endless.wall_time < 1.7, endless


@promise
def the_cpu_limit_ends_a_program_that_spins(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        ran = bash(box, "while :; do :; done", cpu=0.4).ran
    assert ran.limit == "cpu"
    assert 0.4 <= ran.cpu_time < 2.0, ran


_FOUR = """
import os
for _ in range(4):
    if os.fork() == 0:
        while True: pass
for _ in range(4): os.wait()
"""


@promise
def the_cpu_limit_is_that_of_all_processes_together(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        ran = python(box, _FOUR, cpu=1.0).ran
    assert ran.limit == "cpu"
    assert 1.0 <= ran.cpu_time < 3.0, ran


@promise
def cpu_time_of_processes_that_ended_counts(sandbox: Sandbox) -> None:
    program = """
import os, time
for _ in range(8):
    if os.fork() == 0:
        while time.process_time() < 0.1: pass
        os._exit(0)
    os.wait()
"""
    with opened(sandbox) as box:
        ran = python(box, program, cpu=0.5).ran
    assert ran.limit == "cpu", ran


@promise
def the_memory_limit_ends_a_program_that_takes_too_much(sandbox: Sandbox) -> None:
    hold = f"x = bytearray({300 * MIB}); import time; time.sleep(20)"
    with opened(sandbox) as box:
        ran = python(box, hold, memory=100 * MIB).ran
        assert (ran.limit, ran.exit_code) == ("memory", None), ran
        assert ran.wall_time < 10.0
        assert python(box, "print(1)", memory=100 * MIB).out == b"1\n"


_SIX = f"""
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
def the_memory_limit_is_that_of_all_processes_together(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        over, within = python(box, _SIX, memory=128 * MIB).ran, python(box, _SIX).ran
    assert over.limit == "memory", over
    assert (within.limit, within.exit_code) == (None, 0), within


@promise
def memory_that_forked_processes_share_counts_once(sandbox: Sandbox) -> None:
    program = f"""
import os, time
x = b"x" * {40 * MIB}
for _ in range(6):
    if os.fork() == 0:
        time.sleep(0.3); os._exit(0)
for _ in range(6): os.wait()
"""
    with opened(sandbox) as box:
        ran = python(box, program, memory=128 * MIB).ran
    assert (ran.limit, ran.exit_code) == (None, 0), ran


_SHARED = """
import mmap, os, time
shared = mmap.mmap(-1, SIZE)
for _ in range(SIZE >> 20): shared.write(bytes(1 << 20))
for _ in range(3):
    if os.fork() == 0:
        any(shared[at] for at in range(0, SIZE, 4096)); time.sleep(0.5); os._exit(0)
for _ in range(3): os.wait()
"""


@promise
def anonymous_memory_that_processes_share_is_memory_too(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        over = python(box, _SHARED.replace("SIZE", str(200 * MIB)), memory=100 * MIB).ran
        within = python(box, _SHARED.replace("SIZE", str(10 * MIB)), memory=100 * MIB).ran
    assert over.limit == "memory", over
    assert (within.limit, within.exit_code) == (None, 0), within
    assert within.peak_memory > 10 * MIB, within


@promise
def files_of_the_box_are_not_its_memory(sandbox: Sandbox) -> None:
    script = "head -c 12000000 /dev/zero > a; rm a; head -c 12000000 /dev/zero > $HOME/b; sleep 0.1"
    with opened(sandbox) as box:
        ran = bash(box, script, memory=8 * MIB).ran
    assert (ran.limit, ran.exit_code) == (None, 0), ran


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
def forks_are_refused_beyond_the_limit(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        failing = python(box, _FORKS.replace("CODE", "3"), processes=10)
        coping = python(box, _FORKS.replace("CODE", "0"), processes=10)
    assert failing.out == coping.out == b"9\n", (failing, coping)
    assert (failing.ran.limit, failing.ran.exit_code) == ("processes", 3), failing.ran
    assert (coping.ran.limit, coping.ran.exit_code) == (None, 0), coping.ran


@promise
def a_refused_process_is_the_reason_also_where_the_program_then_waits(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        waits = _FORKS.replace("sys.exit(CODE)", "time.sleep(60)")
        refused = python(box, waits, processes=10, wall=2.0)
        only_waits = execute(box, "sleep", "60", processes=10, wall=0.5)
    assert refused.ran.limit == "processes", refused
    assert only_waits.ran.limit == "wall", only_waits


@promise
def a_program_sees_as_many_processors_as_it_may_use(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        seen = [int(execute(box, "nproc", processors=most).out) for most in (1, 0, 1)]
    assert seen == [1, len(os.sched_getaffinity(0)), 1], seen


@promise
def a_fork_bomb_harms_nobody(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        ran = bash(box, "b() { b | b & }; b; sleep 60", processes=20, wall=1.0).ran
        assert ran.limit in ("wall", "processes"), ran
        assert execute(box, "echo", "usable").out == b"usable\n"


@promise
def output_is_cut_at_the_limit_to_the_byte(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        for size in (0, 1, 4096, 100_001):
            whole = bash(box, f"head -c {size} /dev/zero", output=size)
            assert (len(whole.out), whole.ran.limit, whole.ran.exit_code) == (size, None, 0)
            assert not whole.ran.stdout_truncated
            over = bash(box, f"head -c {size + 1} /dev/zero; sleep 60", output=size)
            assert (len(over.out), over.ran.limit, over.ran.signal) == (size, "output", 9)
            assert over.ran.stdout_truncated
            assert not over.ran.stderr_truncated


@promise
def stdout_and_stderr_share_one_limit(sandbox: Sandbox) -> None:
    script = "head -c 600 /dev/zero; sleep 0.1; head -c 600 /dev/zero >&2; sleep 60"
    with opened(sandbox) as box:
        ran = bash(box, script, output=1000)
    assert (len(ran.out), len(ran.err), ran.ran.limit) == (600, 400, "output")
    assert (ran.ran.stdout_truncated, ran.ran.stderr_truncated) == (False, True)


@promise
def writing_without_end_is_ended_soon(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        ran = execute(box, "yes", output=MIB)
    assert (len(ran.out), ran.ran.limit) == (MIB, "output")
    assert ran.ran.wall_time < 5.0


@promise
def a_file_beyond_the_limit_is_named(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        killed = execute(box, "dd", "if=/dev/zero", "of=a", "bs=1000", file=MIB)
        told = python(box, f"open('b', 'wb').write(bytes({2 * MIB})) and exit(1)", file=MIB)
        within = bash(box, f"head -c {MIB} /dev/zero > c", file=MIB)
    assert (killed.ran.limit, killed.ran.signal) == ("file", 25), killed.ran
    assert (told.ran.limit, told.ran.exit_code) == ("file", 1), told
    assert (within.ran.limit, within.ran.exit_code) == (None, 0), within.ran


@promise
def a_full_disk_is_named(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        ran = bash(box, "head -c 60000000 /dev/zero > big")
        assert (ran.ran.limit, ran.ran.exit_code) == ("disk", 1), ran
        assert b"No space left" in ran.err


@promise
def the_disk_limit_is_that_of_both_places_together(sandbox: Sandbox) -> None:
    script = "head -c 10000000 /dev/zero > big; head -c 10000000 /dev/zero > $TMPDIR/big; sleep 60"
    with opened(sandbox) as box:
        ran = bash(box, script, wall=10.0).ran
    assert ran.limit == "disk", ran


@promise
def files_without_content_fill_the_disk_too(sandbox: Sandbox) -> None:
    program = "i = 0\nwhile True:\n    open(str(i), 'w').close(); i += 1"
    with opened(sandbox, 4 * MIB) as box:
        ran = python(box, program, disk=4 * MIB).ran
    assert ran.limit == "disk", ran


@promise
def open_files_are_bounded(sandbox: Sandbox) -> None:
    program = "import os\ntry:\n  while True: n = os.open('/usr', 0)\nexcept OSError as e: print(n, e.errno)"
    with opened(sandbox) as box:
        assert python(box, program, open_files=20).out == b"19 24\n"


@promise
def no_core_is_dumped(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        assert bash(box, "ulimit -c; ulimit -Hc").out == b"0\n0\n"
        python(box, "import os; os.abort()")
        assert bash(box, "ls -A").out == b""


@promise
def after_a_limit_the_files_can_still_be_kept(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        bash(box, "echo kept > out.txt; sleep 60", wall=0.3)
        assert contents(box, ["*.txt"]) == {"out.txt": b"kept\n"}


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
"""Takes as much as it can of what the kernel counts by user."""


@contextlib.contextmanager
def neighbour(sandbox: Sandbox, program: str) -> Iterator[None]:
    """Another slot, in which a Python program goes on after its first line."""
    said, stop = threading.Event(), threading.Event()
    limits = msgspec.structs.replace(LIMITS, wall=60.0, open_files=4096)
    command = Command(argv=("python3", "-c", program), env={"PATH": PATH}, limits=limits)
    box = sandbox.open(1, DISK)

    def run() -> None:
        try:
            box.run(command, lambda _: said.set(), lambda _: None, stop)
        finally:
            said.set()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        assert said.wait(_STUCK)
        yield
    finally:
        stop.set()
        thread.join()
        box.close()


@promise
def whoever_uses_up_what_a_user_may_have_keeps_nobody_from_a_box(sandbox: Sandbox) -> None:
    with neighbour(sandbox, _HOG), opened(sandbox, 2 * DISK) as box:
        box.write("in", [bytes(100_000)])
        assert bash(box, "cat in - > out; echo done", stdin=bytes(100_000)).out == b"done\n"
        assert contents(box, ["out"]) == {"out": bytes(200_000)}


# -- files out -------------------------------------------------------------------------------


def contents(box: Box, globs: Sequence[str], files: int = 100, size: int = MIB) -> dict[str, bytes]:
    """What is collected, with those that were passed over as empty."""
    found: dict[str, bytes] = {}
    for kept in box.collect(globs, files, size):
        if isinstance(kept, Kept):
            found[kept.path] = b"".join(kept.chunks)
            assert len(found[kept.path]) == kept.size
        else:
            found["passed over: " + kept] = b""
    return found


@promise
def files_that_match_come_out_exactly(sandbox: Sandbox) -> None:
    data = os.urandom(100_000)
    with opened(sandbox) as box:
        box.write("out/a.bin", [data])
        bash(box, "mkdir -p out/deep; echo 1 > out/deep/b.txt; echo 2 > c.txt; touch 'ä ?.txt'")
        assert contents(box, ["out/*"]) == {"out/a.bin": data}
        assert contents(box, ["**/*.txt"]) == {
            "c.txt": b"2\n",
            "out/deep/b.txt": b"1\n",
            "ä ?.txt": b"",
        }
        assert list(contents(box, ["*.txt", "out/**"])) == [
            *("c.txt", "out/a.bin", "out/deep/b.txt", "ä ?.txt")
        ]
        assert contents(box, ["nothing", "[xyz]*", "out"]) == {}


_LEFT = """
mkdir -p a/b empty; echo 1 > a/b/run; chmod 750 a/b/run; echo 2 > .hidden; touch "$(printf 'a\\377')"
ln -s /etc/passwd link; ln -s a/b folder; ln -s nowhere "$(printf 'new\\nline')"; mkfifo pipe
head -c 200000 /dev/urandom > large; truncate -s 5000 holes; touch -d 2001-02-03 .hidden a
mkdir shut; echo 3 > shut/file; chmod 444 shut/file; chmod 500 shut; chmod 700 .
"""
_UNREADABLE = """
mkdir -p a/b; echo 1 > a/b/file; echo 2 > a/c; chmod 200 a/c; chmod 0 a/b a
"""
_SEEN = """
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
"""Tells everything about a work directory."""


@promise
def a_work_directory_is_made_again_exactly_in_another_box(sandbox: Sandbox) -> None:
    _made_again(sandbox, _LEFT, 15)


@promise
def what_a_program_has_made_unreadable_is_made_again_too(sandbox: Sandbox) -> None:
    _made_again(sandbox, _UNREADABLE, 5)


def _made_again(sandbox: Sandbox, script: str, count: int) -> None:
    with tempfile.TemporaryFile() as file:
        with opened(sandbox) as box:
            assert bash(box, script).ran.exit_code == 0
            for piece in box.save(100, MIB):
                file.write(piece)
            before = python(box, _SEEN).out
            assert before.count(b"\n") == count, before
        file.seek(0)
        with opened(sandbox) as box:
            box.restore(file.fileno())
            assert python(box, _SEEN).out == before


@promise
def boxes_that_are_filled_with_the_same_files_share_no_changes(sandbox: Sandbox) -> None:
    with tempfile.TemporaryFile() as file:
        with opened(sandbox) as box:
            bash(box, _LEFT)
            file.writelines(box.save(100, MIB))
        found = []
        for script in ("true", "touch new folder/new", "chmod 600 *; rm -r *", "true"):
            file.seek(0)
            box = sandbox.open(0, DISK, user="ann", saved=file.fileno())
            found.append(python(box, _SEEN).out)
            bash(box, script, last=True)
            box.close()
        assert len(set(found)) == 1, found


@promise
def a_work_directory_that_is_too_large_is_not_saved(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        bash(box, "touch 1 2 3; head -c 100000 /dev/zero > 4")
        refused(Invalid, lambda: list(box.save(4, MIB)), "more than 4 files")
        refused(Invalid, lambda: list(box.save(5, 99_999)), "more than 99999 bytes")
        bash(box, f"mkdir -p {'d/' * 80}")
        refused(Invalid, lambda: list(box.save(100, MIB)), "deep")
        assert bash(box, "ls").out == b"1\n2\n3\n4\nd\n"


@promise
def who_wants_only_the_beginning_of_a_saved_directory_can_go_on(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        bash(box, "head -c 300000 /dev/zero > a")
        saved = box.save(10, MIB)
        next(iter(saved))
        del saved
        assert contents(box, ["a"]) == {"a": bytes(300_000)}


@promise
def what_is_no_regular_file_is_passed_over(sandbox: Sandbox) -> None:
    script = """
ln -s /etc/passwd link; ln -s /proc/1/environ secret; ln -s . loop; mkfifo pipe; mkdir folder
ln -s /etc folder/etc; echo good > good; touch hidden; chmod 0 hidden; mkdir shut; chmod 0 shut
"""
    listen = "import socket; socket.socket(socket.AF_UNIX).bind('sock')"
    with opened(sandbox) as box:
        assert bash(box, script).ran.exit_code == 0
        sockets = (
            ["sock"] if python(box, listen).ran.exit_code == 0 else []
        )  # not every box has any
        assert contents(box, ["**"]) == {
            **{
                f"passed over: {name}": b""
                for name in ("folder/etc", "hidden", "link", "loop", "pipe", "secret", *sockets)
            },
            "good": b"good\n",
        }


@promise
def folders_that_a_program_has_shut_change_nothing_of_its_end(sandbox: Sandbox) -> None:
    left = {"0 .": set(), "444 .": set(), "444 dir": {"b"}, "0 $TMPDIR": {"b", "dir/a"}}
    for shut, names in left.items():
        with opened(sandbox) as box:
            ran = bash(box, f"mkdir dir; touch dir/a b; chmod {shut}; exit 3").ran
            assert (ran.exit_code, ran.limit) == (3, None), (shut, ran)
            assert set(contents(box, ["**"])) == names, shut


@promise
def the_caps_of_collecting_hold(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        bash(box, "for i in 1 2 3; do head -c 100 /dev/zero > $i; done; head -c 900 /dev/zero > 4")
        assert contents(box, ["*"], files=2) == {
            "1": bytes(100),
            "2": bytes(100),
            "passed over: 3": b"",
            "passed over: 4": b"",
        }
        assert contents(box, ["*"], size=250) == {
            "1": bytes(100),
            "2": bytes(100),
            "passed over: 3": b"",
            "passed over: 4": b"",
        }


@promise
def names_that_are_no_text_are_passed_over(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        bash(box, "touch $'\\xff\\xfe'; touch $'new\\nline'; touch plain")
        found = contents(box, ["*"])
    assert set(found) == {"passed over: ��", "new\nline", "plain"}


@promise
def patterns_that_are_made_to_be_slow_are_not(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        bash(box, f"touch {'a' * 250}")
        assert contents(box, ["*a" * 100 + "b", "**/" * 100 + "*a" * 50 + "b"]) == {}


# -- what a program tells of its end ----------------------------------------------------------

_HOSTILE = """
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
def an_uncaught_exception_is_recorded_and_its_program_prints_what_it_always_does(
    sandbox: Sandbox,
) -> None:
    ends = []
    for recorded in (False, True):
        with opened(sandbox) as box:
            box.write("main.py", [_HOSTILE.encode()])
            env = {"PATH": PATH, "HOME": "/box"}
            if recorded:
                env["PYTHONPATH"] = sandbox.recorder
            ends.append(execute(box, "python3", "main.py", env=env, recorded=recorded))
    plain, told = ends
    assert plain.ran.record == b"", plain
    assert (plain.ran.exit_code, told.ran.exit_code) == (1, 1), told
    assert plain.err.endswith(b"Odd: call 1\n"), plain.err
    if b"/accord-box-" not in plain.err:  # where each box has a folder of another name
        assert told.err == plain.err, told.err
    if not sandbox.recorder:
        return
    found = msgspec.json.decode(told.ran.record, type=Raised)
    assert (found.type, found.message) == ("__main__.Odd", "call 1"), found
    last = found.frames[-1]
    assert (last.file.rpartition("/")[2], last.line, last.function) == ("main.py", 14, "inner")
    assert last.locals["number"] == "7", last
    assert last.locals["open_too"] == "3", last
    assert "Loop" in last.locals["loop"], last
    assert len(last.locals["huge"]) < 100, last


@promise
def a_recorded_program_keeps_a_file_that_a_script_opened_for_it(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        script = "echo mine >f; python3 -c 'print(open(3).read())' 3<f"
        env = {"PATH": PATH, "HOME": "/box", "PYTHONPATH": sandbox.recorder}
        assert execute(box, "bash", "-c", script, env=env, recorded=True).out == b"mine\n\n"


@promise
def only_a_recorded_program_can_tell_and_no_more_than_a_pipe_holds(sandbox: Sandbox) -> None:
    with opened(sandbox) as box:
        assert bash(box, "echo lie >&3").ran.exit_code == 1
        ended = execute(box, "bash", "-c", "echo hi >&3; exit 3", recorded=True)
        assert (ended.ran.exit_code, ended.ran.record) == (3, b"hi\n"), ended
        flood = "while printf %01000d 0 >&3; do :; done 2>/dev/null; exit 4"
        ended = execute(box, "bash", "-c", flood, recorded=True)
        assert ended.ran.exit_code == 4, ended
        assert 0 < len(ended.ran.record) <= 64 << 10, len(ended.ran.record)


# -- without a test runner -------------------------------------------------------------------


def run_all(sandbox: Sandbox) -> dict[str, str]:
    """Check every promise; the traceback of each that is broken, by name, else empty."""
    found = {}
    for name, check in PROMISES.items():
        try:
            check(sandbox)
        except (AssertionError, AccordError, OSError):
            found[name] = traceback.format_exc()
        else:
            found[name] = ""
    return found
