"""Detects this host's own toolchains, and says what those and installed ones need in a sandbox.

A language is advertised only if its probe succeeds in a sandbox, where its tasks will run.
"""

from __future__ import annotations

import copy
import os
import re
import shutil
import sys
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import msgspec

from accord.config import ToolchainSettings
from accord.core.lifecycle.admission import active_preset
from accord.core.model.errors import SandboxError
from accord.core.model.installations import create_canary
from accord.core.model.languages import PRESETS, TOOLCHAINS_DIR, Preset
from accord.core.model.limits import MIB, Limits
from accord.core.model.result import MAX_VERSION_CHARS, ToolchainInfo
from accord.core.model.spec import Canary, Spec, Toolchain
from accord.core.scheduling.executor import required_host_version, toolchain_for, toolchain_language
from accord.executor.layer_checksums import verify_layers
from accord.executor.toolchain_health import (
    CANARY_LIMITS,
    PACKAGE_DATABASES,
    ToolchainFingerprint,
    list_installed_files,
    list_toolchain_files,
    run_canary,
    take_fingerprint,
)
from accord.ports.clock import Clock
from accord.ports.sandbox import Command, CommandResult, ImageRoot, Mount, Sandbox, SandboxProvider
from accord.system import logs, user_cache
from accord.system.clock import SystemClock


def add_fallback_python(system_path: str) -> str:
    """Return this PATH for sandboxed programs, followed by Accord's own Python if it contains none.

    On a machine whose only Python is the one that runs Accord, such as pyenv's or conda's, the sandbox mounts
    that installation for its init process (``find_interpreter``). Programs can then use it too.
    """
    if shutil.which("python3", path=system_path):
        return system_path
    return f"{system_path}:{os.path.realpath(sys.base_prefix)}/bin"


DEFAULT_PATH = add_fallback_python("/usr/local/bin:/usr/bin:/bin")
_PROBE_LIMITS = Limits(wall=120.0, cpu=20.0, memory=1024 * MIB, output=64 << 10)
_JAVA_STARTUP_FLAGS = ("-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
"""These flags speed up short-lived Java programs such as compilers."""
_MAX_STACK_BYTES = 128 * MIB
_JVM_OVERHEAD_BYTES = 40 * MIB
"""What a JVM with the serial collector needs beside its heap."""
_JAVA_YOUNG_FLAG = "-XX:NewRatio=11"
"""An array must fit into the old generation, which by default is only two thirds of the heap."""
_HEAP_RUNTIMES = ("java", "javac", "kotlinc", "node", "dotnet")
_HEAP_FULL_PATTERN = re.compile(
    rb"OutOfMemoryError(?:: (?:Java heap space|GC overhead|Requested array size)| thrown from)"
    rb"|Out of memory\.\n|Unhandled exception\. (?:System\.)?OutOfMemoryException"  # .NET
    rb"|(?:JavaScript|JS) heap out of memory"
    rb"|OutOfMemoryError: (?:Cannot reserve \d+ bytes of d|D)irect buffer memory"  # limited by -Xmx too
)
_GO_HEAP_FULL_PATTERN = re.compile(rb"^fatal error: (?:runtime: )?out of memory$", re.MULTILINE)
"""Matches Go's error for one allocation so large that the kernel refuses it. With smaller ones, the
program is killed at the memory limit.
"""
_DEAD_THREAD_PATTERN = re.compile(
    rb'^Exception(?: in thread "[^\n]{0,200}"|:) java.lang.OutOfMemoryError', re.MULTILINE
)
_PERL_FLUSH_FLAG = (
    "-M5;$SIG{NUM63}=$SIG{XCPU}=sub{select STDOUT;$|=1;$SIG{$_[0]}='DEFAULT';kill $_[0],$$}"
)
"""Makes Perl flush stdout when it receives a time limit signal."""

SETTLE_SECONDS = 10.0
"""A toolchain that changed this recently may be in the middle of an upgrade."""
_KEY_FINGERPRINT_TTL_SECONDS = 1.0
_VERIFY_BACKOFF_FACTOR = 50.0
_MAX_VERIFY_INTERVAL_SECONDS = 5.0
"""Verifying all files of an installed toolchain is too slow for each failed test case. Unless the
fingerprint changes, a success holds for ``_VERIFY_BACKOFF_FACTOR`` times its duration, up to this limit.
"""
_PROBE_USER = "language probe"
"""Probes share their sandboxes under this name, which no real user can have."""
_BINUTILS = ("as", "ld")
_WORD_PATTERN = re.compile(r"\w[\w+-]*")

_log = logs.get_logger("executor.toolchains")


class SandboxSetup(msgspec.Struct, frozen=True, kw_only=True):
    """The mounts and environment variables that a language needs, beyond those of every sandbox."""

    mounts: tuple[Mount, ...] = ()
    env: Mapping[str, str] = {}
    """PATH and the preset's own variables."""
    image: ImageRoot | None = None
    """The sandbox's root, if the toolchain is an image."""


class _InstalledToolchain(msgspec.Struct):
    """An installed toolchain that has been unpacked on this host."""

    setup: SandboxSetup
    unpacked: ImageRoot
    verified_fingerprint: ToolchainFingerprint | None = None
    trusted_until: float = 0.0
    """The monotonic time at which the files must be verified again, even with the same fingerprint."""


class Toolchains:
    """The languages on this host. ``shared_mounts`` are the operator's mounts, present in every sandbox.

    With ``use_cache``, a language that worked at an earlier start is not probed until its files change.
    """

    def __init__(
        self,
        shared_mounts: Sequence[Mount],
        home: Path,
        presets: Mapping[str, Preset] = PRESETS,
        *,
        use_cache: bool = False,
        clock: Clock = SystemClock(),
    ) -> None:
        self._clock = clock
        self._created_at = clock.now()
        self._use_cache = use_cache
        self._shared_mounts = tuple(shared_mounts)
        self._home = home
        self._presets = presets
        self._versions: dict[str, str] = {}
        self._fetch_versions: Callable[[], Mapping[str, str]] | None = None
        self._installed: dict[str, _InstalledToolchain] = {}
        """The installed toolchains that runs have used, by ``LANGUAGE@DIGEST``."""
        self._probe_failures: dict[str, str] = {}
        self._probed_files: dict[str, object] = {}
        """By language, the state of the files that its last probe depended on."""
        self._fingerprints: dict[str, tuple[list[str], ToolchainFingerprint, float]] = {}
        """By language: its files, their last fingerprint, and when (monotonic) that was taken."""
        self._working: dict[str, ToolchainFingerprint] = {}
        """By language, the fingerprint with which its canary last succeeded."""

    @property
    def shared_mounts(self) -> tuple[Mount, ...]:
        return self._shared_mounts

    @property
    def probe_failures(self) -> Mapping[str, str]:
        """Why each unavailable language failed its probe."""
        return self._probe_failures

    @property
    def versions(self) -> Mapping[str, str]:
        """The languages that were found, with their versions; empty before ``probe``."""
        return self._versions

    def follow(self, fetch_versions: Callable[[], Mapping[str, str]]) -> Toolchains:
        """Return a worker's copy. It asks the executor, which alone probes, if it lacks a task's version."""
        follower = copy.copy(self)
        follower._fetch_versions = fetch_versions
        return follower

    def attach(self, toolchain: Toolchain, unpacked: ImageRoot) -> SandboxSetup:
        """Record where an installed toolchain has been unpacked. Call this before ``for_task``."""
        env = {**_portable_env(toolchain.language), **toolchain.env}
        if toolchain.image_shell:
            setup = SandboxSetup(env=env, image=unpacked)
        else:
            source = f"{unpacked.directory}/{unpacked.layers[0]}"
            target = f"{TOOLCHAINS_DIR}/{toolchain.provided_by or toolchain.language}"
            mount = Mount(source=source, target=target)
            env["PATH"] += ":" + _search_path(self._shared_mounts)
            setup = SandboxSetup(mounts=(mount,), env=env)
        name = _installed_name(toolchain)
        known = self._installed.get(name)
        if known is None or (known.setup, known.unpacked) != (setup, unpacked):
            self._installed[name] = _InstalledToolchain(setup, unpacked)
            self._fingerprints.pop(name, None)
        return setup

    def for_task(self, spec: Spec) -> SandboxSetup:
        if spec.environment and (image := spec.environment.image):
            return SandboxSetup(env={**_portable_env(spec.language or ""), **image.env})
        return self.for_language(self._name_for(spec) or spec.language)

    def describe(self, spec: Spec) -> ToolchainInfo | None:
        """Return the toolchain with which this host runs a task, or None if the task has no language."""
        if not spec.language:
            return None
        if spec.environment and spec.has_own_toolchain:
            return ToolchainInfo(
                name=spec.language,
                version=f"from the environment {spec.environment.name}"[:MAX_VERSION_CHARS],
                digest=spec.environment.contents[0].digest,
            )
        if spec.toolchain and spec.toolchain.is_installed:
            return spec.toolchain.info
        name = self._name_for(spec)
        return ToolchainInfo(name=name, version=self._versions.get(name, "")) if name else None

    def _name_for(self, spec: Spec) -> str | None:
        """Return the key of the task's toolchain in ``_installed`` or ``versions``, if this host has it."""
        if spec.toolchain and spec.toolchain.is_installed:
            return _installed_name(spec.toolchain)

        wanted = spec.language or "", required_host_version(spec)
        name = toolchain_for(self._versions, *wanted)
        if name is None and self._fetch_versions and spec.language and not spec.has_own_toolchain:
            self._versions = dict(self._fetch_versions())  # it may have been installed or upgraded
            name = toolchain_for(self._versions, *wanted)
        return name

    def for_language(self, name: str | None) -> SandboxSetup:
        if name in self._installed:
            return self._installed[name].setup
        preset = self._presets.get(name or "")
        if preset is None:
            return SandboxSetup(env={"PATH": _search_path(self._shared_mounts)})
        mounts = tuple(
            Mount(source=str(path))
            for text in preset.mounts
            if (path := self._expand_path(text)).is_dir()
        )
        env = {name: self._expand_home(value) for name, value in preset.env.items()}
        return SandboxSetup(
            mounts=mounts, env={"PATH": _search_path((*mounts, *self._shared_mounts)), **env}
        )

    def probe(self, provider: SandboxProvider, slots: int) -> None:
        """Probe every preset in a sandbox. Those that fail are logged and left out."""
        free_slots = list(range(slots))
        lock = threading.Lock()

        def probe_on_free_slot(preset: Preset) -> str | None:
            with lock:
                slot = free_slots.pop()
            try:
                return self._detect_version(provider, slot, preset)
            finally:
                with lock:
                    free_slots.append(slot)

        presets = list(self._presets.values())
        with ThreadPoolExecutor(max_workers=slots, thread_name_prefix="probe") as pool:
            results = zip(presets, pool.map(probe_on_free_slot, presets), strict=True)
        self._versions = {
            preset.name: version for preset, version in results if version is not None
        }

    def probe_changed(self, provider: SandboxProvider, slot: int) -> bool:
        """Probe again the languages whose files have changed. Return whether ``versions`` has changed."""
        before = self._versions
        versions = dict(self._versions)
        for name, preset in self._presets.items():
            if self._identify_probe_files(preset) != self._probed_files.get(name):
                version = self._detect_version(provider, slot, preset)
                if versions.get(name) and not version:  # the probe itself may have been disturbed
                    del self._probed_files[name]
                versions[name] = version or ""
        self._versions = {name: version for name, version in versions.items() if version}
        return self._versions != before

    def identify_files(self, spec: Spec, *, fresh: bool) -> list[str]:
        """Return a key that changes with the toolchain's files. Unless ``fresh``, it may be a second old."""
        max_age = 0.0 if fresh else _KEY_FINGERPRINT_TTL_SECONDS
        return [self._fingerprint(name, max_age).digest for name in self._languages_of(spec)]

    def find_problem(
        self,
        specs: Iterable[Spec],
        provider: SandboxProvider,
        slot: int,
        since: float,
        stop: threading.Event,
    ) -> str:
        """Return why a run that began at ``since`` may have failed through a toolchain, or an empty string.

        ``specs`` are the run's programs, and ``since`` is in seconds since the epoch. May run the canary in
        the sandbox of ``slot``.
        """
        uses = [(spec, name) for spec in specs for name in self._languages_of(spec)]
        fingerprints = {name: self._fingerprint(name) for name in {name for _, name in uses}}
        for spec, name in uses:
            fingerprint = fingerprints[name]
            if spec.toolchain and name in self._installed:
                if not self._is_intact(name, fingerprint):
                    return (
                        f"The executor's copy of the toolchain {spec.toolchain.name} is damaged. "
                        "The executor fetches it again for the next run."
                    )
                canary = _find_installed_canary(spec.toolchain)
            else:
                # Files may be from the future if the clock was set back.
                has_changed = self._created_at < fingerprint.changed_at < self._clock.now() + 1
                if has_changed and fingerprint.changed_at > since - SETTLE_SECONDS:
                    return f"The files of the executor's toolchain for {name} have just changed."
                # An old compiler may lack the preset's flags, and still work with a task's own.
                if not has_changed and active_preset(spec) is None:
                    continue
                preset = self._presets[name]
                canary = create_canary(preset, preset.canary or preset.sample)

            if canary and (reason := self._run_canary(name, canary, provider, slot, stop)):
                return f"A correct {name} program fails on the executor. Repair its toolchain: {reason}"
        return ""

    def _is_intact(self, name: str, fingerprint: ToolchainFingerprint) -> bool:
        """Return whether the files of an installed toolchain are still those that were unpacked."""
        installed = self._installed[name]
        started_at = self._clock.monotonic()
        if fingerprint == installed.verified_fingerprint and started_at < installed.trusted_until:
            return True
        if not verify_layers(installed.unpacked):
            return False
        now = self._clock.monotonic()
        interval = min(_VERIFY_BACKOFF_FACTOR * (now - started_at), _MAX_VERIFY_INTERVAL_SECONDS)
        installed.verified_fingerprint = fingerprint
        installed.trusted_until = now + interval
        return True

    def _languages_of(self, spec: Spec) -> list[str]:
        """Return the task's toolchain. Without a language, return bash and those that its commands name."""
        if spec.environment and spec.environment.image:
            return []
        if spec.language:
            name = self._name_for(spec) or ""
            return [name] if name in self._installed or name in self._versions else []
        commands = (step.command for step in (spec.compile, spec.execute) if step)
        text = " ".join(c if isinstance(c, str) else c[0] for c in commands)
        words = {"bash", *_WORD_PATTERN.findall(text)}
        programs = {name: self._presets[name].probe[0] for name in self._versions}
        # The probes of other languages may be bash scripts too.
        return [
            name
            for name, program in programs.items()
            if program in words and (program != "bash" or toolchain_language(name) == "bash")
        ]

    def _fingerprint(self, name: str, max_age: float = 0.0) -> ToolchainFingerprint:
        now = self._clock.monotonic()
        paths, last, taken_at = self._fingerprints.get(name, ([], None, 0.0))
        if last is not None and now - taken_at < max_age:
            return last
        if last is None or take_fingerprint(paths) != last:
            paths = self._list_files(name)
            last = take_fingerprint(paths)
        self._fingerprints[name] = paths, last, now
        return last

    def _list_files(self, name: str) -> list[str]:
        if name in self._installed:
            unpacked = self._installed[name].unpacked
            roots = [f"{unpacked.directory}/{layer}" for layer in unpacked.layers]
            return list_installed_files(roots)
        setup = self.for_language(name)
        directories = [mount.source for mount in setup.mounts]
        preset = self._presets[name]
        programs = (preset.probe[0], preset.run[0], *preset.compile[:1], *_BINUTILS)
        return list_toolchain_files(
            toolchain_language(name), programs, setup.env["PATH"], directories
        )

    def _run_canary(
        self, name: str, canary: Canary, provider: SandboxProvider, slot: int, stop: threading.Event
    ) -> str:
        """Return why the canary fails. A success holds until the language's fingerprint changes."""
        _, fingerprint, _ = self._fingerprints[name]
        toolchain = self.for_language(name)
        key = (fingerprint, canary, toolchain)
        if self._working.get(name) == fingerprint or (
            self._use_cache and user_cache.read("canary", key)
        ):
            return ""
        try:
            with closing(
                provider.open(slot, CANARY_LIMITS.disk, toolchain.mounts, image=toolchain.image)
            ) as sandbox:
                reason = run_canary(sandbox, canary, sandbox_env(toolchain.env), stop)
        except SandboxError as error:
            return error.message
        if not reason:
            self._working[name] = fingerprint
            if self._use_cache:
                user_cache.write("canary", key, b"ok")
        return reason

    def _detect_version(self, provider: SandboxProvider, slot: int, preset: Preset) -> str | None:
        self._probed_files[preset.name] = self._identify_probe_files(preset)
        key = self._cache_key(provider, preset)
        if key and (cached := user_cache.read("probe", key)) is not None:
            return cached.decode()
        try:
            version, reason = self._probe_in_sandbox(provider, slot, preset)
        except SandboxError as error:
            version = None
            reason = error.message
        if version is None:
            self._probe_failures[preset.name] = reason
            _log.info(
                "A language is not offered here",
                extra={"action": "language_unavailable", "language": preset.name, "reason": reason},
            )
        elif key:
            user_cache.write("probe", key, version.encode())
        return version

    def _cache_key(self, provider: SandboxProvider, preset: Preset) -> tuple[object, ...] | None:
        """Return everything that a successful probe depends on, or None if that cannot be known.

        An operator's mounts and toolchains may hold version managers, whose choice no file's date shows.
        A writable mount without commands holds data.
        """
        mounts = self._shared_mounts
        has_tools = _search_path(mounts) != DEFAULT_PATH or not all(m.writable for m in mounts)
        if not self._use_cache or has_tools or preset != PRESETS.get(preset.name):
            return None
        system = (os.uname().release, provider.isolation().level)
        return (
            preset.probe,
            self.for_language(preset.name),
            system,
            self._probed_files[preset.name],
        )

    def _identify_probe_files(self, preset: Preset) -> object:
        toolchain = self.for_language(preset.name)
        path = toolchain.env["PATH"]
        words = _WORD_PATTERN.findall(" ".join(preset.probe))  # a probe may be a shell script
        files = [
            *filter(None, (shutil.which(word, path=path) for word in words)),
            *path.split(":"),
            *PACKAGE_DATABASES,
            *(entry for mount in toolchain.mounts for entry in _list_two_levels(mount.source)),
        ]
        return list(map(user_cache.identify_file, files))

    def _probe_in_sandbox(
        self, provider: SandboxProvider, slot: int, preset: Preset
    ) -> tuple[str | None, str]:
        toolchain = self.for_language(preset.name)
        sandbox = provider.open(slot, 16 * MIB, toolchain.mounts, _PROBE_USER)
        try:
            return run_probe(sandbox, preset, sandbox_env(toolchain.env))
        finally:
            sandbox.close()

    def _expand_path(self, text: str) -> Path:
        return Path(self._expand_home(text))

    def _expand_home(self, text: str) -> str:
        return str(self._home) + text[1:] if text == "~" or text.startswith("~/") else text


def _installed_name(toolchain: Toolchain) -> str:
    return f"{toolchain.language}@{toolchain.digest}"


def _find_installed_canary(toolchain: Toolchain) -> Canary | None:
    """Return the sample program with which a toolchain was tested when it was installed."""
    preset = PRESETS.get(toolchain.language)
    return create_canary(preset, preset.sample) if preset else toolchain.canary


def _portable_env(language: str) -> dict[str, str]:
    """Return the variables of a built-in language, except those that point into the host's home."""
    variables = PRESETS[language].env if language in PRESETS else {}
    return {name: value for name, value in variables.items() if not value.startswith("~")}


def merge_presets(
    languages: Sequence[ToolchainSettings], presets: Mapping[str, Preset] = PRESETS
) -> dict[str, Preset]:
    """Return the presets plus the toolchains that the operator has configured."""
    merged = dict(presets)
    for language in languages:
        if (base := presets.get(toolchain_language(language.name))) is not None:
            merged[language.name] = msgspec.structs.replace(
                base,
                name=language.name,
                mounts=language.mounts or base.mounts,
                env={**base.env, **language.env},
                probe=language.probe or base.probe,
            )
    return merged


def sandbox_env(*overrides: Mapping[str, str]) -> dict[str, str]:
    """Return all environment variables of a sandboxed program. Later overrides win."""
    env = {"PATH": DEFAULT_PATH, "HOME": "/box", "USER": "box", "LANG": "C.UTF-8", "TMPDIR": "/tmp"}  # noqa: S108 - in sandbox
    # Programs that clear the screen need TERM. Contest programs read local files unless ONLINE_JUDGE is set.
    env |= {"TERM": "dumb", "ONLINE_JUDGE": "1"}
    env["PWD"] = "/box"  # a symbolic link, which shells and compilers would otherwise resolve
    env["ASAN_OPTIONS"] = (
        "detect_leaks=0"  # leak detection needs ptrace and would fail correct programs
    )
    for variables in overrides:
        env.update(variables)
    return env


def add_runtime_flags(
    argv: tuple[str, ...], limits: Limits, recorder_dir: str = ""
) -> tuple[str, ...]:
    """Add flags that make a language runtime respect the step's memory limit and flush its output.

    By default, runtimes size their heap from the host's memory and exceed the limit before they collect
    garbage. The command's own flags come later and take precedence. ``recorder_dir`` is the directory
    in the sandbox with the scripts that flush output.
    """
    heap = limits.memory * 3 // 4 // MIB
    stack = min(limits.memory // 8, _MAX_STACK_BYTES) // MIB
    name = argv[0].rpartition("/")[2]

    if name == "java" and not any("RAMPercentage" in arg for arg in argv):
        if "-XX:+UseSerialGC" in argv:  # other collectors need more memory beside the heap
            heap = max(heap, (limits.memory - max(_JVM_OVERHEAD_BYTES, limits.memory // 8)) // MIB)
        return (argv[0], f"-Xmx{heap}m", _JAVA_YOUNG_FLAG, f"-Xss{stack}m", *argv[1:])

    if name == "javac":
        return (
            argv[0],
            f"-J-Xmx{heap}m",
            *(f"-J{flag}" for flag in _JAVA_STARTUP_FLAGS),
            *argv[1:],
        )

    if name == "node":
        flags = [f"--max-old-space-size={heap}", f"--stack-size={stack * 1000}"]
        flags += [f"--require={recorder_dir}/output.js"] if recorder_dir else []
        return (argv[0], *flags, *argv[1:])

    if name == "ruby" and recorder_dir:
        return (argv[0], f"-r{recorder_dir}/output.rb", *argv[1:])
    if name == "perl":
        return (argv[0], _PERL_FLUSH_FLAG, *argv[1:])
    return argv


def has_filled_heap(argv: Sequence[str], result: CommandResult, stderr: bytes) -> bool:
    """Return whether a runtime whose heap is sized to the memory limit failed because that was full.

    A JVM exits with 0 if only a thread other than the main one dies.
    """
    if result.exit_code == 2 and _GO_HEAP_FULL_PATTERN.search(stderr):
        return True
    if argv[0].rpartition("/")[2] not in _HEAP_RUNTIMES or not _HEAP_FULL_PATTERN.search(stderr):
        return False
    return result.exit_code != 0 or bool(_DEAD_THREAD_PATTERN.search(stderr))


def memory_env(language: str | None, limits: Limits) -> dict[str, str]:
    """Return the variables that make garbage collectors respect the memory limit."""
    env = {"GOMEMLIMIT": str(limits.memory * 7 // 8)}  # a Go binary may run without a language
    if language == "julia":
        env["JULIA_HEAP_SIZE_HINT"] = str(limits.memory)
    if language in ("dotnet", "fsharp", "visualbasic"):
        env["DOTNET_GCHeapHardLimit"] = f"{limits.memory * 7 // 8:x}"
    return env


def run_probe(sandbox: Sandbox, preset: Preset, env: Mapping[str, str]) -> tuple[str | None, str]:
    """Return the version and an empty string, or None and the reason for the failure."""
    output = bytearray()
    command = Command(argv=preset.probe, env=env, limits=_PROBE_LIMITS)
    result = sandbox.run(command, output.extend, output.extend, threading.Event())
    text = bytes(output).decode(errors="replace").strip()
    line = text.splitlines()[0][:MAX_VERSION_CHARS] if text else ""
    if result.exit_code != 0 or result.limit is not None:
        return None, f"{' '.join(preset.probe)} {_describe_exit(result)}: {line or 'no output'}"
    return line or "unknown", ""


def _list_two_levels(directory: str) -> list[Path]:
    """Return the entries that an installer such as rustup replaces when it updates a toolchain."""
    return sorted([*Path(directory).glob("*"), *Path(directory).glob("*/*")])


def _describe_exit(result: CommandResult) -> str:
    if result.limit is not None:
        return f"hit the limit {result.limit}"
    if result.signal is not None:
        return f"ended by signal {result.signal}"
    return f"exited with {result.exit_code}"


def _search_path(mounts: Sequence[Mount]) -> str:
    directories = []
    for mount in mounts:
        source = Path(mount.source)
        target = mount.target or mount.source
        if source.name == "bin":
            directories.append(target)
        elif (source / "bin").is_dir():
            directories.append(f"{target}/bin")
    return ":".join([*directories, DEFAULT_PATH])
