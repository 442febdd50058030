"""Prepares and runs one program, a submission or a checker, in a sandbox."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import cast

import msgspec

from accord.core.grading.exposure import exposure_of
from accord.core.grading.function_tests import has_function_tests
from accord.core.lifecycle.admission import active_preset
from accord.core.model.errors import Invalid, SandboxError, ToolchainBroken
from accord.core.model.languages import FIXED_HASH_ENV, HELPER_DIR, PRESETS
from accord.core.model.output_files import DroppedFile, KeptFiles
from accord.core.model.replica import Phase, is_comparison_number
from accord.core.model.result import Content, StepResult, Verdict
from accord.core.model.spec import Spec, Step, env_of, find_disk_limit, secrets_of
from accord.core.model.task import quorum_of
from accord.core.model.user import AUDIT_USER
from accord.core.scheduling.executor import toolchain_language
from accord.executor.cache.disk import SharedCall
from accord.executor.cache.unpacked import UnpackedEnvironment, package_variables
from accord.executor.run.context import Run
from accord.executor.run.interactor import Pipes
from accord.executor.run.machine_faults import SMALL_EXECUTOR_MESSAGE, note_interruption
from accord.executor.run.outputs import COMPILE_PREFIX, ContentReader, Outputs
from accord.executor.run.read_only_files import READ_ONLY_ENV, ReadOnlyFiles
from accord.executor.run.step import (
    build_argv,
    hit_file_limit,
    hit_heap_limit,
    live_output_env,
    open_anonymous_file,
    run_command,
    step_result,
    verdict_of,
)
from accord.executor.toolchain_health import read_support_file
from accord.executor.toolchains import SandboxSetup, memory_env, sandbox_env
from accord.ports.sandbox import (
    Command,
    CommandResult,
    ImageRoot,
    Mount,
    OutputFile,
    Preload,
    ProgramFiles,
    Sandbox,
)
from accord.sandbox.guest.unzip import MAX_TEXT_BYTES, looks_executable, normalize_if_source
from accord.system import logs
from accord.system.disk import open_replacement, while_room

_MAX_SNAPSHOT_FILES = 100_000
"""The maximum number of files and directories in a snapshot of the work directory."""

StepOutcome = tuple[StepResult, Verdict]
"""A step's result without its streams, which stay in the ``Outputs``, and its verdict."""

replace = msgspec.structs.replace

_log = logs.get_logger("executor.run")


class ProgramRunner:
    """Runs the program of ``spec``: ``open``, ``prepare``, ``execute``, ``collect``, ``clean_up``.

    After ``clean_up`` it can be opened again, with a clean sandbox. Use it as a context manager.

    Args:
        slot: the sandbox slot; the run's own if None.
        mounts: in addition to those of the toolchain and the environment.
        preload: the Python modules for the sandboxes that it opens.
    """

    def __init__(
        self,
        run: Run,
        spec: Spec,
        *,
        slot: int | None = None,
        mounts: Sequence[Mount] = (),
        preload: Preload = Preload(),
    ) -> None:
        self._run = run
        self._context = run.context
        self._spec = spec
        self._task = replace(run.assignment.task, spec=spec)
        self._slot = run.slot if slot is None else slot
        self._mounts = mounts
        self._toolchain = SandboxSetup()
        self._toolchain_files: UnpackedEnvironment | None = None
        self.preload = preload
        self._disk_bytes = find_disk_limit(spec)
        self._sandbox: Sandbox | None = None
        self._environment: UnpackedEnvironment | None = None
        self._has_modified_image = False
        self._parent_command: Command | None = None

        # A function test that is not isolated brings its files into the program's sandbox.
        has_links = spec.read_only_files or (spec.checker_files and has_function_tests(spec))
        self._read_only = ReadOnlyFiles(run.context, self._slot) if has_links else None

    def __enter__(self) -> ProgramRunner:
        return self

    def __exit__(self, *_: object) -> None:
        self.clean_up()
        for unpacked in (self._environment, self._toolchain_files):
            if unpacked is not None:
                self._context.environments.release(unpacked)
        self._environment = None
        self._toolchain_files = None

    @property
    def is_open(self) -> bool:
        return self._sandbox is not None

    @property
    def sandbox(self) -> Sandbox:
        if self._sandbox is None:
            raise SandboxError("The sandbox has been closed.")
        return self._sandbox

    # -- open and clean up ---------------------------------------------------------------

    def open(self, snapshot: Path | None = None) -> None:
        """Open a clean sandbox, with the work directory of ``snapshot`` if given.

        Raises Invalid if the source cannot fit, and SandboxError.
        """
        spec = self._spec
        context = self._context
        self._note_spec()

        files = spec.source.files if spec.source else {}
        if sum(content.size for content in files.values()) > self._disk_bytes:
            raise Invalid("The task's files are larger than its disk limit.", field="limits.disk")
        if spec.network and not context.settings.has_network:
            raise SandboxError(
                "The task needs the network, but the network is off on this executor."
            )

        if spec.environment is not None and self._environment is None:
            self._environment = context.environments.acquire(
                spec.environment, self._slot, self._run.control.stop
            )
        self._toolchain = self._acquire_toolchain()
        image = self._toolchain.image
        if isinstance(self._environment, ImageRoot):
            image = self._environment

        mounts = [
            *self._toolchain.mounts,
            *self._mounts,
            *(() if image else context.libraries.mounts),
        ]
        if isinstance(self._environment, Mount):
            mounts.append(self._environment)
        if self._read_only:
            self._read_only.replace(spec.read_only_files.values(), self._run.control.stop)
            mounts.append(self._read_only.mount)

        # Audits run programs of any user, so they must not reuse each other's sandboxes.
        user = "" if self._task.user == AUDIT_USER else self._task.user
        if user and self._run.is_confidential:
            user += " " + exposure_of(self._run.assignment.task, confidential=True).secret

        has_fixed_hashes = FIXED_HASH_ENV.items() <= spec.execute.env.items()
        with snapshot.open("rb", buffering=0) if snapshot else nullcontext() as file:
            self._sandbox = context.sandbox_provider.open(
                self._slot,
                self._disk_bytes,
                mounts,
                user,
                network=spec.network,
                snapshot_fd=file.fileno() if file else None,
                preload=replace(self.preload, has_fixed_hashes=has_fixed_hashes),
                confidential=self._run.is_confidential,
                image=image,
            )
        self._run.control.attach(self._sandbox)

        # Without namespaces, each slot's files have another path, and a snapshot may be from another slot.
        if snapshot and self._read_only and not self._read_only.mount.target:
            self.link_files(spec.read_only_files)

    def _acquire_toolchain(self) -> SandboxSetup:
        """Return the toolchain's mounts and variables.

        A toolchain that Accord distributes as an archive is fetched first. Raises ToolchainBroken
        if it is unusable.
        """
        toolchains = self._context.toolchains
        toolchain = self._spec.toolchain
        if toolchain and toolchain.is_installed and self._toolchain_files is None:
            try:
                self._toolchain_files = self._context.environments.acquire(
                    toolchain.environment, self._slot, self._run.control.stop
                )
            except Invalid as error:  # the archive is not the task's input, so it is not to blame
                raise ToolchainBroken(error.message) from error
            toolchains.attach(toolchain, cast(ImageRoot, self._toolchain_files))
        if toolchain and toolchains.describe(self._spec) is None:
            raise ToolchainBroken(f"The executor no longer has the toolchain {toolchain}.")
        return toolchains.for_task(self._spec)

    def hand_over(self, run: Run) -> None:
        """Transfer the open sandbox to a later run, so that stopping that run kills it."""
        self._run.control.detach(self.sandbox)
        self._run = run
        run.control.attach(self.sandbox)
        self._note_spec()

    def _note_spec(self) -> None:
        self._run.specs[self._spec.language, self._spec.execute.command] = self._spec

    def clean_up(self) -> None:
        """Close the sandbox, if one is open. Never raises: a failure sets the run's ``cleanup_error``."""
        sandbox, self._sandbox = self._sandbox, None
        self._parent_command = None
        if sandbox is None:
            return
        self._run.control.detach(sandbox)
        try:
            sandbox.close()
        except Exception as error:  # noqa: BLE001 - any error may leave processes running
            _log.exception(
                "A sandbox could not be cleaned up; its slot is out of service until a restart",
                extra={"action": "slot_lost", "task": self._task.id, "slot": self._slot},
            )
            self._run.cleanup_error = f"The sandbox could not be cleaned up: {error}"

    def end_case(self) -> None:
        """Like ``clean_up``, but a sandbox whose parent can run another test case stays open."""
        if not self.has_parent:
            self.clean_up()

    # -- prepare -------------------------------------------------------------------------

    def prepare(self, outputs: Outputs) -> tuple[StepResult | None, Verdict]:
        """Write the source, compile it and add the data. Return the compile step's outcome, if any."""
        compiled = None
        verdict = Verdict.OK
        if self._spec.compile is None:
            self.write_source()
        else:
            compiled, verdict = self._compile_with_cache(self._spec.compile, outputs)
        if self._spec.data is not None and verdict is Verdict.OK:
            self.sandbox.unpack(self._run.read(self._spec.data), "data")
        if verdict is Verdict.OK:
            self.link_files(self._spec.read_only_files)
        return compiled, verdict

    def link_files(self, files: Mapping[str, Content]) -> None:
        """Put the spec's ``read_only_files``, or its ``checker_files``, into the work directory."""
        if self._read_only:
            for path, content in files.items():
                self.sandbox.link(path, self._read_only.add(content, self._run.control.stop))

    def start_parent(self) -> None:
        """Try to give the prepared program a parent, from which ``execute`` forks it until ``clean_up``.

        Each such call must have the spec's own step, and no other option than a stdin in memory.
        """
        command = self._build_execute_command(self._spec.execute, record_exceptions=True)
        self.sandbox.start_parent(command)
        self._parent_command = command if self.sandbox.has_parent else None

    @property
    def has_parent(self) -> bool:
        return self._parent_command is not None and self.sandbox.has_parent

    @property
    def has_lost_parent(self) -> bool:
        return self._parent_command is not None and not self.sandbox.has_parent

    def write_source(self) -> None:
        source = self._spec.source
        if source is None:
            return
        preset = active_preset(self._spec)
        suffixes = preset.suffixes if preset else ()
        if source.zip is not None:
            program_in_zip = preset is None or bool(preset.missing_file(source.files))
            file = preset.file if preset and not preset.compile_all else ""
            program = ProgramFiles(file=file, suffixes=suffixes) if program_in_zip else None
            self.sandbox.unpack(self._run.read(source.zip), program=program)
        for path, content in source.files.items():
            self._run.raise_if_stopped()
            self._write_source_file(path, content, tuple(map(str.encode, suffixes)))
        if preset and preset.helper_file:
            self.sandbox.write(
                f"{HELPER_DIR}/{preset.helper_file}", [read_support_file(preset.helper_file)]
            )

    def _write_source_file(self, path: str, content: Content, suffixes: tuple[bytes, ...]) -> None:
        """Write one source file. Files sent individually have no mode, so it is inferred from the content."""
        chunks = self._run.read(content)
        if content.size <= MAX_TEXT_BYTES:
            chunks = iter([normalize_if_source(b"".join(chunks), path.encode(), suffixes)])
        first_chunk = next(chunks, b"")
        self.sandbox.write(
            path,
            itertools.chain([first_chunk], chunks),
            0o755 if looks_executable(first_chunk) else 0o644,
        )

    def save_snapshot(self, path: Path) -> None:
        """Save the work directory for ``open``.

        Raises Invalid if it has too many files or exceeds the disk limit: a sparse file can have any length.
        """
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open_replacement(path, durable=False) as file:  # slots may save a checker concurrently
            chunks = self.sandbox.save(_MAX_SNAPSHOT_FILES, self._disk_bytes)
            file.writelines(while_room(file.fileno(), chunks))

    def _compile_with_cache(self, step: Step, outputs: Outputs) -> StepOutcome:
        """Compile, unless an identical compile step is cached or in progress."""
        compile_cache = self._context.compile_cache
        key = compile_cache.key(self._task, self._disk_bytes)
        if key is None:
            return self._compile(step, outputs)
        if (cached := self._restore_compile(key, outputs, waited=False)) is not None:
            return cached
        with compile_cache.join(key, self._run.control.stop) as call:
            if call.is_first:
                return self._compile_and_cache(step, outputs, key, call)
        cached = self._restore_compile(key, outputs, waited=True) if call.has_result else None
        return cached or self._compile(step, outputs)

    def _compile_and_cache(
        self, step: Step, outputs: Outputs, key: str, call: SharedCall
    ) -> StepOutcome:
        if (cached := self._restore_compile(key, outputs, waited=False)) is not None:
            call.has_result = True  # another run cached it since the first lookup
            return cached
        result, verdict = self._compile(step, outputs)
        compile_cache = self._context.compile_cache
        # A custom command can hide that its compiler was killed, and even succeed without it.
        is_doubtful = self._run.interruption or (
            verdict is not Verdict.OK
            and (
                active_preset(self._spec) is None
                or key != compile_cache.key(self._task, self._disk_bytes, fresh=True)
            )
        )
        if is_doubtful or self._has_modified_image:  # the cache restores only the work directory
            call.has_result = False
            return result, verdict
        streams = (outputs.streams["compile_stdout"], outputs.streams["compile_stderr"])
        call.has_result = compile_cache.store(key, self.sandbox, verdict, result, streams)
        return result, verdict

    def _restore_compile(self, key: str, outputs: Outputs, *, waited: bool) -> StepOutcome | None:
        """Restore a cached compile step and its files into the sandbox. Return None on a cache miss."""
        with self._context.compile_cache.find(key, waited=waited) as cached:
            if cached is None:
                return None
            outputs.enter_phase(Phase.COMPILING)
            streams = outputs.open_streams(COMPILE_PREFIX)
            for capture, chunks in zip(streams, cached.streams(), strict=True):
                for chunk in chunks:
                    capture.append(chunk)
            if cached.entry.verdict is Verdict.OK:  # a failed compile caches no files
                cached.restore_into(self.sandbox)
            return replace(cached.entry.step, cached=True), cached.entry.verdict

    def _compile(self, step: Step, outputs: Outputs) -> StepOutcome:
        self.write_source()
        wrapper = self._library_wrapper(step)
        with self.open_stdin(step.stdin) as stdin:
            command = self.build_command(step, stdin, wrapper, record_exceptions=outputs.is_live)
            result = self._run_step(step, command, outputs, Phase.COMPILING)
        self._has_modified_image = result.modified_image
        if (
            result.exit_code
            and not result.limit
            and hit_file_limit(outputs.streams["compile_stderr"])
        ):
            result = replace(result, limit="file")
        secrets = secrets_of(step, self._spec.compile)
        return step_result(result, secrets), verdict_of(result, Verdict.COMPILE_ERROR)

    def _builds_in(self, step: Step) -> bool:
        """Return whether an execute step's script may be what compiles, with a library that is essential."""
        preset = PRESETS.get(self._spec.language or "")
        if not (preset and preset.library and preset.library.wait_for_build):
            return False
        has_compiled = self._spec.compile and self._library_wrapper(self._spec.compile)
        return isinstance(step.command, str) and not has_compiled

    def _library_wrapper(self, step: Step) -> tuple[str, ...]:
        """Return the command that makes the compiler use a precompiled library; empty if there is none."""
        preset = PRESETS.get(self._spec.language or "")
        if preset is None or preset.library is None or self._spec.image:
            return ()
        version = str(self._context.toolchains.describe(self._spec))
        words = (step.command,) if isinstance(step.command, str) else step.command
        command = (*words, *step.args)
        path = self._context.libraries.get_or_build(
            preset, command, self._toolchain, version, self._run.control.stop
        )
        return ("bash", "-c", preset.library.wrapper_script, path) if path else ()

    # -- run a step ----------------------------------------------------------------------

    def open_stdin(
        self, content: Content | None, read: ContentReader | None = None
    ) -> AbstractContextManager[int | None]:
        """Return a context with a descriptor of the content, or with None if it is empty."""
        if content is None or not content.size:
            return nullcontext()
        chunks = (read or self._run.read)(content)
        return open_anonymous_file(content.size, chunks, self._temp_dir)

    @functools.cached_property
    def _temp_dir(self) -> Path:
        return self._run.directory.parent

    def execute(
        self,
        step: Step,
        outputs: Outputs,
        *,
        stdin: int | None = None,
        pipes: Pipes | None = None,
        record_exceptions: bool = False,
        overtime: float = 1.0,
        watchdog: float | None = None,
        on_start: Callable[[], None] | None = None,
    ) -> StepOutcome:
        """Run the prepared program. ``pipes`` connect it to another one, instead of stdin and stdout.

        The program is killed only at ``overtime`` times its time limits. ``on_start`` is called
        when it is started. Raises Stopped, SandboxError, or OSError if its output cannot be kept.
        """
        record_exceptions &= not watchdog  # both use descriptor 3
        command = replace(
            self._parent_command
            or self._build_execute_command(step, record_exceptions=record_exceptions),
            stdin=stdin,
            pipes=pipes,
            overtime=overtime,
            watchdog=watchdog,
            on_start=on_start,
        )
        is_comparison = is_comparison_number(self._run.assignment.number)
        phase = Phase.CHECKING if is_comparison else Phase.RUNNING
        result = self._run_step(step, command, outputs, phase)
        secrets = secrets_of(step, self._spec.compile)
        return step_result(result, secrets), verdict_of(result, Verdict.RUNTIME_ERROR)

    def _build_execute_command(self, step: Step, *, record_exceptions: bool) -> Command:
        wrapper = self._library_wrapper(step) if self._builds_in(step) else ()
        command = self.build_command(step, None, wrapper, record_exceptions=record_exceptions)
        return replace(command, processors=self._run.cpu_count, is_last=not self._spec.outputs)

    def _run_step(
        self, step: Step, command: Command, outputs: Outputs, phase: Phase
    ) -> CommandResult:
        streams = outputs.open_streams(COMPILE_PREFIX if phase is Phase.COMPILING else "")
        self._run.raise_if_stopped()
        outputs.enter_phase(phase)
        self._run.started = True
        secrets = secrets_of(step, self._spec.compile)
        result = run_command(self.sandbox, command, streams, secrets, self._run.control.stop)
        if result.killed:
            self._run.raise_if_stopped()
            raise SandboxError("Another program on the machine killed the run.")
        if result.exceeded_budget:
            streams[1].append(f"\nAccord: {SMALL_EXECUTOR_MESSAGE}\n".encode())
        for stream in streams:
            stream.raise_write_error()  # an incomplete output must not be judged
        may_redirect = phase is Phase.COMPILING or isinstance(step.command, str)  # with 2>&1
        note_interruption(self._run, result, *(streams if may_redirect else streams[1:]))
        return (
            replace(result, limit="memory") if hit_heap_limit(step, result, streams[1]) else result
        )

    def build_command(
        self,
        step: Step,
        stdin: int | None,
        wrapper: Sequence[str] = (),
        *,
        record_exceptions: bool = False,
    ) -> Command:
        recorder = self._context.sandbox_provider.recorder_dir
        image = self._spec.image
        is_live = step.live or self._spec.live_input
        shell = "sh" if image and "bash" not in image.commands else "bash"
        argv = build_argv(step, recorder, wrapper, shell)

        path = self._toolchain.env["PATH"]
        mount = self._environment
        env = sandbox_env(
            self._toolchain.env,
            memory_env(self._spec.language, step.limits),
            live_output_env(in_image=image is not None) if is_live else {},
            {"ACCORD_TASK": self._task.id, "ACCORD_REPLICA": str(self._run.assignment.number)},
            package_variables(mount, path) if isinstance(mount, Mount) else {},
            READ_ONLY_ENV if self._read_only else {},
            env_of(step),
        )

        recorded = record_exceptions and bool(recorder) and self._can_record_exceptions(step)
        if recorded:
            python_path = env.get("PYTHONPATH")
            env["PYTHONPATH"] = f"{recorder}:{python_path}" if python_path else recorder

        return Command(
            argv=argv,
            env=env,
            limits=step.limits,
            memory_budget=self._run.memory_budget,
            stdin=stdin,
            # Perl and Ruby need this too, to get the signal that flushes their output at a time limit.
            record_crash=recorded or argv[0] in ("perl", "ruby"),
            fresh_interpreter=max(self._spec.redundancy.min_quorum, quorum_of(self._task)) > 1,
        )

    def _can_record_exceptions(self, step: Step) -> bool:
        """Return whether the step's uncaught Python exceptions can be recorded.

        They cannot for a shell script, which may run several programs, or for a run that compares
        replicas' results.
        """
        return (
            toolchain_language(self._spec.language or "") == "python"
            and not isinstance(step.command, str)
            and not is_comparison_number(self._run.assignment.number)
        )

    # -- collect -------------------------------------------------------------------------

    def collect(self, outputs: Outputs) -> KeptFiles:
        """Save the output files that are within the limits."""
        settings = self._context.settings
        limits = settings.max_output_files, settings.max_output_bytes
        files = KeptFiles(*limits)
        for number, item in enumerate(self.list_output_files(*limits)):
            self._run.raise_if_stopped()
            if isinstance(item, DroppedFile):
                files.drop(item)
            elif files.admit(item.path, item.size):
                files.contents[item.path] = outputs.write_file(f"kept-{number}", item.chunks)
        outputs.sync_files(files.contents.values())
        return files

    def list_output_files(
        self, max_files: int, max_bytes: int
    ) -> Iterator[OutputFile | DroppedFile]:
        """Yield the files that match the spec's ``outputs``, like ``Sandbox.collect``."""
        globs = self._spec.outputs
        return self.sandbox.collect(globs, max_files, max_bytes) if globs else iter(())
