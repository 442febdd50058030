"""A batch of C++ tasks with the same source, with and without the executor's build cache."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager

from accord.client import Client, spec

TASKS = 1000
CONTROL_TASKS = 40
SOURCE = """#include <algorithm>
#include <iostream>
#include <map>
#include <string>
#include <vector>
int main() {
  std::vector<int> v; int n; std::cin >> n;
  for (int i = 0; i < n; ++i) v.push_back(i * 7 % 13);
  std::sort(v.begin(), v.end());
  std::map<int, std::string> m; for (int x : v) m[x] += std::to_string(x);
  std::cout << n << " " << m.size() << std::endl;
}
"""


@contextmanager
def start_server(cache_bytes: int) -> Iterator[str]:
    """Start a temporary server with this cache size and yield its URL."""
    with tempfile.TemporaryDirectory() as data:
        argv = [sys.executable, "-m", "accord", "up", "--json", "--port", "0", "--data", data]
        env = {**os.environ, "ACCORD_EXECUTOR_CACHE_BYTES": str(cache_bytes)}
        process = subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, env=env)
        try:
            assert process.stdout is not None
            yield json.loads(process.stdout.readline())["url"]
        finally:
            process.terminate()
            process.wait()


def time_batch(url: str, count: int) -> tuple[float, int]:
    """Return the seconds from submission to completion, and the number of tasks that were compiled."""
    specs = [spec(language="cpp", source=SOURCE, stdin=f"{n}\n") for n in range(count)]
    with Client(url) as client:
        start = time.perf_counter()
        batch = client.create_batch(tasks=specs)
        client.wait_batch(batch.id, timeout=3600)
        elapsed = time.perf_counter() - start
        tasks = list(client.list(batch=batch.id))
        assert len(tasks) == count, len(tasks)
        assert all(task.status == "success" for task in tasks)
        return elapsed, sum(not client.get(task.id).compile_cached for task in tasks)


def main() -> None:
    with start_server(0) as url:
        control_seconds, compiled = time_batch(url, CONTROL_TASKS)
    print(
        f"control, cache off: {CONTROL_TASKS} tasks in {control_seconds:.1f} s, "
        f"{CONTROL_TASKS / control_seconds:.2f}/s, {compiled} compiled"
    )
    with start_server(1 << 30) as url:
        cached_seconds, cached_compiles = time_batch(url, TASKS)
    print(
        f"cache on: {TASKS} tasks in {cached_seconds:.1f} s, "
        f"{TASKS / cached_seconds:.2f}/s, {cached_compiles} compiled"
    )
    print(f"ratio {TASKS / cached_seconds / (CONTROL_TASKS / control_seconds):.1f}")


if __name__ == "__main__":
    main()
