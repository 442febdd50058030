"""Builds a toolchain for ``accord language install``: gets its files, archives them, and tests the archive.

Nothing from a package runs outside a sandbox. The archive is unpacked and used by the executor's own code, so
the test shows what executors will do.
"""

from __future__ import annotations

import gzip
import hashlib
import json
import os
import re
import shutil
import tarfile
import threading
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import cast

import msgspec
from msgspec.structs import replace
from rich.console import Console
from rich.progress import track

from accord.cli.connection import print_progress
from accord.cli.errors import EXIT_UNAVAILABLE, CliError
from accord.cli.local_toolchains import LocalToolchain
from accord.cli.user import in_process
from accord.client.images import pull_image
from accord.config import Settings
from accord.core.model.ids import Digest
from accord.core.model.images import DEFAULT_IMAGE_PATH, parse_image
from accord.core.model.installations import MIN_GLIBC_VERSION, Installation, complete_toolchain
from accord.core.model.languages import PRESETS, TOOLCHAINS_DIR, BenchmarkLibraries, Preset
from accord.core.model.limits import MIB, Limits
from accord.core.model.result import Content, inline_content
from accord.core.model.spec import WEAK_ISOLATION_NOTICES, Toolchain
from accord.core.scheduling.executor import matches_version
from accord.executor.cache.disk import DiskCache, SingleFlight
from accord.executor.cache.environments import DEFAULT_CACHE_BYTES, EnvironmentCache
from accord.executor.cache.inputs import InputFetcher
from accord.executor.host_info import find_toolchain_architecture
from accord.executor.toolchains import DEFAULT_PATH, Toolchains, run_probe, sandbox_env
from accord.grader.trials.benchmark_libraries import build_library_check
from accord.ports.sandbox import Command, ImageRoot, Mount, SandboxProvider
from accord.programs import conda_forge, debian
from accord.sandbox.diagnose import find_level_obstacle
from accord.sandbox.obstacles import inspect_host
from accord.system.clock import SystemClock, SystemIds

_SETUP_LIMITS = Limits(wall=1800.0, cpu=1800.0, memory=4096 * MIB, file=2048 * MIB)
_UNUSED_CONDA_DIRS = ("conda-meta", "share/man", "*-conda-linux-gnu/sysroot/usr/lib*/locale")
"""The directories that are deleted from a conda installation.

Locales are half of GCC's size, and conda-meta has details of the machine that installed it.
"""
_PACKAGE_NAME_PATTERN = re.compile(r"[\w.+-]+")
_MAX_QUOTED_CHARS = 1500


class BuildRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A toolchain to build. Its files come from ``image``, from ``directory``, or else from packages."""

    preset: Preset
    variant: str
    extra_packages: Sequence[str] = ()
    with_benchmark_libraries: bool = False
    image: str | None = None
    directory: Path | None = None

    @property
    def name(self) -> str:
        return f"{self.preset.name}@{self.variant}" if self.variant else self.preset.name

    @property
    def version(self) -> str:
        """The requested version prefix, or an empty string if the variant is a name."""
        return self.variant if self.variant[:1].isdigit() else ""

    @property
    def has_own_files(self) -> bool:
        """True if the user has asked for other files than the definition's."""
        libraries = self.libraries
        additions = self.extra_packages or libraries.conda or libraries.debian
        return bool(additions or self.image or self.directory)

    @property
    def libraries(self) -> BenchmarkLibraries:
        """The benchmark libraries to add, which are none unless they were requested."""
        recipe = self.preset.install
        return recipe.benchmark_libraries if self.with_benchmark_libraries else BenchmarkLibraries()

    def list_conda_packages(self) -> list[str]:
        """Return the packages to get from conda-forge, or an empty list if the language has none there."""
        recipe = self.preset.install
        if self.variant in recipe.variants:
            return [*recipe.variants[self.variant], *self.libraries.conda, *self.extra_packages]
        if not recipe.conda:
            return []
        first, *others = recipe.conda
        if version := self.version or recipe.default_version:
            first = f"{_PACKAGE_NAME_PATTERN.findall(first)[0]}={version}"
        return [first, *others, *self.libraries.conda, *self.extra_packages]


def build_toolchain(request: BuildRequest, staging: Path) -> LocalToolchain:
    """Build and test a toolchain under ``staging``. Raises CliError, AccordError or OSError."""
    with in_process.open_temporary_provider() as (settings, provider):
        _require_namespaces(settings, provider)
        built = _Builder(request, staging, settings, provider).build()
    print_progress(f"{request.name}: running the sample program")
    _check_sample(request, built)
    _check_libraries(request, built)
    return built


def _require_namespaces(settings: Settings, provider: SandboxProvider) -> None:
    isolation = provider.isolation()
    if isolation.level not in WEAK_ISOLATION_NOTICES:
        return
    error = CliError("Installed toolchains need a sandbox with namespaces.", EXIT_UNAVAILABLE)
    machine = inspect_host(settings.sandbox, settings.executor.first_uid)
    for note in find_level_obstacle(isolation, machine).describe():
        error.add_note(note)
    error.add_note("Or install the language with the machine's package manager, such as apt-get.")
    raise error


class _Builder:
    def __init__(
        self, request: BuildRequest, staging: Path, settings: Settings, provider: SandboxProvider
    ) -> None:
        self._request = request
        self._preset = request.preset
        self._settings = settings
        self._provider = provider
        self._clock = SystemClock()
        self._started_at = self._clock.now()
        self._files = staging / "files"
        self._directory = staging / "toolchain"
        self._mount_point = f"{TOOLCHAINS_DIR}/{request.preset.name}"
        self._architecture = find_toolchain_architecture(provider.isolation())

    def build(self) -> LocalToolchain:
        if not self._architecture:
            raise CliError(
                "This machine cannot run installed toolchains. They need glibc 2.28 or later. Install "
                "the language with the machine's package manager instead.",
                EXIT_UNAVAILABLE,
            )

        (self._directory / "blobs").mkdir(parents=True)
        image = self._request.image
        toolchain, packages = self._pull_image(image) if image else self._archive_packages()
        shutil.rmtree(self._files, ignore_errors=True)

        definition = None if self._preset.name in PRESETS else self._preset
        if definition:  # executors know only the variables of built-in languages
            toolchain = replace(toolchain, env={**definition.env, **toolchain.env})
        toolchain = replace(toolchain, architecture=self._architecture)
        installation = Installation(
            toolchain=toolchain,
            packages=tuple(packages),
            definition_json=msgspec.json.encode(definition),
        )
        local = LocalToolchain(directory=str(self._directory), installation=installation)

        unpacked = self._unpack(local)
        toolchain = complete_toolchain(self._probe(toolchain, unpacked), definition)
        return replace(
            local,
            installation=replace(installation, toolchain=toolchain),
            layer_names=unpacked.layers,
            installed_at=self._clock.now(),
        )

    def _report(self, step: str) -> None:
        print_progress(f"{self._request.name}: {step}")

    def _pull_image(self, reference: str) -> tuple[Toolchain, list[str]]:
        self._report(f"pulling {reference}")
        manifest, paths = pull_image(reference, self._architecture, self._files)
        blobs = {path.name: self._add_blob(path) for path in set(paths)}

        def read_blob(blob: Content) -> bytes:
            return blob.inline or (self._directory / "blobs" / blob.digest).read_bytes()

        image = parse_image(inline_content(manifest), reference, (), blobs.__getitem__, read_blob)
        toolchain = Toolchain(
            name=self._request.name, layers=image.layers, env=image.env, image_shell="sh"
        )
        return toolchain, [f"{reference} sha256:{image.manifest.digest}"]

    def _archive_packages(self) -> tuple[Toolchain, list[str]]:
        request = self._request
        recipe = self._preset.install
        path = ":".join(f"{self._mount_point}/{directory}" for directory in recipe.path)
        env = {**self._expand_variables(self._mount_point), "PATH": path}
        image_shell = ""

        if request.directory:
            self._report(f"copying {request.directory}")
            shutil.copytree(request.directory, self._files, symlinks=True)
            packages = []
            # The recipe's paths fit its own packages, not the user's directory, so use a generic
            # PATH.
            if recipe.conda or recipe.debian:
                env = {"PATH": f"{self._mount_point}/bin:{self._mount_point}"}
            else:
                self._run_setup(recipe.setup, env)
        elif specs := request.list_conda_packages():
            packages = self._install_conda_packages(specs)
            env["CONDA_PREFIX"] = self._mount_point
            if names := list(request.libraries.debian):
                self._report(f"downloading {', '.join(names)} from Debian")
                packages += debian.download_packages(names, self._files, with_dependencies=False)
                self._run_setup(debian.EXTRACT_SCRIPT, {"PATH": DEFAULT_PATH})
            self._run_setup(recipe.setup, env)
        else:
            names = [*recipe.debian, *request.libraries.debian, *request.extra_packages]
            self._report(f"downloading {', '.join(names)} from Debian")
            packages = debian.download_packages(names, self._files)
            script = debian.MERGE_USR_SCRIPT + debian.EXTRACT_SCRIPT + recipe.setup
            self._run_setup(script, {"PATH": DEFAULT_PATH})
            path = ":".join([*(f"/{directory}" for directory in recipe.path), DEFAULT_IMAGE_PATH])
            env = {**self._expand_variables(""), "PATH": path}
            image_shell = "bash"

        layers = (self._write_archive(),)
        toolchain = Toolchain(name=request.name, layers=layers, env=env, image_shell=image_shell)
        return toolchain, packages

    def _expand_variables(self, root: str) -> dict[str, str]:
        variables = {**self._preset.install.env, **self._request.libraries.env}.items()
        return {name: value.replace("$TOOLCHAIN", root) for name, value in variables}

    def _install_conda_packages(self, specs: Sequence[str]) -> list[str]:
        """Return each installed package as ``NAME=VERSION=BUILD``."""
        self._report(f"resolving {', '.join(specs)} on conda-forge")
        glibc = ".".join(map(str, MIN_GLIBC_VERSION))
        conda_forge.install_portable_packages(specs, self._files, self._mount_point, glibc)
        records = [json.loads(path.read_bytes()) for path in self._files.glob("conda-meta/*.json")]
        for pattern in _UNUSED_CONDA_DIRS:
            for directory in list(self._files.glob(pattern)):
                if directory.resolve().is_relative_to(self._files.resolve()):
                    shutil.rmtree(directory, ignore_errors=True)
        return sorted("{name}={version}={build}".format_map(record) for record in records)

    def _run_setup(self, script: str, env: dict[str, str]) -> None:
        if not script:
            return
        self._report("setting up the files")
        if self._provider.switches_uid:
            uid = self._settings.executor.first_uid
            for path in (self._files, *_list_tree(self._files)):
                os.lchown(path, uid, uid)
        mount = Mount(source=str(self._files), target=self._mount_point, writable=True)
        variables = {"PATH": f"{env['PATH']}:{DEFAULT_PATH}", "TOOLCHAIN": self._mount_point}
        command = Command(
            argv=("bash", "-ec", f'cd "$TOOLCHAIN"; {script}'),
            env=sandbox_env(env, variables),
            limits=_SETUP_LIMITS,
        )
        output = bytearray()
        with closing(self._provider.open(0, _SETUP_LIMITS.disk, [mount])) as sandbox:
            result = sandbox.run(command, output.extend, output.extend, threading.Event())
        if result.exit_code != 0:
            raise _not_installed(self._request, "`install.setup` failed", bytes(output))

    def _write_archive(self) -> Content:
        """Archive the files, so that the same packages give the same bytes and everyone may read them."""
        paths = _list_tree(self._files)
        self._report(f"archiving {len(paths):,} files")
        # Some runtimes compare the times of their files, so only those written just now are changed.
        times = (int(path.lstat().st_mtime) for path in paths)
        newest_time = max((time for time in times if time < self._started_at - 1), default=0)

        def normalize(entry: tarfile.TarInfo) -> tarfile.TarInfo:
            entry.mtime = min(int(entry.mtime), newest_time)
            entry.mode = 0o755 if entry.mode & 0o111 else 0o644
            entry.uid = entry.gid = 0
            entry.uname = entry.gname = ""
            return entry

        archive = self._directory / "archive"
        console = Console(stderr=True)
        with (
            archive.open("wb") as file,
            gzip.GzipFile("", "wb", 1, file, mtime=0) as compressed,
            tarfile.open(fileobj=compressed, mode="w") as tar,
        ):
            for path in track(
                paths, "", console=console, transient=True, disable=not console.is_terminal
            ):
                tar.add(path, str(path.relative_to(self._files)), recursive=False, filter=normalize)
        return self._add_blob(archive)

    def _add_blob(self, path: Path) -> Content:
        with path.open("rb") as file:
            digest = Digest(hashlib.file_digest(file, "sha256").hexdigest())
        blob = path.rename(self._directory / "blobs" / digest)
        return Content(digest=digest, size=blob.stat().st_size)

    def _unpack(self, local: LocalToolchain) -> ImageRoot:
        self._report("unpacking the archive")
        clock = self._clock
        no_cache = DiskCache(self._directory.with_name("cache"), 0)
        inputs = InputFetcher(local, no_cache, SingleFlight(clock), clock, SystemIds())
        max_bytes = self._settings.executor.environment_bytes or DEFAULT_CACHE_BYTES
        first_uid = self._settings.executor.first_uid
        cache = EnvironmentCache(
            self._directory, max_bytes, self._provider, inputs, clock, first_uid
        )
        environment = local.installation.toolchain.environment
        return cast(ImageRoot, cache.acquire(environment, 0, threading.Event()))

    def _probe(self, toolchain: Toolchain, unpacked: ImageRoot) -> Toolchain:
        """Return the toolchain with its version, and with the best shell of its image."""
        if toolchain.image_shell and (reason := self._provider.check_images(str(self._directory))):
            raise _not_installed(self._request, "this machine cannot run images", reason.encode())

        setup = Toolchains((), Path.home()).attach(toolchain, unpacked)
        env = sandbox_env(setup.env)
        program = _find_main_program(self._preset)
        with closing(self._provider.open(0, 64 * MIB, setup.mounts, image=setup.image)) as sandbox:
            version, reason = run_probe(sandbox, self._preset, env)
            if toolchain.image_shell and run_probe(sandbox, PRESETS["bash"], env)[0]:
                toolchain = replace(toolchain, image_shell="bash")
            # Find out whether the compiler comes from the toolchain. Otherwise the test could pass
            # with this machine's own compiler, which executors may lack.
            lookup = ("/bin/sh", "-c", 'command -v "$0"', program)
            location = run_probe(sandbox, replace(self._preset, probe=lookup), env)[0] or ""

        if version is None:
            raise _not_installed(self._request, "`probe` failed", reason.encode())
        if program and not toolchain.image_shell and not location.startswith(self._mount_point):
            raise _not_installed(self._request, f"its files have no program {program}")
        if not matches_version(version, self._request.version):
            raise _not_installed(self._request, f"its files have another version: {version}")
        return replace(toolchain, version=version)


def _find_main_program(preset: Preset) -> str:
    """Return the compiler or interpreter that a language's commands name, or "" if all are scripts."""
    for command in (preset.probe, preset.compile, preset.run):
        if not command or command[0].startswith("./"):
            continue
        if Path(command[0]).name not in ("sh", "bash") or preset.name == "bash":
            return command[0]
    return ""


def _list_tree(root: Path) -> list[Path]:
    """Return everything under a directory, sorted, without following links."""
    return sorted(
        Path(directory, name)
        for directory, subdirectories, files in os.walk(root)
        for name in (*subdirectories, *files)
    )


def _check_sample(request: BuildRequest, built: LocalToolchain) -> None:
    preset = request.preset
    fields = {
        "language": request.name,
        "source": preset.sample,
        "stdin": preset.sample_input,
        "expected": preset.sample_output,
    }
    try:
        with in_process.run_task(fields, lambda *_: None, [built]) as finished:
            if finished is not None and finished.task.ok:
                return
            verdict = finished.task.verdict if finished else "none"
            streams = ("compile_stdout", "compile_stderr", "stdout", "stderr")
            output = b"".join(finished.file("", name) for name in streams) if finished else b""
    except CliError as error:
        raise _not_installed(request, "`sample` failed", str(error).encode()) from error
    reason = f"`sample` must print {preset.sample_output.strip()!r}, but its verdict is {verdict}"
    raise _not_installed(request, reason, output)


def _check_libraries(request: BuildRequest, built: LocalToolchain) -> None:
    if not request.libraries.probes:
        return
    fields = build_library_check(request.preset, request.libraries.probes)
    with in_process.run_task(
        fields | {"language": request.name}, lambda *_: None, [built]
    ) as finished:
        missing = finished.file("", "stdout") if finished and finished.task.ok else b"all"
    if missing:
        raise _not_installed(request, "its programs cannot use these libraries", missing)


def _not_installed(request: BuildRequest, reason: str, output: bytes = b"") -> CliError:
    quoted = output.decode(errors="replace").strip()[-_MAX_QUOTED_CHARS:]
    return CliError(
        f"{request.name} was not installed, because {reason}. Choose another version or other files, or "
        f"correct the definition.\n{quoted}".rstrip()
    )
