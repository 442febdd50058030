"""SIGKILL of any process, Boot included, loses nothing and runs nothing twice unnoticed."""

from __future__ import annotations

import json
import os
import random  # noqa: TID251  # seeded, and the seed is printed
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest

from accord.executor.workers.zygote import WORKER_NAME_PREFIX
from tests.support.chaos.invariants import find_violations
from tests.support.chaos.workload import LedgerWorkload
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

IN_FLIGHT = 100


@pytest.fixture
def ledger(tmp_path: Path) -> Path:
    """A file outside the server that every sandbox may append to."""
    directory = tmp_path / "ledger"
    directory.mkdir()
    file = directory / "runs"
    file.touch()
    directory.chmod(0o777)
    file.chmod(0o666)
    return file


@pytest.fixture
def server(tmp_path: Path, ledger: Path) -> Iterator[RunningServer]:
    """A server whose sandboxes can access the ledger."""
    config = tmp_path / "accord.json"
    mount = {"source": str(ledger.parent), "target": "/ledger", "writable": True}
    config.write_text(json.dumps({"sandbox": {"mounts": [mount]}}), encoding="utf-8")
    running = RunningServer(tmp_path / "data", ["--config", str(config)])
    running.start()
    yield running
    running.stop()


def service_killer(name: str) -> Callable[[RunningServer], None]:
    """Kill one service; Boot starts it again."""

    def kill(server: RunningServer) -> None:
        old_pid = server.kill(name)
        server.wait_replaced(name, old_pid)

    return kill


def kill_boot(server: RunningServer) -> None:
    """Kill Boot, and start another on the same data."""
    server.kill("boot")
    server.start()


def kill_everything(server: RunningServer) -> None:
    """Kill all processes at once, as a power cut would."""
    pids = server.pids()
    for pid in [pids.pop("boot"), *pids.values()]:
        os.kill(pid, signal.SIGKILL)
    server.start()


def gateway_workers(server: RunningServer) -> list[psutil.Process]:
    pid = server.pids().get("gateway")
    return psutil.Process(pid).children() if pid else []


def worker_zygotes(server: RunningServer) -> list[psutil.Process]:
    """Return the process that slot workers are forked from."""
    return [parent for worker in slot_workers(server) if (parent := worker.parent())]


def slot_workers(server: RunningServer) -> list[psutil.Process]:
    pid = server.pids().get("executor")
    family = psutil.Process(pid).children(recursive=True) if pid else []
    return [process for process in family if process.name().startswith(WORKER_NAME_PREFIX)]


def sandbox_processes(server: RunningServer) -> list[psutil.Process]:
    """Return the processes that hold a sandbox, but not the programs inside, whose death is a task result."""
    starters = [starter for worker in slot_workers(server) for starter in worker.children()]
    outer = [process for starter in starters for process in starter.children()]
    return outer + [init for process in outer for init in process.children()]


def child_killer(
    list_processes: Callable[[RunningServer], list[psutil.Process]],
) -> Callable[[RunningServer], None]:
    """Return a function that kills one child process of a service, which must recover."""

    def kill(server: RunningServer) -> None:
        def victim() -> psutil.Process | None:
            try:
                candidates = list_processes(server)
            except psutil.NoSuchProcess:
                return None  # it exited meanwhile; poll again
            return candidates[-1] if candidates else None

        try:
            poll_until(victim, description=f"there are {list_processes.__name__}").kill()
        except psutil.NoSuchProcess:
            return  # it ended by itself in this very moment: nothing was killed, nothing is lost

    return kill


VICTIMS = {
    "judicator": service_killer("judicator"),
    "executor": service_killer("executor"),
    "gateway": service_killer("gateway"),
    "a worker of the gateway": child_killer(gateway_workers),
    "a slot worker": child_killer(slot_workers),
    "the zygote of slot workers": child_killer(worker_zygotes),
    "a sandbox": child_killer(sandbox_processes),
    "boot": kill_boot,
    "everything": kill_everything,
}


def kill_at_random(
    server: RunningServer, load: LedgerWorkload, rounds: int, rng: random.Random
) -> int:
    """Kill every victim that many times, each with enough tasks in flight. Return the number of kills."""
    order = list(VICTIMS) * rounds
    rng.shuffle(order)
    for name in order:
        poll_until(lambda: load.count_in_flight() >= IN_FLIGHT, 60, f"{IN_FLIGHT} tasks in flight")
        time.sleep(rng.random() / 2)  # noqa: TID251  # the random moment is what is tested
        before = time.monotonic()  # noqa: TID251  # printed, never asserted
        VICTIMS[name](server)
        server.wait_healthy()
        print(f"{name}: work flowed again after {time.monotonic() - before:.1f} s")  # noqa: T201, TID251
    return len(order)


def run_scenario(server: RunningServer, ledger: Path, rounds: int, seed: int) -> None:
    """Run the scenario once and check its history."""
    print(f"seed {seed} (again: ACCORD_SEED={seed})")  # noqa: T201  # shown where it fails
    rng = random.Random(seed)
    with LedgerWorkload(server.url, Path("/ledger") / ledger.name, IN_FLIGHT + 40, ledger) as load:
        kills = kill_at_random(server, load, rounds, rng)
        history = load.finish()
    lost = sum(len(task["replicas"]) > 1 for task in history.tasks.values())
    print(f"{kills} kills, {len(history.tasks)} tasks, {lost} needed another replica")  # noqa: T201
    assert find_violations(history) == []
    assert len(history.acknowledged) > IN_FLIGHT


def choose_seed() -> int:
    return int(os.environ.get("ACCORD_SEED") or random.SystemRandom().randrange(10**6))


@pytest.mark.timeout(420)
def test_nothing_is_lost_and_nothing_runs_twice_unnoticed(server, ledger):
    run_scenario(server, ledger, 1, choose_seed())


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_nothing_is_lost_in_a_long_run(server, ledger):
    deadline = time.monotonic() + 60 * float(os.environ.get("ACCORD_SOAK_MINUTES", "10"))  # noqa: TID251
    while time.monotonic() < deadline:  # noqa: TID251  # a soak lasts for a time
        run_scenario(server, ledger, 3, choose_seed())
