"""``AsyncClient`` against a small server: the code of ``Client``, on an event loop."""

from __future__ import annotations

import asyncio
import json
import pickle
import threading
from typing import Any

import pytest

from accord.client import AsyncClient, NotFound

TASK_COUNT = 150


class FakeGateway:
    """Serves tasks. Each task is done from its second read on."""

    def __init__(self) -> None:
        self.open = self.max_open = 0
        self.read: dict[str, int] = {}
        self.queries: list[str] = []

    async def handle_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.open += 1
        self.max_open = max(self.max_open, self.open)
        try:
            while head := await reader.readuntil(b"\r\n\r\n"):
                path, _, query = head.split()[1].decode().partition("?")
                status, document = self._route(path, query)
                body = json.dumps(document).encode()
                writer.write(b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n" % (status, len(body)))
                writer.write(body)
        except asyncio.IncompleteReadError:
            pass  # the client has closed the connection
        finally:
            self.open -= 1
            writer.close()

    def _route(self, path: str, query: str) -> tuple[int, dict[str, Any]]:
        if path == "/api/v1/tasks":
            last = "cursor=2" in query
            page = [{"id": f"{n}", "status": "success"} for n in ((3,) if last else (1, 2))]
            return 200, {"items": page, "next": None if last else "2"}
        task_id = path.rpartition("/")[2]
        self.read[task_id] = self.read.get(task_id, 0) + 1
        self.queries.append(query)
        if task_id == "none":
            return 404, {
                "type": "urn:accord:error:not_found",
                "code": "not_found",
                "detail": "There is no task none.",
            }
        if task_id == "away":
            return 503 if self.read[task_id] < 3 else 200, {"code": "unavailable", "id": task_id}
        return 200, {"id": task_id, "status": "success" if self.read[task_id] > 1 else "running"}


def run_with_client(gateway: FakeGateway, use: Any) -> Any:
    """Call ``use`` with a client of the fake gateway and return its result."""

    async def main() -> Any:
        server = await asyncio.start_server(gateway.handle_connection, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        async with server:
            async with AsyncClient(f"127.0.0.1:{port}") as client:
                result = await use(client)
            while gateway.open:  # let the server see the connections close
                await asyncio.sleep(0)
            return result

    return asyncio.run(main())


def test_many_concurrent_waits_use_no_threads_and_few_connections() -> None:
    gateway, threads = FakeGateway(), set(threading.enumerate())

    async def use(client: AsyncClient) -> list[str]:
        tasks = await asyncio.gather(*(client.wait(f"t{n}") for n in range(TASK_COUNT)))
        assert set(threading.enumerate()) <= threads
        return [task.id for task in tasks]

    assert run_with_client(gateway, use) == [f"t{n}" for n in range(TASK_COUNT)]
    assert gateway.max_open <= 90
    assert set(gateway.queries[:90]) == {"wait=0.5"}  # short waits share the connections


def test_paging_errors_and_retries_match_the_sync_client() -> None:
    async def use(client: AsyncClient) -> None:
        assert [task.id async for task in client.list()] == ["1", "2", "3"]
        with pytest.raises(NotFound, match="no task none"):
            await client.get("none")
        assert (await client.get("away")).id == "away"

    run_with_client(FakeGateway(), use)


def test_cancelling_a_call_does_not_affect_later_calls() -> None:
    async def use(client: AsyncClient) -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await client.get("away")  # it would try again later
        assert (await client.get("t")).id == "t"

    run_with_client(FakeGateway(), use)


def test_a_client_works_in_one_event_loop_after_another_and_in_several_at_once() -> None:
    def run_step(client: AsyncClient) -> int:
        async def wait_for_all() -> int:  # with more calls than connections
            return len(await asyncio.gather(*(client.wait(f"t{n}") for n in range(TASK_COUNT))))

        return asyncio.run(wait_for_all())

    async def use(client: AsyncClient) -> None:
        for count in (1, 1, 2):
            steps = (asyncio.to_thread(run_step, client) for _ in range(count))
            assert await asyncio.gather(*steps) == [TASK_COUNT] * count

    run_with_client(FakeGateway(), use)


def test_a_used_client_can_be_pickled() -> None:
    async def use(client: AsyncClient) -> None:
        await client.get("t")
        async with pickle.loads(pickle.dumps(client)) as copy:  # noqa: S301  # our own pickle
            assert (await copy.get("t")).done

    run_with_client(FakeGateway(), use)
