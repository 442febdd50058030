"""What all tasks of one ``accord.futures.Executor`` share: limits, files, packages and initializer."""

from __future__ import annotations

import json
import logging
import os
import pickle
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from accord.client import Client, Unavailable, new_idempotency_key, spec
from accord.client.capacity import ExecutorSize, fetch_capacity
from accord.client.credentials import read_saved_tokens
from accord.client.environments import LOCAL_PYTHON_VERSION, detect_target
from accord.client.function_calls import FUNCTIONS_LABEL
from accord.client.options import UploadRef
from accord.futures.environment import (
    ImportScanner,
    ensure_environment,
    is_in_package_dir,
    locate_module,
)
from accord.futures.fingerprint import Fingerprint, fingerprint, hash_parts
from accord.futures.pickling import MAX_INLINE_BYTES, BlobUploader, CallPickler, get_main_package
from accord.futures.project import RUNTIME_DIR, WORKER_PACKAGE, Project, is_hidden, to_portable
from accord.futures.worker import wire

Content = str | bytes | UploadRef
Initializer = tuple[Callable[..., object], Sequence[Any]]

MANIFEST_FILE = ".accord/manifest.json"
"""The project files that cached results depend on, with their digests."""
_MAX_INLINE_SHARED_BYTES = 4 << 10
"""Content that every task has is uploaded once if it is larger than this."""
_MIN_DEFAULT_MEMORY_BYTES = 1 << 30
_MIN_DEFAULT_DISK_BYTES = 512 << 20
_MAX_DEFAULT_DISK_BYTES = 2 << 30
_WRITTEN_FILES_DIVISOR = 8
"""A worker is replaced once its calls' files fill 1/N of its limits, so that they fail no later call."""
_MIN_SECRET_CHARS = 12
"""The shortest secret that project files are searched for. A shorter one could match by chance."""
_START_WORKER = (
    f"import os, sys; sys.path[0] = os.path.abspath('{wire.PROJECT_DIR}/{RUNTIME_DIR}'); "
    f"__import__('{WORKER_PACKAGE}.main').main.main()"
)


@dataclass(frozen=True, kw_only=True)
class TemplateOptions:
    """The arguments of ``Executor`` that shape its tasks."""

    initializers: Sequence[Initializer]
    max_calls_per_worker: int | None
    worker_name: str
    project: Path | bool
    files: Mapping[str, Content]
    environment: str | bool | None
    """The name of the environment to run in, or True for the caller's own packages."""
    has_cache: bool
    is_untrusted: bool
    token: str | None
    fields: Mapping[str, Any]


@dataclass(frozen=True, eq=False)
class TaskTemplate:
    """A task without its calls."""

    project: Project
    files: Mapping[str, Content]
    fields: Mapping[str, Any]
    manifest: Mapping[str, str]
    setup: Fingerprint
    """The fingerprint of everything that results depend on, besides the call, the project and the
    automatic environment.
    """

    def list_uploads(self) -> list[str]:
        contents = (self.fields["data"], *self.files.values())
        return [c["sha256"] for c in contents if isinstance(c, Mapping) and "sha256" in c]

    def build_task(self, name: str, files: Mapping[str, Content]) -> dict[str, Any]:
        fields = {**self.fields, "warm_worker": self.fields["warm_worker"] or new_idempotency_key()}
        return spec({**self.files, **files}, name=name, **fields)


class TemplateBuilder:
    """Builds an executor's template at its first call, and again if a call needs more.

    Hold ``lock`` to use it. Raises AccordClientError, or RuntimeError if tasks would run another
    version of Python.
    """

    def __init__(self, client: Client, blobs: BlobUploader, options: TemplateOptions) -> None:
        self._client = client
        self._blobs = blobs
        self._options = options
        self._target = detect_target(client)
        self._check_python_version()

        executors = fetch_capacity(client, has_public=bool(options.fields.get("public")))
        self.slots = sum(executor.slots for executor in executors)
        self._limits = _choose_limits(
            _lower_disk_cap(
                _fetch_caps(client),
                [(executor.disk or 0) // max(1, executor.slots) for executor in executors],
            ),
            [(_count_usable_memory(executor), executor.slots) for executor in executors],
            options.fields.get("limits") or {},
        )

        self.lock = threading.RLock()
        self._project: Project | None = None
        self._last_scan: Project | None = None
        self._aliases: dict[str, str] = {}
        self._checked_modules: set[str] = set()
        self._imported_modules: set[str] | None = None
        """What the first call that needed a package imports. None until there is such a call."""
        self._template: TaskTemplate | None = None
        self.environment_name = ""
        """The name of the automatic environment with the caller's packages, once a call has needed it."""

    def _check_python_version(self) -> None:
        environment = self._options.environment
        if environment is None and self._target.needs_interpreter:
            reason = "no executor has it. Leave out environment=None, and it is brought along"
        elif isinstance(environment, str):
            versions = {
                entry["name"]: entry["python"] for entry in self._client.environments(environment)
            }
            if (
                version := versions.get(environment) or LOCAL_PYTHON_VERSION
            ) == LOCAL_PYTHON_VERSION:
                return
            reason = f"{environment} is for {version}. Create it again with --python {LOCAL_PYTHON_VERSION}"
        else:
            return
        raise RuntimeError(f"Your functions need Python {LOCAL_PYTHON_VERSION}, but {reason}.")

    def create_pickler(self, future: Future[Any] | None = None) -> CallPickler:
        """Return a pickler for the call of a future, or for initializers. Raises ProjectTooLarge."""
        self._get_project()
        return CallPickler(self._blobs, self._aliases, future)

    def _get_project(self) -> Project:
        return self._project or self._use(Project(self._options.project))

    def _use(self, project: Project) -> Project:
        self._project = self._last_scan = project
        self._aliases = project.list_aliases()
        self._scanner = ImportScanner(project)
        self._template = None
        return project

    def refresh(
        self, template: TaskTemplate, paths: set[Path], before_ns: int
    ) -> TaskTemplate | None:
        """Return a newer template if ``template`` lacks changes to ``paths`` that were made by the time
        ``before_ns``.

        Raises ProjectTooLarge, or OSError if a file vanishes meanwhile.
        """
        current = self._get_project()
        scan = self._last_scan or current
        if any(map(scan.has_changed, paths)):
            scan = self._last_scan = current.rescan(current.packages)
        if scan is template.project or not scan.is_newer(template.project, paths, before_ns):
            return None
        if scan.is_newer(current, paths, before_ns):
            self._use(scan)
        return self.build(set())

    def needs_packages(self, modules: set[str]) -> bool:
        return self._options.environment is True and self._scanner.needs_packages(modules)

    def build(self, modules: set[str]) -> TaskTemplate:
        """Return a template whose tasks can import these modules."""
        if self._template and any(map(self._blobs.is_lost, self._template.list_uploads())):
            project = self._get_project()
            self._use(project.rescan(project.packages))
        self._provide(modules)
        if self._template is None:
            pickler = self.create_pickler()
            initializers = [
                (pickler.dump(function), pickler.dump_arguments(args, {}))
                for function, args in self._options.initializers
            ]
            self._provide(pickler.needs.modules)
            self._template = self._build_template(initializers, list(pickler.needs.blobs))
        return self._template

    def _provide(self, modules: set[str]) -> None:
        """Discard the template if it lacks one of the modules."""
        project = self._get_project()
        # The first time, check all loaded modules: the project's code may import an editable package.
        loaded = () if self._checked_modules else list(sys.modules)
        self._checked_modules |= {"__main__", "__mp_main__"}

        while self._options.project is not False:
            names = {name.partition(".")[0] for name in loaded}
            names |= self._scanner.list_imported(modules)
            names = names - self._checked_modules - sys.stdlib_module_names
            self._checked_modules |= names
            missing = [
                location
                for name in sorted(names)
                for location in locate_module(name)
                if location.name.partition(".")[0] == name and not _is_provided(location, project)
            ]
            if not missing:
                break
            project = self._use(project.rescan([*project.packages, *missing]))

        if self._imported_modules is None and self.needs_packages(modules):
            self._imported_modules = self._scanner.list_imported(modules)
            self._template = None

    def _build_template(
        self, initializers: list[tuple[wire.Payload, wire.Arguments]], blobs: list[str]
    ) -> TaskTemplate:
        options = self._options
        project = self._get_project()
        given = {
            project.cwd / name: self._share(content) for name, content in options.files.items()
        }
        archive = project.pack([*given, *_find_redirected_output(project)], self._list_secrets())

        setup = wire.ProcessSetup(
            cwd=to_portable(project.cwd),
            sys_path=[
                to_portable(path) for path in dict.fromkeys([*project.sys_path, project.cwd])
            ],
            directories=[
                to_portable(path) for path in (*project.directories, *project.ignored_directories)
            ],
            main_package=get_main_package(),
            log_level=logging.getLogger().level,
            max_written_bytes=int(
                min(self._limits["memory"], self._limits.get("disk", sys.maxsize))
                // _WRITTEN_FILES_DIVISOR
            ),
            initializers=initializers,
            max_calls=1 if options.is_untrusted else options.max_calls_per_worker,
            is_untrusted=options.is_untrusted,
            is_replicated=bool(options.fields.get("public") or options.fields.get("redundancy")),
        )

        files: dict[str, Content] = {
            wire.SETUP_FILE: self._share(pickle.dumps(setup)),
            **{f"{wire.BLOB_DIR}/{digest}": {"sha256": digest} for digest in blobs},
            **{wire.PROJECT_DIR + to_portable(path): content for path, content in given.items()},
        }

        fields: dict[str, Any] = {
            **options.fields,
            "labels": {**options.fields.get("labels", {}), FUNCTIONS_LABEL: "python"},
            "language": "python",
            "execute": ["python3", "-c", _START_WORKER],
            "limits": self._limits,
            "data": {"sha256": self._blobs.put(archive.data, archive.digest).digest},
            # Tasks with the same name here share a process. Untrusted calls must not, so the name
            # is left empty, and ``build_task`` gives each task a random one.
            "warm_worker": ""
            if options.is_untrusted
            else hash_parts(options.worker_name, setup, given),
            "environment": self._choose_environment(),
        }
        if fields["environment"] is None:
            requires = options.fields.get("requires") or {}
            fields["requires"] = {"language_version": LOCAL_PYTHON_VERSION, **requires}
        if not options.has_cache:
            return TaskTemplate(project, files, fields, {}, Fingerprint("", ""))

        # The script and notebooks are left out of the manifest, because the cache key already
        # covers the functions that are pickled from them.
        script = to_portable(project.script or "")
        manifest = {
            path: digest
            for path, digest in archive.manifest.items()
            if path != script and not path.endswith(".ipynb")
        }
        files[MANIFEST_FILE] = self._share(json.dumps(manifest))
        fields["labels"][FUNCTIONS_LABEL] = hash_parts(manifest)
        return TaskTemplate(project, files, fields, manifest, self._fingerprint_setup(given))

    def _fingerprint_setup(self, given: Mapping[Path, Content]) -> Fingerprint:
        options = self._options
        env = options.fields.get("env") or {}
        variables = {name: value for name, value in env.items() if isinstance(value, str)}
        cwd = self._get_project().cwd
        inputs = fingerprint((options.initializers, given, variables, cwd), self._blobs)
        named = (
            self._client.environments(options.environment)
            if isinstance(options.environment, str)
            else ()
        )
        packages = [entry["sha256"] for entry in named]
        return Fingerprint(inputs.data, hash_parts(inputs.code, LOCAL_PYTHON_VERSION, packages))

    def _choose_environment(self) -> str | None:
        environment = self._options.environment
        if not isinstance(environment, bool):
            return environment
        if self._imported_modules is None and not self._target.needs_interpreter:
            return None
        name = ensure_environment(self._client, self._target, self._imported_modules)
        self.environment_name = "" if self._imported_modules is None else name
        return name

    def _list_secrets(self) -> list[str]:
        env = self._options.fields.get("env") or {}
        secrets = [value.get("secret") for value in env.values() if isinstance(value, Mapping)]
        secrets += [self._options.token, os.environ.get("ACCORD_TOKEN")]
        secrets += read_saved_tokens().values()
        return [secret for secret in secrets if secret and len(secret) >= _MIN_SECRET_CHARS]

    def _share(self, content: Content) -> Content:
        return upload_if_large(self._blobs, content, _MAX_INLINE_SHARED_BYTES)


def upload_if_large(
    blobs: BlobUploader, content: Content, max_bytes: int = MAX_INLINE_BYTES
) -> Content:
    data = content.encode() if isinstance(content, str) else content
    if isinstance(data, Mapping) or len(data) <= max_bytes:
        return data
    return {"sha256": blobs.put(data).digest}


def _is_provided(location: Path, project: Project) -> bool:
    """Return whether a module is installed, is in the project, or was left out of it on purpose."""
    if is_in_package_dir(location) or is_hidden(location) or not location.exists():
        return True
    is_new_file = location.is_file() and location not in project.files
    is_skipped = any(path in project.skipped for path in (location, *location.parents))
    return is_skipped or (project.contains(location) and not is_new_file)


def _find_redirected_output(project: Project) -> list[Path]:
    """Return the project's files that this process's stdout or stderr go to. They differ in every run."""
    found = []
    for fd in (1, 2):
        with suppress(OSError):  # the stream is closed, or a file has vanished
            stream = os.fstat(fd)
            found += [
                p for p in project.files if stream.st_ino and os.path.samestat(p.stat(), stream)
            ]
    return found


def _count_usable_memory(executor: ExecutorSize) -> int:
    """Return an executor's memory in bytes, without what the calls' files take if they are in memory."""
    if executor.disk is not None:
        return executor.memory
    return max(executor.memory // 2, executor.memory - executor.slots * _MIN_DEFAULT_DISK_BYTES)


def _choose_limits(
    caps: Mapping[str, float], machines: Sequence[tuple[int, int]], given: Mapping[str, float]
) -> dict[str, float]:
    """Return the limits of a call: ``given``, with the server's maximums (``caps``) as defaults.

    Memory has a lower default, because the scheduler reserves a task's whole memory limit. ``machines``
    has each executor's bytes of memory and its slots. The default is the smallest share per slot. It is
    rounded down to a power of two, which the scheduler does not round up.

    >>> _choose_limits({"wall": 9, "cpu": 9, "memory": 8 << 30}, [(23 << 30, 8)], {"wall": 5})
    {'wall': 5, 'cpu': 9, 'memory': 2147483648}
    """
    share = min(
        (
            min(memory, max(memory // max(1, slots), _MIN_DEFAULT_MEMORY_BYTES))
            for memory, slots in machines
        ),
        default=_MIN_DEFAULT_MEMORY_BYTES,
    )
    memory = 1 << max(share, 1 << 29).bit_length() - 1
    return {**caps, "memory": min(memory, caps.get("memory", memory)), **given}


def _lower_disk_cap(caps: Mapping[str, float], bytes_per_slot: Sequence[int]) -> dict[str, float]:
    """Return the caps with a lower disk limit.

    The scheduler reserves a task's whole disk limit, so a high one would keep executors from
    running as many calls as they could.
    """
    has_room = min(bytes_per_slot, default=0) >= _MAX_DEFAULT_DISK_BYTES
    disk = _MAX_DEFAULT_DISK_BYTES if has_room else _MIN_DEFAULT_DISK_BYTES
    return {**caps, "disk": min(disk, caps.get("disk", disk))}


def _fetch_caps(client: Client) -> Mapping[str, Any]:
    """Return the highest limits that the server allows.

    If it is briefly unavailable, wait for it.
    """
    try:
        return client.health().get("caps") or {}
    except Unavailable:
        fetch_capacity(client, has_public=False)  # retried until the server is back
        return client.health().get("caps") or {}
