"""Limit what each node may ask of a judicator.

Judicators may make all calls, the others those of their ports. An executor speaks for itself alone, and
reads what it was assigned. One of a stranger also uploads only so much, names only its own uploads in
results, and does not say itself whose it is.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, cast

import msgspec

from accord.core.cluster.node_identity import EXECUTOR, GATEWAY, JUDICATOR, PUBLIC, Peer, shut_out
from accord.core.model.errors import Forbidden
from accord.core.model.ids import Digest, ExecutorName, TaskId
from accord.core.model.result import ErrorClass, Failure, Result
from accord.core.model.task import Task
from accord.core.model.user import LEAST_FILE, SHARE
from accord.core.scheduling.matching import remote
from accord.judicator.scheduler.claims import assignment
from accord.judicator.scheduler.reports import running_on
from accord.ports import calls_of
from accord.ports.judicator import GatewayCalls, Judicator, NodeCalls
from accord.ports.nodes import Application, Nodes, Renewal
from accord.ports.reports import ExecutorCalls, Finished, Orders, Report
from accord.ports.store import Store

REMEMBERED = 4_096
"""Blobs that are remembered of one executor."""
UPLOADED = 8 << 30
"""Bytes that the machines of one stranger may upload in a day: what no task uses is kept for so long."""
_BROUGHT = 50_000
"""Uploads that are remembered of one stranger."""
_NOT_BROUGHT = Failure(
    error_class=ErrorClass.INTERNAL_FAIL,
    message="The result names a file that its executor did not upload to this judicator.",
    started=True,
)
_DAY = 86400.0
_replace = msgspec.structs.replace


_CALLS: Mapping[str, frozenset[str]] = {
    JUDICATOR: calls_of(Judicator),
    GATEWAY: calls_of(GatewayCalls),
    EXECUTOR: calls_of(NodeCalls) | calls_of(ExecutorCalls),
}
"""By the caller's role."""
_CALLS_OF_STRANGERS = calls_of(Nodes)
_CALLS_OF_PUBLIC = calls_of(Nodes) | calls_of(ExecutorCalls) | {"registered"}


def check_call(caller: Peer | None, method: str) -> None:
    """Raise Forbidden where such a node may not make that call; None is one without a certificate."""
    if caller is None:
        if method not in _CALLS_OF_STRANGERS:
            raise Forbidden(
                "A node needs a certificate for this. Let it join with a token: accord token create "
                "--node ROLE"
            )
    elif method not in (_CALLS_OF_PUBLIC if caller.owner else _CALLS[caller.role]):
        raise Forbidden(
            f"The certificate of the {caller.role} {caller.name} does not allow {method}."
        )


class Permissions:
    """See the module's docstring. ``revoked`` has the numbers of certificates that hold no more."""

    def __init__(
        self, service: Judicator, store: Store, revoked: Callable[[], Collection[str]]
    ) -> None:
        self._service = service
        self._store = store
        self._revoked = revoked
        self._lock = threading.Lock()
        self._assigned: dict[str, OrderedDict[Digest, None]] = {}
        self._room: dict[str, tuple[float, int]] = {}
        """By owner: the day, and the bytes that may still come on it."""
        self._brought: dict[str, OrderedDict[Digest, None]] = {}
        """By owner: the blobs that were uploaded."""

    def service_for(self, peer: Peer | None) -> Judicator:
        """The service as that node may use it; None is one without a certificate."""
        return cast(Judicator, _Permitted(self, self._service, peer))

    def check(self, peer: Peer | None, method: str, arguments: tuple[Any, ...]) -> None:
        """Raises Forbidden where that node may not make this call."""
        self.check_trusted(peer)
        check_call(peer, method)
        first = arguments[0] if arguments else None
        if isinstance(first, Application):
            _check_renewal(peer, first)
        elif peer is not None and peer.role == EXECUTOR:
            self._check_executor(peer, first, method)
            if peer.owner and method == "write_blob":
                self._check_room(peer.owner, max(len(arguments[2]), LEAST_FILE))

    def check_trusted(self, peer: Peer | None) -> None:
        """Raises Forbidden where that node's certificate was revoked."""
        if peer is not None and peer.serial in self._revoked():
            raise shut_out(peer)

    def _check_executor(self, peer: Peer, first: object, method: str) -> None:
        if isinstance(first, Report) and first.executor != peer.name:
            raise Forbidden(f"The executor {peer.name} cannot report for {first.executor}.")
        if method in {"read_blob", "blob_size"} and not self._may_read(
            peer.name, Digest(str(first))
        ):
            raise Forbidden(f"The executor {peer.name} has no task that needs this file.")
        if method == "read_input" and not self._runs(ExecutorName(peer.name), TaskId(str(first))):
            raise Forbidden(f"The executor {peer.name} does not run this task.")

    def _runs(self, name: ExecutorName, id_: TaskId) -> bool:
        task = self._store.get([id_]).get(id_)
        return task is not None and bool(running_on(task, name))

    def _check_room(self, owner: str, size: int) -> None:
        today = self._store.now() // _DAY
        with self._lock:
            day, left = self._room.get(owner, (None, 0))
            if day != today:  # two days together take no more of the disk than a user
                left = min(UPLOADED, self._store.space().size // SHARE // 2)
            if size > left:
                raise Forbidden(f"The machines of {owner} have uploaded all that they may today.")
            self._room[owner] = today, left - size

    def believed(self, peer: Peer | None, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return the arguments with a failure in place of each result of a stranger that names the blob of
        somebody else. The user of the task could read it.
        """
        if peer is None or not peer.owner or not arguments or not isinstance(arguments[0], Report):
            return arguments
        with self._lock:
            own = self._brought.get(peer.owner, ())
            complete = tuple(_believed(one, own) for one in arguments[0].complete)
        return (_replace(arguments[0], complete=complete),)

    def _may_read(self, name: str, digest: Digest) -> bool:
        with self._lock:
            if digest in self._assigned.get(name, ()):
                return True
        held = self._store.held_by(ExecutorName(name))
        self._note(name, (sent for task in held for sent in _sent(task, ExecutorName(name))))
        with self._lock:
            return digest in self._assigned.get(name, ())

    def answered(self, peer: Peer | None, method: str, result: Any) -> None:
        """Remember what an executor has uploaded or is to do, before it hears of it."""
        if method == "commit_blob" and peer is not None and peer.owner:
            with self._lock:
                _remember(self._brought.setdefault(peer.owner, OrderedDict()), result[:1], _BROUGHT)
        if isinstance(result, Orders) and result.assign and peer is not None:
            self._note(peer.name, (one.task for one in result.assign))

    def _note(self, name: str, tasks: Iterable[Task]) -> None:
        blobs = [content.digest for task in tasks for content in remote(task.spec)]
        if not blobs:
            return
        with self._lock:
            _remember(self._assigned.setdefault(name, OrderedDict()), blobs, REMEMBERED)


def _remember(known: OrderedDict[Digest, None], blobs: Collection[Digest], most: int) -> None:
    for digest in blobs:
        known[digest] = None
        known.move_to_end(digest)
    while len(known) > max(most, len(blobs)):
        known.popitem(last=False)


def _believed(finished: Finished, own: Collection[Digest]) -> Finished:
    named = finished.end.contents() if isinstance(finished.end, Result) else ()
    if all(one.inline is not None or one.digest in own for one in named):
        return finished
    return _replace(finished, end=_NOT_BROUGHT)


def _check_renewal(peer: Peer | None, asked: Application) -> None:
    """Without a token a node gets a certificate for itself alone."""
    if asked.token:
        return
    if peer is None:
        raise Forbidden(
            "A node needs a token to join. Create one on the machine of a judicator: "
            "accord token create --node ROLE"
        )
    if (asked.role, asked.name) != (peer.role, peer.name):
        raise Forbidden(f"The {peer.role} {peer.name} can renew only its own certificate.")


def _completed(peer: Peer | None, method: str, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return the arguments with what the node itself is not asked for."""
    first = arguments[0] if arguments else None
    if peer is not None and peer.role == EXECUTOR and method in {"write_blob", "commit_blob"}:
        # what stands before the last slash has one share of the room for uploads
        whose = f"{PUBLIC}/{peer.owner}" if peer.owner else f"{EXECUTOR}/{peer.name}"
        upload = f"{whose}/{str(first).replace('/', ' ')}"
        if method == "commit_blob":  # of no user: it would count as stored by them
            return (upload, "", *arguments[2:])
        return (upload, *arguments[1:])
    if peer is not None and isinstance(first, Report) and first.hello is not None:
        owner = peer.owner or first.hello.owner
        hello = _replace(first.hello, owner=owner, public=bool(peer.owner))
        return (_replace(first, hello=hello), *arguments[1:])
    if peer is None or not isinstance(first, Application) or first.token:
        return arguments
    return (Renewal(**msgspec.structs.asdict(first), serial=peer.serial, owner=peer.owner),)


def _sent(task: Task, name: ExecutorName) -> Iterable[Task]:
    return [
        assignment(task, number, registration).task
        for number, registration, _ in running_on(task, name)
        if registration is not None
    ]


class _Permitted:
    """Each call is checked first, and whether its answer may leave: it may have been held for long."""

    def __init__(self, permissions: Permissions, service: Judicator, peer: Peer | None) -> None:
        self._permissions = permissions
        self._service = service
        self._peer = peer

    def __getattr__(self, name: str) -> Callable[..., Any]:
        call: Callable[..., Any] = getattr(self._service, name)

        def permitted(*arguments: Any) -> Any:
            self._permissions.check(self._peer, name, arguments)
            arguments = self._permissions.believed(self._peer, arguments)
            result = call(*_completed(self._peer, name, arguments))
            self._permissions.check_trusted(self._peer)
            self._permissions.answered(self._peer, name, result)
            return result

        self.__dict__[name] = permitted  # the connection asks for it again and again
        return permitted
