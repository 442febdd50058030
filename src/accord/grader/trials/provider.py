"""Provides NumPy and sortedcontainers to Python programs, if the server's Python lacks them.

They go into an environment, together with the packages of the user's own. Its name follows from what it
has, so all processes of a training job find the same one, and later jobs need no download.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import json
import tempfile
from collections.abc import Collection, Mapping
from typing import IO, Any

import msgspec

from accord.client import Forbidden, StorageFull, TooLarge
from accord.client.environments import MAX_WHEEL_GLIBC, PythonTarget
from accord.client.errors import hide_password
from accord.core.model.units import format_size
from accord.grader.errors import NoVerdict
from accord.grader.memo import Memo
from accord.grader.tasks.packages import NUMPY, PROVIDED_PACKAGES
from accord.grader.trials.package_archives import (
    CannotProvide,
    fetch_numpy,
    merge_archives,
    pack_sorted_containers,
)
from accord.grader.verdicts.runner import TaskRunner, log

_NAME_PREFIX = "accord-grader-"
_MAX_LANGUAGES = 256
_PROBE = """\
import importlib.util, json, os, sys
try:
    glibc = [int(part) for part in os.confstr("CS_GNU_LIBC_VERSION").split()[1].split(".")[:2]]
except (OSError, ValueError, AttributeError):
    glibc = []
json.dump({
    "missing": [name for name in json.load(sys.stdin) if not importlib.util.find_spec(name)],
    "version": "%d.%d" % sys.version_info[:2],
    "machine": os.uname().machine,
    "is_usual": sys.implementation.name == "cpython" and not sys.abiflags,
    "glibc": glibc,
}, sys.stdout)
"""


class _Python(msgspec.Struct, frozen=True):
    """What the probe says about a server's Python, in the user's environment."""

    missing: frozenset[str]
    version: str
    machine: str
    is_usual: bool
    """False for PyPy or a free-threaded build, which need other wheels."""
    glibc: tuple[int, ...]


class _Plan(msgspec.Struct, frozen=True, kw_only=True):
    """An environment that may not exist yet."""

    packages: frozenset[str] = frozenset()
    name: str = ""
    python: str = ""
    base: Mapping[str, Any] = {}
    """The user's own environment, if there is one."""
    archives: tuple[bytes, ...] = ()
    """Those of the packages. There are none if the server has the environment already."""


class PackageProvider:
    """Sets up each Python of one server once. Thread-safe.

    If a package cannot be provided, it logs a warning. Its methods raise only the errors of the runner.
    """

    def __init__(self, runner: TaskRunner, environment: str | None) -> None:
        self.key = ""
        """If set, a later process with the same key finds the probe's task instead of running it again."""
        self._runner = runner
        self._environment = environment
        self._plans: Memo[_Plan] = Memo(_MAX_LANGUAGES)
        self._is_stored: Memo[bool] = Memo(_MAX_LANGUAGES)

    def prepare(self, language: str) -> None:
        """Set up a language ahead of its first program, so that any warning comes before that."""
        if not _is_python(language):
            return
        plan = self._get_plan(language)
        # A copy of the user's environment may be huge, so it waits until a program needs it.
        if plan.packages and not plan.base:
            self._store_once(plan)

    def provide(self, language: str, packages: Collection[str]) -> frozenset[str]:
        """Return those of the packages that a language lacks, and that ``choose_environment`` adds."""
        if not _is_python(language) or PROVIDED_PACKAGES.isdisjoint(packages):
            return frozenset()
        plan = self._get_plan(language)
        wanted = plan.packages.intersection(packages)
        return wanted if wanted and self._store_once(plan) else frozenset()

    def choose_environment(self, language: str, packages: Collection[str]) -> str | None:
        """Return the environment for a task that may import these packages, or None if it needs none."""
        if self.provide(language, packages):
            return self._get_plan(language).name
        return self._environment

    def clear(self) -> None:
        """Forget what the server has."""
        self._plans.clear()
        self._is_stored.clear()

    def _get_plan(self, language: str) -> _Plan:
        return self._plans.get(language, lambda: self._plan(self._probe(language)))

    def _probe(self, language: str) -> _Python:
        fields = {
            "name": f"packages of {language}",
            "language": language,
            "source": {"files": {"main.py": _PROBE}},
            "stdin": json.dumps(sorted(PROVIDED_PACKAGES)),
            "environment": self._environment,
        }
        key = self.key and hashlib.sha256(repr((self.key, fields)).encode()).hexdigest()
        task = self._runner.run_task(fields, key)
        if not task.ok:
            raise NoVerdict(f"The libraries could not be checked. See: accord show {task.id}")
        return msgspec.json.decode(task.stdout, type=_Python)

    def _plan(self, python: _Python) -> _Plan:
        if not python.missing:
            return _Plan()

        client = self._runner.client
        base: Mapping[str, Any] = {}
        if self._environment:
            base = next(iter(client.environments(self._environment)), base)
        if base and base["image"]:
            self._warn(python.missing, "Accord does not change an image.")
            return _Plan()

        packages = python.missing
        if NUMPY in packages and not (python.is_usual and python.glibc >= MAX_WHEEL_GLIBC):
            self._warn([NUMPY], "Its wheels need the usual CPython, and glibc 2.28 or later.")
            packages -= {NUMPY}

        whole = _name_plan(packages, python, base)
        if client.environments(whole.name):
            return whole

        archives = {}
        for package in sorted(packages):
            try:
                archives[package] = _fetch(package, python)
            except CannotProvide as error:
                self._warn([package], str(error))
        plan = _name_plan(frozenset(archives), python, base)
        return msgspec.structs.replace(plan, archives=tuple(archives.values()))

    def _store_once(self, plan: _Plan) -> bool:
        """Return whether the server has the environment, after the first attempt to store it."""

        def store() -> bool:
            try:
                if plan.archives and not self._runner.client.environments(plan.name):
                    self._store(plan)
            except (CannotProvide, Forbidden, StorageFull, TooLarge) as error:
                self._warn(plan.packages, f"The environment could not be stored. {error}")
                return False
            return True

        return self._is_stored.get(plan.name, store)

    def _store(self, plan: _Plan) -> None:
        client = self._runner.client
        with contextlib.ExitStack() as stack:
            parts: list[IO[bytes]] = list(map(io.BytesIO, plan.archives))
            if plan.base:
                own = stack.enter_context(tempfile.TemporaryFile())
                client.download(plan.base["sha256"], own)
                own.seek(0)
                parts.insert(0, own)

            merged = stack.enter_context(tempfile.TemporaryFile())
            merge_archives(parts, merged)
            log.info("Storing the environment %s (%s)", plan.name, format_size(merged.tell()))
            merged.seek(0)
            has_interpreter = bool(plan.base.get("interpreter"))
            client.put_environment(plan.name, merged, plan.python, interpreter=has_interpreter)

    def _warn(self, packages: Collection[str], cause: str) -> None:
        names = sorted(packages)
        if self._environment:
            advice = f"Add them to the environment {self._environment}."
        else:
            advice = (
                "Install them for the server's Python, or name an environment that has them: "
                f"accord env create NAME {' '.join(names)}"
            )
        log.warning(
            "Right replies that import these packages will fail on %s: %s. %s %s",
            hide_password(self._runner.client.url),
            ", ".join(names),
            cause,
            advice,
        )


def _is_python(language: str) -> bool:
    return language.partition("@")[0] == "python"


def _name_plan(packages: frozenset[str], python: _Python, base: Mapping[str, Any]) -> _Plan:
    """Return the plan, without its archives, that adds these packages to the environment ``base``."""
    # Only NumPy ties an environment to one version of Python.
    version = python.version if NUMPY in packages else base.get("python", "")
    traits = (sorted(packages), version, python.machine, base.get("sha256"))
    name = _NAME_PREFIX + hashlib.sha256(repr(traits).encode()).hexdigest()[:16]
    return _Plan(packages=packages, name=name, python=version, base=base)


def _fetch(package: str, python: _Python) -> bytes:
    """Return the archive of a package. Raises CannotProvide."""
    if package != NUMPY:
        return pack_sorted_containers()
    return fetch_numpy(PythonTarget(python.version, python.machine, needs_interpreter=False))
