"""Builds a snapshot from an image and steps, by running them in a workspace.

A build runs in a thread of the gateway that accepted it. If that dies, the build's document expires.
"""

from __future__ import annotations

import contextlib
import io
import re
import shlex
import tempfile
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO

import msgspec
from msgspec.structs import replace

from accord import logs
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import Deadline, Setup, Snapshot
from accord.apps.workspaces.services import create_workspace, find_setup, list_snapshots
from accord.apps.workspaces.session import Session
from accord.client import AccordClientError, images
from accord.clock import BackgroundLoop
from accord.core.model.errors import AccordError, Invalid, NotFound
from accord.core.model.images import MAX_LAYERS, parse_image
from accord.core.model.result import Content
from accord.core.model.spec import Environment
from accord.gateway.api.intake.contents import PendingBlobs, ThreadSharing
from accord.gateway.http.auth import Services
from accord.gateway.http.fairness import run_in_thread, yield_to_others

LEASE_SECONDS = 60.0
"""A running build renews its document and its workspace well within this time."""
FAILED_TTL_SECONDS = 3600.0
_STEP_TIMEOUT_SECONDS = 3600.0
_MAX_LOG_LINES, _MAX_STEP_OUTPUT_BYTES = 1000, 4000
_REFERENCE_PATTERN = re.compile(
    r"(?:([\w.-]+(?:\.[\w-]+|:\d+)|localhost)/)?(\w[\w./-]*)((?::[\w.-]+)?(?:@sha256:\w+)?)"
)
_COPY_SCRIPT = r"""
set -e
copy_directory() (
    for entry in "$1"/*; do  # cp does not follow a link such as /bin
        if [ -d "$entry" ] && [ ! -L "$entry" ] && [ -d "$2/${entry##*/}" ]; then
            copy_directory "$entry" "$2/${entry##*/}"; rm -rf -- "$entry"
        fi
    done
    cp -a -- "$1/." "$2/"
)
archive=$1 files=$(mktemp -d)
trap 'rm -rf "$files" "$archive"' EXIT
tar -xzf "$1" -C "$files" --no-same-owner 2>/dev/null || tar -xf "$1" -C "$files" --no-same-owner
[ -z "$4" ] || chmod -R "$4" "$files"/* "$files"/.[!.]* 2>/dev/null || true
target=$3
case $target in /*) ;; *) target=$PWD/$target ;; esac
cd "$files"
shopt -s dotglob 2>/dev/null || true
[ -e "$2" ] || [ -L "$2" ] && set -- "$2" || { IFS='
'; set -- $2; }
for source; do
    if [ -d "$source" ] && [ ! -L "$source" ]; then mkdir -p "$target"; copy_directory "$source" "$target"
    else
        case $target in
            */ | */.) mkdir -p "$target" ;;
            *) [ $# = 1 ] && mkdir -p "${target%/*}/" || mkdir -p "$target" ;;
        esac
        cp -a -- "$source" "$target"
    fi
done
"""
"""COPY as in a Dockerfile. Its arguments are the archive, the source pattern, the target and the mode."""

_log = logs.get_logger("workspaces")
_pull_lock = threading.Lock()
"""One image at a time, so that builds on the same one pull it once, and need little room."""


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """An instruction of a Dockerfile: ``RUN``, ``COPY``, ``ENV``, ``WORKDIR`` or ``USER``."""

    kind: str
    args: tuple[str, ...]
    archive: Content | None = None


class Recipe(msgspec.Struct, frozen=True, kw_only=True):
    """What to build: on an image, or else on a template."""

    image: str
    template: str
    steps: Sequence[Step]
    start_commands: tuple[str, ...]


class Build:
    """Turns a snapshot that is not ready into one that is, or that has an error."""

    def __init__(self, services: Services, snapshot: Snapshot, recipe: Recipe) -> None:
        self._services, self._snapshot, self._recipe = services, snapshot, recipe
        self._channel, self._clock = services.judicator.channel, services.clock
        self._lines: list[tuple[float, str]] = []
        self._session: Session | None = None
        self._renewals = BackgroundLoop("build", self._renew, services.clock)

    def start(self) -> None:
        self._say("The build has started.")
        self._renew()
        threading.Thread(target=self._run, name="build", daemon=True).start()

    def _say(self, text: str) -> None:
        room = _MAX_LOG_LINES - len(self._lines)
        self._lines += [(self._clock.now(), line[:500]) for line in text.splitlines()[:room]]
        self._renewals.wake()

    def _store(self, **fields: object) -> None:
        """Raises NotFound if its user has deleted it, which also kills the running step."""
        snapshot = replace(self._snapshot, log=(*self._lines,), **fields)
        stored = list_snapshots(self._services, snapshot.user, snapshot.name)
        if all(other.id != snapshot.id for other in stored):
            self._delete_workspace()
            raise NotFound("The build has been deleted.")
        self._channel.call(WorkspaceCalls.put_snapshot, snapshot)

    def _renew(self) -> float:
        self._store(expires_at=self._clock.now() + LEASE_SECONDS)
        if (session := self._session) is not None:
            deadline = Deadline(seconds=LEASE_SECONDS)
            self._channel.call(
                WorkspaceCalls.move_workspace_deadline, session.workspace.id, deadline
            )
        return LEASE_SECONDS / 4

    def _run(self) -> None:
        try:
            with contextlib.ExitStack() as stack:
                stack.callback(self._delete_workspace)
                stack.callback(self._renewals.stop)
                self._renewals.start()
                setup = self._build()
                self._renewals.stop()
                self._store(setup=setup, expires_at=None)  # while the workspace keeps the layer
        except Exception as error:  # noqa: BLE001 - nothing else would report it
            if not isinstance(error, (AccordError, AccordClientError)):
                _log.exception("A build failed unexpectedly", extra={"action": "build_failed"})
            with contextlib.suppress(AccordError):  # then it expires
                self._store(
                    error=str(error)[:5000], expires_at=self._clock.now() + FAILED_TTL_SECONDS
                )

    def _delete_workspace(self) -> None:
        if self._session is not None:
            with contextlib.suppress(AccordError):  # then it times out
                self._session.delete()

    def _build(self) -> Setup:
        user, recipe, wanted = self._snapshot.user, self._recipe, self._snapshot.setup
        if recipe.image:
            base = Setup(environment=self._find_image(recipe.image), user="root")
        else:
            base = find_setup(self._services, user, recipe.template)
        setup = replace(base, memory=wanted.memory, cpus=wanted.cpus, start_commands=())
        self._session = session = create_workspace(
            self._services,
            user,
            f"{self._snapshot.name} (build)",
            setup,
            network=True,
            timeout=LEASE_SECONDS,
        )
        for number, step in enumerate(recipe.steps, 1):
            self._say(f"[{number}/{len(recipe.steps)}] {step.kind} {' '.join(step.args)}")
            setup = self._apply(session, setup, step)
        session.commit(merges_all=True)
        layers = session.workspace.setup.layers
        return _share_layers(replace(setup, layers=layers, start_commands=recipe.start_commands))

    # -- steps -------------------------------------------------------------------------------

    def _apply(self, session: Session, setup: Setup, step: Step) -> Setup:
        first, second, _, mode = (*step.args, "", "", "", "")[:4]
        if step.kind == "USER":
            name = first.partition(":")[0]
            self._run_command(session, replace(setup, cwd="/"), 'mkdir -p "$HOME"', name)
            return replace(setup, user=name)
        if step.kind == "WORKDIR":
            directory = shlex.quote(self._expand(session, setup, first))
            script = f"mkdir -p -- {directory} && cd -- {directory} && pwd"
            return replace(setup, cwd=self._run_command(session, setup, script).strip())
        if step.kind == "ENV":
            pairs = zip(step.args[::2], step.args[1::2], strict=False)
            added = {name: self._expand(session, setup, value) for name, value in pairs}
            return replace(setup, env={**setup.env, **added})
        if step.kind == "COPY" and step.archive is not None:
            session.run_helper("write", "/tmp/.accord-copy", stdin=self._read_blob(step.archive))  # noqa: S108 - the workspace's
            target = self._expand(session, setup, second)
            arguments = shlex.join(["/tmp/.accord-copy", first, target, mode])  # noqa: S108
            self._say(self._run_command(session, setup, f"set -- {arguments}\n{_COPY_SCRIPT}"))
        else:
            self._say(self._run_command(session, setup, first, second))
        return setup

    def _expand(self, session: Session, setup: Setup, value: str) -> str:
        """Replace the references to variables in a value, as a Dockerfile does. It runs no commands."""
        if "$" not in value:
            return value
        quoted = re.sub(r'["`]|\$\(|\\(?!\$)', lambda match: "\\" + match[0], value)
        return self._run_command(session, setup, f'printf %s "{quoted}"')

    def _run_command(self, session: Session, setup: Setup, command: str, user: str = "") -> str:
        options = {"cwd": setup.cwd or "/", "env": setup.env, "timeout": _STEP_TIMEOUT_SECONDS}
        # Only the end result is stored.
        end, output = session.run(
            command, _MAX_STEP_OUTPUT_BYTES, user=user or setup.user, commits=False, **options
        )
        text = output.decode("utf-8", "replace")
        if end.exit_code != 0:
            raise Invalid(f"A step ended with {end.describe()}: {self._lines[-1][1]}\n{text}")
        return text

    def _read_blob(self, blob: Content) -> Iterator[bytes]:
        for offset in range(0, blob.size, 1 << 20):
            yield self._services.judicator.read_blob(blob.digest, offset, 1 << 20)

    # -- images ------------------------------------------------------------------------------

    def _find_image(self, reference: str) -> Environment:
        """Return the user's environment that came from this reference.

        Otherwise pull it, and keep it as one.
        """
        judicator, user, wanted = (
            self._services.judicator,
            self._snapshot.user,
            parse_reference(reference),
        )
        with _pull_lock:
            cursor: str | None = ""
            while cursor is not None:
                page = judicator.find_environments(user, "", cursor)
                for environment in page.all:
                    if environment.image and _is_same_image(environment.image.reference, wanted):
                        return environment
                cursor = page.next
            name = re.sub(r"[^A-Za-z0-9]+", "-", f"pulled-{wanted[1]}")[:60].strip("-")
            environment = self._pull(name, reference)
            judicator.put_environment(user, environment)
            return environment

    def _pull(self, name: str, reference: str) -> Environment:
        registry, path = parse_reference(reference)
        pairs = (entry.partition("=") for entry in self._services.settings.workspaces.registries)
        sources = {allowed: mirror or allowed for allowed, _, mirror in pairs}
        if registry not in sources:
            raise Invalid(
                f"This server pulls no images from {registry}. Upload the image with 'accord env create NAME "
                f"--image {reference}', or ask an administrator to add the registry to workspaces.registries."
            )
        self._say(f"Pulling {reference}")
        offered = (
            executor.info.image_architecture for executor in self._services.judicator.executors()
        )
        architecture = next(filter(None, offered), "amd64")
        sharing = ThreadSharing(yield_to_others, run_in_thread)
        blobs = PendingBlobs(
            self._services.judicator, self._services.ids, self._snapshot.user, sharing, admin=False
        )
        with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
            source = f"docker://{sources[registry]}/{path}"
            manifest, paths = images.pull_image(source, architecture, Path(directory))
            files: list[IO[bytes]] = [
                io.BytesIO(manifest),
                *(stack.enter_context(path.open("rb")) for path in paths),
            ]
            contents = [blobs.enqueue(file) for file in files]
            blobs.send_contents(contents)
        image = parse_image(
            contents[0],
            reference,
            (),
            lambda digest: blobs.resolve_digest(digest, "image"),
            lambda blob: next(self._read_blob(blob)),
        )
        return Environment(name=f"{name}-{contents[0].digest[:8]}", image=image)


def parse_reference(reference: str) -> tuple[str, str]:
    """Return an image's registry, and its path with a tag or a digest. Raises Invalid.

    >>> parse_reference("debian"), parse_reference("localhost:5000/a/b:1")
    (('docker.io', 'library/debian:latest'), ('localhost:5000', 'a/b:1'))
    """
    match = _REFERENCE_PATTERN.fullmatch(reference.removeprefix("docker://")[:500])
    if match is None:
        raise Invalid(f"{reference[:200]!r} is not the name of an image.")
    registry, path = match[1] or "docker.io", match[2]
    is_official = registry == "docker.io" and "/" not in path
    return registry, "library/" * is_official + path + (match[3] or ":latest")


def _is_same_image(reference: str, wanted: tuple[str, str]) -> bool:
    try:
        return parse_reference(reference) == wanted
    except Invalid:  # it came from a file
        return False


def _share_layers(setup: Setup) -> Setup:
    """Make the changes part of the image, so that each executor unpacks them once for all workspaces."""
    environment = setup.environment
    if (
        environment is None
        or environment.image is None
        or len(environment.image.layers) >= MAX_LAYERS
    ):
        return setup
    image = replace(environment.image, layers=(*environment.image.layers, *setup.layers))
    return replace(setup, environment=replace(environment, image=image), layers=())
