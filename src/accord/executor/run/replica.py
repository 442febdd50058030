"""Runs one replica: fetch inputs, compile, execute, collect outputs and clean up the sandbox.

There are three outcomes: a Result (the programs ran to a verdict, good or bad), a Failure (the run could
not be carried out, and is retried elsewhere unless the input is bad), or an external stop. The sandbox is
verified to be empty before any of them is reported.
"""

from __future__ import annotations

import errno
import functools
import hashlib
import itertools
import os
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path

import msgspec

from accord import logs, syscalls
from accord.config import SandboxSettings
from accord.core.lifecycle.admission import active_preset
from accord.core.model.errors import CheckerFailed, Corrupt, Invalid, NotFound, SandboxError
from accord.core.model.failures import VERDICT_BY_LIMIT, parse_exception_info
from accord.core.model.ids import Digest
from accord.core.model.languages import HELPER_DIR, PRESETS
from accord.core.model.masking import SecretMasker
from accord.core.model.replica import Phase, is_comparison_number
from accord.core.model.result import (
    EMPTY_CONTENT,
    Content,
    ErrorClass,
    Failure,
    Result,
    StepResult,
    Verdict,
)
from accord.core.model.spec import Step, env_of, secrets_of
from accord.core.model.task import MAX_INLINE_STREAM_BYTES, quorum_of
from accord.core.model.user import AUDIT_USER
from accord.core.scheduling.executor import toolchain_language
from accord.executor.cache.compiled import CompileCache
from accord.executor.cache.disk import SharedCall, Stopped
from accord.executor.cache.environments import EnvironmentCache, environment_variables
from accord.executor.cache.inputs import InputFetcher
from accord.executor.cache.precompiled import LibraryCache, read_support_file
from accord.executor.job_table import Job, JobTable, StopReason, finished_without_running
from accord.executor.spool import OutputCapture, Spool
from accord.executor.toolchains import (
    Toolchain,
    Toolchains,
    add_runtime_flags,
    go_memory_env,
    sandbox_env,
)
from accord.ports.reports import Assignment, FinishedReplica
from accord.ports.sandbox import (
    Command,
    CommandResult,
    Mount,
    OutputFile,
    ProgramFiles,
    Sandbox,
    SandboxProvider,
)
from accord.sandbox.guest.unzip import (
    MAX_TEXT_BYTES,
    looks_executable,
    normalize_if_source,
    write_all,
)
from accord.sandbox.launch.mounts import STDIN_MEMFD_NAME

MAX_OUTPUT_NAME_BYTES = 128 << 10
"""The total for all output file names, including dropped ones, because the task document stores them.
Further files are dropped and listed as ``…``.
"""

_MAX_MEMORY_STDIN_BYTES = 64 << 20
"""Stdin up to this size is held in memory and is seekable. Larger input is piped from a file."""
_UNBUFFERED_ENV = {"PYTHONUNBUFFERED": "1", "PERL5OPT": "-M5;$|=1"}
"""Makes interpreters flush every line."""
_STDBUF_ENV = {"_STDBUF_O": "L"}
"""Makes libc flush every line, if the ``stdbuf`` library is preloaded."""

_RESOURCE_ERRNOS = frozenset(
    {errno.ENOSPC, errno.EDQUOT, errno.ENOMEM, errno.EMFILE, errno.ENFILE, errno.EAGAIN}
)

_log = logs.get_logger("executor.run")


def verdict_of(result: CommandResult, failure_verdict: Verdict) -> Verdict:
    """Return a step's verdict; ``failure_verdict`` if it exits nonzero or is killed by a signal.

    An exceeded limit takes precedence: a program whose children were OOM-killed may still exit 0. Limits
    on processes and open files only explain a failure and have no verdict of their own.
    """
    if result.limit is not None and result.limit in VERDICT_BY_LIMIT:
        return VERDICT_BY_LIMIT[result.limit]
    return Verdict.OK if result.exit_code == 0 else failure_verdict


class RunContext(msgspec.Struct, frozen=True, kw_only=True):
    """The executor components that every run uses."""

    sandbox_provider: SandboxProvider
    inputs: InputFetcher
    compile_cache: CompileCache
    spool: Spool
    toolchains: Toolchains
    libraries: LibraryCache
    environments: EnvironmentCache
    jobs: JobTable
    settings: SandboxSettings


class RunOutcome(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a run, and whether its slot can be reused."""

    finished: FinishedReplica
    files: dict[Digest, Path] = {}
    """The files that hold the blobs of a result."""
    reusable: bool = True
    """False if the sandbox could not be cleaned up."""


class ReplicaRun:
    """The run of one job on one slot. Call ``run`` once."""

    def __init__(self, context: RunContext, slot: int, job: Job, assignment: Assignment) -> None:
        self._context = context
        self._slot = slot
        self._job = job
        self._assignment = assignment
        self._task = assignment.task
        self._spec = assignment.task.spec
        self._toolchain: Toolchain = context.toolchains.for_task(self._spec)
        steps = [s for s in (self._spec.compile, self._spec.execute) if s]
        self._disk_bytes = max(step.limits.disk for step in steps)
        self._started = False
        self._fetch_time: float | None = None
        self._spool_dir = context.spool.replica_directory(job.key)
        self._blob_paths: dict[Digest, Path] = {}
        self._streams = job.streams
        self._sandbox: Sandbox | None = None
        self._environment_mount: Mount | None = None
        """Set while a sandbox has the task's environment mounted."""
        self._compile_prefix: tuple[str, ...] = ()
        """Arguments to prepend to the compile command."""
        self._restore_from: Path | None = None
        """A snapshot of the work directory that another run prepared."""
        self.preload_module = ""
        """A Python module that may be imported before the program starts."""

    def run(self) -> RunOutcome:
        """Run the replica and clean up. Never raises: errors become a Failure."""
        outcome: Result | Failure
        try:
            self._sandbox = self._open_sandbox()
            outcome = self._run_steps(self._sandbox)
        except Exception as error:  # noqa: BLE001 - every error becomes the run's outcome
            outcome = self._failure_from(error)
        cleanup_error = self._clean_up(self._sandbox)
        return self._build_outcome(outcome, cleanup_error)

    # -- stages --------------------------------------------------------------------------

    def _open_sandbox(self) -> Sandbox:
        self._check_source_fits_disk()
        network = self._spec.network
        if network and not self._context.settings.network:
            raise SandboxError(
                "The task needs the network, but the network is off on this executor."
            )
        if self._spec.environment is not None:
            self._environment_mount = self._context.environments.acquire(
                self._spec.environment, self._slot, self._job
            )
        environment_mounts = (self._environment_mount,) if self._environment_mount else ()
        provider, mounts = (
            self._context.sandbox_provider,
            (*self._toolchain.mounts, *self._context.libraries.mounts, *environment_mounts),
        )
        # Audits run programs of any user, so they must not reuse each other's sandboxes.
        user = "" if self._task.user == AUDIT_USER else self._task.user
        with self._restore_from.open("rb") if self._restore_from else nullcontext() as file:
            snapshot_fd = file.fileno() if file else None
            sandbox = provider.open(
                self._slot,
                self._disk_bytes,
                mounts,
                user,
                network=network,
                snapshot_fd=snapshot_fd,
                preload_module=self.preload_module,
            )
        self._context.jobs.attach_sandbox(self._job, sandbox)
        return sandbox

    def _check_source_fits_disk(self) -> None:
        files = self._spec.source.files if self._spec.source else {}
        if sum(content.size for content in files.values()) > self._disk_bytes:
            raise Invalid("The task's files are larger than its disk limit.", field="limits.disk")

    def _run_steps(self, sandbox: Sandbox) -> Result:
        compiled, verdict = self._prepare(sandbox)
        if verdict is not Verdict.OK:
            return Result(verdict=verdict, compile=compiled)
        phase = Phase.CHECKING if is_comparison_number(self._assignment.number) else Phase.RUNNING
        executed, verdict = self._run_step(sandbox, self._spec.execute, phase, "")
        output_files, dropped = self._collect_output_files(sandbox)
        return Result(
            verdict=verdict,
            compile=compiled,
            execute=executed,
            output_files=output_files,
            dropped_output_files=dropped,
        )

    def _prepare(self, sandbox: Sandbox) -> tuple[StepResult | None, Verdict]:
        """Write the source and data into the sandbox and compile. Return the compile result and verdict."""
        compiled, verdict = None, Verdict.OK
        if self._spec.compile is None:
            self._write_source(sandbox)
        else:
            compiled, verdict = self._compile_with_cache(sandbox, self._spec.compile)
        if self._spec.data is not None and verdict is Verdict.OK:
            sandbox.unpack(self._read_input(self._spec.data), "data")
        return compiled, verdict

    def _compile_with_cache(self, sandbox: Sandbox, step: Step) -> tuple[StepResult, Verdict]:
        """Compile, unless an identical compile step is cached or in progress."""
        compile_cache = self._context.compile_cache
        key = compile_cache.key(self._task, self._disk_bytes)
        if key is None:
            return self._compile(sandbox, step)
        if (cached := self._restore_compile(sandbox, key, waited=False)) is not None:
            return cached
        with compile_cache.join(key, self._job.stop) as call:
            if call.is_leader:
                return self._compile_and_cache(sandbox, step, key, call)
        cached = self._restore_compile(sandbox, key, waited=True) if call.has_result else None
        return cached or self._compile(sandbox, step)

    def _compile_and_cache(
        self, sandbox: Sandbox, step: Step, key: str, call: SharedCall
    ) -> tuple[StepResult, Verdict]:
        if (cached := self._restore_compile(sandbox, key, waited=False)) is not None:
            call.has_result = True  # another run cached it since the first lookup
            return cached
        result, verdict = self._compile(sandbox, step)
        streams = (self._streams["compile_stdout"], self._streams["compile_stderr"])
        call.has_result = self._context.compile_cache.store(key, sandbox, verdict, result, streams)
        return result, verdict

    def _compile(self, sandbox: Sandbox, step: Step) -> tuple[StepResult, Verdict]:
        self._write_source(sandbox)
        preset = PRESETS.get(self._spec.language or "")
        if preset is not None and preset.library is not None:
            version = self._context.toolchains.version_for(self._spec)
            library_path = self._context.libraries.get_or_build(
                preset, step.command, self._toolchain, version, self._job.stop
            )
            self._compile_prefix = (
                ("bash", "-c", preset.library.wrapper_script, library_path) if library_path else ()
            )
        return self._run_step(sandbox, step, Phase.COMPILING, "compile_")

    def _restore_compile(
        self, sandbox: Sandbox, name: str, *, waited: bool
    ) -> tuple[StepResult, Verdict] | None:
        """Restore a cached compile step and its files into the sandbox. Return None on a cache miss."""
        with self._context.compile_cache.find(name, waited=waited) as cached:
            if cached is None:
                return None
            self._enter_phase(Phase.COMPILING)
            streams = [self._open_capture("compile_" + name) for name in ("stdout", "stderr")]
            for capture, chunks in zip(streams, cached.streams(), strict=True):
                for chunk in chunks:
                    capture.append(chunk)
            if cached.entry.verdict is Verdict.OK:  # a failed compile caches no files
                cached.restore_into(sandbox)
            stdout, stderr = (self._finish_capture(capture) for capture in streams)
            step = msgspec.structs.replace(
                cached.entry.step, stdout=stdout, stderr=stderr, cached=True
            )
            return step, cached.entry.verdict

    def _write_source(self, sandbox: Sandbox) -> None:
        source = self._spec.source
        if source is None:
            return
        preset = active_preset(self._spec)
        suffixes = preset.suffixes if preset else ()
        if source.zip is not None:
            program_in_zip = preset is None or bool(preset.missing_file(source.files))
            file = preset.file if preset and not preset.compile_all else ""
            program = ProgramFiles(file=file, suffixes=suffixes) if program_in_zip else None
            sandbox.unpack(self._read_input(source.zip), program=program)
        for path, content in source.files.items():
            self._raise_if_stopped()
            self._write_source_file(sandbox, path, content, tuple(map(str.encode, suffixes)))
        if preset and preset.helper_file:
            sandbox.write(
                f"{HELPER_DIR}/{preset.helper_file}", [read_support_file(preset.helper_file)]
            )

    def _write_source_file(
        self, sandbox: Sandbox, path: str, content: Content, suffixes: tuple[bytes, ...]
    ) -> None:
        """Write one source file. Files sent individually have no mode, so it is inferred from the content."""
        chunks = self._read_input(content)
        if content.size <= MAX_TEXT_BYTES:
            chunks = iter([normalize_if_source(b"".join(chunks), path.encode(), suffixes)])
        first_chunk = next(chunks, b"")
        sandbox.write(
            path,
            itertools.chain([first_chunk], chunks),
            0o755 if looks_executable(first_chunk) else 0o644,
        )

    def _run_step(
        self, sandbox: Sandbox, step: Step, phase: Phase, prefix: str
    ) -> tuple[StepResult, Verdict]:
        streams = [self._open_capture(prefix + name) for name in ("stdout", "stderr")]
        with self._open_step_input(step) as stdin:
            self._raise_if_stopped()
            self._enter_phase(phase)
            self._started = True
            command = self._build_command(step, stdin)
            secrets = secrets_of(step, self._spec.compile)
            command_result = self._run_command(sandbox, command, streams, secrets)
        if command_result.killed:
            self._raise_if_stopped()
            raise SandboxError("Another program on the machine killed the run.")
        compiling = phase is Phase.COMPILING
        if (
            compiling
            and command_result.exit_code
            and not command_result.limit
            and _hit_file_limit(streams[1])
        ):
            command_result = msgspec.structs.replace(command_result, limit="file")
        verdict = verdict_of(
            command_result, Verdict.COMPILE_ERROR if compiling else Verdict.RUNTIME_ERROR
        )
        result = _step_result(
            command_result, self._finish_capture(streams[0]), self._finish_capture(streams[1])
        )
        if command_result.crash_record and command_result.exit_code:
            result = msgspec.structs.replace(
                result, exception=parse_exception_info(command_result.crash_record, secrets)
            )
        return result, verdict

    def _open_step_input(self, step: Step) -> AbstractContextManager[int | None]:
        if self._spec.live_input and step is self._spec.execute:
            return self._context.inputs.open_live_input(self._task.id)
        return self._open_stdin(step.stdin)

    @contextmanager
    def _open_stdin(self, content: Content | None) -> Iterator[int | None]:
        """Yield a file descriptor for the content, or None if it is empty.

        The file has no path, inside or outside the sandbox, and the program cannot modify it.
        """
        if content is None or not content.size:
            yield None
            return
        fd = self._create_anonymous_file(content.size, self._read_input(content))
        try:
            yield fd
        finally:
            os.close(fd)

    def _create_anonymous_file(self, size: int, chunks: Iterable[bytes]) -> int:
        """Write the chunks to a sealed memfd or an unlinked file, and return a read-only descriptor."""
        in_memory = size <= _MAX_MEMORY_STDIN_BYTES
        if in_memory:
            fd = syscalls.memfd_create(STDIN_MEMFD_NAME)
        else:
            fd, path = tempfile.mkstemp(prefix="stdin-", dir=self._spool_dir.parent)
            Path(path).unlink()
        try:
            for chunk in chunks:
                write_all(fd, chunk)
            if in_memory:
                syscalls.seal(fd)
            return os.open(f"/proc/self/fd/{fd}", os.O_RDONLY | os.O_CLOEXEC)
        finally:
            os.close(fd)

    def _run_command(
        self,
        sandbox: Sandbox,
        command: Command,
        streams: Sequence[OutputCapture],
        secrets: Sequence[str],
    ) -> CommandResult:
        """Run a command, masking the secrets in its output."""
        stdout, stderr = (stream.append for stream in streams)
        if not secrets:
            return sandbox.run(command, stdout, stderr, self._job.stop)
        maskers = SecretMasker(secrets, stdout), SecretMasker(secrets, stderr)
        result = sandbox.run(command, *maskers, self._job.stop)
        maskers[0].end(truncated=result.stdout_truncated)
        maskers[1].end(truncated=result.stderr_truncated)
        return result

    def _enter_phase(self, phase: Phase) -> None:
        self._context.jobs.enter_phase(self._job, phase)
        if self._fetch_time is None:
            self._fetch_time = self._job.phase_since - self._job.since

    def _build_command(self, step: Step, stdin: int | None) -> Command:
        if isinstance(step.command, str):
            argv = ("bash", "-c", step.command, "accord", *step.args)
        else:
            argv = add_runtime_flags(
                (*step.command, *step.args),
                step.limits,
                self._context.sandbox_provider.recorder_dir,
            )
        if step is self._spec.compile:
            argv = (*self._compile_prefix, *argv)
        if step.umask is not None:
            mask = step.umask if isinstance(step.umask, str) else f"{step.umask:o}"
            argv = ("bash", "-c", 'umask "$0" && exec "$@"', mask, *argv)
        replica_env = {"ACCORD_TASK": self._task.id, "ACCORD_REPLICA": str(self._assignment.number)}
        live_env = _live_output_env() if step.live or self._spec.live_input else {}
        path = self._toolchain.env["PATH"]
        packages_env = (
            environment_variables(self._environment_mount, path) if self._environment_mount else {}
        )
        env = sandbox_env(
            self._toolchain.env,
            go_memory_env(step.limits),
            live_env,
            replica_env,
            packages_env,
            env_of(step),
        )
        is_last = step is self._spec.execute and not self._spec.outputs
        recorded = self._should_record_exceptions(step)
        if recorded:
            python_path = env.get("PYTHONPATH")
            recorder = self._context.sandbox_provider.recorder_dir
            env["PYTHONPATH"] = f"{recorder}:{python_path}" if python_path else recorder
        return Command(
            argv=argv,
            env=env,
            limits=step.limits,
            stdin=stdin,
            processors=0
            if step is self._spec.compile
            else self._context.jobs.cpu_count_for(self._job),
            is_last=is_last,
            record_crash=recorded or argv[0] in ("perl", "ruby"),  # for the signal at a time limit
            fresh_interpreter=max(self._spec.redundancy.min_quorum, quorum_of(self._task)) > 1,
        )

    def _should_record_exceptions(self, step: Step) -> bool:
        """Return True for Python programs, but not for comparison runs or scripts, which may run several."""
        is_python = toolchain_language(self._spec.language or "") == "python"
        return (
            is_python
            and not isinstance(step.command, str)
            and not is_comparison_number(self._assignment.number)
            and bool(self._context.sandbox_provider.recorder_dir)
        )

    # -- outputs -------------------------------------------------------------------------

    def _open_capture(self, name: str) -> OutputCapture:
        capture = OutputCapture(
            self._spool_dir, name, lambda: self._context.jobs.notify_output(self._job)
        )
        self._streams[name] = capture
        return capture

    def _finish_capture(self, capture: OutputCapture) -> Content:
        content, path = capture.finish()
        if path is not None:
            self._blob_paths[content.digest] = path
        return content

    def _collect_output_files(self, sandbox: Sandbox) -> tuple[dict[str, Content], tuple[str, ...]]:
        output_files: dict[str, Content] = {}
        dropped: list[str] = []
        if not self._spec.outputs:
            return output_files, ()
        name_bytes_left = MAX_OUTPUT_NAME_BYTES
        settings = self._context.settings
        items = sandbox.collect(
            self._spec.outputs, settings.max_output_files, settings.max_output_bytes
        )
        for number, item in enumerate(items):
            self._raise_if_stopped()
            path = item.path if isinstance(item, OutputFile) else item
            name_bytes_left -= len(path.encode(errors="replace"))
            if name_bytes_left < 0:
                dropped.append("…")
                break
            if isinstance(item, OutputFile):
                output_files[path] = self._save_output_file(item, number)
            else:
                dropped.append(path)
        return output_files, tuple(dropped)

    def _save_output_file(self, item: OutputFile, number: int) -> Content:
        directory = self._spool_dir
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        content = write_blob_file(item.chunks, directory / f"kept-{number}")
        if not content.size:
            return EMPTY_CONTENT
        self._blob_paths[content.digest] = directory / f"kept-{number}"
        return content

    def _read_input(self, content: Content) -> Iterator[bytes]:
        return self._context.inputs.chunks(content, self._job)

    # -- cleanup -------------------------------------------------------------------------

    def _raise_if_stopped(self) -> None:
        if self._job.stop.is_set():
            raise Stopped

    def _failure_from(self, error: Exception) -> Failure:
        error_class, message = _classify_error(error)
        if error_class is ErrorClass.INTERNAL_FAIL and not self._job.stop.is_set():
            _log.error(
                "A replica could not be run",
                extra={"action": "run_failed", "task": self._task.id, "slot": self._slot},
                exc_info=error,
            )
        return Failure(error_class=error_class, message=message, started=self._started)

    def _clean_up(self, sandbox: Sandbox | None) -> str | None:
        """Close the sandbox and release the environment. Return an error message if cleanup fails."""
        try:
            return self._close_sandbox(sandbox)
        finally:
            if self._environment_mount is not None:
                self._context.environments.release(self._environment_mount)
                self._environment_mount = None

    def _close_sandbox(self, sandbox: Sandbox | None) -> str | None:
        if sandbox is None:
            return None
        self._context.jobs.detach_sandbox(self._job, sandbox)
        try:
            sandbox.close()
        except Exception as error:  # noqa: BLE001 - any error may leave processes running
            _log.exception(
                "A sandbox could not be cleaned up; its slot is out of service until a restart",
                extra={"action": "slot_lost", "task": self._task.id, "slot": self._slot},
            )
            return f"The sandbox could not be cleaned up: {error}"
        return None

    def _build_outcome(self, end: Result | Failure, cleanup_error: str | None) -> RunOutcome:
        if cleanup_error is not None:
            failure = Failure(
                error_class=ErrorClass.INTERNAL_FAIL, message=cleanup_error, started=self._started
            )
            return RunOutcome(finished=self._build_finished(failure), reusable=False)
        stopping = self._job.stop_reason is StopReason.HANDED_BACK and not isinstance(end, Result)
        if stopping and not self._started:
            return RunOutcome(finished=finished_without_running(self._job, killed=False))
        if stopping or self._job.stop_reason is StopReason.CANCELLED:
            return RunOutcome(finished=self._build_finished(None))
        if not isinstance(end, Result):
            return RunOutcome(finished=self._build_finished(end))
        end = msgspec.structs.replace(end, fetch_time=self._fetch_time or 0.0)
        return RunOutcome(finished=self._build_finished(end), files=self._blob_paths)

    def _build_finished(self, end: Result | Failure | None) -> FinishedReplica:
        return FinishedReplica(
            task=self._task.id,
            number=self._assignment.number,
            registration=self._assignment.registration,
            end=end,
            killed=end is None,
            started=self._started or isinstance(end, Result),
        )


@functools.cache
def _live_output_env() -> dict[str, str]:
    """Return the variables that make programs flush every line, as far as this host supports it."""
    candidates = (f"/usr/{directory}/coreutils/libstdbuf.so" for directory in ("libexec", "lib"))
    library = next((path for path in candidates if Path(path).exists()), None)
    return _UNBUFFERED_ENV | ({"LD_PRELOAD": library, **_STDBUF_ENV} if library else {})


def finished_with_internal_error(job: Job, error: Exception) -> FinishedReplica:
    """Return the outcome of a replica that hit a bug in the executor."""
    message = f"The executor failed unexpectedly: {type(error).__name__}: {error}"
    failure = Failure(error_class=ErrorClass.INTERNAL_FAIL, message=message, started=True)
    return FinishedReplica(
        task=job.key[0], number=job.key[1], registration=job.registration, end=failure
    )


def _classify_error(error: Exception) -> tuple[ErrorClass, str]:
    if isinstance(error, Invalid):
        return ErrorClass.BAD_INPUT, error.message
    if isinstance(error, MemoryError):
        return ErrorClass.RESOURCE_FAIL, "The executor has too little memory."
    resource_error = next(
        (
            e
            for e in _exception_chain(error)
            if isinstance(e, OSError) and e.errno in _RESOURCE_ERRNOS
        ),
        None,
    )
    if resource_error is not None:
        return (
            ErrorClass.RESOURCE_FAIL,
            f"The executor ran out of a resource: {resource_error.strerror}.",
        )
    if isinstance(error, NotFound):
        return ErrorClass.INTERNAL_FAIL, "An input file of the task no longer exists."
    if isinstance(error, Stopped):
        return ErrorClass.INTERNAL_FAIL, "The run was stopped."
    if isinstance(error, CheckerFailed):
        return ErrorClass.CHECKER_FAIL, error.message
    if isinstance(error, (SandboxError, Corrupt)):
        return ErrorClass.INTERNAL_FAIL, error.message
    return ErrorClass.INTERNAL_FAIL, f"The run failed: {type(error).__name__}: {error}"


def _exception_chain(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__


def _hit_file_limit(stderr: OutputCapture) -> bool:
    """Return whether the compiler reported an oversized file. It deletes the file and exits as for a
    compile error.
    """
    head = stderr.read(0, MAX_INLINE_STREAM_BYTES)
    return b"File size limit exceeded" in head or b"File too large" in head


def _step_result(result: CommandResult, stdout: Content, stderr: Content) -> StepResult:
    return StepResult(
        exit_code=result.exit_code,
        signal=result.signal,
        wall_time=result.wall_time,
        cpu_time=result.cpu_time,
        peak_memory=result.peak_memory,
        processes=result.processes,
        bytes_written=result.bytes_written,
        limit=result.limit,
        stdout=stdout,
        stderr=stderr,
        stdout_truncated=result.stdout_truncated,
        stderr_truncated=result.stderr_truncated,
    )


def write_blob_file(chunks: Iterable[bytes], path: Path) -> Content:
    """Write and fsync a file, and return its digest and size as a Content."""
    digest, size = hashlib.sha256(), 0
    with path.open("wb") as file:
        for chunk in chunks:
            file.write(chunk)
            digest.update(chunk)
            size += len(chunk)
        file.flush()
        os.fsync(file.fileno())
    return Content(digest=Digest(digest.hexdigest()), size=size)
