"""Builds a snapshot from an image and steps, by running them in a workspace.

A build runs in a thread of the gateway that accepted it. The thread keeps extending the expiry of
the build's document, so the document expires if the gateway dies.

A ``Setup`` is what a workspace starts from: an image, layers of file changes, and defaults for commands.
"""

from __future__ import annotations

import contextlib
import re
import shlex
import threading
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

import msgspec
from msgspec.structs import replace

from accord.apps.workspaces.gateway import access
from accord.apps.workspaces.gateway.build_cache import CACHE_TTL_SECONDS, BuildCache, derive_key
from accord.apps.workspaces.gateway.image_finder import ImageFinder
from accord.apps.workspaces.gateway.services import (
    create_workspace,
    find_setup_or_image,
    find_snapshot,
    list_snapshots,
    make_setup,
)
from accord.apps.workspaces.gateway.session import Session, shell_argv
from accord.apps.workspaces.images.references import parse_reference
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import DeadlineChange, Setup, Snapshot
from accord.apps.workspaces.protocol import End, NoRoom
from accord.core.model.errors import AccordError, Invalid, NotFound
from accord.core.model.images import MAX_LAYERS
from accord.core.model.result import Content
from accord.core.model.serialization import encode
from accord.core.model.spec import Environment
from accord.gateway.buffers import MemoryBudget
from accord.gateway.http.auth import Services
from accord.sandbox.guest.container.accounts import DEFAULT_USER
from accord.system import logs
from accord.system.clock import BackgroundLoop

LEASE_SECONDS = 60.0
"""The lifetime of a build's document and workspace. A running build keeps renewing both."""
FAILED_TTL_SECONDS = 3600.0
_STEP_TIMEOUT_SECONDS = 3600.0
_MAX_LOG_LINES = 1000
_MAX_STEP_OUTPUT_BYTES = 4000
_CHUNK_BYTES = 512 << 10
_MAX_VALUE_BYTES = 128 << 10
_MAX_LOG_CHARS = 32 << 10
_BUILD_MEMORY = MemoryBudget(128 << 20)
_BYTES_PER_BUILD = 512 << 10
"""The memory that a running build counts against its user's budget, in addition to its recipe.

It lets a user run about 250 builds at once.
"""
_WAIT_NOTE_INTERVAL_SECONDS = 30.0
_KEPT_BUILDS = 100
"""How many successful builds of one name and tag are kept, and how many failed ones.

Older ones are deleted, because some clients build their template again for every sample that they
evaluate.
"""
_MIN_BUILD_TTL_SECONDS = 600.0
_MIN_LAYER_BYTES = 1 << 20
"""Smaller changes join the next step's layer, because each layer costs an unpacking and a new workspace."""
_MAKE_DIRECTORY_FUNCTION = r"""
set -e
make_directory() {
    [ -d "$1" ] || { make_directory "$(dirname -- "$1")"; mkdir -p -- "$1"; chown "$owner" -- "$1"; }
}
"""
_WORKDIR_SCRIPT = _MAKE_DIRECTORY_FUNCTION + 'owner=$2; make_directory "$1"; cd -- "$1"; pwd'
"""WORKDIR as in a Dockerfile. Its arguments are the directory, and the owner of what has to be created."""
_COPY_SCRIPT = (
    _MAKE_DIRECTORY_FUNCTION
    + r"""
copy_directory() (
    for entry in "$1"/* "$1"/.[!.]* "$1"/..?*; do  # cp does not follow a link such as /bin
        if [ -d "$entry" ] && [ ! -L "$entry" ] && [ -d "$2/${entry##*/}" ]; then
            copy_directory "$entry" "$2/${entry##*/}"
        elif [ -e "$entry" ] || [ -L "$entry" ]; then cp -a -- "$entry" "$2/"
        fi
        rm -rf -- "$entry"
    done
)
archive=$1 owner=$5 files=$(mktemp -d)
trap 'rm -rf "$files" "$archive"' EXIT
tar -xzf "$1" -C "$files" --no-same-owner 2>/dev/null || tar -xf "$1" -C "$files" --no-same-owner
chown -hR "$owner" "$files"
[ -z "$4" ] || chmod -R "$4" "$files"/* "$files"/.[!.]* 2>/dev/null || true
target=$3
case $target in /*) ;; *) target=$PWD/$target ;; esac
cd "$files"
shopt -s dotglob 2>/dev/null || true
[ -e "$2" ] || [ -L "$2" ] && set -- "$2" || { IFS='
'; set -- $2; }
for source; do
    if [ -d "$source" ] && [ ! -L "$source" ]; then
        make_directory "$target"; copy_directory "$source" "$target"
    else
        case $target in
            */ | */.) make_directory "$target" ;;
            *) [ $# = 1 ] && make_directory "${target%/*}/" || make_directory "$target" ;;
        esac
        cp -a -- "$source" "$target"
    fi
done
"""
)
"""COPY as in a Dockerfile. Its arguments are the archive, the source pattern, the target, mode and owner."""

_log = logs.get_logger("workspaces")
_turns: WeakValueDictionary[tuple[str, str], threading.Semaphore] = WeakValueDictionary()
"""The locks that make a user's builds take turns: one for copying images, and one for each step."""


class BuildStep(msgspec.Struct, frozen=True, kw_only=True):
    """An instruction of a Dockerfile: ``RUN``, ``COPY``, ``ENV``, ``WORKDIR`` or ``USER``."""

    kind: str
    args: tuple[str, ...]
    archive: Content | None = None
    skips_cache: bool = False
    """True if this step and all later ones must run again."""


class Recipe(msgspec.Struct, frozen=True, kw_only=True):
    """What to build: on an image, or else on a template."""

    image: str
    template: str
    steps: Sequence[BuildStep]
    start_commands: tuple[str, ...]
    courses: tuple[str, ...] = ()
    """The courses whose hidden test cases the build has."""
    skips_cache: bool = False
    """True if the image's tag must be resolved again, and all steps must run again."""
    is_for_tasks: bool = False
    """True if all layers of the result must be in the store."""


class Build:
    """Runs the build of a snapshot, and then marks the snapshot as ready or stores the error.

    ``source`` is the SHA-256 of the token that requested the build. The build is cancelled if that
    token expires or is revoked.
    """

    def __init__(self, services: Services, snapshot: Snapshot, recipe: Recipe, source: str) -> None:
        self._services = services
        self._snapshot = snapshot
        self._recipe = recipe
        self._source = source
        self._channel = services.judicator.channel
        self._clock = services.clock
        self._pool = services.judicator.pool_assignments().find_pool(snapshot.user, recipe.courses)
        self._cache = BuildCache(services, snapshot.user, snapshot.name)
        self._lines: list[tuple[float, str]] = []
        self._log_chars = 0
        self._next_note_at = 0.0
        self._images = ImageFinder(services, snapshot.user, recipe.courses, self._check_wanted)
        self._current_step = ""
        self._is_deleted = False
        self._session: Session | None = None
        self._renewals = BackgroundLoop("build", self._renew, services.clock)

    def start(self) -> None:
        """Start the build's thread. Raises NotFound if the snapshot is deleted, or OverBudget."""
        size = _BYTES_PER_BUILD + len(encode(self._recipe))
        with _BUILD_MEMORY.reserve(self._snapshot.user, size) as reservation:
            self._say("The build has started.")
            self._renew()
            arguments = (reservation.pop_all(),)
            threading.Thread(target=self._run, args=arguments, name="build", daemon=True).start()

    def _say(self, text: str) -> None:
        for line in text.splitlines():
            if len(self._lines) < _MAX_LOG_LINES and self._log_chars < _MAX_LOG_CHARS:
                self._lines.append((self._clock.now(), line[:500]))
                self._log_chars += len(line[:500])
        self._renewals.wake()

    def _check_wanted(self) -> None:
        """Kill the running step and raise NotFound, if the build was deleted or its token is
        invalid.
        """
        if self._is_deleted or not access.has_permission(self._services, self._source):
            self._delete_workspace()
            raise NotFound("The build has been deleted, or its token is not valid any more.")

    def _store(self, **fields: object) -> None:
        """Update the build's document. Raises NotFound if the build is not wanted any more."""
        snapshot = replace(
            self._snapshot, log=(*self._lines,), cache_keys=(*self._cache.used_keys,), **fields
        )
        if find_snapshot(self._services, snapshot.user, snapshot.name, snapshot.id) is None:
            self._is_deleted = True
        self._check_wanted()
        self._channel.call(WorkspaceCalls.put_snapshot, snapshot)

    def _renew(self) -> float:
        self._store(expires_at=self._clock.now() + LEASE_SECONDS)
        if (session := self._session) is not None:
            deadline = DeadlineChange(seconds=LEASE_SECONDS)
            with contextlib.suppress(NotFound):  # the build has just deleted this workspace
                self._channel.call(
                    WorkspaceCalls.move_workspace_deadline, session.workspace.id, deadline
                )
        return LEASE_SECONDS / 4

    def _run(self, resources: contextlib.ExitStack) -> None:
        try:
            with resources:
                resources.callback(self._delete_workspace)
                resources.callback(self._renewals.stop)
                self._renewals.start()
                self._delete_superseded_builds()
                setup = self._build()
                self._renewals.stop()
                # Store the result before the workspace is deleted, so that its layer is always
                # referenced.
                self._store(setup=setup, expires_at=None)
        except Exception as error:  # noqa: BLE001 - nothing else would report it
            if not isinstance(error, AccordError):
                _log.exception("A build failed unexpectedly", extra={"action": "build_failed"})
            # Deleting a template finds its cached steps through this document.
            ttl = CACHE_TTL_SECONDS if self._cache.used_keys else FAILED_TTL_SECONDS
            with contextlib.suppress(AccordError):  # on failure, the document expires
                self._store(error=str(error)[:5000], expires_at=self._clock.now() + ttl)

    def _delete_workspace(self) -> None:
        session, self._session = self._session, None
        if session is not None:
            with contextlib.suppress(AccordError):  # on failure, the workspace times out
                session.delete()

    def _delete_superseded_builds(self) -> None:
        own = self._snapshot
        builds = [
            other
            for other in list_snapshots(self._services, own.user, own.name)
            if not other.source and other.tags == own.tags
        ]
        ready = [build for build in builds if build.is_ready]
        failed = [build for build in builds if build.error]
        for old in ready[_KEPT_BUILDS:] + failed[_KEPT_BUILDS:]:
            if old.created_at < own.created_at - _MIN_BUILD_TTL_SECONDS:
                self._channel.call(WorkspaceCalls.delete_snapshot, own.user, own.name, old.id)

    def _get_lock(self, subject: str) -> threading.Semaphore:
        return _turns.setdefault((self._snapshot.user, subject), threading.Semaphore())

    def _build(self) -> Setup:
        recipe = self._recipe
        if recipe.image:
            # E2B's builds do not inherit the image's WORKDIR, and their relative paths rely on that.
            base = replace(make_setup(self._find_image(recipe.image)), cwd="")
        else:
            base = find_setup_or_image(
                self._services, self._snapshot.user, recipe.template, self._images
            )
        return self._apply_resources(self._run_steps(base), recipe.start_commands)

    def _apply_resources(self, setup: Setup, start_commands: tuple[str, ...] = ()) -> Setup:
        wanted = self._snapshot.setup
        return replace(
            setup,
            memory=wanted.memory,
            is_lost_at_memory_limit=wanted.is_lost_at_memory_limit,
            cpus=wanted.cpus,
            start_commands=start_commands,
        )

    def _run_steps(self, setup: Setup) -> Setup:
        """Return the result of all steps on a base. Only those that are not cached are run."""
        # A cache key covers the files that a step starts from. So once a step runs again, the later
        # ones do too. It also covers the pool, because an executor can put any file into a step's layer.
        key = derive_key(self._pool, setup)
        may_reuse = not self._recipe.skips_cache
        for number, step in enumerate(self._recipe.steps, 1):
            self._current_step = self._describe_step(number)
            may_reuse = may_reuse and not step.skips_cache
            key = _derive_step_key(key, step)
            setup = self._run_cached(key, partial(self._run_step, setup, step), may_reuse=may_reuse)
            key = derive_key(key, setup)
        # A build without steps starts a workspace too, which shows that its base is usable.
        if not self._recipe.steps or 0 < _count_free_layers(setup) < len(setup.layers):
            self._current_step = "Saving the files"
            setup = self._run_cached(key, partial(self._merge_layers, setup), may_reuse=may_reuse)
        return _share_layers(setup)

    def _run_cached(self, key: str, run: Callable[[], Setup], *, may_reuse: bool) -> Setup:
        """Return a step's cached result, or else run the step and cache its result."""
        if not may_reuse:
            setup = run()
            self._cache.put(key, setup)
            return setup
        with self._lock_step(key):
            if (cached := self._cache.find(key)) is None:
                setup = run()
                # If another gateway process was faster, both builds continue from its layer.
                if (cached := self._cache.find(key)) is None:
                    self._cache.put(key, setup)
                    return setup
        self._say(f"CACHED {self._current_step}")
        self._delete_workspace()  # it lacks the cached files
        return cached

    @contextlib.contextmanager
    def _lock_step(self, key: str) -> Iterator[None]:
        """Keep the user's other builds in this process from running the same step during the block."""
        lock = self._get_lock(key)
        if not lock.acquire(blocking=False):
            self._delete_workspace()  # the other build may be waiting for its memory
            lock.acquire()
        try:
            yield
        finally:
            lock.release()

    def _run_step(self, setup: Setup, step: BuildStep) -> Setup:
        """Return a step's result. Changes are merged until they are large enough to be an image's layer."""
        if self._session and self._session.workspace.setup.environment != setup.environment:
            self._delete_workspace()  # its changes have become a layer of the image
        session = self._session or self._start_workspace(setup)
        self._say(self._current_step)
        setup = self._apply(session, setup, step)
        may_add_layer = _count_free_layers(setup) > 1  # the last one is for all remaining steps
        session.checkpoint(merges_all=may_add_layer)
        setup = replace(setup, layers=session.workspace.setup.layers)
        is_large = sum(layer.size for layer in setup.layers) >= _MIN_LAYER_BYTES
        if is_large and len(setup.layers) < _count_free_layers(setup):
            return _share_layers(setup)
        return setup

    def _merge_layers(self, setup: Setup) -> Setup:
        session = self._session or self._start_workspace(setup)
        session.checkpoint(merges_all=True)
        return replace(setup, layers=session.workspace.setup.layers)

    def _describe_step(self, number: int) -> str:
        step = self._recipe.steps[number - 1]
        return f"[{number}/{len(self._recipe.steps)}] {step.kind} {' '.join(step.args)[:2000]}"

    def _start_workspace(self, setup: Setup) -> Session:
        self._check_wanted()

        deadline = self._clock.monotonic() + _STEP_TIMEOUT_SECONDS
        session = None
        while session is None:
            try:
                session = create_workspace(
                    self._services,
                    self._snapshot.user,
                    f"{self._snapshot.name} (build)",
                    self._apply_resources(setup),
                    self._note_wait,
                    courses=self._recipe.courses,
                    network=True,
                    timeout=LEASE_SECONDS,
                )
            except NoRoom as error:  # it has waited already
                if self._clock.monotonic() > deadline:
                    raise
                self._note_wait(f"Waiting. {error.message}")

        session.file_user = "root"
        self._session = session
        return session

    # -- steps -------------------------------------------------------------------------------

    def _apply(self, session: Session, setup: Setup, step: BuildStep) -> Setup:
        first, second, owner, mode = (*step.args, "", "", "", "")[:4]
        if step.kind == "USER":
            setup = replace(setup, user=self._expand(session, setup, first))
            self._run_command(session, setup, "true")  # fails if there is no such user
            return setup

        if step.kind == "WORKDIR":
            arguments = shlex.join(
                [self._expand(session, setup, first), self._find_ids(session, setup, setup.user)]
            )
            output = self._evaluate(
                session, setup, f"set -- {arguments}\n{_WORKDIR_SCRIPT}", "root"
            )
            return replace(setup, cwd=output.strip())

        if step.kind == "ENV":
            pairs = zip(step.args[::2], step.args[1::2], strict=False)
            added = {name: self._expand(session, setup, value) for name, value in pairs}
            return replace(setup, env={**setup.env, **added})

        if step.kind == "COPY" and step.archive is not None:
            session.run_helper("write", "/tmp/.accord-copy", stdin=self._read_blob(step.archive))  # noqa: S108 - the workspace's
            target = self._expand(session, setup, second)
            # Docker gives copies to root. E2B's own templates expect them to belong to its default user.
            default_owner = DEFAULT_USER if setup.user == DEFAULT_USER else "root"
            ids = self._find_ids(
                session, setup, self._expand(session, setup, owner) or default_owner
            )
            arguments = shlex.join(["/tmp/.accord-copy", first, target, mode, ids])  # noqa: S108
            self._say(
                self._run_command(session, setup, f"set -- {arguments}\n{_COPY_SCRIPT}", "root")
            )
        else:
            self._say(self._run_command(session, setup, first, second))
            # As in Docker, no process outlives its step. A step from the cache would have none either.
            self._run_command(
                session, replace(setup, cwd="/"), "kill -9 -1 2>/dev/null; true", "root"
            )
        return setup

    def _find_ids(self, session: Session, setup: Setup, user: str) -> str:
        """Return ``UID:GID`` for ``USER`` or ``USER:GROUP``.

        Raises Invalid if the workspace has no such user.
        """
        if user == "root":
            return "0:0"
        if user.isdigit():
            return f"{user}:{user}"
        return self._evaluate(session, setup, 'printf %s "$(id -u):$(id -g)"', user)

    def _expand(self, session: Session, setup: Setup, value: str) -> str:
        """Replace the references to variables in a value, as a Dockerfile does. It runs no commands."""
        if "$" not in value:
            return value
        quoted = re.sub(r'["`]|\$\(|\\(?!\$)', lambda match: "\\" + match[0], value)
        return self._evaluate(session, setup, f'printf %s "{quoted}"')

    def _evaluate(self, session: Session, setup: Setup, command: str, user: str = "") -> str:
        """Return a command's whole standard output. The shell may print warnings on standard error."""
        process = session.start(shell_argv(command), **_choose_options(session, setup, user))
        streams = {"stdout": b"", "stderr": b""}
        for output in session.follow(process):
            for stream, data in output.chunks:
                streams[stream] += data
                if len(streams[stream]) > _MAX_VALUE_BYTES:
                    raise Invalid(
                        f"A value exceeds {_MAX_VALUE_BYTES >> 10} KiB. Shorten it: {self._current_step}"
                    )
        self._check_end(output.end or End(), streams["stderr"].decode("utf-8", "replace"))
        return streams["stdout"].decode("utf-8", "replace")

    def _check_end(self, end: End, text: str) -> None:
        if end.exit_code != 0:
            raise Invalid(f"A step ended with {end.describe()}: {self._current_step}\n{text}")

    def _run_command(self, session: Session, setup: Setup, command: str, user: str = "") -> str:
        """Return the end of a command's output, for the log. Raises Invalid if the command fails."""
        end, output = session.run(
            command, _MAX_STEP_OUTPUT_BYTES, **_choose_options(session, setup, user)
        )
        text = output.decode("utf-8", "replace")
        self._check_end(end, text)
        return text

    def _read_blob(self, blob: Content) -> Iterator[bytes]:
        for offset in range(0, blob.size, _CHUNK_BYTES):
            yield self._services.judicator.read_blob(blob.digest, offset, _CHUNK_BYTES)

    # -- images ------------------------------------------------------------------------------

    def _find_image(self, text: str) -> Environment:
        if (reference := parse_reference(text)) is None:
            raise Invalid(f"{text[:200]!r} is not the name of an image.")
        self._say(f"FROM {text}")
        if not self._recipe.is_for_tasks:
            return self._images.resolve(reference, skips_cache=self._recipe.skips_cache)
        with self._get_lock("copy"):
            return self._images.copy(reference)

    def _note_wait(self, reason: str) -> None:
        """Log now and then why the build's workspace has not started."""
        self._check_wanted()
        if (now := self._clock.monotonic()) >= self._next_note_at:
            self._next_note_at = now + _WAIT_NOTE_INTERVAL_SECONDS
            self._say(reason)


def describe_failure(snapshot: Snapshot, now: float) -> str:
    """Return why a build has failed, or "" if it has not."""
    if not snapshot.error and snapshot.is_expired(now):
        return "The gateway that ran the build has stopped. Build again."
    return snapshot.error


def _choose_options(session: Session, setup: Setup, user: str) -> dict[str, Any]:
    """Return the options of ``Session.start`` for a step's command. An empty ``user`` is the setup's."""
    user = user or setup.user
    if user == DEFAULT_USER and session.workspace.is_single_user:
        user = "root"  # E2B's client adds this user to every Dockerfile that names none
    return {
        "cwd": setup.cwd or "/",
        "env": setup.env,
        "timeout": _STEP_TIMEOUT_SECONDS,
        "user": user,
    }


def _derive_step_key(previous_key: str, step: BuildStep) -> str:
    return derive_key(previous_key, replace(step, skips_cache=False))


def _count_free_layers(setup: Setup) -> int:
    """Return how many layers can be added to the setup's image, or 0 if it has no image."""
    image = setup.environment.image if setup.environment else None
    return MAX_LAYERS - len(image.layers) if image else 0


def _share_layers(setup: Setup) -> Setup:
    """Make the changes part of the image, so that each executor unpacks them once for all workspaces."""
    environment = setup.environment
    if (
        environment is None
        or environment.image is None
        or len(setup.layers) > _count_free_layers(setup)
    ):
        return setup
    image = replace(environment.image, layers=(*environment.image.layers, *setup.layers))
    return replace(
        setup, environment=replace(environment, image=image), layers=(), last_shared_layer=""
    )
