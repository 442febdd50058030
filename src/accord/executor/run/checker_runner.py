"""Checks a program's output against the required format and the expected output.

``core.grading.checks`` defines the checks and their results. A built-in comparison takes linear time, so
it runs in this process, up to a bound on the size. Everything else is checked in a sandbox, by the user's
checker or the built-in ``accord.checker``. The caller supplies the function that runs a sandbox.
"""

from __future__ import annotations

import functools
import hashlib
import importlib.util
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec

from accord.core.grading import checker_protocols, checks, function_tests
from accord.core.grading.checker_protocols import CheckerOutput
from accord.core.grading.checks import Check, CheckResult
from accord.core.grading.diff import first_difference
from accord.core.grading.text_files import normalize_chunks
from accord.core.model.errors import Invalid
from accord.core.model.limits import MIB
from accord.core.model.result import Content, Feedback, StepResult, Verdict, inline_content
from accord.core.model.spec import CheckerProgram, Interactor, Spec
from accord.core.scheduling.executor import MAX_SLOTS
from accord.executor.cache.precompiled import mount_for
from accord.executor.run.interactor import Pipes, run_interaction
from accord.executor.run.preload import TESTER_PRELOAD
from accord.ports.sandbox import Mount, Preload, SandboxProvider

FIRST_CHECKER_SLOT = MAX_SLOTS
"""The first sandbox slot number for checkers.

Submitted programs use lower numbers, so they never share a slot with a checker.
"""

MAX_COMPARED_BYTES: Mapping[str, int] = {
    **dict.fromkeys(("exact", "lines", "tokens"), 16 * MIB),
    **dict.fromkeys(("numbers", "lenient", "kattis"), 4 * MIB),
    "json": MIB // 2,
}
"""For each comparison, the largest output that gets it in this process, where it cannot be interrupted.

From this size on, starting a sandbox adds little to what the output costs anyway.
"""

_CHECKER_MOUNT_POINT = "/accord"
_CHECKER_PACKAGES = ("accord", "jsonschema_rs")

ChunkSource = Callable[[], Iterable[bytes]]
"""A function that returns the same bytes, in chunks, on every call."""


def _do_nothing() -> None:
    return


def _single_chunk(data: bytes) -> tuple[bytes]:
    return (data,)


class RunOutput(msgspec.Struct, frozen=True, kw_only=True):
    """The output of one run."""

    stdin: Content | None
    stdout: ChunkSource
    stdout_size: int
    """The size of the program's stdout in bytes."""
    output_files: Mapping[str, Content]


class CheckerRequest(msgspec.Struct, frozen=True, kw_only=True):
    """What to run as a checker or interactor, and its inputs."""

    spec: Spec
    files: Mapping[str, ChunkSource]
    """The files to check, by path in the work directory."""
    shares_toolchain: bool = False
    """True if ``spec`` has the program's toolchain, as a function test must."""
    stdin: ChunkSource | None = None
    """Standard input, of at most ``max_stdin_bytes``."""
    max_stdin_bytes: int = 0
    pipes: Pipes | None = None
    """An interactor's pipes, which replace stdin and stdout."""
    on_start: Callable[[], None] = _do_nothing
    """Called once the checker has been started."""
    mounts: tuple[Mount, ...] = ()
    preload: Preload = Preload()
    """A Python module that may be imported before the checker starts."""


class CheckerRunner:
    """Checks the outputs of one run.

    Args:
        python: the Python interpreter in sandboxes.
        read: returns the bytes of a content.
        run: runs a checker in a sandbox.
        on_checker_error: returns the result to use when a check itself fails, or raises.
    """

    def __init__(
        self,
        provider: SandboxProvider,
        read: Callable[[Content], Iterable[bytes]],
        run: Callable[[CheckerRequest], CheckerOutput],
        on_checker_error: Callable[[Invalid], CheckResult],
    ) -> None:
        self._provider = provider
        self._read = read
        self._run = run
        self._on_checker_error = on_checker_error
        self._feedback_files: dict[str, ChunkSource] = {}
        """The files that the checker left for the next pass: another run of the program on the same
        test case.
        """
        self._passes = 0
        self.next_input: Content | None = None
        """The input for the program's next pass, if the checker asked for one."""

    def check(self, requested: Sequence[Check], output: RunOutput) -> CheckResult | None:
        """Return the result of the first check that fails, or None.

        If a check itself is faulty, ``on_checker_error`` decides; it may raise Invalid. Sandbox errors
        propagate.
        """
        try:
            results = (
                self._check_files_exist(group, output) or self._check_group(group, output)
                for group in checks.group_by_checker(requested)
            )
            return next((result for result in results if result is not None), None)
        except Invalid as error:
            return self._on_checker_error(error)

    def interact(
        self,
        interactor: Interactor,
        points: float,
        spec: Spec,
        run_program: Callable[[Pipes], tuple[StepResult, Verdict]],
    ) -> tuple[StepResult, CheckResult, bytes]:
        """Run a program against its interactor. Raises the same errors as ``check``.

        Return the program's step result, the check result, and what the interactor wrote for the checker.
        """
        stdin = spec.execute.stdin
        expected = spec.expected.text if spec.expected else None
        checker = checker_protocols.interactor_as_checker(interactor, spec.execute.limits.wall)
        check = Check(config=checker, checks_correctness=True, is_interactor=True, points=points)
        files = {
            checker_protocols.INPUT_PATH: self._chunk_source(stdin),
            checker_protocols.EXPECTED_OUTPUT_PATH: self._expected_source(expected),
        }
        files |= checker_protocols.feedback_dir_placeholder(checker) | self._feedback_files
        size = sum(content.size for content in (stdin, expected) if content)
        interactor_spec = checker_protocols.interactor_spec(checker, size)

        def run_interactor(pipes: Pipes, on_start: Callable[[], None]) -> CheckerOutput:
            return self._run(
                CheckerRequest(spec=interactor_spec, files=files, pipes=pipes, on_start=on_start)
            )

        interaction = run_interaction(run_program, run_interactor)
        interactor_output = interaction.interactor_output.feedback_files.get(
            checks.output_path(checker), b""
        )
        try:
            result = checker_protocols.grade_interaction(check, checker, interaction)
            if result.verdict is Verdict.OK:
                self._prepare_next_pass(check, checker, interaction.interactor_output)
        except Invalid as error:
            result = self._on_checker_error(error)
        return interaction.step, result, interactor_output

    def run_function_test(
        self,
        spec: Spec,
        tester_spec: Spec,
        runtime_files: Mapping[str, bytes],
        run_program: Callable[[Pipes], tuple[StepResult, Verdict]],
    ) -> tuple[StepResult, CheckResult]:
        """Run a program against its function test. Raises the same errors as ``check``.

        ``runtime_files`` are written first, by path. Return the program's step result and the check result.
        """
        files: dict[str, ChunkSource] = {
            path: partial(_single_chunk, data) for path, data in runtime_files.items()
        }
        if spec.execute.stdin is not None:
            files[function_tests.TEST_PATH] = self._chunk_source(spec.execute.stdin)

        def run_tester(pipes: Pipes, on_start: Callable[[], None]) -> CheckerOutput:
            return self._run(
                CheckerRequest(
                    spec=tester_spec,
                    shares_toolchain=True,
                    files=files,
                    pipes=pipes,
                    on_start=on_start,
                    preload=TESTER_PRELOAD,
                )
            )

        # The tester's report says who has failed, so the order of the exits does not matter.
        return self.grade_function_test(run_interaction(run_program, run_tester, grace_seconds=0))

    def grade_function_test(
        self, interaction: checker_protocols.InteractionResult
    ) -> tuple[StepResult, CheckResult]:
        """Return the program's step result and the check result. Raises the same errors as ``check``."""
        try:
            return interaction.step, function_tests.grade_function_test(interaction)
        except Invalid as error:
            return interaction.step, self._on_checker_error(error)

    def grade_unisolated_test(
        self, report: bytes, step: StepResult, verdict: Verdict
    ) -> CheckResult:
        """Grade a function test that has run in the program's process. Raises as ``check`` does."""
        try:
            return function_tests.grade_unisolated_test(report, step, verdict)
        except Invalid as error:
            return self._on_checker_error(error)

    def _check_files_exist(self, group: Sequence[Check], output: RunOutput) -> CheckResult | None:
        missing = (
            check
            for check in group
            if check.config.file and check.config.file not in output.output_files
        )
        first = next(missing, None)
        return checks.missing_file_result(first) if first else None

    def _check_group(self, group: Sequence[Check], output: RunOutput) -> CheckResult | None:
        program = group[0].program
        if program is not None:
            return self._run_custom_checker(group[0], program, output)
        if len(group) == 1 and _is_comparison(check := group[0]):
            if _is_small(check, output):
                return self._compare_in_process(check, output)
            if self._is_identical(check, output):
                return None
        return self._run_builtin_checker(group, output)

    def _is_identical(self, check: Check, output: RunOutput) -> bool:
        """Return whether an output is the expected one byte for byte, without holding either in memory."""
        expected = check.expected_output
        if expected is None or expected.size != _measure_output(check, output):
            return False
        digest = hashlib.sha256()
        for chunk in self._read_output(check, output):
            digest.update(chunk)
        return digest.hexdigest() == expected.digest

    def _compare_in_process(self, check: Check, output: RunOutput) -> CheckResult | None:
        expected = b"".join(self._read(check.expected_output)) if check.expected_output else b""
        actual = b"".join(self._read_output(check, output))
        try:
            mismatch = first_difference(check.type, check.options, expected, actual)
        except ValueError as error:
            raise Invalid(
                f"The check {check.type} cannot be made: {error}", field="expected"
            ) from error
        return (
            CheckResult(Verdict.WRONG_ANSWER, Feedback(check=check.type, **mismatch))
            if mismatch
            else None
        )

    def _read_output(self, check: Check, output: RunOutput) -> Iterable[bytes]:
        output_file = output.output_files[check.config.file] if check.config.file else None
        return output.stdout() if output_file is None else self._read(output_file)

    def _run_builtin_checker(self, group: Sequence[Check], output: RunOutput) -> CheckResult | None:
        files = self._checker_files(group, output)
        for number, check in enumerate(group):
            if check.expected_output is not None:
                files[checks.expected_output_path(number)] = self._chunk_source(
                    check.expected_output
                )
        checker_input = checks.encode_checker_input(group)
        files[checks.CHECKER_INPUT_PATH] = lambda: (checker_input,)
        mounts = [
            mount_for(self._provider, path, f"{_CHECKER_MOUNT_POINT}/{path.name}")
            for path in _list_checker_packages()
        ]
        spec = checks.builtin_checker_spec(
            self._provider.python,
            [mount.target or mount.source for mount in mounts],
            _checker_input_bytes(group, output),
        )
        run = self._run(CheckerRequest(spec=spec, files=files, mounts=tuple(mounts)))
        return checks.parse_checker_output(group, run.step or StepResult(), run.stdout, run.stderr)

    def _run_custom_checker(
        self, check: Check, program: CheckerProgram, output: RunOutput
    ) -> CheckResult | None:
        files = self._checker_files((check,), output, everything=True)
        files[checker_protocols.EXPECTED_OUTPUT_PATH] = self._expected_source(check.expected_output)
        files |= checker_protocols.feedback_dir_placeholder(program) | self._feedback_files
        stdin = files[checks.output_path(program)] if program.protocol == "kattis" else None
        size = _checker_input_bytes((check,), output)
        spec = checker_protocols.checker_spec(program, size)
        run = self._run(CheckerRequest(spec=spec, files=files, stdin=stdin, max_stdin_bytes=size))
        result = checker_protocols.parse_custom_checker_output(check, program, run)
        self._prepare_next_pass(check, program, run)
        return result

    def _prepare_next_pass(self, check: Check, program: CheckerProgram, run: CheckerOutput) -> None:
        """Keep the checker's files for the next pass. Raises Invalid if it asks for too many passes."""
        files = dict(run.feedback_files)
        next_input = files.pop(checker_protocols.NEXT_PASS_INPUT_PATH, None)
        self._feedback_files = {path: partial(_single_chunk, data) for path, data in files.items()}
        self._passes += 1
        self.next_input = None if next_input is None else inline_content(next_input)
        if self.next_input and self._passes >= program.passes:
            raise Invalid(
                f"The program in {check.field} wants pass {self._passes + 1}. Set passes in "
                f"{check.field}, or correct the program.",
                field=f"{check.field}.passes",
            )

    def _checker_files(
        self, group: Sequence[Check], output: RunOutput, *, everything: bool = False
    ) -> dict[str, ChunkSource]:
        """Return the outputs that the checks read. With ``everything``, return all outputs and the input."""
        paths = (
            set(output.output_files)
            if everything
            else {check.config.file for check in group if check.config.file}
        )
        files = {
            f"{checks.RESULTS_DIR}/outputs/{path}": self._chunk_source(output.output_files[path])
            for path in paths
        }
        if everything or any(not check.config.file for check in group):
            files[f"{checks.RESULTS_DIR}/stdout"] = output.stdout
        if everything:
            files[checker_protocols.INPUT_PATH] = self._chunk_source(output.stdin)
        return files

    def _expected_source(self, content: Content | None) -> ChunkSource:
        """Return the expected output for a custom checker, without a byte order mark or UTF-16."""
        source = self._chunk_source(content)
        return lambda: normalize_chunks(source(), keep_plain_crlf=True)

    def _chunk_source(self, content: Content | None) -> ChunkSource:
        return (lambda: self._read(content)) if content else tuple


def _is_comparison(check: Check) -> bool:
    """Return whether a check only compares the output with an expected one."""
    has_expected = check.checks_correctness and check.expected_output is not None
    return has_expected and check.type in MAX_COMPARED_BYTES


def _is_small(check: Check, output: RunOutput) -> bool:
    """Return whether both outputs of a comparison are within the bound for this process."""
    expected_bytes = check.expected_output.size if check.expected_output else 0
    return max(_measure_output(check, output), expected_bytes) <= MAX_COMPARED_BYTES[check.type]


def _measure_output(check: Check, output: RunOutput) -> int:
    """Return the bytes of the output that a check reads."""
    return output.output_files[check.config.file].size if check.config.file else output.stdout_size


def _checker_input_bytes(group: Sequence[Check], output: RunOutput) -> int:
    expected_bytes = sum(check.expected_output.size for check in group if check.expected_output)
    stdin_bytes = output.stdin.size if output.stdin else 0
    return (
        output.stdout_size
        + expected_bytes
        + stdin_bytes
        + sum(content.size for content in output.output_files.values())
    )


@functools.cache
def _list_checker_packages() -> tuple[Path, ...]:
    """Return the paths of the installed built-in checker and its dependencies."""
    return tuple(path for name in _CHECKER_PACKAGES for path in _installed_paths(name))


def _installed_paths(name: str) -> Iterator[Path]:
    module_spec = importlib.util.find_spec(name)
    if module_spec is not None and module_spec.submodule_search_locations:
        yield Path(module_spec.submodule_search_locations[0])
