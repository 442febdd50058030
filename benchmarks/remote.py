"""A distant client's calls over one connection ÷ over a new one each: ``python -m benchmarks.remote``.

The client uses TLS and a token. A relay delays everything by a round trip of 40 ms, also TCP's handshake.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import ssl
import subprocess
import sys
import tempfile
import time
from contextlib import closing, suppress
from pathlib import Path
from urllib.parse import urlsplit

from benchmarks.server import describe_ratio, read_service_cpu_seconds, start_server

ROUNDS = 3
CALLS = 100
ROUND_TRIP_SECONDS = 0.04
REQUESTS = {
    "list environments": ("GET", "/api/v1/environments", None),
    "/run_code": ("POST", "/run_code", json.dumps({"language": "bash", "code": "echo 42"})),
}


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    call_later = asyncio.get_running_loop().call_later
    with closing(writer), suppress(OSError):
        while data := await reader.read(1 << 16):
            call_later(ROUND_TRIP_SECONDS / 2, writer.write, data)
        await asyncio.sleep(ROUND_TRIP_SECONDS)


async def start_relay(server_port: int) -> asyncio.Server:
    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await asyncio.sleep(ROUND_TRIP_SECONDS)
        server_reader, server_writer = await asyncio.open_connection("127.0.0.1", server_port)
        await asyncio.gather(forward(reader, server_writer), forward(server_reader, writer))

    return await asyncio.start_server(relay, "127.0.0.1", 0)


def measure(data: Path, port: int, token: str, name: str, *, reuse: bool) -> dict[str, float]:
    """Return milliseconds per call."""

    def read_seconds() -> dict[str, float]:
        cpu_seconds = read_service_cpu_seconds(data, "gateway", "proxy")
        return {"latency": time.monotonic(), "CPU time of gateway and proxy": cpu_seconds}

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # the certificate is self-signed
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    before = read_seconds()
    with closing(http.client.HTTPSConnection("127.0.0.1", port, context=context)) as connection:
        for _ in range(CALLS):
            connection.request(*REQUESTS[name], headers)
            response = connection.getresponse()
            assert (response.status, bool(response.read())) == (200, True)
            if not reuse:
                connection.close()
    return {clock: 1000 * (now - before[clock]) / CALLS for clock, now in read_seconds().items()}


def compare(data: Path, port: int, token: str, name: str) -> None:
    _, *rounds = (  # the first one warms up
        [measure(data, port, token, name, reuse=reuse) for reuse in (True, False)]
        for _ in range(1 + ROUNDS)
    )
    for clock in rounds[0][0]:
        pairs = [(reused[clock], new[clock]) for reused, new in rounds]
        print(f"{name}, {clock}: {describe_ratio(pairs, 'ms')}")


async def main() -> None:
    with tempfile.TemporaryDirectory() as data:
        create_token = ["token", "create", "--user", "ada", "--role", "submitter", "--data", data]
        argv = [sys.executable, "-m", "accord", *create_token]
        token = (await asyncio.to_thread(subprocess.check_output, argv, text=True)).strip()
        with start_server("--compat", "--gateway-tls", "--gateway-tokens", data=data) as url:
            async with await start_relay(urlsplit(url).port or 0) as relay:
                port = relay.sockets[0].getsockname()[1]
                for name in REQUESTS:
                    await asyncio.to_thread(compare, Path(data), port, token, name)
                await asyncio.sleep(4 * ROUND_TRIP_SECONDS)  # for the last connection to end


if __name__ == "__main__":
    asyncio.run(main())
