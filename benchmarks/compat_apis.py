"""Throughput of the SandboxFusion-compatible API for a training job, and its effect on other users.

First, 16 clients repeatedly send ``print(1)``. The control is two threads that spawn the process directly. On
a shared machine, only their CPU times are comparable. Then 512 concurrent requests wait for sleeping programs
while another user loads a page every 50 ms.

``python -m benchmarks.compat_apis original URL PID`` instead compares the CPU time of a request with that of
a SandboxFusion server, which must be running on this machine as process PID.
"""

from __future__ import annotations

import http.client
import itertools
import json
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from urllib.parse import urlsplit

import psutil

from benchmarks.echo import start_server
from benchmarks.noisy_neighbors import create_token, probe_page_latency

CLIENTS, THREADS = 16, 2
DURATION_SECONDS = 10.0
CONCURRENT_REQUESTS = 512
ROUNDS = 3
COMPAT_API_OPTION = "--gateway-compat-apis=sandboxfusion"
PROGRAMS = {
    "python": ("print(1)  # NUMBER", 60),
    "cpp": ('#include <cstdio>\nint main() { puts("NUMBER"); }', 8),
}
"""Each with its requests per round. The number keeps a program out of the compile cache."""
_program_numbers = itertools.count()


def run_code(url: str, code: str, token: str = "", language: str = "python") -> dict[str, object]:
    """Send one program, as verl does. The timeouts are long enough to always get a result."""
    connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=600)
    headers = {"Content-Type": "application/json"}
    if token:
        headers["Authorization"] = f"Bearer {token}"
    body = {"code": code, "language": language, "compile_timeout": 200, "run_timeout": 200}
    try:
        connection.request("POST", "/run_code", json.dumps(body), headers)
        response = connection.getresponse()
        result: dict[str, object] = json.loads(response.read())
    finally:
        connection.close()
    assert result["status"] == "Success", result
    return result


def measure_call_rate(threads: int, call: Callable[[], object]) -> float:
    """Return calls per second across ``threads`` threads."""
    deadline = time.perf_counter() + DURATION_SECONDS

    def work(_: int) -> int:
        done = 0
        while time.perf_counter() < deadline:
            call()
            done += 1
        return done

    with ThreadPoolExecutor(threads) as pool:
        return sum(pool.map(work, range(threads))) / DURATION_SECONDS


def spawn_python() -> None:
    subprocess.run([sys.executable, "-c", "print(1)"], check=True, stdout=subprocess.DEVNULL)


def descendant_cpu_seconds(pid: int | None = None) -> float:
    """Return the total CPU time of all descendants of this process, or of ``pid`` and its descendants."""
    total, root = 0.0, psutil.Process(pid)
    for process in (*root.children(recursive=True), *([root] if pid else [])):
        with suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])  # including reaped children
    return total


def spawn_cpu_seconds(count: int = 50) -> float:
    """Return the mean CPU time of one directly spawned process."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    for _ in range(count):
        spawn_python()
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime) / count


def benchmark_throughput() -> None:
    ratios = []
    with start_server(COMPAT_API_OPTION) as (url, _):
        run_code(url, "print(1)")
        for number in range(ROUNDS):
            before = measure_call_rate(THREADS, spawn_python)
            cpu_before = descendant_cpu_seconds()
            api_rate = measure_call_rate(CLIENTS, lambda: run_code(url, "print(1)"))
            cost = (descendant_cpu_seconds() - cpu_before) / (api_rate * DURATION_SECONDS)
            after = measure_call_rate(THREADS, spawn_python)
            ratios.append(2 * api_rate / (before + after))
            print(
                f"round {number + 1}: bare {before:.0f}/s and {after:.0f}/s, /run_code {api_rate:.0f}/s, "
                f"ratio {ratios[-1]:.2f}; CPU time {1000 * spawn_cpu_seconds():.1f} and "
                f"{1000 * cost:.1f} ms",
                flush=True,
            )
    print(f"median ratio {statistics.median(ratios):.2f}")


def request_cpu_seconds(url: str, pid: int | None, language: str) -> float:
    """Return the mean CPU time that a server and its programs spend on a request."""
    code, count = PROGRAMS[language]
    codes = [code.replace("NUMBER", str(next(_program_numbers))) for _ in range(count)]
    before = descendant_cpu_seconds(pid)
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(lambda code: run_code(url, code, language=language), codes))
    return (descendant_cpu_seconds(pid) - before) / count


def benchmark_original(original_url: str, original_pid: int) -> None:
    with start_server(COMPAT_API_OPTION) as (url, _):
        servers = {"Accord": (url, None), "SandboxFusion": (original_url, original_pid)}
        for language in PROGRAMS:
            for name, server in servers.items():
                _warmup, *rounds = (
                    request_cpu_seconds(*server, language) for _ in range(ROUNDS + 1)
                )
                each = ", ".join(f"{1000 * seconds:.1f}" for seconds in rounds)
                print(
                    f"{language}, {name}: {1000 * statistics.median(rounds):.1f} ms ({each})",
                    flush=True,
                )


def benchmark_page_latency() -> None:
    """Print another user's page latency, without and with 512 outstanding requests."""
    with tempfile.TemporaryDirectory() as data, ProcessPoolExecutor(1) as prober:
        ann, bob = create_token(data, "ann"), create_token(data, "bob")
        with start_server(COMPAT_API_OPTION, "--gateway-tokens", data=data) as (url, _):
            run_code(url, "print(1)", ann)
            prober.submit(probe_page_latency, url, bob, 2.0).result()
            before = sorted(prober.submit(probe_page_latency, url, bob, 5.0).result())
            with ThreadPoolExecutor(CONCURRENT_REQUESTS) as pool:
                code = "import time; time.sleep(0.1)  # {}"
                pages = prober.submit(probe_page_latency, url, bob, 15.0)
                requests = [
                    pool.submit(run_code, url, code.format(n), ann)
                    for n in range(CONCURRENT_REQUESTS)
                ]
                during = sorted(pages.result())
                unfinished = sum(not item.done() for item in requests)
                for item in requests:
                    item.result()
    for name, latencies in (("alone", before), (f"beside {CONCURRENT_REQUESTS}", during)):
        late = sum(item > 0.5 for item in latencies)
        print(
            f"{name}: median {statistics.median(latencies):.3f} s, longest "
            f"{latencies[-1]:.3f} s, over 0.5 s: {late}"
        )
    print(f"{unfinished} requests still waited at the end")


def main() -> None:
    if sys.argv[1:2] == ["original"]:
        benchmark_original(sys.argv[2], int(sys.argv[3]))
        return
    selected = sys.argv[1:] or ["rates", "held"]
    for name in selected:
        {"rates": benchmark_throughput, "held": benchmark_page_latency}[name]()


if __name__ == "__main__":
    main()
