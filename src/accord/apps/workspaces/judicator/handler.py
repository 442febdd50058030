"""The documents of workspaces and snapshots, and the choice of an executor.

Everything is lazy. A timeout is a comparison with the time, and a lost executor is replaced by the next
request, so an idle workspace costs a judicator nothing.
"""

from __future__ import annotations

import heapq
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping

from cachetools import LRUCache, TTLCache
from msgspec.structs import replace

from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.judicator.relay import Relay
from accord.apps.workspaces.model import (
    MAX_HISTORY_ENTRIES,
    Deadline,
    Expiry,
    Setup,
    Snapshot,
    Snapshots,
    Workspace,
    Workspaces,
    count_inline_bytes,
    move_deadline,
    owner_key,
)
from accord.apps.workspaces.protocol import Host, Lease, Leases, Update, Updates
from accord.core.model.errors import Invalid, NotDone, NotFound
from accord.core.model.ids import Digest, ExecutorName, UserName
from accord.core.model.network import NetworkRules
from accord.core.model.serialization import Decoder, encode
from accord.core.model.units import format_size
from accord.core.scheduling.executor import ExecutorState, own_executors
from accord.judicator.context import JudicatorContext
from accord.judicator.handlers.document_quota import DocumentQuota
from accord.judicator.state.versioned import cas_attempts, scan_all, update_value
from accord.ports.blobs import BlobUser
from accord.ports.store import KeyValueStore

WORKSPACE_PREFIX, SNAPSHOT_PREFIX = "workspace/", "snapshot/"
MAX_WORKSPACES_PER_USER = MAX_SNAPSHOTS_PER_USER = 2000
ABSENCE_SECONDS = 6.0
"""An executor that no judicator sees for this long is lost. Moving to another judicator takes less."""
_START_SECONDS = 3600.0
_MAX_CACHED_GRANTS = 100_000
_decode_workspace, _decode_snapshot = Decoder(Workspace), Decoder(Snapshot)


class WorkspaceHandler(WorkspaceCalls):
    """Implements ``WorkspaceCalls``."""

    def __init__(self, context: JudicatorContext, relay: Relay) -> None:
        self._context, self._store, self._relay = context, context.store, relay
        self._lock = threading.Lock()
        self._missed: TTLCache[str, float] = TTLCache(
            10_000, ABSENCE_SECONDS, context.clock.monotonic
        )
        """By session: since when requests have not found it. A gap between them starts the count again."""
        self._grants: LRUCache[tuple[str, Digest], None] = LRUCache(_MAX_CACHED_GRANTS)
        self._workspace_quota = DocumentQuota(context, "workspaces", MAX_WORKSPACES_PER_USER)
        self._snapshot_quota = DocumentQuota(
            context, "snapshots and builds", MAX_SNAPSHOTS_PER_USER
        )

    # -- workspaces --------------------------------------------------------------------------

    def create_workspace(self, workspace: Workspace) -> Workspace:
        now = self._store.now()
        created = move_deadline(
            replace(workspace, created_at=now),
            Deadline(seconds=_START_SECONDS, pause=Expiry.KILL),
            now,
        )
        document = encode(created)
        prefix = WORKSPACE_PREFIX + owner_key(workspace.user)
        self._workspace_quota.charge(workspace.user, prefix, None, document)
        self._keep_blobs(workspace.user, workspace.setup)
        return _decode_workspace(
            self._store.put_if_absent(WORKSPACE_PREFIX + workspace.id, document)
        )

    def _keep_blobs(self, user: UserName, setup: Setup) -> None:
        """Restart their grace period: a running sweep may see neither their old nor their new document."""
        for digest in setup.blobs:
            if self._context.blobs.size_for(digest, user) is None:
                raise NotFound(f"The files are missing or damaged: there is no blob {digest}.")

    def get_workspace(self, workspace_id: str) -> Workspace:
        return self._decode_existing(
            workspace_id, self._store.get_value(WORKSPACE_PREFIX + workspace_id)
        )

    def _decode_existing(self, workspace_id: str, stored: bytes | None) -> Workspace:
        workspace = _decode_workspace(stored) if stored else None
        if workspace is None or workspace.deleted_at <= self._store.now():
            raise NotFound(f"The workspace {workspace_id} was not found. It may have timed out.")
        return workspace

    def _change(self, workspace_id: str, change: Callable[[Workspace], Workspace]) -> Workspace:
        """Raises NotFound. Nothing is written if nothing changes."""
        key = WORKSPACE_PREFIX + workspace_id
        for _ in cas_attempts("workspace"):
            stored = self._store.get_value(key)
            current = self._decode_existing(workspace_id, stored)
            changed = change(current)
            if changed == current or self._store.compare_and_swap(key, encode(changed), stored):
                break
        return changed

    def list_workspaces(self, user: UserName) -> Workspaces:
        return self._summarize(
            w for w in scan_workspaces(self._store, owner_key(user)) if w.user == user
        )

    def list_all_workspaces(self) -> Workspaces:
        return self._summarize(scan_workspaces(self._store))

    def _summarize(self, workspaces: Iterator[Workspace]) -> Workspaces:
        now = self._store.now()
        summaries = (
            replace(
                w,
                setup=Setup(memory=w.setup.memory, cpus=w.setup.cpus),
                commands=(),
                restarts=(),
                network_rules=NetworkRules(),
            )
            for w in workspaces
            if w.deleted_at > now
        )
        latest = heapq.nlargest(MAX_WORKSPACES_PER_USER, summaries, key=lambda w: w.expires_at)
        return Workspaces(tuple(sorted(latest, key=lambda w: -w.created_at)), now)

    def move_workspace_deadline(self, workspace_id: str, deadline: Deadline) -> Workspace:
        return self._change(workspace_id, lambda w: move_deadline(w, deadline, self._store.now()))

    def set_network_rules(self, workspace_id: str, rules: NetworkRules) -> None:
        self._change(workspace_id, lambda workspace: replace(workspace, network_rules=rules))

    def delete_workspace(self, workspace_id: str) -> None:
        self._delete(WORKSPACE_PREFIX + workspace_id)

    def _delete(self, key: str) -> None:
        if stored := update_value(self._store, key, lambda old: (None, old), subject="workspace"):
            decode = _decode_workspace if key.startswith(WORKSPACE_PREFIX) else _decode_snapshot
            _release_blobs(self._context, decode(stored))

    # -- placement ---------------------------------------------------------------------------

    def place_workspace(self, workspace_id: str) -> Workspace:
        seen = self.get_workspace(workspace_id)
        if seen.is_paused(now := self._store.now()):
            raise NotDone(f"The workspace {workspace_id} is paused. Resume it first.")
        if seen.executor and not self._is_lost(seen.executor, seen.session):
            return seen
        host = self._choose_host(seen)

        def place(workspace: Workspace) -> Workspace:
            if (workspace.generation, workspace.executor) != (seen.generation, seen.executor):
                return workspace
            if workspace.executor:
                workspace = workspace.release(now, "Its executor was lost.")
            if host is None:
                return workspace
            generation = workspace.generation + 1
            return replace(
                workspace, generation=generation, executor=host.name, session=host.session
            )

        return self._change(workspace_id, place)

    def _is_lost(self, executor: str, session: str) -> bool:
        """Being wrong is safe: it costs a restart, and the old sandbox can no longer commit."""
        if self._relay.has_session(executor, session):
            with self._lock:
                self._missed.pop(session, None)
            return False
        now = self._context.clock.monotonic()
        with self._lock:
            self._missed[session] = since = self._missed.get(session, now)
        if host := self._relay.find_all_hosts().get(executor):
            return host.session != session
        # Under load, an executor can lose the lease of its tasks while it polls a slow judicator.
        if self._state_of(executor) is ExecutorState.LOST and not self._relay.has_silent_peer:
            return True
        return now - since >= ABSENCE_SECONDS

    def _state_of(self, executor: str) -> ExecutorState | None:
        record = self._context.executors.get(ExecutorName(executor))
        return record.state if record else None

    def _check_image_support(self) -> None:
        """Raise Invalid if executors are online, but no known one can run images, as workspaces need."""
        executors = own_executors(self._context.executors.all())
        is_any_online = any(executor.state is ExecutorState.ONLINE for executor in executors)
        if is_any_online and not any(executor.info.image_architecture for executor in executors):
            raise Invalid(
                "No executor can run workspaces, which need support for images. "
                "Run accord doctor on an executor to see what it lacks."
            )

    def _choose_host(self, workspace: Workspace) -> Host | None:
        """Return the executor with the most free memory. Raises Invalid if those present are all unfit."""
        setup, hosts = workspace.setup, self._relay.find_all_hosts().values()
        image = setup.environment.image if setup.environment else None
        suitable = [
            host
            for host in hosts
            if setup.memory <= host.max_memory
            and setup.cpus <= host.cores
            and (image is None or image.architecture == host.architecture)
        ]
        if not hosts and not workspace.generation:
            self._check_image_support()
        if hosts and not suitable and not workspace.generation:
            raise Invalid(
                f"No executor can run a workspace with {format_size(setup.memory)} of memory, "
                f"{setup.cpus or 'any'} CPUs and this image. The largest offers "
                f"{format_size(max(host.max_memory for host in hosts))} and "
                f"{max(host.cores for host in hosts)} CPUs. Ask for less."
            )
        available = (
            host
            for host in suitable
            if setup.memory <= host.free_memory
            and host.session != workspace.session
            and self._state_of(host.name) is ExecutorState.ONLINE
        )
        return max(available, key=lambda host: host.free_memory, default=None)

    # -- executors ---------------------------------------------------------------------------

    def open_workspace(self, executor: str, workspace_id: str, generation: int) -> Workspace:
        workspace = self.get_workspace(workspace_id)
        if (workspace.executor, workspace.generation) != (executor, generation):
            raise NotFound(f"The workspace {workspace_id} has moved.")
        self._grant(workspace)
        return workspace

    def _grant(self, workspace: Workspace) -> None:
        with self._lock:
            self._grants.update(
                {(workspace.executor, digest): None for digest in workspace.setup.blobs}
            )

    def may_read_blob(self, executor: ExecutorName, digest: Digest) -> bool:
        """Return whether one of the executor's workspaces needs a blob."""
        if (executor, digest) not in self._grants:  # it may have asked another judicator
            for workspace in scan_workspaces(self._store):
                if workspace.executor == executor:
                    self._grant(workspace)
        return (executor, digest) in self._grants

    def update_workspaces(self, executor: str, updates: Updates) -> Leases:
        leases = {}
        for update in updates.items:
            try:
                workspace = self._change(
                    update.workspace,
                    lambda w, update=update: self._apply(w, executor, update),  # type: ignore[misc]
                )
            except NotFound:
                continue
            if (workspace.executor, workspace.generation) == (executor, update.generation):
                seconds_left = workspace.expires_at - self._store.now()
                leases[workspace.id] = Lease(
                    seconds_left=seconds_left,
                    on_expiry=workspace.on_expiry,
                    network_rules=workspace.network_rules,
                )
        return Leases(leases)

    def _apply(self, workspace: Workspace, executor: str, update: Update) -> Workspace:
        if (workspace.executor, workspace.generation) != (executor, update.generation):
            return workspace
        if update.commit_count > workspace.commit_count:
            setup = replace(workspace.setup, layers=update.layers)
            self._charge_last_layer(workspace, setup)
            for digest in {*workspace.setup.blobs} - {*setup.blobs}:
                # Restart its grace period: a running backup may have the document that names it.
                self._context.blobs.size_for(digest, workspace.user)
            workspace = replace(workspace, setup=setup, commit_count=update.commit_count)
        commands = {command.id: command for command in (*workspace.commands, *update.commands)}
        workspace = replace(workspace, commands=(*commands.values(),)[-MAX_HISTORY_ENTRIES:])
        if update.is_release:
            return workspace.release(self._store.now(), update.restart_reason)
        return workspace

    def _charge_last_layer(self, workspace: Workspace, setup: Setup) -> None:
        user, layer = workspace.user, setup.layers[-1]
        if layer.inline is not None:
            growth = count_inline_bytes(setup.layers) - count_inline_bytes(workspace.setup.layers)
            self._context.storage.charge(user, max(0, growth))
        elif self._context.blobs.size_for(layer.digest, user) is None:
            self._context.storage.check_capacity(user, layer.size)
            if self._context.blobs.allow(layer.digest, user) is None:
                raise NotFound(f"There is no blob {layer.digest}.")
            self._context.storage.record_blob(user, layer.digest, layer.size)

    # -- snapshots ---------------------------------------------------------------------------

    def put_snapshot(self, snapshot: Snapshot) -> None:
        key = _snapshot_key(snapshot.user, snapshot.name, snapshot.id)
        stored = self._store.get_value(key)
        self._snapshot_quota.charge(
            snapshot.user, _snapshot_key(snapshot.user), stored, encode(snapshot)
        )
        self._keep_blobs(snapshot.user, snapshot.setup)
        update_value(self._store, key, lambda _: (encode(snapshot), None), subject="snapshot")

    def list_snapshots(self, user: UserName, name: str) -> Snapshots:
        prefix = _snapshot_key(user, name, "") if name else _snapshot_key(user)
        found = (_decode_snapshot(entry.value) for entry in scan_all(self._store, prefix))
        items = (
            replace(s, setup=Setup(), log=s.log[:1], error=s.error[:100])
            for s in found
            if s.user == user
        )
        return Snapshots(tuple(sorted(items, key=lambda snapshot: -snapshot.created_at)))

    def get_snapshot(self, user: UserName, name: str, snapshot_id: str) -> Snapshot:
        if stored := self._store.get_value(_snapshot_key(user, name, snapshot_id)):
            return _decode_snapshot(stored)
        raise NotFound("There is no such snapshot.")

    def delete_snapshot(self, user: UserName, name: str, snapshot_id: str) -> None:
        self._delete(_snapshot_key(user, name, snapshot_id))


def _release_blobs(context: JudicatorContext, document: Workspace | Snapshot) -> None:
    """End the grace period of a deleted document's blobs. Those that are still referenced stay."""
    now, setup = context.store.now(), document.setup
    if isinstance(document, Workspace):  # its image is its template's
        setup = replace(setup, environment=None)
    written_at = context.storage.backdated_release_time(now)
    context.blobs.release(dict.fromkeys(setup.blobs, now), document.user, written_at)


def _snapshot_key(user: UserName, *parts: str) -> str:
    return f"{SNAPSHOT_PREFIX}{user}/{'/'.join(parts)}"


def scan_workspaces(store: KeyValueStore, id_prefix: str = "") -> Iterator[Workspace]:
    """Yield the stored workspaces, including those that have timed out."""
    return (
        _decode_workspace(entry.value) for entry in scan_all(store, WORKSPACE_PREFIX + id_prefix)
    )


def _scan_documents(store: KeyValueStore) -> Iterator[tuple[str, bytes, Workspace | Snapshot]]:
    for entry in scan_all(store, WORKSPACE_PREFIX):
        yield entry.name, entry.value, _decode_workspace(entry.value)
    for entry in scan_all(store, SNAPSHOT_PREFIX):
        yield entry.name, entry.value, _decode_snapshot(entry.value)


def workspace_blobs(store: KeyValueStore) -> Iterator[BlobUser]:
    """Yield each workspace and snapshot with its blobs. The file deleter collects all other layers."""
    for _, _, document in _scan_documents(store):
        if isinstance(document, Workspace):
            yield BlobUser(f"workspace {document.id} of {document.user}", document.setup.blobs)
        else:
            yield BlobUser(f"snapshot {document.name} of {document.user}", document.setup.blobs)


def count_document_bytes(store: KeyValueStore) -> Mapping[UserName, int]:
    """Return the size of each user's documents."""
    sizes: Counter[UserName] = Counter()
    for _, stored, document in _scan_documents(store):
        sizes[document.user] += len(stored)
    return sizes


class DeleteExpired:
    """Deletes the workspaces whose time is up, and builds that have not succeeded."""

    name = "delete_expired_workspaces"
    interval_seconds = 60.0

    def __init__(self, context: JudicatorContext) -> None:
        self._context, self._store = context, context.store

    def run(self, now: float) -> int:
        """Returns 0, because nothing is left over."""
        for key, stored, document in _scan_documents(self._store):
            ends_at = (
                document.deleted_at if isinstance(document, Workspace) else document.expires_at
            )
            is_over = ends_at is not None and ends_at <= now
            if is_over and self._store.compare_and_swap(key, None, stored):
                _release_blobs(self._context, document)
        return 0
