"""The stub of the kernel's calls. It only forwards; the handlers are in ``judicator``."""

from __future__ import annotations

from collections.abc import Sequence

from accord.core.lifecycle.batch import Batch, BatchPage, BatchQuery, BatchView, NewBatch
from accord.core.lifecycle.status import Groups, Page, Query, Status
from accord.core.model.ids import BatchId, Digest, ExecutorName, TaskId, TokenId, UserName
from accord.core.model.spec import Environment, Environments
from accord.core.model.task import NewTask, Task
from accord.core.model.user import Accounts, Storage, Token, User
from accord.core.scheduling.activity import Activity, Backlog
from accord.core.scheduling.executor import Credit, Executor
from accord.ports.calls import Channel
from accord.ports.judicator import (
    AccountCalls,
    BatchCalls,
    ClusterCalls,
    EnvironmentCalls,
    ExecutorAdminCalls,
    Figures,
    InputWriteCalls,
    Judicator,
    News,
    Pong,
    Results,
    Server,
    StatisticsCalls,
    StorageCalls,
    TaskCalls,
    TaskReadCalls,
    TaskView,
    UploadCalls,
)
from accord.ports.nodes import Admission, Application, Nodes
from accord.ports.registry import Member
from accord.ports.reports import BlobCalls, InputReadCalls, LiveInput, Orders, Report, ReportCalls


class JudicatorStub(Judicator):
    """Passes each call of the kernel to ``channel``."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    @property
    def channel(self) -> Channel:
        return self._channel

    def add(self, new: Sequence[NewTask]) -> list[Task]:
        return self._channel.call(TaskCalls.add, new)

    def cancel(self, id_: TaskId) -> TaskView:
        return self._channel.call(TaskCalls.cancel, id_)

    def retry_task(self, id_: TaskId) -> Task:
        return self._channel.call(TaskCalls.retry_task, id_)

    def purge(self, id_: TaskId) -> None:
        self._channel.call(TaskCalls.purge, id_)

    def explain(self, id_: TaskId) -> str:
        return self._channel.call(TaskCalls.explain, id_)

    def search(self, query: Query) -> Page:
        return self._channel.call(TaskCalls.search, query)

    def dead(self, user: str) -> Groups:
        return self._channel.call(TaskCalls.dead, user)

    def counts(self) -> dict[Status, int]:
        return self._channel.call(TaskCalls.counts)

    def backlog(self) -> Backlog:
        return self._channel.call(TaskCalls.backlog)

    def get(self, id_: TaskId, wait: float = 0.0) -> TaskView:
        return self._channel.call(TaskReadCalls.get, id_, wait)

    def follow(self, id_: TaskId, cursor: str, wait: float) -> News:
        return self._channel.call(TaskReadCalls.follow, id_, cursor, wait)

    def certificate(self, id_: TaskId) -> bytes:
        return self._channel.call(TaskReadCalls.certificate, id_)

    def public_key(self) -> bytes:
        return self._channel.call(TaskReadCalls.public_key)

    def write_input(self, id_: TaskId, offset: int, data: bytes, close: bool) -> int:  # noqa: FBT001  # a fact on the wire
        return self._channel.call(InputWriteCalls.write_input, id_, offset, data, close)

    def create_batch(self, new: NewBatch) -> Batch:
        return self._channel.call(BatchCalls.create_batch, new)

    def extend_batch(self, id_: BatchId, at: int, tasks: Sequence[NewTask], close: bool) -> Batch:  # noqa: FBT001  # a fact on the wire
        return self._channel.call(BatchCalls.extend_batch, id_, at, tasks, close)

    def batch(self, id_: BatchId, wait: float = 0.0) -> BatchView:
        return self._channel.call(BatchCalls.batch, id_, wait)

    def batches(self, query: BatchQuery) -> BatchPage:
        return self._channel.call(BatchCalls.batches, query)

    def cancel_batch(self, id_: BatchId) -> BatchView:
        return self._channel.call(BatchCalls.cancel_batch, id_)

    def retry_batch(self, id_: BatchId) -> BatchView:
        return self._channel.call(BatchCalls.retry_batch, id_)

    def replace_tasks(self, id_: BatchId, tasks: Sequence[NewTask]) -> BatchView:
        return self._channel.call(BatchCalls.replace_tasks, id_, tasks)

    def purge_batch(self, id_: BatchId) -> None:
        self._channel.call(BatchCalls.purge_batch, id_)

    def results(self, id_: BatchId, cursor: str, limit: int) -> Results:
        return self._channel.call(BatchCalls.results, id_, cursor, limit)

    def put_environment(self, user: UserName, new: Environment) -> None:
        self._channel.call(EnvironmentCalls.put_environment, user, new)

    def environments(self, user: UserName) -> Environments:
        return self._channel.call(EnvironmentCalls.environments, user)

    def delete_environment(self, user: UserName, name: str) -> None:
        self._channel.call(EnvironmentCalls.delete_environment, user, name)

    def upload_size(self, upload: str) -> int:
        return self._channel.call(UploadCalls.upload_size, upload)

    def allow_blob(self, digest: Digest, user: str) -> int | None:
        return self._channel.call(UploadCalls.allow_blob, digest, user)

    def storage(self, user: str) -> Storage:
        return self._channel.call(StorageCalls.storage, user)

    def authenticate(self, hash_: str) -> Token | None:
        return self._channel.call(AccountCalls.authenticate, hash_)

    def put_token(self, token: Token) -> None:
        self._channel.call(AccountCalls.put_token, token)

    def tokens(self) -> list[Token]:
        return self._channel.call(AccountCalls.tokens)

    def accounts(self, text: str, limit: int) -> Accounts:
        return self._channel.call(AccountCalls.accounts, text, limit)

    def set_quotas(self, user: User) -> None:
        self._channel.call(AccountCalls.set_quotas, user)

    def revoke_token(self, id_: TokenId) -> None:
        self._channel.call(AccountCalls.revoke_token, id_)

    def executors(self) -> list[Executor]:
        return self._channel.call(ExecutorAdminCalls.executors)

    def credit(self) -> Credit:
        return self._channel.call(ExecutorAdminCalls.credit)

    def steer(self, name: ExecutorName, verb: str) -> Executor:
        return self._channel.call(ExecutorAdminCalls.steer, name, verb)

    def figures(self) -> Figures:
        return self._channel.call(StatisticsCalls.figures)

    def ping(self) -> Pong:
        return self._channel.call(ClusterCalls.ping)

    def registered(self) -> list[Member]:
        return self._channel.call(ClusterCalls.registered)

    def judicators(self) -> list[Pong]:
        return self._channel.call(ClusterCalls.judicators)

    def servers(self) -> list[Server]:
        return self._channel.call(ClusterCalls.servers)

    def activity(self, everywhere: bool) -> Activity:  # noqa: FBT001  # a fact on the wire
        return self._channel.call(ClusterCalls.activity, everywhere)

    def authority(self) -> bytes:
        return self._channel.call(Nodes.authority)

    def certify(self, application: Application) -> Admission:
        return self._channel.call(Nodes.certify, application)

    def write_blob(self, upload: str, offset: int, data: bytes) -> None:
        self._channel.call(BlobCalls.write_blob, upload, offset, data)

    def commit_blob(self, upload: str, user: str = "", expected: str = "") -> tuple[Digest, int]:
        return self._channel.call(BlobCalls.commit_blob, upload, user, expected)

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        return self._channel.call(BlobCalls.read_blob, digest, offset, size)

    def blob_size(self, digest: Digest, user: str = "") -> int | None:
        return self._channel.call(BlobCalls.blob_size, digest, user)

    def read_input(self, id_: TaskId, offset: int, wait: float) -> LiveInput:
        return self._channel.call(InputReadCalls.read_input, id_, offset, wait)

    def report(self, report: Report) -> Orders:
        return self._channel.call(ReportCalls.report, report)
