"""An executor behind a slow link: ``python -m benchmarks.slow_link``. It takes about two minutes.

A relay between the executor and the judicator limits the rate of each direction, and delays everything by a
round trip. Transfers are compared with the time that their bytes need at that rate.
"""

from __future__ import annotations

import asyncio
import io
import os
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

from accord.client import Client
from benchmarks.server import private_env, start_server

SLOTS = 4
MEGABYTE = 1_000_000
ROUND_TRIP_SECONDS = 0.15
RELAY_HOST = "127.0.0.2"
_BURST_SECONDS = 0.05
_ACCORD = [sys.executable, "-m", "accord"]


class Link:
    """Relays a port of ``RELAY_HOST`` to the same port of 127.0.0.1. All connections share its rate."""

    def __init__(self, port: int) -> None:
        self.bytes_per_second = float("inf")
        self.round_trip = 0.0
        self._port = port
        self._free_at = {"up": 0.0, "down": 0.0}
        threading.Thread(target=asyncio.run, args=(self._serve(),), daemon=True).start()

    async def _serve(self) -> None:
        server = await asyncio.start_server(self._relay, RELAY_HOST, self._port)
        await server.serve_forever()

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            await asyncio.sleep(self.round_trip)
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._port)
            await asyncio.gather(
                self._forward(reader, far_writer, "up"), self._forward(far_reader, writer, "down")
            )

    async def _forward(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, direction: str
    ) -> None:
        loop = asyncio.get_running_loop()
        with closing(writer), suppress(OSError):
            while data := await reader.read(int(min(self.bytes_per_second / 50, 1 << 20))):
                start = max(self._free_at[direction], loop.time() - _BURST_SECONDS)
                self._free_at[direction] = start + len(data) / self.bytes_per_second
                await asyncio.sleep(self._free_at[direction] - loop.time())
                loop.call_later(self.round_trip / 2, writer.write, data)
            await asyncio.sleep(self.round_trip)


@contextmanager
def start_distant_executor() -> Iterator[tuple[Client, Link]]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    link = Link(port)
    options = ["--join", "--slots", "1", "--address", RELAY_HOST]
    options += ["--judicator-host", "127.0.0.1", "--judicator-port", str(port)]
    with tempfile.TemporaryDirectory() as home, start_server(*options, data=f"{home}/near") as url:
        create_token = [*_ACCORD, "token", "create", "--node", "executor", "--data", f"{home}/near"]
        token = re.findall(r"accord-node-\S+", subprocess.check_output(create_token, text=True))[0]
        join = [*_ACCORD, "node", "join", "--data", f"{home}/far", "--executor-tags", "far"]
        join += ["--executor-slots", str(SLOTS), "--executor-first-uid", "310000"]
        join += ["--node-judicators", f"{RELAY_HOST}:{port}"]
        env = private_env(home) | {"ACCORD_NODE_JOIN": token}
        with subprocess.Popen(join, env=env, stdout=subprocess.DEVNULL) as executor:
            try:
                client = Client(url)
                while executor.poll() is None and len(list(client.executors())) < 2:
                    time.sleep(0.2)
                yield client, link
            finally:
                executor.terminate()


def make_task(command: str, **fields: Any) -> dict[str, Any]:
    limits = {"memory": 256 << 20, "disk": 128 << 20}
    return {
        "execute": {"command": command},
        "limits": limits,
        "requires": {"tags": ["far"]},
    } | fields


def measure_seconds(client: Client, tasks: list[dict[str, Any]]) -> float:
    started_at = time.monotonic()
    batch = client.wait_batch(client.create_batch(tasks=tasks).id)
    assert batch.counts == {"success": len(tasks)}, batch.counts
    return time.monotonic() - started_at


def measure_transfers(client: Client, link: Link) -> None:
    def read_input(size: int) -> dict[str, Any]:
        return make_task("wc -c", stdin=client.upload(io.BytesIO(os.urandom(size))))

    def write_output(size: int) -> dict[str, Any]:
        return make_task(f"head -c {size} /dev/urandom > out", outputs=["out"])

    print("| transfer | Mbit/s | seconds | the link's own time | ratio |\n" + "| --- " * 5 + "|")
    link.round_trip = ROUND_TRIP_SECONDS
    for name, make, count, megabytes, megabits in (
        ("input", read_input, 1, 12, 10),
        ("inputs", read_input, 12, 1, 10),
        ("input", read_input, 1, 60, 50),
        ("output", write_output, 1, 1.2, 0.75),
        ("outputs", write_output, 12, 1, 10),
        ("output", write_output, 1, 60, 50),
    ):
        link.bytes_per_second = megabits * MEGABYTE / 8
        seconds = measure_seconds(client, [make(int(megabytes * MEGABYTE)) for _ in range(count)])
        ideal = count * megabytes * 8 / megabits
        cells = f"{count} {name} of {megabytes} MB", megabits, f"{seconds:.1f}", f"{ideal:.1f}"
        print(f"| {' | '.join(map(str, cells))} | **{seconds / ideal:.2f}** |", flush=True)


def measure_small_outputs(client: Client, link: Link) -> None:
    link.bytes_per_second = float("inf")
    inline, uploaded = (
        measure_seconds(client, [make_task(f"sleep 0.2; head -c {size} /dev/urandom")] * 40)
        for size in (1_000, 20_000)
    )
    print(
        f"40 tasks of 0.2 s take {uploaded:.1f} s with 20 KB of output each, and {inline:.1f} s with "
        f"1 KB: a ratio of {uploaded / inline:.2f}"
    )


def main() -> None:
    with start_distant_executor() as (client, link):
        measure_seconds(client, [make_task("sleep 1")] * SLOTS)  # starts the sandboxes
        measure_transfers(client, link)
        measure_small_outputs(client, link)


if __name__ == "__main__":
    main()
