"""The executor and a sandbox's init distrust each other. Whatever one sends, the other continues or fails
with a clear error, in bounded time, and leaks no descriptor.
"""

from __future__ import annotations

import os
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

from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.limits import Limits
from accord.ports.sandbox import Command, OutputFile, Sandbox
from accord.sandbox import handle
from accord.sandbox.command import program as command_program
from accord.sandbox.command import run as command_run
from accord.sandbox.guest import frames
from accord.sandbox.guest.frames import ConnectionBroken
from accord.sandbox.guest.safe_paths import MAX_LISTING_BYTES
from accord.sandbox.handle import LinuxSandbox
from accord.sandbox.launch import bwrap
from accord.sandbox.launch.backends import BWRAP_USERNS
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.integration.sandbox.test_sandbox import SETTINGS
from tests.integration.sandbox.test_sandbox_parts import FakeInit
from tests.support.archives import make_zip
from tests.support.leaks import open_descriptors
from tests.support.suites.sandbox_suite import DISK_BYTES, PATH, bash, execute, open_sandbox, python
from tests.support.uids import FIRST_UID

HANG_TIMEOUT_SECONDS = 60.0
"""Anything slower has hung, however busy the machine is."""
WORDS = (
    b"ok", b"bad", b"full", b"fail", b"file", b"end", b"done", b"ready", b"clean", b"dirty", b"hello",
    b"write", b"unpack", b"run", b"list", b"open", b"wipe", b"data", b"",
    b"0", b"1", b"-1", b"9" * 18, b"9" * 5000, b"33188", b"1 0 0", b"1 0 1", b"99 99 0", b"1e9", b"\xff",
    b"a", b"../x", b"/etc/passwd", b"/proc/1/mem", b"a/b", b"PATH=/bin", b"/bin/true", b"x" * 70_000,
)  # fmt: skip


def random_frame(rng: Random) -> tuple[bytes, ...]:
    """Return protocol words in random order."""
    return tuple(rng.choice(WORDS) for _ in range(rng.randrange(7)))


def send_fuzzed(
    rng: Random, end: frames.FrameSocket, *usual: bytes, fds: tuple[int, ...] = ()
) -> None:
    """Send the usual frame, or a mutation: other frames, descriptors or lengths, half a frame, or nothing.
    Raises ConnectionBroken.
    """
    kind = rng.randrange(12)
    if kind == 0:
        end.send(*random_frame(rng), fds=rng.sample(fds, rng.randrange(len(fds) + 1)))
    elif kind == 1:
        end.socket.sendall(rng.randbytes(rng.randrange(1, 40)))
    elif kind == 2:
        end.socket.sendall(struct.pack("!I", rng.choice((3, 1 << 20, 1 << 24, 0xFFFFFFFF))))
    elif kind == 3:
        end.socket.sendall(struct.pack("!2I", 10, rng.choice((0, 6, 7, 0xFFFFFFFF))) + bytes(6))
    elif kind == 4:
        end.socket.shutdown(socket.SHUT_RDWR)
    elif kind > 5:
        end.send(*usual, fds=fds[:1])


# -- a malicious init ------------------------------------------------------------------------


@pytest.fixture
def short_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the executor's timeouts."""
    monkeypatch.setattr(handle, "_RESPONSE_TIMEOUT_SECONDS", 0.1)
    monkeypatch.setattr(command_run, "_START_TIMEOUT_SECONDS", 0.1)
    monkeypatch.setattr(command_program, "_KILL_TIMEOUT_SECONDS", 0.1)


class Descriptors:
    """Descriptors of every type, for an init that sends unexpected ones."""

    def __init__(self, directory: Path) -> None:
        (directory / "file").write_bytes(b"x")
        os.mkfifo(directory / "fifo")
        self.pair = socket.socketpair()
        opened = [
            os.open(path, os.O_RDONLY) for path in (directory / "file", directory, "/dev/zero")
        ]
        fifo = os.open(directory / "fifo", os.O_RDONLY | os.O_NONBLOCK)
        self.own = [*opened, fifo, os.eventfd(0)]
        self.all = (*self.own, *(end.fileno() for end in self.pair))

    def close(self) -> None:
        for fd in self.own:
            os.close(fd)
        for end in self.pair:
            end.close()


@pytest.fixture
def descriptors(tmp_path: Path) -> Iterator[Descriptors]:
    fds = Descriptors(tmp_path)
    yield fds
    fds.close()


def serve_fuzzed_responses(seed: int, liar: FakeInit, fds: tuple[int, ...]) -> None:
    """Respond to every request, mostly as a real init would."""
    rng = Random(seed)
    usual: dict[bytes, list[tuple[bytes, ...]]] = {
        b"end": [(b"ok",)],
        b"unpack": [(b"ok",)],
        b"run": [(b"ready",), (b"done", b"0", b"1", b"1", b"0", b"0", b"0", b"0")],
        b"largest": [(b"size", b"1")],
        b"list": [(b"file", b"a", b"1", b"33188"), (b"file", b"b", b"1", b"33188"), (b"end",)],
        b"open": [(b"ok", b"1")],
        b"wipe": [(b"clean",)],
    }
    handed = {b"run": liar.running.started.pidfd, b"open": fds[0]}

    try:
        while True:
            request = liar.connection.recv()
            request.close()
            for response in usual.get(request.verb, []):
                first = handed.get(request.verb) if response[0] in (b"ready", b"ok") else None
                send_fuzzed(
                    rng, liar.connection, *response, fds=() if first is None else (first, *fds)
                )
    except (ConnectionBroken, OSError):
        return


def sandbox_operations(sandbox: Sandbox) -> Iterator[Callable[[], Any]]:
    """Yield the operations that an executor performs on a sandbox."""
    command = Command(argv=("true",), env={}, limits=Limits(wall=0.3))
    yield lambda: sandbox.write("a", [b"x" * 100])
    yield lambda: sandbox.unpack([make_zip({"a": b"x"})])
    yield lambda: sandbox.run(command, lambda _: None, lambda _: None, threading.Event())
    yield lambda: [
        b"".join(item.chunks) if isinstance(item, OutputFile) else item
        for item in sandbox.collect(["**"], 10, 1000)
    ]


def fuzz_init(seeds: range, descriptors: Descriptors) -> dict[str, int]:
    """Run one malicious init per seed; count the operations that succeeded and failed."""
    counts = {"well": 0, "refused": 0}
    before = open_descriptors()

    for seed in seeds:
        liar = FakeInit()
        thread = threading.Thread(target=serve_fuzzed_responses, args=(seed, liar, descriptors.all))
        thread.start()

        try:
            for operation in sandbox_operations(liar.sandbox):
                try:
                    msgspec.msgpack.encode(operation())  # the result must be serializable
                    counts["well"] += 1
                except (Invalid, SandboxError):
                    counts["refused"] += 1
        except Exception as error:
            raise AssertionError(f"the init of seed {seed}") from error
        finally:
            liar.connection.socket.shutdown(socket.SHUT_RDWR)
            thread.join(HANG_TIMEOUT_SECONDS)
            assert not thread.is_alive()
            liar.close()

        # Other tests' threads may hold a few; a leak in every tenth init would exceed this.
        assert len(open_descriptors() - before) < 5, seed
    return counts


def test_any_init_response_gives_a_result_or_a_clear_error(short_timeouts, descriptors):
    counts = fuzz_init(range(60), descriptors)
    assert min(counts.values()) > 10, counts


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_any_init_response_is_handled_soak(short_timeouts, descriptors):
    counts = fuzz_init(range(1000, 21_000), descriptors)
    assert min(counts.values()) > 1000, counts


def test_endless_file_list_does_not_exhaust_memory():
    liar = FakeInit()

    def lie() -> None:
        try:
            liar.connection.recv()
            for _ in range(2 * MAX_LISTING_BYTES // 60_000):
                liar.connection.send(b"file", b"x" * 60_000, b"1", b"33188")
        except ConnectionBroken:
            return

    thread = threading.Thread(target=lie)
    thread.start()
    with pytest.raises(SandboxError, match="file list is too long"):
        list(liar.sandbox.collect(["*"], 10, 1000))
    liar.close()
    thread.join(HANG_TIMEOUT_SECONDS)


def test_trickled_response_times_out(monkeypatch):
    monkeypatch.setattr(handle, "_RESPONSE_TIMEOUT_SECONDS", 0.3)
    liar, stop = FakeInit(), threading.Event()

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
        list(liar.sandbox.collect(["*"], 10, 1000))
    stop.set()
    liar.close()
    thread.join(HANG_TIMEOUT_SECONDS)


def test_extra_pipe_is_not_mistaken_for_the_requested_file(tmp_path):
    liar = FakeInit()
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
    assert [item.path for item in liar.sandbox.collect(["*"], 10, 1000)] == ["a"]
    thread.join(HANG_TIMEOUT_SECONDS)
    liar.close()
    for fd in (file, reading, writing):
        os.close(fd)


# -- real sandboxes --------------------------------------------------------------------------


@pytest.fixture(scope="module")
def provider() -> Iterator[LinuxSandboxProvider]:
    provider = LinuxSandboxProvider(SETTINGS, SystemClock(), FIRST_UID)
    yield provider
    provider.close()


def fuzz_host(seeds: range, provider: LinuxSandboxProvider) -> None:
    """Send random frames to a real init. It must respond or exit, its sandbox must close, and the next
    sandbox must work.
    """
    for seed in seeds:
        rng = Random(seed)
        with open_sandbox(provider) as sandbox:
            assert isinstance(sandbox, LinuxSandbox)
            end = sandbox._running.started.connection
            end.socket.settimeout(0.02)
            with Path("/dev/null").open("rb") as null:
                try:
                    for _ in range(rng.randrange(1, 12)):
                        send_fuzzed(rng, end, *random_frame(rng), fds=(null.fileno(),) * 3)
                        end.recv().close()
                except (ConnectionBroken, OSError):
                    pass
            start = time.monotonic()  # noqa: TID251
        assert time.monotonic() - start < HANG_TIMEOUT_SECONDS, seed  # noqa: TID251
    with open_sandbox(provider) as sandbox:
        assert bash(sandbox, "echo well").out == b"well\n"


def test_init_responds_or_exits_on_garbage(provider):
    fuzz_host(range(12), provider)


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_init_responds_or_exits_on_garbage_soak(provider):
    fuzz_host(range(1000, 5000), provider)


DESCRIPTOR_HUNT = """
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


def test_program_can_reach_only_its_standard_streams(provider):
    with open_sandbox(provider) as sandbox:
        outcome = python(sandbox, DESCRIPTOR_HUNT)
        assert outcome.out == b"0 3", outcome.err
        assert bash(sandbox, "echo well; exit 3").ran.exit_code == 3


STREAM_ABUSES = {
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


@pytest.mark.parametrize("scenario", STREAM_ABUSES)
def test_abusing_standard_streams_does_not_break_the_sandbox(scenario, provider):
    with open_sandbox(provider) as sandbox:
        ran = bash(sandbox, STREAM_ABUSES[scenario], stdin=b"input\n" * 1000).ran
        assert (ran.exit_code, ran.limit) == (0, None)
        assert bash(sandbox, "echo well").out == b"well\n"


# -- the two ways in which an init starts programs -------------------------------------------


@pytest.fixture(scope="module")
def forking_provider() -> Iterator[LinuxSandboxProvider]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(bwrap, "open_native_library", lambda: None)
        provider = LinuxSandboxProvider(SETTINGS, SystemClock(), FIRST_UID + 10)
    yield provider
    provider.close()


def random_word(rng: Random) -> str:
    """Return any bytes except NUL, including invalid UTF-8."""
    data = bytes(rng.randrange(1, 256) for _ in range(rng.choice((0, 1, 5, 300))))
    return os.fsdecode(data)


def random_command(rng: Random) -> tuple[list[str], dict[str, str]]:
    """It prints its own arguments and environment, unless it cannot be started."""
    program = rng.choice(("cat", "/bin/cat", "./cat", "/", "/etc", "nowhere/cat", "c" * 300))
    words = [random_word(rng) for _ in range(rng.choice((0, 1, 3, 200)))]
    names = {random_word(rng).replace("=", "") for _ in range(rng.choice((0, 1, 50)))} - {""}
    env = {name: random_word(rng) for name in names}
    path = rng.choice((PATH, "", ":", "/nowhere:/usr/bin", "x" * 5000 + ":/bin", None))
    if path is not None:
        env["PATH"] = path
    program = rng.choice(("cat", program))
    return [program, "--", "/proc/self/cmdline", "/proc/self/environ", *words], env


@pytest.mark.requires("cc")
def test_native_and_fork_launchers_start_commands_identically(provider, forking_provider):
    rng = Random(1)
    with open_sandbox(provider) as one, open_sandbox(forking_provider) as other:
        for _ in range(50):
            argv, env = random_command(rng)
            first, second = (execute(sandbox, *argv, env=env) for sandbox in (one, other))
            assert first.out == second.out, (argv, env)
            assert (first.ran.exit_code, first.err) == (second.ran.exit_code, second.err), argv


# -- a fake bubblewrap -----------------------------------------------------------------------

FAKE_BWRAP_SCRIPTS = {
    "ends at once": "exit 1",
    "says why": "echo 'setting up uid map: Permission denied' >&2; exit 1",
    "talks for ever": "yes >&2",
    "says nonsense": "for n in $(ls /proc/self/fd); do printf '\\0\\0\\0\\7nonsense' >&$n; done",
    "says hello without a box": "for n in $(ls /proc/self/fd); do"
    " printf '\\0\\0\\0\\11\\0\\0\\0\\5hello' >&$n; done; sleep 60",
    "is silent": "sleep 60",
}


@pytest.mark.parametrize("scenario", FAKE_BWRAP_SCRIPTS)
def test_fake_bubblewrap_is_an_error(scenario, tmp_path, monkeypatch):
    monkeypatch.setattr(bwrap, "_HELLO_TIMEOUT_SECONDS", 1.0)
    program = tmp_path / "bwrap"
    program.write_text(
        f"#!/bin/bash\n{FAKE_BWRAP_SCRIPTS[scenario]} 2>/dev/null\n".replace(
            ">&2 2>/dev/null", ">&2"
        )
    )
    program.chmod(0o755)
    settings = msgspec.structs.replace(SETTINGS, bwrap=str(program), backend=BWRAP_USERNS)
    before = open_descriptors()
    provider = LinuxSandboxProvider(settings, SystemClock(), FIRST_UID + 20)
    try:
        with pytest.raises(SandboxError):
            provider.open(0, DISK_BYTES)
    finally:
        provider.close()
    assert open_descriptors() <= before
