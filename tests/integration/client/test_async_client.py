"""``AsyncClient`` against a small server: the code of ``Client``, on an event loop."""

from __future__ import annotations

import asyncio
import json
import threading
from typing import Any

import pytest

from accord.client import AsyncClient, Client, NotFound

MANY = 150


class Platform:
    """Answers with tasks. Each is done from its second reading on."""

    def __init__(self) -> None:
        self.open = self.most = 0
        self.read: dict[str, int] = {}
        self.queries: list[str] = []

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.open += 1
        self.most = max(self.most, self.open)
        try:
            while head := await reader.readuntil(b"\r\n\r\n"):
                path, _, query = head.split()[1].decode().partition("?")
                status, found = self._found(path, query)
                body = json.dumps(found).encode()
                writer.write(b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n" % (status, len(body)))
                writer.write(body)
        except asyncio.IncompleteReadError:
            pass  # the client has closed the connection
        finally:
            self.open -= 1
            writer.close()

    def _found(self, path: str, query: str) -> tuple[int, dict[str, Any]]:
        if path == "/api/v1/tasks":
            last = "cursor=2" in query
            page = [{"id": f"{n}", "status": "success"} for n in ((3,) if last else (1, 2))]
            return 200, {"items": page, "next": None if last else "2"}
        id_ = path.rpartition("/")[2]
        self.read[id_] = self.read.get(id_, 0) + 1
        self.queries.append(query)
        if id_ == "none":
            return 404, {"code": "not_found", "detail": "There is no task none."}
        if id_ == "away":
            return 503 if self.read[id_] < 3 else 200, {"code": "unavailable", "id": id_}
        return 200, {"id": id_, "status": "success" if self.read[id_] > 1 else "running"}


def on(platform: Platform, use: Any) -> Any:
    """What ``use`` returns, which is called with a client of the platform."""

    async def main() -> Any:
        server = await asyncio.start_server(platform.answer, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        async with server:
            async with AsyncClient(f"127.0.0.1:{port}") as client:
                found = await use(client)
            while platform.open:  # it notices that the connections are closed
                await asyncio.sleep(0)
            return found

    return asyncio.run(main())


def test_hundreds_of_tasks_are_awaited_at_once_without_threads_and_with_few_connections() -> None:
    platform, threads = Platform(), threading.active_count()

    async def use(client: AsyncClient) -> list[str]:
        found = await asyncio.gather(*(client.wait(f"t{n}") for n in range(MANY)))
        assert threading.active_count() == threads
        return [task.id for task in found]

    assert on(platform, use) == [f"t{n}" for n in range(MANY)]
    assert platform.most <= 90
    assert set(platform.queries[:90]) == {"wait=0.5"}  # else they keep the others waiting


def test_lists_errors_and_repeats_are_those_of_the_client() -> None:
    async def use(client: AsyncClient) -> None:
        assert [task.id async for task in client.list()] == ["1", "2", "3"]
        with pytest.raises(NotFound, match="no task none"):
            await client.get("none")
        assert (await client.get("away")).id == "away"

    on(Platform(), use)


def test_a_call_can_be_cancelled_and_others_go_on() -> None:
    async def use(client: AsyncClient) -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await client.get("away")  # it would try again later
        assert (await client.get("t")).id == "t"

    on(Platform(), use)


def test_every_method_of_the_client_is_there() -> None:
    methods = {name for name in dir(Client) if not name.startswith("_")}
    assert methods <= set(dir(AsyncClient))
