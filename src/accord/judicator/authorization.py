"""Authorize the remote calls that each node makes to a judicator.

Each call declares its allowed callers (``ports.calls``). In addition, an executor may report only
for itself, read only the blobs of its own tasks, and reference only its pool's uploads in results. Its
certificate decides its pool. An untrusted executor that a volunteer contributes also has a daily upload
limit, may reference only its owner's uploads, and cannot choose its owner.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from itertools import batched
from typing import Any

import msgspec
from cachetools import LRUCache

from accord.core.cluster.node_identity import (
    EXECUTOR,
    GATEWAY,
    JUDICATOR,
    PUBLIC_ROLE,
    Peer,
    revoked_error,
)
from accord.core.model.blob_groups import MAX_LOOKUP_BLOBS
from accord.core.model.errors import Forbidden, NotRegistered, Unavailable
from accord.core.model.ids import Digest, ExecutorName, TaskId
from accord.core.model.result import ErrorClass, Failure, Result, inline_content
from accord.core.model.task import Task
from accord.core.model.user import (
    DEFAULT_QUOTA_DIVISOR,
    MIN_CHARGED_FILE_BYTES,
    name_upload_account,
)
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import blob_contents
from accord.judicator.records.dependency_files import attach_dependency_files
from accord.judicator.scheduler.assignment import make_assignment
from accord.judicator.scheduler.reconciliation import runs_on_executor
from accord.judicator.scheduler.registration import explain_foreign_name
from accord.ports.calls import Callers, Channel, HandlerChannel, RemoteCall, remote_call_of, then
from accord.ports.judicator import ClusterCalls, Judicator
from accord.ports.nodes import CertificateRequest, NodeCalls, NodeCredentials, RenewalRequest
from accord.ports.reports import (
    MAX_FINISHED_PER_REPORT,
    ExecutorCalls,
    FinishedReplica,
    LiveInput,
    Report,
    ReportResponse,
)
from accord.ports.store import Store
from accord.ports.stub import JudicatorStub

MAX_ASSIGNED_BLOBS_PER_EXECUTOR = 4_096
MAX_DAILY_UPLOAD_BYTES = 8 << 30
"""The most bytes that one volunteer may upload per day. The limit is daily because unreferenced
blobs are kept for a day.
"""
_MAX_TRACKED_UPLOADS_PER_OWNER = 50_000
_FOREIGN_BLOB_FAILURE = Failure(
    error_class=ErrorClass.INTERNAL_FAIL,
    message="The result names a file that its executor did not upload.",
    started=True,
)
_SECONDS_PER_DAY = 86400.0
_replace = msgspec.structs.replace
ChunkListener = Callable[[ExecutorName, str, int, int], None]


_REPORT = remote_call_of(ExecutorCalls.report)
_PING = remote_call_of(ClusterCalls.ping)
_REGISTERED_JUDICATORS = remote_call_of(ClusterCalls.registered_judicators)
_CALLERS_BY_ROLE = {
    JUDICATOR: Callers.JUDICATOR,
    GATEWAY: Callers.GATEWAY,
    EXECUTOR: Callers.EXECUTOR,
}


def authorize_call(peer: Peer | None, call: RemoteCall) -> None:
    """Raise Forbidden unless the node may make this call. ``peer`` is None without a certificate."""
    if peer is None:
        if Callers.ANONYMOUS not in call.callers:
            raise Forbidden(
                "A node needs a certificate for this. Let it join with a token: accord token create "
                "--node ROLE"
            )
    elif (
        Callers.PUBLIC_EXECUTOR if peer.owner else _CALLERS_BY_ROLE[peer.role]
    ) not in call.callers:
        raise Forbidden(
            f"The certificate of the {peer.role} {peer.name} does not allow {call.name}."
        )


class Authorizer:
    """Gives each node a channel that authorizes its calls before forwarding them to ``inner``.

    ``get_revoked_serials`` returns the serial numbers of revoked certificates. ``on_call`` receives
    the node of each authorized call. ``may_read_blob`` returns whether an executor needs a blob for
    something other than a task. ``on_chunk`` receives the executor, the blob's digest or the upload's name,
    the offset and the size of each chunk that an executor transfers. ``find_executor`` returns the record
    that is stored under a name.
    """

    def __init__(
        self,
        inner: Channel,
        store: Store,
        get_revoked_serials: Callable[[], Collection[str]],
        on_call: Callable[[Peer], None] = lambda _: None,
        may_read_blob: Callable[[ExecutorName, Digest], bool] = lambda _executor, _digest: False,
        on_chunk: ChunkListener = lambda _executor, _name, _offset, _size: None,
        find_executor: Callable[[ExecutorName], Executor | None] = lambda _name: None,
    ) -> None:
        self._find_executor = find_executor
        self._on_chunk = on_chunk
        self._on_call = on_call
        self._inner = inner
        self._judicator = JudicatorStub.for_channel(inner)
        self._get_revoked_serials = get_revoked_serials
        self._access = _ExecutorAccess(store, may_read_blob)

    def channel_for(self, peer: Peer | None) -> Channel:
        """Return the channel for a node. ``peer`` is None if it has no certificate."""
        guards: list[object] = [_CertificateGuard(self._judicator, peer)]
        if peer is not None and (peer.role == EXECUTOR or peer.owner):
            guards.append(_ExecutorGuard(self._judicator, self._access, peer, self._on_chunk))
        return _AuthorizedChannel(
            self._inner, peer, self._get_revoked_serials, guards, self._admit_call
        )

    def _admit_call(self, peer: Peer, call: RemoteCall, arguments: tuple[Any, ...]) -> None:
        """Raise Forbidden if an executor of another pool has the caller's name.

        The authority gives a name to one pool only. But it does not know the names of executors without a
        certificate, and its records are not in a backup.
        """
        executor = self._find_executor(ExecutorName(peer.name)) if peer.role == EXECUTOR else None
        if executor is not None and executor.info.pool != peer.pool:
            raise Forbidden(explain_foreign_name(peer.name))
        # Apps let an executor without a certificate name any file. A caller with one must not pass for
        # it, so it has to replace that record with a hello first.
        if executor is not None and not executor.info.has_certificate:
            if call is _REPORT and arguments[0].hello is None:
                raise NotRegistered(executor=peer.name)
            if call.names_caller:
                raise Unavailable(f"The executor {peer.name} must register again first.")
        self._on_call(peer)


class _AuthorizedChannel(Channel):
    """Checks the caller's certificate. ``guards`` handle the calls whose arguments need checks too."""

    def __init__(
        self,
        inner: Channel,
        peer: Peer | None,
        get_revoked_serials: Callable[[], Collection[str]],
        guards: Iterable[object],
        admit_call: Callable[[Peer, RemoteCall, tuple[Any, ...]], None],
    ) -> None:
        self._admit_call = admit_call
        self._inner = inner
        self._peer = peer
        self._get_revoked_serials = get_revoked_serials
        self._guards = HandlerChannel(guards)

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        return self._release(call, self._authorize(call, arguments).send(call, arguments))

    def begin(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        return then(
            self._authorize(call, arguments).begin(call, arguments), partial(self._release, call)
        )

    def _authorize(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Channel:
        """Return the channel that takes the call next. Raises Forbidden."""
        self._check_not_revoked()
        authorize_call(self._peer, call)
        if self._peer is not None:
            if (
                call.names_caller
                and self._peer.role == EXECUTOR
                and arguments[0] != self._peer.name
            ):
                raise Forbidden(f"The executor {self._peer.name} cannot speak for another one.")
            self._admit_call(self._peer, call, arguments)
        return self._guards if call in self._guards.calls else self._inner

    def _release(self, call: RemoteCall, result: Any) -> Any:
        """Return a call's result as the caller may see it. Raises Forbidden."""
        self._check_not_revoked()  # a long poll may have waited for a minute
        if call is _REGISTERED_JUDICATORS and self._peer is not None and self._peer.owner:
            # A volunteer must report to the judicator that has checked its uploads.
            return [_replace(member, is_leader=False) for member in result]
        if call is _PING and self._peer is not None and self._peer.role == EXECUTOR:
            return _replace(result, private_warnings={})  # they concern other pools' users too
        return result

    def _check_not_revoked(self) -> None:
        if self._peer is not None and self._peer.serial in self._get_revoked_serials():
            raise revoked_error(self._peer)


class _CertificateGuard(NodeCalls):
    """Authorizes certificate requests. Without a join token, a node can only renew its own certificate."""

    def __init__(self, inner: NodeCalls, peer: Peer | None) -> None:
        self._inner = inner
        self._peer = peer

    def authority(self) -> bytes:
        return self._inner.authority()

    def issue_certificate(self, request: CertificateRequest) -> NodeCredentials:
        if request.token:
            return self._inner.issue_certificate(request)
        peer = self._peer
        if peer is None:
            raise Forbidden(
                "A node needs a token to join. Create one on the machine of a judicator: "
                "accord token create --node ROLE"
            )
        if (request.role, request.name) != (peer.role, peer.name):
            raise Forbidden(f"The {peer.role} {peer.name} can renew only its own certificate.")
        fields = msgspec.structs.asdict(request)
        return self._inner.issue_certificate(
            RenewalRequest(**fields, serial=peer.serial, owner=peer.owner, pool=peer.pool)
        )


class _ExecutorGuard(ExecutorCalls):
    """Confines one executor to its own tasks and uploads."""

    def __init__(
        self, inner: Judicator, access: _ExecutorAccess, peer: Peer, on_chunk: ChunkListener
    ) -> None:
        self._on_chunk = on_chunk
        self._inner = inner
        self._access = access
        self._name = ExecutorName(peer.name)
        self._peer = peer
        self._owner = peer.owner
        self._upload_account = name_upload_account(peer.pool)

    def report(self, report: Report) -> ReportResponse:
        return self._record_assignments(self._inner.report(self._confine(report)))

    def begin_report(self, report: Report) -> Any:
        return then(
            self._inner.channel.begin(_REPORT, (self._confine(report),)), self._record_assignments
        )

    def _confine(self, report: Report) -> Report:
        if report.executor != self._name:
            raise Forbidden(f"The executor {self._name} cannot report for {report.executor}.")
        finished = report.finished[:MAX_FINISHED_PER_REPORT]
        report = _replace(report, finished=tuple(map(self._fail_if_foreign_blob, finished)))
        if report.hello is not None:  # the certificate decides whose executor it is
            hello = _replace(
                report.hello,
                owner=self._owner or report.hello.owner,
                public=bool(self._owner),
                pool=self._peer.pool,
                has_certificate=True,
            )
            report = _replace(report, hello=hello)
        return report

    def _fail_if_foreign_blob(self, finished: FinishedReplica) -> FinishedReplica:
        """Replace a result with a failure if it references a blob that others have uploaded.

        Otherwise the task's user would gain read access to that blob.
        """
        contents = finished.end.contents() if isinstance(finished.end, Result) else ()
        if self._has_uploaded({content.digest for content in contents if content.inline is None}):
            return finished
        return _replace(finished, end=_FOREIGN_BLOB_FAILURE)

    def _has_uploaded(self, digests: Collection[Digest]) -> bool:
        if self._owner:
            return all(self._access.has_uploaded(self._owner, digest) for digest in digests)
        # The uploads may have gone to another judicator.
        return all(
            len(self._inner.find_blobs(page, self._upload_account, keep=False)) == len(page)
            for page in batched(digests, MAX_LOOKUP_BLOBS)
        )

    def _record_assignments(self, response: ReportResponse) -> ReportResponse:
        if response.assign:
            self._access.record_assignment(
                self._peer, (assigned.task for assigned in response.assign)
            )
        return response

    def read_input(self, task_id: TaskId, offset: int, wait: float) -> LiveInput:
        if not self._access.is_running_task(self._name, task_id):
            raise Forbidden(f"The executor {self._name} does not run this task.")
        return self._inner.read_input(task_id, offset, wait)

    def write_blob(self, upload: str, offset: int, data: bytes) -> None:
        if self._owner:
            self._access.charge_upload(self._owner, max(len(data), MIN_CHARGED_FILE_BYTES))
        self._inner.write_blob(self._namespace_upload(upload), offset, data)
        self._on_chunk(self._name, upload, offset, len(data))

    def commit_blob(self, upload: str, user: str = "", expected: str = "") -> tuple[Digest, int]:  # noqa: ARG002  # see below
        # Ignore ``user``: an executor must not charge an upload to somebody's quota.
        account = "" if self._owner else self._upload_account
        digest, size = self._inner.commit_blob(self._namespace_upload(upload), account, expected)
        if self._owner:
            self._access.record_upload(self._owner, digest)
        return digest, size

    def put_blobs(self, blobs: Sequence[bytes], user: str = "") -> None:  # noqa: ARG002  # as in commit_blob
        if self._owner:
            size = sum(max(len(data), MIN_CHARGED_FILE_BYTES) for data in blobs)
            self._access.charge_upload(self._owner, size)
        self._inner.put_blobs(blobs, "" if self._owner else self._upload_account)

        for content in map(inline_content, blobs):
            self._on_chunk(self._name, content.digest, 0, content.size)
            if self._owner:
                self._access.record_upload(self._owner, content.digest)

    def read_blobs(self, digests: Sequence[Digest]) -> list[bytes]:
        for digest in digests:
            self._check_readable(digest)
        blobs = self._inner.read_blobs(digests)
        for digest, data in zip(digests, blobs, strict=True):
            self._on_chunk(self._name, digest, 0, len(data))
        return blobs

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        self._check_readable(digest)
        data = self._inner.read_blob(digest, offset, size)
        self._on_chunk(self._name, digest, offset, len(data))
        return data

    def blob_size(self, digest: Digest) -> int | None:
        self._check_readable(digest)
        return self._inner.blob_size(digest)

    def _check_readable(self, digest: Digest) -> None:
        if not self._access.can_read_blob(self._peer, digest):
            raise Forbidden(f"The executor {self._name} has no task that needs this file.")

    def _namespace_upload(self, upload: str) -> str:
        """Prefix an upload's name with its owner. The space for unfinished uploads is limited per
        prefix (up to the last slash).
        """
        prefix = f"{PUBLIC_ROLE}/{self._owner}" if self._owner else f"{EXECUTOR}/{self._name}"
        return f"{prefix}/{upload.replace('/', ' ')}"


class _ExecutorAccess:
    """Tracks the blobs that executors were assigned and have uploaded, across all their connections."""

    def __init__(
        self, store: Store, is_needed_by_app: Callable[[ExecutorName, Digest], bool]
    ) -> None:
        self._store = store
        self._is_needed_by_app = is_needed_by_app
        self._lock = threading.Lock()
        self._assigned_blobs: defaultdict[tuple[str, str], LRUCache[Digest, None]] = defaultdict(
            lambda: LRUCache(MAX_ASSIGNED_BLOBS_PER_EXECUTOR)
        )
        self._upload_allowance: dict[str, tuple[float, int]] = {}
        """By owner: the day number, and the bytes that may still be uploaded on that day."""
        self._uploaded_blobs: defaultdict[str, LRUCache[Digest, None]] = defaultdict(
            lambda: LRUCache(_MAX_TRACKED_UPLOADS_PER_OWNER)
        )
        """The digests of the blobs that executors have uploaded, by the executors' owner."""

    def is_running_task(self, name: ExecutorName, task_id: TaskId) -> bool:
        task = self._store.get([task_id]).get(task_id)
        return task is not None and bool(runs_on_executor(task, name))

    def charge_upload(self, owner: str, size: int) -> None:
        """Count bytes against the owner's daily limit. Raises Forbidden if they exceed it."""
        today = self._store.now() // _SECONDS_PER_DAY
        with self._lock:
            day, remaining_bytes = self._upload_allowance.get(owner, (None, 0))
            # Start a new day. The limit is at most half of a user's default storage quota, because
            # the uploads of two days can be on disk at once.
            if day != today:
                remaining_bytes = min(
                    MAX_DAILY_UPLOAD_BYTES,
                    self._store.disk_space().size // DEFAULT_QUOTA_DIVISOR // 2,
                )
            if size > remaining_bytes:
                raise Forbidden(f"The executors of {owner} have reached today's upload limit.")
            self._upload_allowance[owner] = today, remaining_bytes - size

    def record_upload(self, owner: str, digest: Digest) -> None:
        with self._lock:
            self._uploaded_blobs[owner][digest] = None

    def has_uploaded(self, owner: str, digest: Digest) -> bool:
        with self._lock:
            return digest in self._uploaded_blobs.get(owner, ())

    def can_read_blob(self, peer: Peer, digest: Digest) -> bool:
        name = peer.name
        with self._lock:
            if digest in self._assigned_blobs.get((peer.pool, name), ()):
                return True
        # Cache miss: the entry was evicted, or another judicator made the assignment.
        held_tasks = self._store.tasks_held_by(ExecutorName(name))
        assigned = (
            attach_dependency_files(t, self._store)
            for task in held_tasks
            for t in _tasks_as_assigned(task, ExecutorName(name))
        )
        return digest in self.record_assignment(peer, assigned) or self._is_needed_by_app(
            ExecutorName(name), digest
        )

    def record_assignment(self, peer: Peer, tasks: Iterable[Task]) -> Collection[Digest]:
        """Let an executor read the blobs of these tasks, and return their digests."""
        digests = dict.fromkeys(c.digest for task in tasks for c in blob_contents(task.spec))
        with self._lock:
            self._assigned_blobs[peer.pool, peer.name].update(digests)
        return digests


def _tasks_as_assigned(task: Task, name: ExecutorName) -> Iterable[Task]:
    return [
        make_assignment(task, run.number, run.registration).task
        for run in runs_on_executor(task, name)
    ]
