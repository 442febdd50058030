"""One replica from its assignment to its end: fetch, compile, run, collect, empty the box.

Three outcomes are kept apart: the box ran the programs to a verdict (a Result, however they ended),
the run could not be done (a Failure, tried again elsewhere save for bad input), or it was stopped
from outside. The box is seen empty before any of them is told.
"""

from __future__ import annotations

import errno
import fcntl
import functools
import hashlib
import itertools
import os
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path

import msgspec

from accord import logs
from accord.config import SandboxSettings
from accord.core.lifecycle.admission import preset_used
from accord.core.model.errors import Corrupt, Invalid, JudgeBroke, NotFound, SandboxError
from accord.core.model.failures import VERDICTS, read_record
from accord.core.model.ids import Digest
from accord.core.model.languages import AIDS, PRESETS
from accord.core.model.masking import Masker
from accord.core.model.replica import Phase, is_judging
from accord.core.model.result import (
    EMPTY,
    Content,
    ErrorClass,
    Failure,
    Result,
    StepResult,
    Verdict,
)
from accord.core.model.spec import Step, env_of, secrets_of
from accord.core.model.task import INLINE_STREAM, quorum_of
from accord.core.model.user import AUDITOR
from accord.core.scheduling.executor import base_of
from accord.executor.cache.compiled import CompileCache
from accord.executor.cache.disk import SharedCall, Stopped
from accord.executor.cache.environments import EnvironmentFolder, variables
from accord.executor.cache.inputs import Inputs
from accord.executor.cache.precompiled import Libraries, aid
from accord.executor.job_table import Job, JobTable, StopReason, without_result
from accord.executor.spool import Capture, Spool
from accord.executor.toolchains import Toolchain, Toolchains, environment, fitted, go_limit
from accord.ports.reports import Assignment, Finished
from accord.ports.sandbox import Box, Command, Kept, Mount, ProgramFiles, Ran, Sandbox
from accord.sandbox.command import SEALS
from accord.sandbox.guest.unzip import LARGEST_TEXT, can_run, settled, write_all
from accord.sandbox.launch.mounts import STDIN

NAMES = 128 << 10
"""Bytes of the names of output files, kept or passed over: they lie in the task's document. What
comes after that is passed over, which ``…`` says.
"""

_SMALL_STDIN = 64 << 20
"""Bytes of stdin that are kept in memory while the program runs, which can seek in them. More goes to a file,
from which it gets a pipe."""
_LIVE = {"PYTHONUNBUFFERED": "1", "PERL5OPT": "-M5;$|=1"}
"""Variables by which interpreters print each line at once."""
_LINES = {"_STDBUF_O": "L"}
"""The same for the C library, if the library of ``stdbuf`` is loaded."""

_SHORT_OF = frozenset(
    {errno.ENOSPC, errno.EDQUOT, errno.ENOMEM, errno.EMFILE, errno.ENFILE, errno.EAGAIN}
)

_log = logs.get("executor.run")


def verdict_of(ran: Ran, failed: Verdict) -> Verdict:
    """Return the verdict of a step. ``failed`` is the verdict for an exit code or signal of its own.

    A limit goes first: a program whose children were killed for memory may well exit 0. Limits on
    processes and open files only explain how the program came to fail.
    """
    if ran.limit is not None and ran.limit in VERDICTS:
        return VERDICTS[ran.limit]
    return Verdict.OK if ran.exit_code == 0 else failed


class Tools(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of an executor that every run uses."""

    sandbox: Sandbox
    inputs: Inputs
    compile_cache: CompileCache
    spool: Spool
    toolchains: Toolchains
    libraries: Libraries
    environments: EnvironmentFolder
    jobs: JobTable
    settings: SandboxSettings


class RunEnd(msgspec.Struct, frozen=True, kw_only=True):
    """The end of a run."""

    finished: Finished
    files: dict[Digest, Path] = {}
    """The files that hold the blobs of a result."""
    reusable: bool = True
    """False where the box could not be emptied: the slot must not be used again."""


class ReplicaRun:
    """The run of one job on one slot; ``end`` is called once, and never raises."""

    def __init__(self, tools: Tools, slot: int, job: Job, assignment: Assignment) -> None:
        self._tools = tools
        self._slot = slot
        self._job = job
        self._assignment = assignment
        self._task = assignment.task
        self._spec = assignment.task.spec
        self._toolchain: Toolchain = tools.toolchains.for_task(self._spec)
        steps = [s for s in (self._spec.compile, self._spec.execute) if s]
        self._disk = max(step.limits.disk for step in steps)
        self._started = False
        self._fetch_time: float | None = None
        self._folder = tools.spool.folder(job.key)
        self._files: dict[Digest, Path] = {}
        self._streams = job.streams
        self._box: Box | None = None
        self._environment: Mount | None = None
        """The mount of the task's environment, while a box shows it."""
        self._compiler: tuple[str, ...] = ()
        """The words before those of the compile step."""
        self._saved: Path | None = None
        """The file with all that another run has prepared in the work directory."""
        self.preloads = ""
        """The module that its Python may have before the program begins."""

    def end(self) -> RunEnd:
        """Run it."""
        end: Result | Failure
        try:
            self._box = self._open()
            end = self._steps(self._box)
        except Exception as error:  # noqa: BLE001 - the one place where a run's faults become its end
            end = self._failure(error)
        emptied = self._emptied(self._box)
        return self._ended(end, emptied)

    # -- the stages ----------------------------------------------------------------------

    def _open(self) -> Box:
        self._check_room()
        network = self._spec.network
        if network and not self._tools.settings.network:
            raise SandboxError(
                "The task needs the network, but the network is off on this executor."
            )
        if self._spec.environment is not None:
            self._environment = self._tools.environments.take(
                self._spec.environment, self._slot, self._job
            )
        own = (self._environment,) if self._environment else ()
        sandbox, mounts = (
            self._tools.sandbox,
            (*self._toolchain.mounts, *self._tools.libraries.mounts, *own),
        )
        # audits run anybody's programs, so their boxes are not for one another
        user = "" if self._task.user == AUDITOR else self._task.user
        with self._saved.open("rb") if self._saved else nullcontext() as file:
            saved = file.fileno() if file else None
            box = sandbox.open(
                self._slot,
                self._disk,
                mounts,
                user,
                network=network,
                saved=saved,
                preloads=self.preloads,
            )
        self._tools.jobs.attach(self._job, box)
        return box

    def _check_room(self) -> None:
        files = self._spec.source.files if self._spec.source else {}
        if sum(content.size for content in files.values()) > self._disk:
            raise Invalid("The task's files are larger than its disk limit.", field="limits.disk")

    def _steps(self, box: Box) -> Result:
        compiled, verdict = self._prepare(box)
        if verdict is not Verdict.OK:
            return Result(verdict=verdict, compile=compiled)
        phase = Phase.JUDGING if is_judging(self._assignment.number) else Phase.RUNNING
        executed, verdict = self._step(box, self._spec.execute, phase, "")
        kept, dropped = self._collect(box)
        return Result(
            verdict=verdict,
            compile=compiled,
            execute=executed,
            kept=kept,
            kept_dropped=dropped,
        )

    def _prepare(self, box: Box) -> tuple[StepResult | None, Verdict]:
        """Put everything into the box that the program needs, and return how the compile step ended."""
        compiled, verdict = None, Verdict.OK
        if self._spec.compile is None:
            self._place(box)
        else:
            compiled, verdict = self._compile_once(box, self._spec.compile)
        if self._spec.data is not None and verdict is Verdict.OK:
            box.unpack(self._chunks(self._spec.data), "data")
        return compiled, verdict

    def _compile_once(self, box: Box, step: Step) -> tuple[StepResult, Verdict]:
        """Compile, unless the same was compiled before or is being compiled now."""
        compile_cache = self._tools.compile_cache
        name = compile_cache.key(self._task, self._disk)
        if name is None:
            return self._compile(box, step)
        if (found := self._from_cache(box, name, waited=False)) is not None:
            return found
        with compile_cache.join(name, self._job.stop) as call:
            if call.first:
                return self._compile_first(box, step, name, call)
        found = self._from_cache(box, name, waited=True) if call.done else None
        return found or self._compile(box, step)

    def _compile_first(
        self, box: Box, step: Step, name: str, call: SharedCall
    ) -> tuple[StepResult, Verdict]:
        if (found := self._from_cache(box, name, waited=False)) is not None:
            call.done = True  # it came between the two looks
            return found
        result, verdict = self._compile(box, step)
        printed = (self._streams["compile_stdout"], self._streams["compile_stderr"])
        call.done = self._tools.compile_cache.keep(name, box, verdict, result, printed)
        return result, verdict

    def _compile(self, box: Box, step: Step) -> tuple[StepResult, Verdict]:
        self._place(box)
        chosen = PRESETS.get(self._spec.language or "")
        if chosen is not None and chosen.library is not None:
            version = self._tools.toolchains.version_for(self._spec)
            place = self._tools.libraries.of(
                chosen, step.command, self._toolchain, version, self._job.stop
            )
            self._compiler = ("bash", "-c", chosen.library.use, place) if place else ()
        return self._step(box, step, Phase.COMPILING, "compile_")

    def _from_cache(
        self, box: Box, name: str, *, waited: bool
    ) -> tuple[StepResult, Verdict] | None:
        """Take over a cached compile step, with all that it left in the box; None where there is none."""
        with self._tools.compile_cache.find(name, waited=waited) as cached:
            if cached is None:
                return None
            self._enter(Phase.COMPILING)
            streams = [self._capture("compile_" + name) for name in ("stdout", "stderr")]
            for capture, printed in zip(streams, cached.streams(), strict=True):
                for piece in printed:
                    capture.append(piece)
            if cached.entry.verdict is Verdict.OK:  # else nothing of it was kept
                cached.place(box)
            stdout, stderr = (self._stored(capture) for capture in streams)
            step = msgspec.structs.replace(
                cached.entry.step, stdout=stdout, stderr=stderr, cached=True
            )
            return step, cached.entry.verdict

    def _place(self, box: Box) -> None:
        source = self._spec.source
        if source is None:
            return
        chosen = preset_used(self._spec)
        suffixes = chosen.suffixes if chosen else ()
        if source.zip is not None:
            within = chosen is None or bool(chosen.lacks(source.files))
            file = chosen.file if chosen and not chosen.compile_all else ""
            program = ProgramFiles(file=file, suffixes=suffixes) if within else None
            box.unpack(self._chunks(source.zip), program=program)
        for path, content in source.files.items():
            self._check_stop()
            self._write(box, path, content, tuple(map(str.encode, suffixes)))
        if chosen and chosen.aid:
            box.write(f"{AIDS}/{chosen.aid}", [aid(chosen.aid)])

    def _write(self, box: Box, path: str, content: Content, suffixes: tuple[bytes, ...]) -> None:
        """Write a file of the source. Files that came one by one have no mode."""
        chunks = self._chunks(content)
        if content.size <= LARGEST_TEXT:
            chunks = iter([settled(b"".join(chunks), path.encode(), suffixes)])
        first = next(chunks, b"")
        box.write(path, itertools.chain([first], chunks), 0o755 if can_run(first) else 0o644)

    def _step(self, box: Box, step: Step, phase: Phase, prefix: str) -> tuple[StepResult, Verdict]:
        streams = [self._capture(prefix + name) for name in ("stdout", "stderr")]
        with self._input(step) as stdin:
            self._check_stop()
            self._enter(phase)
            self._started = True
            command = self._command(step, stdin)
            secrets = secrets_of(step, self._spec.compile)
            ran = self._ran(box, command, streams, secrets)
        if ran.killed:
            self._check_stop()
            raise SandboxError("Another program on the machine killed the run.")
        compiling = phase is Phase.COMPILING
        if compiling and ran.exit_code and not ran.limit and _hit_file_limit(streams[1]):
            ran = msgspec.structs.replace(ran, limit="file")
        verdict = verdict_of(ran, Verdict.COMPILE_ERROR if compiling else Verdict.RUNTIME_ERROR)
        result = _step_result(ran, self._stored(streams[0]), self._stored(streams[1]))
        if ran.record and ran.exit_code:
            result = msgspec.structs.replace(result, raised=read_record(ran.record, secrets))
        return result, verdict

    def _input(self, step: Step) -> AbstractContextManager[int | None]:
        if self._spec.live_input and step is self._spec.execute:
            return self._tools.inputs.live(self._task.id)
        return self._stdin(step.stdin)

    @contextmanager
    def _stdin(self, content: Content | None) -> Iterator[int | None]:
        """Yield a descriptor that reads the content from its beginning. It belongs to no path, neither in
        the box nor outside, and the program cannot change what is behind it.
        """
        if content is None or not content.size:
            yield None
            return
        fd = self._held(content.size, self._chunks(content))
        try:
            yield fd
        finally:
            os.close(fd)

    def _held(self, size: int, chunks: Iterable[bytes]) -> int:
        small = size <= _SMALL_STDIN
        if small:
            fd = os.memfd_create(STDIN, os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING)
        else:
            fd, path = tempfile.mkstemp(prefix="stdin-", dir=self._folder.parent)
            Path(path).unlink()
        try:
            for piece in chunks:
                write_all(fd, piece)
            if small:
                fcntl.fcntl(fd, fcntl.F_ADD_SEALS, SEALS)
            return os.open(f"/proc/self/fd/{fd}", os.O_RDONLY | os.O_CLOEXEC)
        finally:
            os.close(fd)

    def _ran(
        self, box: Box, command: Command, streams: Sequence[Capture], secrets: Sequence[str]
    ) -> Ran:
        stdout, stderr = (stream.append for stream in streams)
        if not secrets:
            return box.run(command, stdout, stderr, self._job.stop)
        masked = Masker(secrets, stdout), Masker(secrets, stderr)
        ran = box.run(command, *masked, self._job.stop)
        masked[0].end(cut=ran.stdout_truncated)
        masked[1].end(cut=ran.stderr_truncated)
        return ran

    def _enter(self, phase: Phase) -> None:
        self._tools.jobs.enter(self._job, phase)
        if self._fetch_time is None:
            self._fetch_time = self._job.phase_since - self._job.since

    def _command(self, step: Step, stdin: int | None) -> Command:
        if isinstance(step.command, str):
            argv = ("bash", "-c", step.command, "accord", *step.args)
        else:
            argv = fitted((*step.command, *step.args), step.limits, self._tools.sandbox.recorder)
        if step is self._spec.compile:
            argv = (*self._compiler, *argv)
        if step.umask is not None:
            mask = step.umask if isinstance(step.umask, str) else f"{step.umask:o}"
            argv = ("bash", "-c", 'umask "$0" && exec "$@"', mask, *argv)
        own = {"ACCORD_TASK": self._task.id, "ACCORD_REPLICA": str(self._assignment.number)}
        live = _live() if step.live or self._spec.live_input else {}
        path = self._toolchain.env["PATH"]
        packages = variables(self._environment, path) if self._environment else {}
        env = environment(
            self._toolchain.env, go_limit(step.limits), live, own, packages, env_of(step)
        )
        last = step is self._spec.execute and not self._spec.outputs
        recorded = self._is_recorded(step)
        if recorded:
            own_path = env.get("PYTHONPATH")
            recorder = self._tools.sandbox.recorder
            env["PYTHONPATH"] = f"{recorder}:{own_path}" if own_path else recorder
        return Command(
            argv=argv,
            env=env,
            limits=step.limits,
            stdin=stdin,
            processors=0 if step is self._spec.compile else self._tools.jobs.processors(self._job),
            last=last,
            recorded=recorded or argv[0] in ("perl", "ruby"),  # for the signal at a time limit
            own_interpreter=max(self._spec.redundancy.min_quorum, quorum_of(self._task)) > 1,
        )

    def _is_recorded(self, step: Step) -> bool:
        """Return whether exceptions of this step are recorded: of a Python program, but not of a script
        that may run several programs, nor of a judge.
        """
        python = base_of(self._spec.language or "") == "python"
        return (
            python
            and not isinstance(step.command, str)
            and not is_judging(self._assignment.number)
            and bool(self._tools.sandbox.recorder)
        )

    # -- outputs -------------------------------------------------------------------------

    def _capture(self, name: str) -> Capture:
        capture = Capture(self._folder, name, lambda: self._tools.jobs.noticed(self._job))
        self._streams[name] = capture
        return capture

    def _stored(self, capture: Capture) -> Content:
        content, path = capture.finish()
        if path is not None:
            self._files[content.digest] = path
        return content

    def _collect(self, box: Box) -> tuple[dict[str, Content], tuple[str, ...]]:
        kept: dict[str, Content] = {}
        dropped: list[str] = []
        if not self._spec.outputs:
            return kept, ()
        names = NAMES
        caps = self._tools.settings
        found = box.collect(self._spec.outputs, caps.kept_files, caps.kept_bytes)
        for number, item in enumerate(found):
            self._check_stop()
            path = item.path if isinstance(item, Kept) else item
            names -= len(path.encode(errors="replace"))
            if names < 0:
                dropped.append("…")
                break
            if isinstance(item, Kept):
                kept[path] = self._keep(item, number)
            else:
                dropped.append(path)
        return kept, tuple(dropped)

    def _keep(self, item: Kept, number: int) -> Content:
        folder = self._folder
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        content = save(item.chunks, folder / f"kept-{number}")
        if not content.size:
            return EMPTY
        self._files[content.digest] = folder / f"kept-{number}"
        return content

    def _chunks(self, content: Content) -> Iterator[bytes]:
        return self._tools.inputs.chunks(content, self._job)

    # -- the end -------------------------------------------------------------------------

    def _check_stop(self) -> None:
        if self._job.stop.is_set():
            raise Stopped

    def _failure(self, error: Exception) -> Failure:
        error_class, message = _classified(error)
        if error_class is ErrorClass.INTERNAL_FAIL and not self._job.stop.is_set():
            _log.error(
                "A replica could not be run",
                extra={"action": "run_failed", "task": self._task.id, "slot": self._slot},
                exc_info=error,
            )
        return Failure(error_class=error_class, message=message, started=self._started)

    def _emptied(self, box: Box | None) -> str | None:
        """Close the box. Return why it could not be emptied, None where it could."""
        try:
            return self._closed(box)
        finally:
            if self._environment is not None:
                self._tools.environments.release(self._environment)
                self._environment = None

    def _closed(self, box: Box | None) -> str | None:
        if box is None:
            return None
        self._tools.jobs.detach(self._job, box)
        try:
            box.close()
        except Exception as error:  # noqa: BLE001 - whatever it is, processes may be left in the box
            _log.exception(
                "A box could not be emptied; its slot is out of service until a restart",
                extra={"action": "slot_lost", "task": self._task.id, "slot": self._slot},
            )
            return f"The box could not be emptied: {error}"
        return None

    def _ended(self, end: Result | Failure, stuck: str | None) -> RunEnd:
        if stuck is not None:
            failure = Failure(
                error_class=ErrorClass.INTERNAL_FAIL, message=stuck, started=self._started
            )
            return RunEnd(finished=self._finished(failure), reusable=False)
        stopping = self._job.why is StopReason.STOPPING and not isinstance(end, Result)
        if stopping and not self._started:
            return RunEnd(finished=without_result(self._job, killed=False))
        if stopping or self._job.why is StopReason.CANCELLED:
            return RunEnd(finished=self._finished(None))
        if not isinstance(end, Result):
            return RunEnd(finished=self._finished(end))
        end = msgspec.structs.replace(end, fetch_time=self._fetch_time or 0.0)
        return RunEnd(finished=self._finished(end), files=self._files)

    def _finished(self, end: Result | Failure | None) -> Finished:
        return Finished(
            task=self._task.id,
            number=self._assignment.number,
            registration=self._assignment.registration,
            end=end,
            killed=end is None,
            started=self._started or isinstance(end, Result),
        )


@functools.cache
def _live() -> dict[str, str]:
    """Return the variables by which programs print each line at once, as far as this machine can do it."""
    places = (f"/usr/{folder}/coreutils/libstdbuf.so" for folder in ("libexec", "lib"))
    library = next((place for place in places if Path(place).exists()), None)
    return _LIVE | ({"LD_PRELOAD": library, **_LINES} if library else {})


def unforeseen(job: Job, error: Exception) -> Finished:
    """Return the end of a replica of which our own code failed."""
    message = f"The executor failed unexpectedly: {type(error).__name__}: {error}"
    failure = Failure(error_class=ErrorClass.INTERNAL_FAIL, message=message, started=True)
    return Finished(task=job.key[0], number=job.key[1], registration=job.registration, end=failure)


def _classified(error: Exception) -> tuple[ErrorClass, str]:
    if isinstance(error, Invalid):
        return ErrorClass.BAD_INPUT, error.message
    if isinstance(error, MemoryError):
        return ErrorClass.RESOURCE_FAIL, "The executor has too little memory."
    short = next(
        (e for e in _causes(error) if isinstance(e, OSError) and e.errno in _SHORT_OF), None
    )
    if short is not None:
        return ErrorClass.RESOURCE_FAIL, f"The executor ran out of a resource: {short.strerror}."
    if isinstance(error, NotFound):
        return ErrorClass.INTERNAL_FAIL, "An input file of the task no longer exists."
    if isinstance(error, Stopped):
        return ErrorClass.INTERNAL_FAIL, "The run was stopped."
    if isinstance(error, JudgeBroke):
        return ErrorClass.JUDGE_FAIL, error.message
    if isinstance(error, (SandboxError, Corrupt)):
        return ErrorClass.INTERNAL_FAIL, error.message
    return ErrorClass.INTERNAL_FAIL, f"The run failed: {type(error).__name__}: {error}"


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__


def _hit_file_limit(stderr: Capture) -> bool:
    """Return whether a compiler says that a file became too large. It removes the file, and ends as if the
    program were at fault.
    """
    said = stderr.read(0, INLINE_STREAM)
    return b"File size limit exceeded" in said or b"File too large" in said


def _step_result(ran: Ran, stdout: Content, stderr: Content) -> StepResult:
    return StepResult(
        exit_code=ran.exit_code,
        signal=ran.signal,
        wall_time=ran.wall_time,
        cpu_time=ran.cpu_time,
        peak_memory=ran.peak_memory,
        processes=ran.processes,
        written=ran.written,
        limit=ran.limit,
        stdout=stdout,
        stderr=stderr,
        stdout_truncated=ran.stdout_truncated,
        stderr_truncated=ran.stderr_truncated,
    )


def save(chunks: Iterable[bytes], path: Path) -> Content:
    """Write a file of a result, and return it as content."""
    digest, size = hashlib.sha256(), 0
    with path.open("wb") as file:
        for chunk in chunks:
            file.write(chunk)
            digest.update(chunk)
            size += len(chunk)
        file.flush()
        os.fsync(file.fileno())
    return Content(digest=Digest(digest.hexdigest()), size=size)
