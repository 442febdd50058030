"""The stub of the kernel's calls. It only forwards; the handlers are in ``judicator``."""

from __future__ import annotations

from collections.abc import Sequence

from accord.core.lifecycle.batch import Batch, BatchPage, BatchQuery, BatchView, NewBatch
from accord.core.lifecycle.status import DeadLetterGroups, Status, TaskPage, TaskQuery
from accord.core.model.health import Problem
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
    ClusterStats,
    EnvironmentCalls,
    ExecutorAdminCalls,
    InputWriteCalls,
    Judicator,
    JudicatorStatus,
    ResultsPage,
    ServerStatus,
    StatisticsCalls,
    StorageCalls,
    TaskCalls,
    TaskReadCalls,
    TaskUpdates,
    TaskView,
    UploadCalls,
)
from accord.ports.nodes import CertificateRequest, NodeCalls, NodeCredentials
from accord.ports.registry import RegisteredJudicator
from accord.ports.reports import (
    BlobCalls,
    InputReadCalls,
    LiveInput,
    Report,
    ReportCalls,
    ReportResponse,
)


class JudicatorStub(Judicator):
    """Passes each call of the kernel to ``channel``."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    @property
    def channel(self) -> Channel:
        return self._channel

    def add(self, new_tasks: Sequence[NewTask]) -> list[Task]:
        return self._channel.call(TaskCalls.add, new_tasks)

    def cancel(self, task_id: TaskId, actor: str = "") -> TaskView:
        return self._channel.call(TaskCalls.cancel, task_id, actor)

    def retry_task(self, task_id: TaskId, actor: str = "") -> Task:
        return self._channel.call(TaskCalls.retry_task, task_id, actor)

    def purge(self, task_id: TaskId, actor: str = "") -> None:
        self._channel.call(TaskCalls.purge, task_id, actor)

    def explain(self, task_id: TaskId) -> str:
        return self._channel.call(TaskCalls.explain, task_id)

    def search(self, query: TaskQuery) -> TaskPage:
        return self._channel.call(TaskCalls.search, query)

    def dead_letters(self, user: str) -> DeadLetterGroups:
        return self._channel.call(TaskCalls.dead_letters, user)

    def all_dead_letters(self) -> DeadLetterGroups:
        return self._channel.call(TaskCalls.all_dead_letters)

    def counts(self) -> dict[Status, int]:
        return self._channel.call(TaskCalls.counts)

    def backlog(self) -> Backlog:
        return self._channel.call(TaskCalls.backlog)

    def get(self, task_id: TaskId, wait: float = 0.0) -> TaskView:
        return self._channel.call(TaskReadCalls.get, task_id, wait)

    def follow(self, task_id: TaskId, cursor: str, wait: float) -> TaskUpdates:
        return self._channel.call(TaskReadCalls.follow, task_id, cursor, wait)

    def write_input(self, task_id: TaskId, offset: int, data: bytes, close: bool) -> int:  # noqa: FBT001  # RPC arguments are positional
        return self._channel.call(InputWriteCalls.write_input, task_id, offset, data, close)

    def create_batch(self, new_batch: NewBatch) -> Batch:
        return self._channel.call(BatchCalls.create_batch, new_batch)

    def extend_batch(
        self,
        batch_id: BatchId,
        start_index: int,
        tasks: Sequence[NewTask],
        close: bool,  # noqa: FBT001  # RPC arguments are positional
    ) -> Batch:
        return self._channel.call(BatchCalls.extend_batch, batch_id, start_index, tasks, close)

    def batch(self, batch_id: BatchId, wait: float = 0.0) -> BatchView:
        return self._channel.call(BatchCalls.batch, batch_id, wait)

    def batches(self, query: BatchQuery) -> BatchPage:
        return self._channel.call(BatchCalls.batches, query)

    def cancel_batch(self, batch_id: BatchId, actor: str = "") -> BatchView:
        return self._channel.call(BatchCalls.cancel_batch, batch_id, actor)

    def retry_batch(self, batch_id: BatchId) -> BatchView:
        return self._channel.call(BatchCalls.retry_batch, batch_id)

    def replace_tasks(self, batch_id: BatchId, tasks: Sequence[NewTask]) -> BatchView:
        return self._channel.call(BatchCalls.replace_tasks, batch_id, tasks)

    def purge_batch(self, batch_id: BatchId, actor: str = "") -> None:
        self._channel.call(BatchCalls.purge_batch, batch_id, actor)

    def results(self, batch_id: BatchId, cursor: str, limit: int) -> ResultsPage:
        return self._channel.call(BatchCalls.results, batch_id, cursor, limit)

    def put_environment(self, user: UserName, environment: Environment) -> None:
        self._channel.call(EnvironmentCalls.put_environment, user, environment)

    def environments(self, user: UserName) -> Environments:
        return self._channel.call(EnvironmentCalls.environments, user)

    def find_environments(self, user: UserName, name: str, cursor: str) -> Environments:
        return self._channel.call(EnvironmentCalls.find_environments, user, name, cursor)

    def delete_environment(self, user: UserName, name: str) -> None:
        self._channel.call(EnvironmentCalls.delete_environment, user, name)

    def upload_size(self, upload: str) -> int:
        return self._channel.call(UploadCalls.upload_size, upload)

    def blob_size_for(self, digest: Digest, user: str) -> int | None:
        return self._channel.call(UploadCalls.blob_size_for, digest, user)

    def allow_blob(self, digest: Digest, user: str) -> int | None:
        return self._channel.call(UploadCalls.allow_blob, digest, user)

    def storage(self, user: str) -> Storage:
        return self._channel.call(StorageCalls.storage, user)

    def all_storage(self) -> Storage:
        return self._channel.call(StorageCalls.all_storage)

    def authenticate(self, token_hash: str) -> Token | None:
        return self._channel.call(AccountCalls.authenticate, token_hash)

    def start_login(self, token_hash: str, login_hash: str) -> bool:
        return self._channel.call(AccountCalls.start_login, token_hash, login_hash)

    def end_login(self, login_hash: str) -> None:
        self._channel.call(AccountCalls.end_login, login_hash)

    def put_token(self, token: Token) -> None:
        self._channel.call(AccountCalls.put_token, token)

    def tokens(self) -> list[Token]:
        return self._channel.call(AccountCalls.tokens)

    def accounts(self, substring: str, limit: int) -> Accounts:
        return self._channel.call(AccountCalls.accounts, substring, limit)

    def set_quotas(self, user: User) -> None:
        self._channel.call(AccountCalls.set_quotas, user)

    def revoke_token(self, token_id: TokenId) -> None:
        self._channel.call(AccountCalls.revoke_token, token_id)

    def executors(self) -> list[Executor]:
        return self._channel.call(ExecutorAdminCalls.executors)

    def credit(self) -> Credit:
        return self._channel.call(ExecutorAdminCalls.credit)

    def drain_executor(self, name: ExecutorName) -> Executor:
        return self._channel.call(ExecutorAdminCalls.drain_executor, name)

    def quarantine_executor(self, name: ExecutorName) -> Executor:
        return self._channel.call(ExecutorAdminCalls.quarantine_executor, name)

    def release_executor(self, name: ExecutorName) -> Executor:
        return self._channel.call(ExecutorAdminCalls.release_executor, name)

    def forget_executor(self, name: ExecutorName) -> Executor:
        return self._channel.call(ExecutorAdminCalls.forget_executor, name)

    def cluster_stats(self) -> ClusterStats:
        return self._channel.call(StatisticsCalls.cluster_stats)

    def ping(self) -> JudicatorStatus:
        return self._channel.call(ClusterCalls.ping)

    def registered_judicators(self) -> list[RegisteredJudicator]:
        return self._channel.call(ClusterCalls.registered_judicators)

    def judicators(self) -> list[JudicatorStatus]:
        return self._channel.call(ClusterCalls.judicators)

    def problems(self) -> list[Problem]:
        return self._channel.call(ClusterCalls.problems)

    def servers(self) -> list[ServerStatus]:
        return self._channel.call(ClusterCalls.servers)

    def activity(self, cluster_wide: bool) -> Activity:  # noqa: FBT001  # RPC arguments are positional
        return self._channel.call(ClusterCalls.activity, cluster_wide)

    def authority(self) -> bytes:
        return self._channel.call(NodeCalls.authority)

    def issue_certificate(self, request: CertificateRequest) -> NodeCredentials:
        return self._channel.call(NodeCalls.issue_certificate, request)

    def write_blob(self, upload: str, offset: int, data: bytes) -> None:
        self._channel.call(BlobCalls.write_blob, upload, offset, data)

    def commit_blob(self, upload: str, user: str = "", expected: str = "") -> tuple[Digest, int]:
        return self._channel.call(BlobCalls.commit_blob, upload, user, expected)

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        return self._channel.call(BlobCalls.read_blob, digest, offset, size)

    def blob_size(self, digest: Digest) -> int | None:
        return self._channel.call(BlobCalls.blob_size, digest)

    def read_input(self, task_id: TaskId, offset: int, wait: float) -> LiveInput:
        return self._channel.call(InputReadCalls.read_input, task_id, offset, wait)

    def report(self, report: Report) -> ReportResponse:
        return self._channel.call(ReportCalls.report, report)
