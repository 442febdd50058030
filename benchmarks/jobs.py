"""What users do with Accord, and the same work without it. Each job takes a second or two."""

from __future__ import annotations

import gzip
import http.client
import json
import os
import shutil
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import msgspec

from accord.client import Client
from accord.executor.toolchains import DEFAULT_PATH
from accord.futures import Executor

PYTHON = shutil.which("python3", path=DEFAULT_PATH) or sys.executable
"""The one that runs programs in sandboxes."""
CLIENTS = 16
PYTHON_SOURCE = """import bisect, heapq, itertools, math, sys
from collections import defaultdict
from contextlib import contextmanager
from functools import lru_cache
from typing import List
numbers = [int(word) for word in sys.stdin.read().split()[1:]]
best = here = numbers[0]
for number in numbers[1:]:
    here = max(number, here + number)
    best = max(best, here)
print(best)
"""
CPP_SOURCE = """#include <bits/stdc++.h>
using namespace std;
int main() {
  int n; cin >> n; vector<long long> a(n); for (auto& x : a) cin >> x;
  long long best = a[0], here = a[0];
  for (int i = 1; i < n; ++i) { here = max(a[i], here + a[i]); best = max(best, here); }
  cout << best << endl;
}
"""
C_SOURCE = r"""#include <stdio.h>
int main(void) {
  long long count, number, here = 0, best = -(1LL << 62);
  for (scanf("%lld", &count); count-- && scanf("%lld", &number) == 1;) {
    here = here > 0 ? here + number : number;
    if (here > best) best = here;
  }
  printf("%lld\n", best);
}
"""
HUMAN_EVAL_HARNESS = """
import multiprocessing, sys
from concurrent.futures import ThreadPoolExecutor
from human_eval.data import read_problems, stream_jsonl
from human_eval.execution import check_correctness
multiprocessing.set_start_method("fork")
problems = read_problems(sys.argv[1])
def judge(sample):
    problem = problems[sample["task_id"]]
    return check_correctness(problem, sample["completion"], float(sys.argv[3]))["passed"]
with ThreadPoolExecutor(2) as pool:
    print(sum(pool.map(judge, stream_jsonl(sys.argv[2]))))
"""
"""What its command does, without the imports of NumPy and tqdm, which would make each fork slower."""


class Job(msgspec.Struct, frozen=True):
    """``run`` takes the server's URL and the number of items, and ``control`` only that number."""

    description: str
    count: int
    run: Callable[[str, int], object]
    control_name: str
    control: Callable[[int], object]


def make_cases() -> list[dict[str, str]]:
    """Return ten test cases of the maximum subarray problem."""
    cases = []
    for test in range(10):
        numbers = [(n * 7919 + test * 104729) % 2001 - 1000 for n in range(1, 200 * (test + 1))]
        best = current = numbers[0]
        for number in numbers[1:]:
            current = max(number, current + number)
            best = max(best, current)
        stdin = f"{len(numbers)}\n{' '.join(map(str, numbers))}\n"
        cases.append({"stdin": stdin, "expected": f"{best}\n"})
    return cases


def make_sources(language: str, count: int) -> list[str]:
    """Return programs that differ in a comment, so that no cache has them."""
    source = {"python": f"{PYTHON_SOURCE}#", "cpp": f"{CPP_SOURCE}//", "c": f"{C_SOURCE}//"}[
        language
    ]
    return [f"{source} {uuid.uuid4()}\n" for _ in range(count)]


def judge_batch(language: str, url: str, count: int) -> None:
    cases = make_cases()
    tasks = [
        {"language": language, "source": source, "cases": cases}
        for source in make_sources(language, count)
    ]
    with Client(url) as client:
        batch = client.wait_batch(client.create_batch(tasks=tasks).id, timeout=600)
    assert batch.counts["success"] == count, batch


def judge_without_sandbox(language: str, count: int) -> None:
    cases = make_cases()
    for source in make_sources(language, count):
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "source").write_text(source)
            run = partial(subprocess.run, cwd=directory, check=True, capture_output=True, text=True)
            if language == "cpp":
                run(["g++", "-O2", "-x", "c++", "source"])
            for case in cases:
                argv = ["./a.out"] if language == "cpp" else [PYTHON, "source"]
                assert run(argv, input=case["stdin"]).stdout == case["expected"]


def run_echo_batch(url: str, count: int) -> None:
    tasks = [{"execute": {"command": ["/bin/echo", str(number)]}} for number in range(count)]
    with Client(url) as client:
        batch = client.wait_batch(client.create_batch(tasks=tasks).id)
        outputs = [result["stdout"] for result in client.batch_results(batch.id)]
    assert outputs == [f"{number}\n" for number in range(count)], batch


def spawn(argv: list[str], count: int) -> None:
    for _ in range(count):
        subprocess.run(argv, check=True, capture_output=True, stdin=subprocess.DEVNULL)


def run_code(url: str, code: str) -> None:
    """Send one program as verl does, to Accord or to SandboxFusion."""
    connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=600)
    body = {"code": code, "language": "python", "compile_timeout": 200, "run_timeout": 200}
    try:
        connection.request(
            "POST", "/run_code", json.dumps(body), {"Content-Type": "application/json"}
        )
        result = json.loads(connection.getresponse().read())
    finally:
        connection.close()
    assert result["status"] == "Success", result


def send_run_code_requests(url: str, count: int) -> None:
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(partial(run_code, url), (f"print({n})" for n in range(count))))


def sweep_function(url: str | None, count: int) -> None:
    """Call a function that takes about a millisecond. Without a URL, in a local pool."""
    with (
        Executor(url=url, environment=None, project=False)
        if url
        else ProcessPoolExecutor(2) as pool
    ):
        list(pool.map(sum, map(range, range(50_000, 50_000 + count))))


def run_without_server(_url: str, count: int) -> None:
    with tempfile.TemporaryDirectory() as directory:
        program = Path(directory, "hello.py")
        program.write_text("print(1)\n")
        spawn([sys.executable, "-m", "accord", "run", str(program)], count)


_BARE_PYTHON = "bare processes", partial(spawn, [PYTHON, "-c", "print(1)"])
JOBS = {
    "batch": Job(
        "judge a Python program with the usual imports on 10 test cases",
        60,
        partial(judge_batch, "python"),
        "bare processes",
        partial(judge_without_sandbox, "python"),
    ),
    "cpp": Job(
        "compile and judge a C++ program on 10 test cases",
        4,
        partial(judge_batch, "cpp"),
        "bare processes",
        partial(judge_without_sandbox, "cpp"),
    ),
    "run_code": Job("a /run_code request", 100, send_run_code_requests, *_BARE_PYTHON),
    "sweep": Job(
        "a 1 ms call in a function sweep",
        1000,
        sweep_function,
        "ProcessPoolExecutor",
        partial(sweep_function, None),
    ),
    "echo": Job(
        "an echo task in a batch",
        1000,
        run_echo_batch,
        "bare processes",
        partial(spawn, ["/bin/echo", "1"]),
    ),
    "run": Job("accord run without a server", 4, run_without_server, *_BARE_PYTHON),
}


def make_sandboxfusion_job(url: str) -> Job:
    """Compare with a SandboxFusion server on this machine."""
    control = partial(send_run_code_requests, url)
    return msgspec.structs.replace(JOBS["run_code"], control_name="SandboxFusion", control=control)


def read_records(path: Path) -> list[dict[str, Any]]:
    """Read a file of JSON lines, which may be gzipped."""
    text = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
    return [json.loads(line) for line in text.splitlines()]


def write_records(path: Path, records: Iterable[dict[str, Any]]) -> Path:
    """Write a file of JSON lines, and return its path."""
    path.write_text("".join(f"{json.dumps(record)}\n" for record in records))
    return path


def list_solutions(data: Path) -> list[dict[str, Any]]:
    """Return the solutions in a file of HumanEval's, MBPP's or EvalPlus's problems as samples."""
    return [
        {"task_id": p["task_id"], "completion": p.get("canonical_solution") or p["code"]}
        for p in read_records(data)
    ]


@contextmanager
def write_solutions(data: Path) -> Iterator[Path]:
    """Yield a file with the problems' solutions as samples, in a new directory."""
    with tempfile.TemporaryDirectory() as directory:
        yield write_records(Path(directory, "samples.jsonl"), list_solutions(data))


def run_accord_eval(url: str, problems: Path, samples: Path) -> int:
    """Return how many samples pass. What the references have decided is cached beside the samples."""
    argv = [sys.executable, "-m", "accord", "eval", str(problems), str(samples), "--url", url]
    results = samples.with_name("results.jsonl")
    results.unlink(missing_ok=True)
    env = {**os.environ, "XDG_CACHE_HOME": str(samples.parent)}
    subprocess.check_output([*argv, "--quiet", "--output", str(results)], env=env)
    return sum(result["passed"] for result in read_records(results))


def run_human_eval(checkout: Path, problems: Path, samples: Path, limit_seconds: float) -> int:
    """Return how many samples pass in the harness of github.com/openai/human-eval."""
    argv = [PYTHON, "-c", HUMAN_EVAL_HARNESS, str(problems), str(samples), str(limit_seconds)]
    return int(subprocess.check_output(argv, cwd=checkout))


def find_human_eval_problems(checkout: Path) -> Path:
    """Return the file of problems in a checkout of the harness."""
    return checkout.absolute() / "data" / "HumanEval.jsonl.gz"


def evaluate(url: str, data: Path) -> None:
    """Judge the solutions in a file of HumanEval's or MBPP's problems, as a first evaluation."""
    with write_solutions(data) as samples:
        assert run_accord_eval(url, data, samples) == len(read_records(samples))


def make_human_eval_job(checkout: Path) -> Job:
    """Compare with the harness in a checkout of github.com/openai/human-eval, on its canonical solutions."""
    data = find_human_eval_problems(checkout)

    def run_harness(count: int) -> None:
        with write_solutions(data) as samples:
            assert run_human_eval(checkout, data, samples, limit_seconds=60) == count

    count = len(read_records(data))
    return Job(
        "a HumanEval sample", count, lambda url, _: evaluate(url, data), "human-eval", run_harness
    )
