"""The wall time of programs on a busy machine, with scripted threads and few samples."""

from __future__ import annotations

import itertools
import math
from typing import NamedTuple

import pytest

from accord.sandbox.accounting import threads, wall_time
from accord.sandbox.accounting.threads import ThreadSample, Timeout

LIMIT_SECONDS = 0.5
INIT_PID, PID = 1, 2


class Phase(NamedTuple):
    """A thread runs, waits for a CPU, or is blocked; with a timeout if ``call`` names one."""

    kind: str
    seconds: float
    call: str = ""
    timeout: float = 0.0


def run(seconds):
    return Phase("run", seconds)


def wait(seconds=math.inf):
    return Phase("wait", seconds)


def block(seconds=math.inf):
    return Phase("block", seconds)


def sleep(seconds, call="absolute", timeout=None):
    return Phase("block", seconds, call, timeout or seconds)


class Machine:
    """Stands in for /proc. Like the kernel, it reports a wait only once it is over."""

    def __init__(self, program):
        self.program = dict(enumerate(program, PID))
        self.now = 0.0

    def locate(self, tid):
        """Return the thread's finished phases, its current one, and when that began."""
        start, phases = 0.0, self.program[tid][1:]
        for index, phase in enumerate((*phases, block())):
            if self.now < start + phase.seconds:
                return phases[:index], phase, start
            start += phase.seconds
        raise AssertionError

    def read_thread(self, pid, tid):
        if tid == INIT_PID:
            return ThreadSample(pid, tid, b"init", b"S", 0.0, 0.0, 0.0, 1, self.now)
        past, phase, start = self.locate(tid)
        slices = [item.seconds for item in past if item.kind == "run"]
        slices += [self.now - start] * (phase.kind == "run")
        waited = sum(item.seconds for item in past if item.kind == "wait")
        name, state = self.program[tid][0], b"S" if phase.kind == "block" else b"R"
        return ThreadSample(pid, tid, name, state, 0.0, sum(slices), waited, len(slices), self.now)

    def read_tree(self, _):
        samples = {tid: self.read_thread(PID, tid) for tid in self.program}
        return {PID: threads._ignore_background_threads(PID, samples)}

    def read_timeout(self, thread):
        _, phase, start = self.locate(thread.tid)
        if phase.call == "absolute":
            return Timeout(start + phase.timeout, is_absolute=True)
        return Timeout(phase.timeout) if phase.call else None

    def read_idle_seconds(self):
        return {0: 0.0}

    def read_clock(self):
        return self.now

    @property
    def cpu(self):
        return sum(self.read_thread(PID, tid).ran for tid in self.program)


@pytest.fixture
def measure(monkeypatch):
    def measure(program, sample_times, ended_at):
        """Return the verdict and the charged time. The program is a name and phases per thread."""
        machine = Machine(program)
        for name in ("read_thread", "read_tree", "read_timeout", "read_idle_seconds", "read_clock"):
            monkeypatch.setattr(threads, name, getattr(machine, name))
        monkeypatch.setattr(threads, "read_pid", lambda _: PID)
        monkeypatch.setattr(threads, "can_list_children", lambda _: True)
        meter = wall_time.WallMeter(INIT_PID, [0], LIMIT_SECONDS)
        for now in sample_times:
            machine.now = now
            meter.request_sample()
            meter.sample_if_due(machine.cpu)
        machine.now = ended_at
        leader = machine.read_thread(PID, PID)
        charged = meter.finish(0.0, ended_at, leader.ran + leader.waited, machine.cpu)
        verdict = "time_limit" if charged >= LIMIT_SECONDS else "ok"
        return "starved" if meter.is_undecidable else verdict, charged

    return measure


def sample_every(seconds, ended_at, first=0.01):
    return list(itertools.takewhile(ended_at.__gt__, itertools.count(first, seconds)))


def make_jvm(main, *others):
    periodic = [phase for _ in range(30) for phase in (wait(0.2), run(1e-4), sleep(0.05))]
    return [(b"java",), (b"java", *main), (b"VM Periodic Tas", *periodic), *others]


def make_go(seconds):
    """The runtime's monitor thread needs a CPU before it, too, sleeps until the program's timer."""
    return [
        (b"main", wait(0.3), run(0.002), sleep(seconds, "relative"), wait(0.2), run(0.001)),
        (b"main", wait(0.5), run(1e-4), sleep(seconds - 0.198, "relative"), wait()),
    ]


def test_a_sleep_that_starts_and_ends_between_late_samples_is_charged(measure):
    main = (wait(0.5), run(0.05), wait(0.46), run(0.002), sleep(0.65), wait(0.3), run(0.002))
    verdict, charged = measure(make_jvm(main), [0.3, 0.56, 0.8, 1.0, 1.27, 1.45, 1.9], 1.97)
    assert (verdict, charged) == ("time_limit", pytest.approx(0.704, abs=0.015))


PROGRAMS = {
    "java": lambda seconds: make_jvm(
        (wait(0.3), run(0.002), wait(0.2), run(0.002), sleep(seconds), wait())
    ),
    "a java thread": lambda seconds: make_jvm(
        (run(0.002),), (b"Thread-0", wait(0.4), run(0.002), sleep(seconds), wait())
    ),
    "go": make_go,
}


@pytest.mark.parametrize("interval", [0.03, 0.1, 0.2])
@pytest.mark.parametrize("name", PROGRAMS)
def test_no_timing_of_the_samples_gives_a_wrong_verdict(measure, name, interval):
    def judge(seconds):
        ended_at = seconds + 0.55
        return {
            measure(PROGRAMS[name](seconds), sample_every(interval, ended_at, first), ended_at)[0]
            for first in sample_every(interval / 10, interval)
        }

    assert "ok" not in judge(0.52)
    assert "time_limit" not in judge(0.48)
    assert judge(0.25) == {"ok"}
    assert judge(1.0) == {"time_limit"}


def sample_without_a_program(monkeypatch, sample_times):
    """Return what each sample charges while the init sleeps and has no child."""
    machine = Machine([])
    for name in ("read_thread", "read_idle_seconds", "read_clock"):
        monkeypatch.setattr(threads, name, getattr(machine, name))
    monkeypatch.setattr(threads, "read_tree", lambda _: {})
    monkeypatch.setattr(threads, "can_list_children", lambda _: True)
    meter, charged = wall_time.WallMeter(INIT_PID, [0], LIMIT_SECONDS), []
    for now in sample_times:
        machine.now = now
        meter.request_sample()
        charged.append(meter.sample_if_due(0.0))
    return charged


def test_a_program_that_starts_and_exits_between_two_late_samples_is_not_charged(monkeypatch):
    assert sample_without_a_program(monkeypatch, [0.03, 1.75, 1.76]) == [None] * 3


def test_an_init_that_never_starts_the_program_is_charged(monkeypatch):
    charged = sample_without_a_program(monkeypatch, sample_every(0.02, 1.1))
    assert charged[-1] >= LIMIT_SECONDS


def test_a_sleep_is_not_charged_for_the_wait_for_a_thread_before_it(measure):
    main = (wait(0.3), run(0.002), block(0.2), run(0.002), sleep(0.4), wait())
    program = make_jvm(main, (b"Thread-0", block(0.3), wait(0.2), run(0.002)))
    assert measure(program, [0.01, 0.29, 0.55, 0.7, 0.85, 1.0], 1.1)[1] < 0.42


def test_a_timeout_that_only_a_busy_machine_reaches_is_no_time_limit(measure):
    program = [
        (b"main", wait(1.8), run(0.1), sleep(0.3, "relative"), wait()),
        (b"watchdog", run(0.001), sleep(2.15, "relative"), wait(0.01), run(0.001)),
    ]
    verdict, charged = measure(program, sample_every(0.05, 2.4), 2.4)
    assert verdict != "time_limit"
    assert charged == pytest.approx(0.4, abs=0.05)


def test_a_wait_that_another_thread_may_have_ended_in_time_is_no_time_limit(measure):
    main = (run(0.002), sleep(0.95, timeout=1.0), wait())
    program = make_jvm(main, (b"Thread-0", wait(0.85), run(0.1), wait()))
    assert measure(program, [0.01, 0.4, 0.8, 1.1], 1.2)[0] != "time_limit"


def test_polling_for_a_waiting_thread_is_not_charged(measure):
    polls = [phase for _ in range(20) for phase in (run(1e-4), sleep(0.1))]
    program = make_jvm(polls, (b"Thread-0", wait(1.5), run(0.35)))
    assert measure(program, sample_every(0.07, 1.91), 1.91)[0] == "ok"


def test_a_sleep_that_no_sample_saw_does_not_pass(measure):
    main = (wait(0.3), run(0.002), sleep(0.65), wait(0.3), run(0.002), wait())
    assert measure(make_jvm(main), [0.01, 0.25, 1.0, 1.3], 1.4)[0] == "starved"


def test_late_samples_do_not_starve_a_single_thread_that_never_sleeps(measure):
    program = [(b"main", *[wait(0.9), run(0.15)] * 3)]
    assert measure(program, sample_every(0.8, 3.15), 3.15) == ("ok", pytest.approx(0.45))


def test_the_doubt_about_earlier_laps_does_not_make_a_later_one_undecidable(measure, monkeypatch):
    finish = wall_time.WallMeter.finish

    def finish_new_lap(meter, *arguments):
        meter.set_limit(meter.last_charged + 0.2)
        return finish(meter, *arguments)

    monkeypatch.setattr(wall_time.WallMeter, "finish", finish_new_lap)
    main = (wait(0.3), run(0.002), sleep(0.65), wait(0.3), run(0.002), wait())
    assert measure(make_jvm(main), [0.01, 0.25, 1.0, 1.3], 1.4)[0] == "ok"
