"""A leader's rewards per second, by their number of tests: ``python -m benchmarks.many_tests``.

The grader submits batches and reads their results, and a simulated executor reports that every test has
passed. The rate is that of a judicator with a core of its own: one second divided by its CPU time per reward.
"""

from __future__ import annotations

import argparse
import statistics
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import psutil
from msgspec.structs import replace

from accord.core.grading.cases import combine_case_results, make_case_result
from accord.core.model.result import EMPTY_CONTENT, Result, StepResult, Verdict, inline_content
from accord.grader.tasks.contents import ContentStore, Fields
from accord.grader.verdicts.runner import TaskRunner
from benchmarks.simulated import BenchmarkServer, SimulatedExecutor, start_drained_server

TEST_COUNTS = (1, 10, 100)
REPLIES_PER_PROBLEM = 8
SLOTS = 64
OUTPUT = b"12345\n"
SERVICES = ("judicator", "gateway")


def make_tasks(store: ContentStore, test_count: int, reward_count: int) -> list[Fields]:
    tasks: list[Fields] = []
    for problem in range(reward_count // REPLIES_PER_PROBLEM):
        inputs = (f"{problem} {number}\n" for number in range(test_count))
        cases = store.add_cases([{"stdin": text, "expected": OUTPUT.decode()} for text in inputs])
        task = {"language": "python", "cases": cases, "stop_at_failure": True}
        tasks += (task | {"source": f"print(12345)  # {n}"} for n in range(REPLIES_PER_PROBLEM))
    return tasks


def make_result(test_count: int) -> Result:
    """Return what an executor reports if all tests have passed."""
    step = StepResult(exit_code=0, wall_time=1e-6, cpu_time=1e-6, peak_memory=9 << 20)
    passed = Result(verdict=Verdict.OK, execute=step)
    offsets = [(n * len(OUTPUT), (n + 1) * len(OUTPUT)) for n in range(test_count)]
    cases = [make_case_result(passed, 1.0, stdout, (0, 0)) for stdout in offsets]

    stdout = inline_content(OUTPUT * test_count)
    result = combine_case_results(None, cases, [step] * test_count, stdout, EMPTY_CONTENT)
    return replace(result, points=float(test_count))


def read_cpu_seconds(server: BenchmarkServer, service: str) -> float:
    process = psutil.Process(server.pid_of(service))
    return sum(sum(each.cpu_times()[:2]) for each in (process, *process.children()))


def grade(
    runner: TaskRunner, executor: SimulatedExecutor, tasks: list[Fields], result: Result
) -> None:
    """Run the tasks as one call of the grader, and answer each with ``result``."""
    with ThreadPoolExecutor(1) as pool:
        outcomes = pool.submit(runner.run, "many tests", tasks)
        remaining = len(tasks)
        while remaining and not outcomes.done():
            assignments = executor.claim(SLOTS, wait=1.0)
            executor.finish(assignments, result)
            remaining -= len(assignments)
    assert all(outcome.passed for outcome in outcomes.result())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rewards", type=int, default=1024, help="in each round")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()

    costs: dict[tuple[int, str], list[float]] = {}
    with start_drained_server() as server:
        runner = TaskRunner(server.url, None)
        store = ContentStore(partial(runner.client.upload, temporary=True))
        executor = SimulatedExecutor(server.judicator, "simulated", SLOTS)
        tasks = {count: make_tasks(store, count, options.rewards) for count in TEST_COUNTS}

        for count in TEST_COUNTS * options.rounds:
            before = {service: read_cpu_seconds(server, service) for service in SERVICES}
            grade(runner, executor, tasks[count], make_result(count))
            for service in SERVICES:
                seconds = read_cpu_seconds(server, service) - before[service]
                costs.setdefault((count, service), []).append(seconds / len(tasks[count]))

    for count in TEST_COUNTS:
        judicator, gateway = (statistics.median(costs[count, service]) for service in SERVICES)
        share = statistics.median(costs[1, "judicator"]) / judicator
        print(
            f"{count:3} tests: {1 / judicator:5.0f} rewards/s, {share:.2f} of one test's rate; "
            f"CPU ms per reward: judicator {1000 * judicator:.2f}, gateway {1000 * gateway:.2f}"
        )


if __name__ == "__main__":
    main()
