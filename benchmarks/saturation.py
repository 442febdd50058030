"""What single ``/run_code`` requests cost the judicator, and at which rate it saturates.

64 clients each send one request after another. ``simulated`` uses an executor with 64 slots that reports over
Thrift but runs nothing, so the server is the only limit. ``real`` runs ``print(1)`` in sandboxes.

    python -m benchmarks.saturation [simulated|real] [--seconds 10] [--rounds 3]
"""

from __future__ import annotations

import argparse
import http.client
import json
import multiprocessing
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from urllib.parse import urlsplit

import psutil

from accord.client import Client
from accord.config import Settings, local_judicator_address
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.result import Result, StepResult, Verdict, inline_content
from accord.core.scheduling.executor import ExecutorInfo, Isolation
from accord.ports.reports import FinishedReplica, Report
from accord.rpc.client import RemoteJudicator
from benchmarks.server import private_env

CLIENTS = SLOTS = 64
SERVICES = ("judicator", "gateway", "proxy")
REQUEST = json.dumps({"code": "print(1)", "language": "python"})
RESULT = Result(
    verdict=Verdict.OK,
    execute=StepResult(exit_code=0, wall_time=0.001, stdout=inline_content(b"1\n")),
)


@contextmanager
def start_server(data: str) -> Iterator[str]:
    argv = [sys.executable, "-m", "accord", "up", "--json", "--compat", "--port", "0"]
    with subprocess.Popen(
        [*argv, "--data", data], stdout=subprocess.PIPE, env=private_env(data)
    ) as process:
        try:
            assert process.stdout
            yield json.loads(process.stdout.readline())["url"]
        finally:
            process.terminate()


def simulate_executor(address: str) -> None:
    """Claim tasks and report them as done at once, until the process is killed."""
    name, registration = ExecutorName("simulated"), RegistrationId("1")
    polls, pushes = (RemoteJudicator(lambda: [address]) for _ in range(2))
    sequence = count(1)

    def report(judicator, **fields):
        fields |= {"executor": name, "registration": registration, "sequence": next(sequence)}
        return judicator.report(Report(poll=judicator is polls, **fields))

    info = ExecutorInfo(
        name=name,
        instance_key=name,
        registration=registration,
        languages={"python": "3"},
        cores=SLOTS,
        memory=1 << 40,
        slots=SLOTS,
        isolation=Isolation(level="bwrap+cgv2"),
    )
    report(pushes, hello=info)
    while True:
        if finished := tuple(
            FinishedReplica(task=a.task.id, number=a.number, registration=registration, end=RESULT)
            for a in report(polls, vacant=SLOTS, wait=1.0).assign
        ):
            report(pushes, finished=finished)


def send_requests(url: str, seconds: float) -> int:
    """Return the number of responses."""
    deadline = time.monotonic() + seconds

    def run_client(_: int) -> int:
        done = 0
        while time.monotonic() < deadline:
            connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=600)
            connection.request("POST", "/run_code", REQUEST, {"Content-Type": "application/json"})
            response = json.load(connection.getresponse())
            connection.close()
            assert response["status"] == "Success", response
            done += 1
        return done

    with ThreadPoolExecutor(CLIENTS) as pool:
        return sum(pool.map(run_client, range(CLIENTS)))


def read_cpu_seconds(data: str, service: str) -> float:
    process = psutil.Process(json.loads(Path(data, "run", f"{service}.pid").read_bytes())["pid"])
    return sum(sum(p.cpu_times()[:2]) for p in (process, *process.children(recursive=True)))


def measure(url: str, data: str, seconds: float) -> None:
    before, started = {name: read_cpu_seconds(data, name) for name in SERVICES}, time.monotonic()
    done = send_requests(url, seconds)
    rate = done / (time.monotonic() - started)
    costs = {name: (read_cpu_seconds(data, name) - before[name]) / done for name in SERVICES}
    each = ", ".join(f"{name} {1000 * cost:.2f} ms" for name, cost in costs.items())
    print(
        f"{rate:.0f} requests/s; CPU time per request: {each}; "
        f"the judicator would fill a core at {1 / costs['judicator']:.0f}/s",
        flush=True,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("executor", nargs="?", choices=("simulated", "real"), default="simulated")
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with ExitStack() as stack:
        data = stack.enter_context(tempfile.TemporaryDirectory())
        url = stack.enter_context(start_server(data))
        if options.executor == "simulated":
            with Client(url) as client:
                for executor in client.executors():
                    client.control_executor(executor.name, "drain")
            simulator = multiprocessing.get_context("spawn").Process(
                target=simulate_executor, args=(local_judicator_address(Settings(data=data)),)
            )
            simulator.start()
            stack.callback(simulator.kill)
        send_requests(url, 1.0)
        for _ in range(options.rounds):
            measure(url, data, options.seconds)


if __name__ == "__main__":
    main()
