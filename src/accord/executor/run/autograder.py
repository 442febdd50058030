"""Runs a submission with the Gradescope autograder in its problem's image.

The autograder runs as root in a container like the one that has built the image, with the layout that
Gradescope documents (gradescope/autograder_samples, docs/specs.md).
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from typing import IO

from msgspec.structs import replace

from accord.core.grading import autograder
from accord.core.grading.exposure import starts_confidential
from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.network import HostRules, NetworkRules
from accord.core.model.replica import Phase
from accord.core.model.result import Content, Feedback, Result, StepResult, TestIsolation, Verdict
from accord.core.model.spec import CasePackRef, Source
from accord.executor.run.context import Run
from accord.executor.run.machine_faults import confirm_verdict, note_interruption
from accord.executor.run.outputs import Outputs
from accord.executor.run.step import open_anonymous_file, step_result, verdict_of
from accord.ports.sandbox import CommandResult
from accord.sandbox.container.container import Container, ContainerSpec
from accord.sandbox.container.supervisor import SupervisedCommand
from accord.sandbox.egress import Refused, RelayLimits
from accord.sandbox.guest.unzip import looks_executable
from accord.sandbox.handle import MAX_ARCHIVE_DEPTH
from accord.sandbox.refusals import RefusalLog
from accord.sandbox.router import Router

_ROOT_DIR = "/autograder"
_SUBMISSION_DIR = f"{_ROOT_DIR}/submission"
_RESULTS_DIR = f"{_ROOT_DIR}/results"
_RESULTS_PATH = f"{_RESULTS_DIR}/{autograder.RESULTS_FILE}"
_LOG_PATH = f"{_RESULTS_DIR}/{autograder.LOG_FILE}"
_SCRIPT = f'{autograder.COMMAND} || echo "run_autograder ended with exit code $?"'
"""As on Gradescope, the exit code does not affect the score."""
_NOT_RUN_EXIT_CODE = 127
"""The script never exits with this, so it means that its shell could not be loaded."""
_DEFAULT_ENV = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "LANG": "C.UTF-8",
}
_MAX_LOG_BYTES = 128 << 10


def run_autograder(run: Run, pack: CasePackRef, metadata: Content, outputs: Outputs) -> Result:
    """Return the submission's result. It has no points if the autograder reported none.

    Raises if the container or the machine fails.
    """
    run.is_confidential = starts_confidential(run.assignment.task)
    refusals = RefusalLog()
    with _open_container(run, refusals.add) as container:
        _write_inputs(run, container, metadata)
        command_result, files = _execute(run, container)

    note_interruption(run, command_result)
    step = step_result(command_result, ())
    verdict = verdict_of(command_result, Verdict.RUNTIME_ERROR)
    notes = refusals.take_lines()
    if step.exit_code == 0 and step.limit == "memory":  # it can fail that test, and go on
        verdict = Verdict.OK
        notes += b"Accord: a process was stopped at the memory limit.\n"
    if notes:
        files[autograder.LOG_FILE] += b"\n" + notes

    result = Result(
        verdict=Verdict.RUNTIME_ERROR if verdict is Verdict.OK else verdict,
        execute=step,
        test_isolation=TestIsolation(isolated=False, reason=autograder.NOT_ISOLATED_REASON),
        output_files={
            autograder.OUTPUT_PREFIX + name: outputs.save_file(f"kept-{name}", [data])
            for name, data in files.items()
        },
    )

    try:
        results = _read_results(files, step, verdict)
    except ValueError as error:
        return replace(result, feedback=Feedback(check="autograder", message=str(error)))
    if not autograder.reaches_score(results.total, pack.points):
        # The verdict can be ok although hidden tests have failed. Lost points are therefore checked
        # like a wrong answer, in case a fault of the machine caused them.
        confirm_verdict(run, Verdict.WRONG_ANSWER)
    return replace(
        result,
        verdict=autograder.decide_verdict(results, pack.points),
        # Only the results count. A judicator rejects the verdict ok for a step that has failed.
        execute=replace(step, exit_code=0, signal=None, limit=None),
        points=results.total,
        score_visibility=results.score_visibility,
    )


@contextlib.contextmanager
def _open_container(run: Run, on_refusal: Callable[[Refused], None]) -> Iterator[Container]:
    task = run.assignment.task
    spec = task.spec
    context = run.context
    if context.containers is None or spec.environment is None:
        raise Invalid("An autograder needs a server, and an image.")

    runtime, image = context.containers.acquire(spec.environment, task.user)
    if runtime.is_single_user and not spec.requires.allow_single_user:
        raise SandboxError("The autograder needs a range of uids, and this executor has none.")
    if spec.network and not context.settings.allowed_hosts:
        raise SandboxError("The autograder needs the network, and this executor allows no hosts.")

    cores = sorted(os.sched_getaffinity(0))
    first_core = run.slot * run.cpu_count % len(cores)
    limits = spec.execute.limits
    container_spec = ContainerSpec(
        user="",  # a slot runs one task at a time, so its tasks can share a range of uids
        memory_bytes=limits.memory,
        disk_bytes=limits.disk,
        processes=limits.processes,
        # The list is doubled so that the slice can wrap around to the first core.
        cores=(2 * cores)[first_core : first_core + run.cpu_count],
        image=image,
        mounts=context.settings.mounts,
        is_confidential=run.is_confidential,
        has_network=spec.network,
    )

    with contextlib.ExitStack() as stack:
        container = Container(runtime, container_spec, context.clock)
        stack.callback(container.close)
        if spec.network:
            rules = HostRules(context.settings.allowed_hosts)
            relay_limits = RelayLimits(container.group.network_throttle)
            router = Router(container.router_fds, rules, NetworkRules(), relay_limits, on_refusal)
            stack.callback(router.close)
        yield container


def _write_inputs(run: Run, container: Container, metadata: Content) -> None:
    """Write the files byte for byte under their own names. Raises Invalid if they cannot be written."""
    spec = run.assignment.task.spec
    source = spec.source or Source()
    settings = run.context.settings
    max_bytes = min(settings.max_archive_bytes, spec.execute.limits.disk)
    if sum(content.size for content in source.files.values()) > spec.execute.limits.disk:
        raise Invalid("The task's files are larger than its disk limit.", field="limits.disk")

    try:
        container.request(
            "prepare",
            directories=[_SUBMISSION_DIR, _RESULTS_DIR],
            removed=[_RESULTS_PATH, _LOG_PATH],
        )
        _write_file(
            run, container, _ROOT_DIR, "submission_metadata.json", metadata, keeps_mode=True
        )
        if source.zip is not None:
            limits = (max_bytes, settings.max_archive_entries, MAX_ARCHIVE_DEPTH)
            with _open_content(run, source.zip) as fd:
                container.request("unzip", [fd], directory=_SUBMISSION_DIR, limits=limits)
        for path, content in source.files.items():
            _write_file(run, container, _SUBMISSION_DIR, path, content)
    except Invalid as error:
        raise Invalid(f"The files cannot be written: {error.message}", field="source") from error


def _open_content(run: Run, content: Content) -> contextlib.AbstractContextManager[int]:
    return open_anonymous_file(content.size, run.read(content), run.directory.parent)


def _write_file(
    run: Run,
    container: Container,
    directory: str,
    path: str,
    content: Content,
    *,
    keeps_mode: bool = False,
) -> None:
    with _open_content(run, content) as fd:
        mode = 0o755 if looks_executable(os.pread(fd, 4, 0)) else 0o644
        container.request(
            "write", [fd], directory=directory, path=path, mode=mode, keeps_mode=keeps_mode
        )


def _execute(run: Run, container: Container) -> tuple[CommandResult, dict[str, bytes]]:
    """Run the autograder. Return how it has ended, and its log and results by file name."""
    task = run.assignment.task
    image = task.spec.image
    shell = "bash" if image and "bash" in image.commands else "sh"
    env = {**_DEFAULT_ENV, **(image.env if image else {}), "ACCORD_TASK": task.id}

    run.raise_if_stopped()
    run.enter_phase(Phase.RUNNING)
    run.started = True
    command = SupervisedCommand(
        container,
        (shell, "-c", _SCRIPT),
        env,
        task.spec.execute.limits,
        run.context.clock,
        cwd=_ROOT_DIR,
        log_path=_LOG_PATH,
    )
    with contextlib.closing(command):
        result = command.wait(run.control.stop)
        run.raise_if_stopped()
        if result.exit_code == _NOT_RUN_EXIT_CODE:
            raise SandboxError(f"The autograder's {shell} could not be started.")

        files = {}
        for fd in container.request("collect", path=_RESULTS_PATH)[1] if container.is_alive else ():
            with os.fdopen(fd, "rb", buffering=0) as file:
                files[autograder.RESULTS_FILE] = _read_both_ends(file, autograder.MAX_RESULTS_BYTES)
        container.check_files()
        return result, {**files, autograder.LOG_FILE: _read_both_ends(command.log, _MAX_LOG_BYTES)}


def _read_both_ends(file: IO[bytes], max_bytes: int) -> bytes:
    """Return a file, or ``max_bytes`` of its beginning and end with a marker between them."""
    fd = file.fileno()
    size = os.fstat(fd).st_size
    if size <= max_bytes:
        return os.pread(fd, size, 0)
    half = max_bytes // 2
    return os.pread(fd, half, 0) + b"\n[...]\n" + os.pread(fd, half, size - half)


def _read_results(
    files: dict[str, bytes], step: StepResult, verdict: Verdict
) -> autograder.AutograderResults:
    """Parse the results. Raises ValueError with a sentence for the teacher if there are none."""
    if verdict is not Verdict.OK and step.limit:
        raise ValueError(f"run_autograder was stopped at its {step.limit} limit.")
    if autograder.RESULTS_FILE not in files:
        raise ValueError("run_autograder ended without writing /autograder/results/results.json.")
    return autograder.parse_results(files[autograder.RESULTS_FILE])
