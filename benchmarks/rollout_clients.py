"""The trainer of ``benchmarks.rollouts``: ``python -m benchmarks.rollout_clients CLIENT COUNT PAUSE IMAGE``.

All rollouts go through each phase together. After each, it prints a line of JSON with the errors.
"""

from __future__ import annotations

import asyncio
import json
import random
import resource
import sys
import time
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

SHORT_COMMANDS = 10
SHORT_COMMAND = "echo 1"
SILENT_SECONDS = 60
SILENT_COMMAND = f"sleep {SILENT_SECONDS}; echo 1"
TIMEOUT_SECONDS = 600


def report(results: Iterable[Any]) -> list[Any]:
    """Print a phase's errors, and return its other results."""
    results = list(results)
    errors = Counter(repr(result)[:300] for result in results if isinstance(result, BaseException))
    print(json.dumps(errors), flush=True)
    return [result for result in results if not isinstance(result, BaseException)]


async def run_with_e2b(count: int, pause: float) -> None:
    from e2b import AsyncSandbox

    async def run(box: AsyncSandbox, command: str) -> None:
        result = await box.commands.run(command, timeout=TIMEOUT_SECONDS)
        assert result.stdout == "1\n", result

    async def run_short(box: AsyncSandbox) -> None:
        for _ in range(SHORT_COMMANDS):
            await asyncio.sleep(random.uniform(0, 2 * pause))
            await run(box, SHORT_COMMAND)

    async def run_phase(calls: Iterable[Any]) -> list[Any]:
        return report(await asyncio.gather(*calls, return_exceptions=True))

    report([])
    boxes = await run_phase(
        AsyncSandbox.create(timeout=3600, request_timeout=TIMEOUT_SECONDS) for _ in range(count)
    )
    await run_phase(map(run_short, boxes))
    await run_phase(run(box, SILENT_COMMAND) for box in boxes)
    await run_phase(box.kill(request_timeout=TIMEOUT_SECONDS) for box in boxes)


def run_with_docker(count: int, pause: float, image: str) -> None:
    import docker

    def start(_number: int) -> Any:
        client = docker.from_env(timeout=TIMEOUT_SECONDS)
        return client.containers.run(image, ["sleep", "7200"], detach=True)

    def run(container: Any, command: str) -> None:
        result = container.exec_run(["sh", "-c", command])
        assert result == (0, b"1\n"), result

    def run_short(container: Any) -> None:
        for _ in range(SHORT_COMMANDS):
            time.sleep(random.uniform(0, 2 * pause))
            run(container, SHORT_COMMAND)

    sys.setswitchinterval(0.5)  # or the threads that wait for the GIL take all CPU time
    docker.from_env().images.pull(image)
    with ThreadPoolExecutor(count) as pool:

        def run_phase(function: Any, items: Iterable[Any]) -> list[Any]:
            futures = [pool.submit(function, item) for item in items]
            return report(future.exception() or future.result() for future in futures)

        report([])
        containers = run_phase(start, range(count))
        run_phase(run_short, containers)
        run_phase(lambda container: run(container, SILENT_COMMAND), containers)
        run_phase(lambda container: container.remove(force=True), containers)


def main() -> None:
    client, count, pause, image = sys.argv[1:]
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    if client == "e2b":
        asyncio.run(run_with_e2b(int(count), float(pause)))
    else:
        run_with_docker(int(count), float(pause), image)


if __name__ == "__main__":
    main()
