"""Between the executor and the init of a box nobody trusts anybody: whatever one end says, the other
gives a clear error or goes on, in bounded time, and lets go of every descriptor.
"""

from __future__ import annotations

import os
import shutil
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random  # noqa: TID251 - seeded
from typing import Any

import msgspec
import pytest

from accord.clock import SystemClock
from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.limits import Limits
from accord.ports.sandbox import Box, Command, Kept
from accord.sandbox import command, linux
from accord.sandbox.guest import frames
from accord.sandbox.guest.frames import ConnectionBroken
from accord.sandbox.guest.safe_paths import LISTED
from accord.sandbox.launch import bwrap
from accord.sandbox.launch.backends import USER_NAMESPACE
from accord.sandbox.linux import LinuxBox, LinuxSandbox
from tests.integration.sandbox.test_sandbox import SETTINGS
from tests.integration.sandbox.test_sandbox_parts import Liar
from tests.support.absent import absent
from tests.support.archives import zipped
from tests.support.suites.sandbox_suite import DISK, PATH, bash, execute, opened, python
from tests.support.uids import FIRST_UID

PATIENCE = 60.0
"""Seconds after which something hangs, however busy the machine is."""
WORDS = (
    b"ok", b"bad", b"full", b"fail", b"file", b"end", b"done", b"ready", b"clean", b"dirty", b"hello",
    b"write", b"unpack", b"run", b"list", b"open", b"wipe", b"data", b"go", b"",
    b"0", b"1", b"-1", b"9" * 18, b"9" * 5000, b"33188", b"1 0 0", b"1 0 1", b"99 99 0", b"1e9", b"\xff",
    b"a", b"../x", b"/etc/passwd", b"/proc/1/mem", b"a/b", b"PATH=/bin", b"/bin/true", b"x" * 70_000,
)  # fmt: skip


def a_frame(chance: Random) -> tuple[bytes, ...]:
    """Words that the protocol knows, in no order."""
    return tuple(chance.choice(WORDS) for _ in range(chance.randrange(7)))


def said(chance: Random, end: frames.FrameSocket, *usual: bytes, fds: tuple[int, ...] = ()) -> None:
    """Send what is usual, or something else: other frames, other descriptors, other lengths, half of
    it, or nothing. Raises ConnectionBroken.
    """
    kind = chance.randrange(12)
    if kind == 0:
        end.send(*a_frame(chance), fds=chance.sample(fds, chance.randrange(len(fds) + 1)))
    elif kind == 1:
        end.socket.sendall(chance.randbytes(chance.randrange(1, 40)))
    elif kind == 2:
        end.socket.sendall(struct.pack("!I", chance.choice((3, 1 << 20, 1 << 24, 0xFFFFFFFF))))
    elif kind == 3:
        end.socket.sendall(struct.pack("!2I", 10, chance.choice((0, 6, 7, 0xFFFFFFFF))) + bytes(6))
    elif kind == 4:
        end.socket.shutdown(socket.SHUT_RDWR)
    elif kind > 5:
        end.send(*usual, fds=fds[:1])


# -- an init that lies to the executor -------------------------------------------------------


@pytest.fixture
def hurried(monkeypatch: pytest.MonkeyPatch) -> None:
    """An executor that does not wait for long."""
    monkeypatch.setattr(linux, "_ANSWER_TIMEOUT", 0.1)
    monkeypatch.setattr(command, "_START_TIMEOUT", 0.1)
    monkeypatch.setattr(command, "_DEATH_TIMEOUT", 0.1)


class Descriptors:
    """All kinds of them, for an init that hands out what nobody wants."""

    def __init__(self, folder: Path) -> None:
        (folder / "file").write_bytes(b"x")
        os.mkfifo(folder / "fifo")
        self.pair = socket.socketpair()
        opened = [os.open(path, os.O_RDONLY) for path in (folder / "file", folder, "/dev/zero")]
        fifo = os.open(folder / "fifo", os.O_RDONLY | os.O_NONBLOCK)
        self.own = [*opened, fifo, os.eventfd(0)]
        self.all = (*self.own, *(end.fileno() for end in self.pair))

    def close(self) -> None:
        for fd in self.own:
            os.close(fd)
        for end in self.pair:
            end.close()


@pytest.fixture
def descriptors(tmp_path: Path) -> Iterator[Descriptors]:
    made = Descriptors(tmp_path)
    yield made
    made.close()


def lies(seed: int, liar: Liar, fds: tuple[int, ...]) -> None:
    """Answer everything that is asked, mostly as an init would."""
    chance = Random(seed)
    usual: dict[bytes, list[tuple[bytes, ...]]] = {
        b"end": [(b"ok",)],
        b"unpack": [(b"ok",)],
        b"run": [(b"ready",), (b"done", b"0", b"1", b"1", b"0", b"0")],
        b"largest": [(b"size", b"1")],
        b"list": [(b"file", b"a", b"1", b"33188"), (b"file", b"b", b"1", b"33188"), (b"end",)],
        b"open": [(b"ok", b"1")],
        b"wipe": [(b"clean",)],
    }
    handed = {b"run": liar.running.started.pidfd, b"open": fds[0]}
    try:
        while True:
            asked = liar.connection.recv()
            asked.close()
            for answer in usual.get(asked.verb, []):
                first = handed.get(asked.verb) if answer[0] in (b"ready", b"ok") else None
                said(chance, liar.connection, *answer, fds=() if first is None else (first, *fds))
    except (ConnectionBroken, OSError):
        return


def asked_of(box: Box) -> Iterator[Callable[[], Any]]:
    """What an executor does with a box."""
    command = Command(argv=("true",), env={}, limits=Limits(wall=0.3))
    yield lambda: box.write("a", [b"x" * 100])
    yield lambda: box.unpack([zipped({"a": b"x"})])
    yield lambda: box.run(command, lambda _: None, lambda _: None, threading.Event())
    yield lambda: [
        b"".join(item.chunks) if isinstance(item, Kept) else item
        for item in box.collect(["**"], 10, 1000)
    ]


def open_descriptors() -> int:
    return sum(1 for _ in Path("/proc/self/fd").iterdir())


def try_lies(seeds: range, descriptors: Descriptors) -> dict[str, int]:
    """One lying init for each seed; how many demands went well, and how many were refused."""
    ended = {"well": 0, "refused": 0}
    before = open_descriptors()
    for seed in seeds:
        liar = Liar()
        thread = threading.Thread(target=lies, args=(seed, liar, descriptors.all))
        thread.start()
        try:
            for demand in asked_of(liar.box):
                try:
                    msgspec.msgpack.encode(demand())  # so that it can be told to others
                    ended["well"] += 1
                except (Invalid, SandboxError):
                    ended["refused"] += 1
        except Exception as error:
            raise AssertionError(f"the init of seed {seed}") from error
        finally:
            liar.connection.socket.shutdown(socket.SHUT_RDWR)
            thread.join(PATIENCE)
            assert not thread.is_alive()
            liar.close()
        # threads of other tests may have some of their own; what each tenth init leaked would be more
        assert open_descriptors() < before + 5, seed
    return ended


def test_whatever_an_init_answers_is_a_result_or_a_clear_error(hurried, descriptors):
    ended = try_lies(range(60), descriptors)
    assert min(ended.values()) > 10, ended


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_whatever_very_many_inits_answer(hurried, descriptors):
    ended = try_lies(range(1000, 21_000), descriptors)
    assert min(ended.values()) > 1000, ended


def test_a_list_without_an_end_fills_no_memory():
    liar = Liar()

    def lie() -> None:
        try:
            liar.connection.recv()
            for _ in range(2 * LISTED // 60_000):
                liar.connection.send(b"file", b"x" * 60_000, b"1", b"33188")
        except ConnectionBroken:
            return

    thread = threading.Thread(target=lie)
    thread.start()
    with pytest.raises(SandboxError, match="without an end"):
        list(liar.box.collect(["*"], 10, 1000))
    liar.close()
    thread.join(PATIENCE)


def test_an_answer_that_dribbles_holds_up_nobody(monkeypatch):
    monkeypatch.setattr(linux, "_ANSWER_TIMEOUT", 0.3)
    liar, stop = Liar(), threading.Event()

    def lie() -> None:
        liar.connection.recv()
        liar.connection.socket.sendall(struct.pack("!I", 1 << 20))
        while not stop.wait(0.05):
            try:
                liar.connection.socket.sendall(b"\0")
            except OSError:
                return

    thread = threading.Thread(target=lie)
    thread.start()
    with pytest.raises(SandboxError, match="too slowly"):
        list(liar.box.collect(["*"], 10, 1000))
    stop.set()
    liar.close()
    thread.join(PATIENCE)


def test_a_pipe_beside_the_file_that_was_asked_for_is_not_taken_for_it(tmp_path):
    liar = Liar()
    (tmp_path / "a").write_bytes(b"123")
    file, (reading, writing) = os.open(tmp_path / "a", os.O_RDONLY), os.pipe()

    def lie() -> None:
        liar.connection.recv()
        liar.connection.send(b"file", b"a", b"3", b"33188")
        liar.connection.send(b"end")
        liar.connection.recv()
        liar.connection.send(b"ok", b"3", fds=[file, reading])

    thread = threading.Thread(target=lie)
    thread.start()
    assert list(liar.box.collect(["*"], 10, 1000)) == ["a"]
    thread.join(PATIENCE)
    liar.close()
    for fd in (file, reading, writing):
        os.close(fd)


# -- real boxes ------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def sandbox() -> Iterator[LinuxSandbox]:
    made = LinuxSandbox(SETTINGS, SystemClock(), FIRST_UID)
    yield made
    made.close()


def try_hosts(seeds: range, sandbox: LinuxSandbox) -> None:
    """Send any frames to a real init. It answers or ends; its box can be closed, and the next one is
    as good as ever.
    """
    for seed in seeds:
        chance = Random(seed)
        with opened(sandbox) as box:
            assert isinstance(box, LinuxBox)
            end = box._running.started.connection
            end.socket.settimeout(0.02)
            with Path("/dev/null").open("rb") as null:
                try:
                    for _ in range(chance.randrange(1, 12)):
                        said(chance, end, *a_frame(chance), fds=(null.fileno(),) * 3)
                        end.recv().close()
                except (ConnectionBroken, OSError):
                    pass
            began = time.monotonic()  # noqa: TID251
        assert time.monotonic() - began < PATIENCE, seed  # noqa: TID251
    with opened(sandbox) as box:
        assert bash(box, "echo well").out == b"well\n"


def test_an_init_that_hears_nonsense_answers_or_ends(sandbox):
    try_hosts(range(12), sandbox)


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_very_many_inits_that_hear_nonsense_answer_or_end(sandbox):
    try_hosts(range(1000, 5000), sandbox)


SEIZE = """
import array, os, socket, struct, sys
frame = struct.pack("!2I", 8, 4) + b"done"
done = struct.pack("!I", 33) + b"".join(struct.pack("!I", len(w)) + w for w in
                                        (b"done", b"0", b"0", b"0", b"0", b"0"))
reached = 0
for pid in filter(str.isdigit, os.listdir("/proc")):
    try:
        numbers = os.listdir(f"/proc/{pid}/fd")
    except OSError:
        continue
    for number in numbers:
        path = f"/proc/{pid}/fd/{number}"
        if pid == str(os.getpid()) and int(number) < 3:
            continue
        for flags in (os.O_WRONLY | os.O_NONBLOCK, os.O_RDWR | os.O_NONBLOCK):
            try:
                os.write(os.open(path, flags), done)
                reached += 1
            except OSError:
                pass
for number in range(3, 300):
    for attempt in (lambda: os.write(number, done), lambda: os.read(number, 1),
                    lambda: socket.socket(fileno=os.dup(number)).send(done)):
        try:
            attempt()
            reached += 1
        except OSError:
            pass
sys.stdout.write(f"{reached} {len(os.listdir('/proc/self/fd')) - 1}")
"""


def test_a_program_gets_hold_of_no_descriptor_but_its_own_three(sandbox):
    with opened(sandbox) as box:
        found = python(box, SEIZE)
        assert found.out == b"0 3", found.err
        assert bash(box, "echo well; exit 3").ran.exit_code == 3


OWN = {
    "reads what it printed": "cat /proc/self/fd/1 & echo gone; sleep 0.1",
    "writes to its input": "echo back > /proc/self/fd/0; cat /proc/self/fd/0 & sleep 0.1",
    "makes its output wait for nobody": "python3 -c 'import os; [os.set_blocking(n, n % 2) for n in"
    " (0, 1, 2)]; os.write(1, bytes(60000))'",
    "makes its pipes small": "python3 -c 'import fcntl, os; [fcntl.fcntl(n, 1031, 4096) for n in"
    " (1, 2)]; os.write(1, bytes(200000))'",
    "keeps its output in flight": "python3 -c 'import socket; a, b = socket.socketpair();"
    ' socket.send_fds(a, [b"x"], [0, 1, 2, a.fileno(), b.fileno()]); print(5)\'',
    "closes everything": "exec 0<&- 1>&- 2>&-; sleep 0.05",
}


@pytest.mark.parametrize("what", OWN)
def test_a_program_may_do_what_it_likes_with_its_own(what, sandbox):
    with opened(sandbox) as box:
        ran = bash(box, OWN[what], stdin=b"input\n" * 1000).ran
        assert (ran.exit_code, ran.limit) == (0, None)
        assert bash(box, "echo well").out == b"well\n"


# -- the two ways in which an init starts programs -------------------------------------------


@pytest.fixture(scope="module")
def by_fork() -> Iterator[LinuxSandbox]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(bwrap, "native_library", lambda: None)
        made = LinuxSandbox(SETTINGS, SystemClock(), FIRST_UID + 10)
    yield made
    made.close()


def a_word(chance: Random) -> str:
    """Anything but a NUL, also what is no text."""
    data = bytes(chance.randrange(1, 256) for _ in range(chance.choice((0, 1, 5, 300))))
    return os.fsdecode(data)


def a_command(chance: Random) -> tuple[list[str], dict[str, str]]:
    """It prints its own arguments and environment, unless it cannot be started."""
    program = chance.choice(("cat", "/bin/cat", "./cat", "/", "/etc", "nowhere/cat", "c" * 300))
    words = [a_word(chance) for _ in range(chance.choice((0, 1, 3, 200)))]
    names = {a_word(chance).replace("=", "") for _ in range(chance.choice((0, 1, 50)))} - {""}
    env = {name: a_word(chance) for name in names}
    path = chance.choice((PATH, "", ":", "/nowhere:/usr/bin", "x" * 5000 + ":/bin", None))
    if path is not None:
        env["PATH"] = path
    program = chance.choice(("cat", program))
    return [program, "--", "/proc/self/cmdline", "/proc/self/environ", *words], env


def test_any_command_is_started_alike_with_and_without_a_compiler(sandbox, by_fork):
    if shutil.which("cc") is None:
        absent("There is no C compiler here. make deps-system installs it.")
    chance = Random(1)
    with opened(sandbox) as one, opened(by_fork) as other:
        for _ in range(50):
            argv, env = a_command(chance)
            first, second = (execute(box, *argv, env=env) for box in (one, other))
            assert first.out == second.out, (argv, env)
            assert (first.ran.exit_code, first.err) == (second.ran.exit_code, second.err), argv


# -- a bubblewrap that is none ---------------------------------------------------------------

PRETENDERS = {
    "ends at once": "exit 1",
    "says why": "echo 'setting up uid map: Permission denied' >&2; exit 1",
    "talks for ever": "yes >&2",
    "says nonsense": "for n in $(ls /proc/self/fd); do printf '\\0\\0\\0\\7nonsense' >&$n; done",
    "says hello without a box": "for n in $(ls /proc/self/fd); do"
    " printf '\\0\\0\\0\\11\\0\\0\\0\\5hello' >&$n; done; sleep 60",
    "is silent": "sleep 60",
}


@pytest.mark.parametrize("what", PRETENDERS)
def test_a_program_that_is_no_bubblewrap_is_an_error(what, tmp_path, monkeypatch):
    monkeypatch.setattr(bwrap, "_HELLO_TIMEOUT", 1.0)
    program = tmp_path / "bwrap"
    program.write_text(
        f"#!/bin/bash\n{PRETENDERS[what]} 2>/dev/null\n".replace(">&2 2>/dev/null", ">&2")
    )
    program.chmod(0o755)
    settings = msgspec.structs.replace(SETTINGS, bwrap=str(program), kind=USER_NAMESPACE)
    before = open_descriptors()
    made = LinuxSandbox(settings, SystemClock(), FIRST_UID + 20)
    try:
        with pytest.raises(SandboxError):
            made.open(0, DISK)
    finally:
        made.close()
    assert open_descriptors() == before
