"""Limit what each node may ask of a judicator.

Each call declares its callers (``ports.calls``). An executor also speaks for itself alone, and
reads what it was assigned. One of a stranger also uploads only so much, names only its own uploads in
results, and does not say itself whose it is.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable
from typing import Any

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
from accord.ports.calls import Callers, Channel, RemoteCall, bind_handlers
from accord.ports.nodes import Admission, Application, Nodes, Renewal
from accord.ports.reports import ExecutorCalls, Finished, LiveInput, Orders, Report
from accord.ports.store import Store
from accord.ports.stub import JudicatorStub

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


_ROLES = {JUDICATOR: Callers.JUDICATOR, GATEWAY: Callers.GATEWAY, EXECUTOR: Callers.EXECUTOR}


def check_call(peer: Peer | None, call: RemoteCall) -> None:
    """Raise Forbidden unless the node is among the call's callers; None is one without a certificate."""
    if peer is None:
        if Callers.ANONYMOUS not in call.callers:
            raise Forbidden(
                "A node needs a certificate for this. Let it join with a token: accord token create "
                "--node ROLE"
            )
    elif (Callers.PUBLIC_EXECUTOR if peer.owner else _ROLES[peer.role]) not in call.callers:
        raise Forbidden(
            f"The certificate of the {peer.role} {peer.name} does not allow {call.name}."
        )


class Permissions:
    """Hands each node a channel to ``inner`` that authorizes its calls.

    ``revoked`` returns the serial numbers of revoked certificates.
    """

    def __init__(
        self, inner: Channel, store: Store, revoked: Callable[[], Collection[str]]
    ) -> None:
        self._inner = inner
        self._judicator = JudicatorStub(inner)
        self._revoked = revoked
        self._access = _ExecutorAccess(store)

    def channel_for(self, peer: Peer | None) -> Channel:
        """Return the channel of that node; None is one without a certificate."""
        guards: list[object] = [_CertificateGuard(self._judicator, peer)]
        if peer is not None and (peer.role == EXECUTOR or peer.owner):
            guards.append(_ExecutorGuard(self._judicator, self._access, peer))
        return _AuthorizedChannel(self._inner, peer, self._revoked, guards)


class _AuthorizedChannel(Channel):
    """Checks the caller's certificate. ``guards`` take the calls whose arguments need checks too."""

    def __init__(
        self,
        inner: Channel,
        peer: Peer | None,
        revoked: Callable[[], Collection[str]],
        guards: Iterable[object],
    ) -> None:
        self._inner = inner
        self._peer = peer
        self._revoked = revoked
        self._guards = bind_handlers(guards)

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        self._check_not_revoked()
        check_call(self._peer, call)
        guard = self._guards.get(call)
        result = guard(*arguments) if guard else self._inner.send(call, arguments)
        self._check_not_revoked()  # the call may have been held for a minute
        return result

    def _check_not_revoked(self) -> None:
        if self._peer is not None and self._peer.serial in self._revoked():
            raise shut_out(self._peer)


class _CertificateGuard(Nodes):
    """Without a join token, a node can only renew its own certificate."""

    def __init__(self, inner: Nodes, peer: Peer | None) -> None:
        self._inner = inner
        self._peer = peer

    def authority(self) -> bytes:
        return self._inner.authority()

    def certify(self, application: Application) -> Admission:
        if application.token:
            return self._inner.certify(application)
        peer = self._peer
        if peer is None:
            raise Forbidden(
                "A node needs a token to join. Create one on the machine of a judicator: "
                "accord token create --node ROLE"
            )
        if (application.role, application.name) != (peer.role, peer.name):
            raise Forbidden(f"The {peer.role} {peer.name} can renew only its own certificate.")
        fields = msgspec.structs.asdict(application)
        return self._inner.certify(Renewal(**fields, serial=peer.serial, owner=peer.owner))


class _ExecutorGuard(ExecutorCalls):
    """Confines one executor to its own tasks and uploads."""

    def __init__(self, inner: ExecutorCalls, access: _ExecutorAccess, peer: Peer) -> None:
        self._inner = inner
        self._access = access
        self._name = ExecutorName(peer.name)
        self._owner = peer.owner

    def report(self, report: Report) -> Orders:
        if report.executor != self._name:
            raise Forbidden(f"The executor {self._name} cannot report for {report.executor}.")
        if self._owner:
            complete = self._access.reject_foreign_blobs(self._owner, report.complete)
            report = _replace(report, complete=complete)
        if report.hello is not None:  # the certificate decides whose executor it is
            owner = self._owner or report.hello.owner
            hello = _replace(report.hello, owner=owner, public=bool(self._owner))
            report = _replace(report, hello=hello)
        orders = self._inner.report(report)
        if orders.assign:
            self._access.note_assigned(self._name, (one.task for one in orders.assign))
        return orders

    def read_input(self, id_: TaskId, offset: int, wait: float) -> LiveInput:
        if not self._access.runs(self._name, id_):
            raise Forbidden(f"The executor {self._name} does not run this task.")
        return self._inner.read_input(id_, offset, wait)

    def write_blob(self, upload: str, offset: int, data: bytes) -> None:
        if self._owner:
            self._access.charge_upload(self._owner, max(len(data), LEAST_FILE))
        self._inner.write_blob(self._qualify(upload), offset, data)

    def commit_blob(self, upload: str, user: str = "", expected: str = "") -> tuple[Digest, int]:  # noqa: ARG002  # it would count against that user's quota
        digest, size = self._inner.commit_blob(self._qualify(upload), "", expected)
        if self._owner:
            self._access.note_uploaded(self._owner, digest)
        return digest, size

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        self._check_readable(digest)
        return self._inner.read_blob(digest, offset, size)

    def blob_size(self, digest: Digest, user: str = "") -> int | None:
        self._check_readable(digest)
        return self._inner.blob_size(digest, user)

    def _check_readable(self, digest: Digest) -> None:
        if not self._access.may_read(self._name, digest):
            raise Forbidden(f"The executor {self._name} has no task that needs this file.")

    def _qualify(self, upload: str) -> str:
        """Prefix the name of an upload. The part before the last slash has one share of the spool."""
        prefix = f"{PUBLIC}/{self._owner}" if self._owner else f"{EXECUTOR}/{self._name}"
        return f"{prefix}/{upload.replace('/', ' ')}"


class _ExecutorAccess:
    """What executors were assigned and have uploaded, across all of their connections."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._lock = threading.Lock()
        self._assigned: dict[str, OrderedDict[Digest, None]] = {}
        self._room: dict[str, tuple[float, int]] = {}
        """By owner: the day, and the bytes that may still come on it."""
        self._brought: dict[str, OrderedDict[Digest, None]] = {}
        """By owner: the blobs that were uploaded."""

    def runs(self, name: ExecutorName, id_: TaskId) -> bool:
        task = self._store.get([id_]).get(id_)
        return task is not None and bool(running_on(task, name))

    def charge_upload(self, owner: str, size: int) -> None:
        """Count bytes against the owner's daily limit. Raises Forbidden beyond it."""
        today = self._store.now() // _DAY
        with self._lock:
            day, left = self._room.get(owner, (None, 0))
            if day != today:  # two days together take no more of the disk than a user
                left = min(UPLOADED, self._store.space().size // SHARE // 2)
            if size > left:
                raise Forbidden(f"The machines of {owner} have uploaded all that they may today.")
            self._room[owner] = today, left - size

    def note_uploaded(self, owner: str, digest: Digest) -> None:
        with self._lock:
            _remember(self._brought.setdefault(owner, OrderedDict()), [digest], _BROUGHT)

    def reject_foreign_blobs(
        self, owner: str, complete: Iterable[Finished]
    ) -> tuple[Finished, ...]:
        """Turn each result that names a blob which this owner did not upload into a failure.

        The task's user could otherwise read that blob.
        """
        with self._lock:
            own = self._brought.get(owner, ())
            return tuple(_believed(one, own) for one in complete)

    def may_read(self, name: str, digest: Digest) -> bool:
        with self._lock:
            if digest in self._assigned.get(name, ()):
                return True
        held = self._store.held_by(ExecutorName(name))
        self.note_assigned(
            name, (sent for task in held for sent in _sent(task, ExecutorName(name)))
        )
        with self._lock:
            return digest in self._assigned.get(name, ())

    def note_assigned(self, name: str, tasks: Iterable[Task]) -> None:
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


def _sent(task: Task, name: ExecutorName) -> Iterable[Task]:
    return [
        assignment(task, number, registration).task
        for number, registration, _ in running_on(task, name)
        if registration is not None
    ]
