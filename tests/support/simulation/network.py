"""Calls from executors and users to judicators, which may be lost, late or repeated."""

from __future__ import annotations

import enum
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from accord.core.model.errors import AccordError, NotLeader, Unavailable
from accord.judicator.loop.election import ANNOUNCEMENT_TTL_SECONDS
from tests.support.simulation.judicator import STORE_BUSY_SECONDS, JudicatorProcess, Servers

LATENCY_SECONDS = 0.002
MAX_DELAY_SECONDS = 4.0
NO_LEADER_SECONDS = 0.5

Invoke = Callable[[JudicatorProcess, bool], Any]
"""Starts a call on the leader, which is told whether it was forwarded. Returns a value or a Future."""
OnReply = Callable[[Any], None]
"""Takes the result of a call, or its AccordError."""


class Needs(enum.Flag):
    """What a call needs of the judicator that serves it. Any judicator serves a call without needs."""

    NOTHING = 0
    LEADER = enum.auto()
    FENCE = enum.auto()
    """Its reply is a promise, so it must not come from a leader that has been replaced."""
    THREAD = enum.auto()
    """It blocks until the loop has replied."""


class Client:
    """Keeps to one judicator until a call fails. A follower forwards calls to the holder of the fence."""

    def __init__(self, servers: Servers, judicators: dict[str, JudicatorProcess]) -> None:
        self.fault_rate = 0.0
        """The probability of each of a message being lost, late or repeated."""
        self._servers = servers
        self.world = servers.world
        self._judicators = judicators
        self._name = self.world.random.choice([*judicators])

    @property
    def judicator(self) -> JudicatorProcess:
        return self._judicators[self._name]

    def call(self, invoke: Invoke, on_reply: OnReply, needs: Needs) -> None:
        """Send a call. ``on_reply`` is called exactly once."""
        call = _Call(self, invoke, on_reply, needs)
        self.transmit(call.arrive, call.fail)
        if self.world.happens(self.fault_rate):
            repeated = _Call(self, invoke, lambda _: None, needs)
            self.world.call_later(MAX_DELAY_SECONDS * self.world.jitter(), repeated.arrive)

    def transmit(self, deliver: Callable[[], None], fail: Callable[[AccordError], None]) -> None:
        world = self.world
        delay = LATENCY_SECONDS * world.jitter()
        if world.happens(self.fault_rate):
            delay += MAX_DELAY_SECONDS * world.jitter() ** 3
        if world.happens(self.fault_rate):
            # The caller gives up. The message is lost, or arrives after that.
            world.call_later(delay * world.jitter(), lambda: fail(Unavailable()))
            if world.happens(0.5):
                return
        world.call_later(delay, deliver)

    def move_on(self, failed: JudicatorProcess) -> None:
        """Prefer the next judicator that is announced, as a real client does."""
        if failed.name != self._name:
            return
        names = [*self._judicators]
        index = names.index(self._name) + 1
        others = names[index:] + names[:index]
        announced = {member.name for member in self._servers.registry.judicators()}
        usable = (name for name in others if name in announced and self._judicators[name].is_alive)
        self._name = next(usable, others[0])

    def find_leader(self, follower: JudicatorProcess) -> JudicatorProcess | None:
        return self._judicators.get(follower.service.leadership.fence.holder)

    def call_later(self, seconds: float, action: Callable[[], object]) -> None:
        self.world.call_later(seconds, action)


class _Call:
    def __init__(self, client: Client, invoke: Invoke, on_reply: OnReply, needs: Needs) -> None:
        self._client = client
        self._needs = needs
        self._began_with_fence = False
        self._invoke = invoke
        self._on_reply: OnReply | None = on_reply
        self._path = [client.judicator]

    def arrive(self) -> None:
        process = self._path[-1]
        if not process.is_alive:
            self.fail(Unavailable())
            return
        if self._on_reply:
            process.open_calls[self.fail] = None
        if process.is_hung:
            self._client.call_later(ANNOUNCEMENT_TTL_SECONDS, lambda: self.fail(Unavailable()))
        process.execute(lambda: self._serve(process))

    def _serve(self, process: JudicatorProcess) -> None:
        if Needs.THREAD in self._needs and process.is_committing:
            # That commit could not return before this call has.
            self._client.call_later(STORE_BUSY_SECONDS, self.arrive)
        elif process.loop.is_leader or Needs.LEADER not in self._needs:
            if Needs.FENCE in self._needs:
                process.risk_deposal()
            self._began_with_fence = process.holds_fence
            try:
                reply = self._invoke(process, len(self._path) > 1)
            except AccordError as error:
                reply = error

            if isinstance(reply, Future):
                reply.add_done_callback(lambda done: self._reply(done.exception() or done.result()))
            else:
                self._reply(reply)
        elif (leader := self._client.find_leader(process)) and leader not in self._path:
            self._path.append(leader)
            self._client.call_later(LATENCY_SECONDS, self.arrive)
        else:
            self._client.call_later(NO_LEADER_SECONDS, lambda: self.fail(NotLeader()))

    def _reply(self, reply: object) -> None:
        if Needs.FENCE in self._needs and not isinstance(reply, AccordError):
            server = self._path[-1]
            self._client.world.check(
                self._began_with_fence or server.holds_fence,
                f"{server.name} has acknowledged a call after it was replaced",
            )
        if all(process.is_alive for process in self._path):
            self._client.transmit(lambda: self._end(reply), self.fail)

    def fail(self, error: AccordError) -> None:
        self._client.call_later(0, lambda: self._end(error))

    def _end(self, reply: object) -> None:
        on_reply, self._on_reply = self._on_reply, None
        if on_reply:
            for process in self._path:
                process.open_calls.pop(self.fail, None)
            if isinstance(reply, Unavailable):
                self._client.move_on(self._path[0])
            on_reply(reply)
