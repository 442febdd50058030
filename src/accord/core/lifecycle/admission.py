"""Admission control: validation of submitted tasks and batches.

The gateway validates a submission before forwarding any of it, and the judicator validates it again.
Constraints on a single field are declared on that field (see ``serialization``). Every check raises
Invalid, naming the field.

Rule numbers such as C1 refer to docs/reference/redundancy.md.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from accord.core.grading.cases import limits_per_run, max_passes
from accord.core.grading.diff import parse_kattis_args
from accord.core.grading.function_tests import check_function_tests
from accord.core.lifecycle.batch import NewBatch
from accord.core.model import ids
from accord.core.model.comparison import RESULTS_DIR
from accord.core.model.errors import Invalid
from accord.core.model.failures import FAILURE_CLASSES, FAILURE_CODES
from accord.core.model.globs import compile_globs
from accord.core.model.ids import UserName
from accord.core.model.images import languages_in, missing_commands
from accord.core.model.languages import PRESETS, Preset
from accord.core.model.limits import MIN_LIMITS, Limits, format_limit
from accord.core.model.parameters import ListAxis, format_value
from accord.core.model.result import Content, ErrorClass, inline_content
from accord.core.model.scripts import check_takes_arguments
from accord.core.model.serialization import check_constraints, encode
from accord.core.model.spec import (
    MAX_INLINE_CASES,
    Case,
    CustomChecker,
    ExpectedKattis,
    FilesComparator,
    Redundancy,
    RetryRule,
    Runnable,
    Spec,
    Step,
    auxiliary_programs,
    checks_of,
    contents_in,
    env_of,
    secrets_of,
)
from accord.core.model.task import MAX_INLINE_TOTAL_BYTES, NewTask, Task
from accord.core.model.units import format_size
from accord.core.model.user import name_hidden_account
from accord.core.scheduling.executor import VERSION_CONSTRAINT_PATTERN
from accord.core.scheduling.toolchains import unbind

MAX_CUSHION = 100_000
_MAX_SPEC_BYTES = MAX_INLINE_TOTAL_BYTES + (32 << 10)
"""The maximum size of an encoded spec, including inline contents."""
_MAX_COMMAND_BYTES = 32 * 1024
"""The maximum combined size of a step's command, arguments and environment variables. They are
stored inline in the task document.
"""
_MAX_TOTAL_LABEL_BYTES = 4096
"""The maximum total size of a task's labels. It keeps a page of task summaries within one RPC frame."""
_MAX_LABEL_CHARS = 128
_MAX_OPTION_CHARS = 256
_MAX_IDEMPOTENCY_KEY_CHARS = 256
_MAX_SECRETS_PER_STEP = 100
_MAX_OUTPUT_GLOB_CHARS = 8192
"""The maximum total length of a task's output globs. Compiling them to regular expressions costs 20
µs per character.
"""
_MAX_GLOB_MATCH_COST = 1 << 18
"""The maximum product of the globs' length and the paths' length. Above this, matching is skipped
to limit CPU time.
"""
_MAX_SCHEMA_DEPTH = 100
"""The maximum nesting depth of a JSON schema. A task with an arbitrarily deep JSON schema could not
be displayed.
"""
_MAX_PATH_BYTES = 1024
_MAX_FILENAME_BYTES = 255

_CONTROL_CHAR_PATTERN = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]")
_ENV_NAME_PATTERN = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,127}")
_LABEL_KEY_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._/-]{0,63}")
_RETRYABLE_FAILURES = (FAILURE_CLASSES | FAILURE_CODES) - {"bad_input", "network_off"}
_EXIT_CODE_RULE_PATTERN = re.compile(r"exit:([1-9]\d?|1\d\d|2[0-4]\d|25[0-5])")
_DEFAULT_REDUNDANCY = Redundancy()
_ORDERED_REDUNDANCY_FIELDS = (
    ("min_quorum", "target_replicas"),
    ("target_replicas", "max_success_replicas"),
    ("max_success_replicas", "max_total_replicas"),
    ("max_error_replicas", "max_total_replicas"),
)
"""Pairs of redundancy fields. In each pair, the first field must not exceed the second."""


def check_task(new_task: NewTask, caps: Limits, *, network: bool = False) -> None:
    """Validate everything that does not depend on stored state. Raises Invalid, naming the field.

    ``caps`` are the highest limits allowed, and ``network`` is whether tasks may use the network.
    """
    if new_task.spec.network and not network:
        raise Invalid(
            "Tasks may not use the network here. Leave network out, or ask the administrator for "
            "policy.network_allowed.",
            field="network",
        )
    _check_metadata(new_task)
    _check_spec(new_task.spec, caps)


def owner_of_content(new_task: NewTask, path: str) -> UserName:
    """Return the user who must have uploaded the content at this path of the spec."""
    problem = new_task.spec.problem
    if problem and path.startswith(("case_pack.", "environment.", "redundancy.")):
        return problem.access.owner or new_task.user
    if path == "problem.autograder_metadata":
        return name_hidden_account(new_task.user)
    return new_task.user


def is_unfilled_template(task: Task) -> bool:
    """Return whether a sweep's task has the template itself as its spec, because its values did not fit."""
    first = task.replica(0)
    is_rejected = first and first.error_class is ErrorClass.BAD_INPUT and first.sent_time is None
    return bool(task.parameters and is_rejected)


def check_retryable(task: Task) -> None:
    """Raise Invalid for a task whose retry would run without its parameters, or without a batch's results."""
    if is_unfilled_template(task):
        raise Invalid(
            "The template gives no valid task for these parameters. Correct it, and submit a new batch."
        )
    if task.reduces is not None and task.spec.data is None:
        raise Invalid(
            f"This reduce task could not be given the results of batch {task.reduces}, so a retry would "
            "have none. Remove the cause that its explanation names, and submit the batch again."
        )


def is_same_submission(new_task: NewTask, stored: Task) -> bool:
    """Return whether a request repeats the one that made ``stored``."""
    derived = ("spec", "explicit", "courses")
    fields = (name for name in NewTask.__struct_fields__ if name not in derived)
    return _as_requested(stored.spec) == _as_requested(new_task.spec) and all(
        getattr(stored, name) == getattr(new_task, name) for name in fields
    )


def _as_requested(spec: Spec) -> Spec:
    """Return the spec without its toolchains, and without an autograder's metadata, which has the time
    of the request.
    """
    problem = spec.problem and replace(spec.problem, autograder_metadata=None)
    return replace(unbind(spec), problem=problem)


def check_batch(new_batch: NewBatch) -> None:
    """Validate a batch's own fields, but not its tasks. Raises Invalid, naming the field."""
    _check_metadata(new_batch)
    _require(
        1 <= new_batch.cushion <= MAX_CUSHION, "cushion", f"must be between 1 and {MAX_CUSHION}"
    )
    _require(
        new_batch.idle_timeout is None or (new_batch.stays_open and new_batch.idle_timeout > 0),
        "idle_timeout",
        "must be positive, and needs open: true",
    )

    inline_size = sum(
        len(format_value(value))
        for axis in new_batch.axes
        if isinstance(axis, ListAxis)
        for value in axis.values
    )
    _require(
        inline_size <= MAX_INLINE_TOTAL_BYTES,
        "parameters",
        f"hold more than {MAX_INLINE_TOTAL_BYTES // 1024} KiB of values; send them as csv",
    )


def _check_metadata(submission: NewTask | NewBatch) -> None:
    """Validate the fields that tasks and batches share: user, name, labels and idempotency key."""
    ids.validate_name(submission.user, "user")
    check_constraints(submission, deep=False)
    _check_single_line("name", submission.name)

    for key, value in submission.labels.items():
        _require(
            _LABEL_KEY_PATTERN.fullmatch(key) is not None,
            "labels",
            f"has the invalid key {key[:80]!r}. Use 1 to 64 letters, digits or . _ / - and begin with "
            "a letter or digit",
        )
        _check_single_line(f"labels.{key}", value, _MAX_LABEL_CHARS)

    label_bytes = sum(len(k.encode()) + len(v.encode()) for k, v in submission.labels.items())
    _require(
        label_bytes <= _MAX_TOTAL_LABEL_BYTES,
        "labels",
        f"takes at most {format_size(_MAX_TOTAL_LABEL_BYTES)} in all",
    )

    if submission.key is not None:
        _check_single_line("key", submission.key, _MAX_IDEMPOTENCY_KEY_CHARS)
        _require(bool(submission.key), "key", "must not be empty. Leave it out instead")


# -- the spec --------------------------------------------------------------------------------


def _check_spec(spec: Spec, caps: Limits) -> None:
    check_constraints(spec)
    check_runnable(spec, caps)

    for path in spec.outputs:
        check_path(path, "outputs")
    globs_fit = sum(map(len, spec.outputs)) <= _MAX_OUTPUT_GLOB_CHARS
    _require(globs_fit, "outputs", f"takes at most {_MAX_OUTPUT_GLOB_CHARS} characters in total")

    for name, value in spec.assimilate.options.items():
        _check_single_line("assimilate.options", name, _MAX_LABEL_CHARS)
        _check_single_line("assimilate.options", value, _MAX_OPTION_CHARS)
    for dependency in spec.after:
        if dependency.directory:
            check_path(dependency.directory, "after.directory")
    for tag in spec.requires.tags:
        ids.validate_name(tag, "requires.tags")

    _check_language_version(spec)
    check_image(spec)
    _check_public(spec)
    _check_read_only_files(spec)
    _check_live_input(spec)
    _check_warm_worker(spec)
    _check_replica_counts(spec.redundancy)
    _check_delay_bound(spec)

    check_function_tests(spec)
    _check_output_checks(spec)
    _check_expected(spec)
    for field_name, program in auxiliary_programs(spec).items():
        _check_checker(program, caps, f"{field_name}.")

    cases_fit = len(spec.cases) <= MAX_INLINE_CASES
    _require(cases_fit, "cases", f"takes at most {MAX_INLINE_CASES} here. Put more into a blob")
    check_cases(spec.cases, caps)
    has_cases = bool(spec.cases or spec.case_pack)
    for name in ("total_timeout", "max_timeouts", "max_initial_timeouts"):
        _require(has_cases or not getattr(spec, name), name, "needs cases. Use limits.wall")

    check_retry(spec.retry, caps)
    for field, item in contents_in(spec):
        _check_content(field, item)
    _require(
        _encoded_size(spec) <= _MAX_SPEC_BYTES,
        "spec",
        f"holds more than {_MAX_SPEC_BYTES // 1024} KiB. Upload its large parts as blobs",
    )


def _encoded_size(spec: Spec) -> int:
    try:
        return len(encode(spec))
    except UnicodeEncodeError as error:  # a lone surrogate can be neither stored nor sent
        raise Invalid(
            "The task contains a string that is not valid Unicode. Correct it."
        ) from error
    except OverflowError as error:
        raise Invalid("The task has a number with more than 64 bits. Make it smaller.") from error


def check_runnable(runnable: Runnable, caps: Limits, field_prefix: str = "") -> None:
    """Validate a task's program or one of its checkers. Raises Invalid, with ``field_prefix`` before the
    field name.
    """
    if runnable.source is not None:
        check_paths(runnable.source.files, f"{field_prefix}source.files")
    if runnable.compile is not None:
        _check_step(runnable.compile, caps, f"{field_prefix}compile")
    _check_step(runnable.execute, caps, f"{field_prefix}execute")
    check_preset_file(runnable, field_prefix)


def check_preset_file(
    runnable: Runnable, field_prefix: str, presets: Mapping[str, Preset] = PRESETS
) -> None:
    """Check that the source contains the file that the language's default command reads."""
    language_preset = active_preset(runnable, presets)
    if language_preset is None or (runnable.source is not None and runnable.source.zip is not None):
        return
    if runnable.source is None:
        raise Invalid("There is nothing to run. Add the source.", field=f"{field_prefix}source")
    if missing_file := language_preset.missing_file(runnable.source.files):
        raise Invalid(
            f"The language {runnable.language} needs the file {missing_file}. Rename your file, or use "
            "your own commands.",
            field=f"{field_prefix}source.files",
        )


def check_image(spec: Spec) -> None:
    """Raise Invalid if the task's image lacks its language, or the required version of it."""
    if spec.environment is None or (image := spec.environment.image) is None:
        return
    name = spec.environment.name
    preset = active_preset(spec)
    if preset is not None and (missing := missing_commands(image, preset)):
        raise Invalid(
            f"The image of the environment {name} has no {' or '.join(missing)} on its PATH, which "
            f"{preset.name} needs. Its languages: {', '.join(languages_in(image)) or 'none'}. Use one "
            "of them, or your own commands.",
            field="language",
        )
    version = spec.requires.language_version
    if version and not (spec.language == "python" and version in ("3", spec.environment.python)):
        raise Invalid(
            f"The image of the environment {name} decides the language's version. Remove "
            "requires.language_version.",
            field="requires.language_version",
        )


def active_preset(runnable: Runnable, presets: Mapping[str, Preset] = PRESETS) -> Preset | None:
    """Return the language definition that supplies the program's first command, or None if that command
    is custom.
    """
    language_preset = presets.get(runnable.language or "")
    if language_preset is None:
        return None
    if not language_preset.compile:
        return language_preset if runnable.execute.command == language_preset.run else None
    has_custom_command = runnable.compile is None or runnable.compile.command not in (
        language_preset.compile,
        language_preset.compile_all,
    )
    return None if has_custom_command else language_preset


def _check_step(step: Step, caps: Limits, field: str) -> None:
    command = (step.command,) if isinstance(step.command, str) else step.command
    if not command or not command[0].strip():
        raise Invalid(
            f"There is no command. Give a language, or {field}.command.", field=f"{field}.command"
        )

    variables = env_of(step)
    words = (*command, *step.args, *variables, *variables.values())
    # Run this cheap check before the checks of each word.
    _check_command_size(sum(map(len, words)) + len(words), field)
    for name in variables:
        _require(
            _ENV_NAME_PATTERN.fullmatch(name) is not None,
            f"{field}.env",
            f"has the name {name[:40]!r}. Names are letters, digits and _",
        )
    # The size above counted characters, which equals bytes only for ASCII.
    if not (joined := "".join(words)).isascii() or "\0" in joined:
        size = sum(len(name) + 1 for name in variables)
        for part, part_words in {"command": command, "args": step.args}.items():
            size += sum(
                _argument_size(f"{field}.{part}.{n}", word) + 1 for n, word in enumerate(part_words)
            )
        size += sum(_argument_size(f"{field}.env.{n}", word) + 1 for n, word in variables.items())
        _check_command_size(size, field)

    if len(variables) > _MAX_SECRETS_PER_STEP:
        secrets_fit = len(secrets_of(step)) <= _MAX_SECRETS_PER_STEP
        _require(secrets_fit, f"{field}.env", f"takes at most {_MAX_SECRETS_PER_STEP} secrets")
    check_caps(step.limits, caps, f"{field}.")
    if step.args:
        check_takes_arguments(step.command, f"{field}.command")


def _check_command_size(size: int, field: str) -> None:
    if size > _MAX_COMMAND_BYTES:
        raise Invalid(
            f"Command, arguments and environment exceed {format_size(_MAX_COMMAND_BYTES)} in total. "
            "Send the rest as stdin or as files.",
            field=field,
        )


def check_caps(limits: Limits, caps: Limits, field_prefix: str = "") -> None:
    """Check limits against the administrator's caps. Raises Invalid, naming the field."""
    name = _first_exceeded_cap(limits, caps)
    if name is not None:
        low = format_limit(name, getattr(MIN_LIMITS, name))
        high = format_limit(name, getattr(caps, name))
        field = f"{field_prefix}limits.{name}"
        advice = "Use a lower value"
        if name != "open_files":  # no setting changes that cap
            advice += (
                f", or ask the administrator to raise caps.{'disk' if name == 'file' else name}"
            )
        raise Invalid(f"{field} must lie between {low} and {high}. {advice}.", field=field)


@functools.lru_cache(maxsize=1024)
def _first_exceeded_cap(limits: Limits, caps: Limits) -> str | None:
    """Return the name of the first limit above its cap, or None. Cached because few distinct limits occur."""
    fields = Limits.__struct_fields__
    return next((n for n in fields if not getattr(limits, n) <= getattr(caps, n)), None)


def _check_language_version(spec: Spec) -> None:
    constraint = spec.requires.language_version
    field = "requires.language_version"
    if constraint:
        _require(
            VERSION_CONSTRAINT_PATTERN.fullmatch(constraint) is not None,
            field,
            "must be a version such as 3.11, or the name of a toolchain",
        )
        _require(spec.language is not None, field, "needs a language")


def _check_public(spec: Spec) -> None:
    """Validate a public task, which may run on volunteers' untrusted machines.

    It must have no secrets or hidden test cases, and must require matching results from the
    machines of two owners.
    """
    if not spec.public:
        return

    programs = (spec, *auxiliary_programs(spec).values())
    if any(secrets_of(program.compile, program.execute) for program in programs):
        raise Invalid(
            "A public task cannot have secrets, because volunteers run it. Remove the secrets, "
            "or do not make it public.",
            field="public",
        )

    if spec.problem:
        raise Invalid(
            "A submission to a problem cannot be public, because volunteers would see the test "
            "cases. Do not make it public.",
            field="public",
        )

    redundancy = spec.redundancy
    if redundancy.min_quorum < 2 or redundancy.distinct != "owner":
        raise Invalid(
            "A public task needs results of two owners, because a single volunteer could cheat. Omit "
            "redundancy, or use a min_quorum of 2 or more and distinct owner.",
            field="redundancy",
        )


def _check_read_only_files(spec: Spec) -> None:
    """Check that these files have a reader, and that none would replace another file."""
    checkers = [
        program
        for field, program in auxiliary_programs(spec).items()
        if not field.startswith("redundancy.")
    ]
    _require(
        bool(checkers or not spec.checker_files),
        "checker_files",
        "needs a checker or an interactor",
    )

    groups = [("read_only_files", spec.read_only_files, spec.source)]
    groups += [("checker_files", spec.checker_files, checker.source) for checker in checkers]
    for field, files, source in groups:
        if files:
            sources = source.files if source else {}
            check_paths([*files, *sources], field)
            if taken := min(files.keys() & sources.keys(), default=""):
                raise Invalid(f"{taken!r} is also a source file. Rename one.", field=field)
    if any(path.split("/", 1)[0] == RESULTS_DIR for path in spec.checker_files):
        raise Invalid(
            f"No file may be in {RESULTS_DIR}/, because Accord puts the results there. Rename it.",
            field="checker_files",
        )


def _check_live_input(spec: Spec) -> None:
    """Check that a task that accepts input while it runs has a single replica, and no other source
    or consumer of input.
    """
    if not spec.live_input:
        return
    redundancy = spec.redundancy
    conflicting_fields = {
        "execute.stdin": spec.execute.stdin,
        "cases": spec.cases or spec.case_pack,
        "redundancy": max(redundancy.min_quorum, redundancy.target_replicas) > 1,
        **auxiliary_programs(spec),
    }
    for field, value in conflicting_fields.items():
        if value:
            raise Invalid(
                f"A task with live_input cannot have {field}. Leave out one of them.", field=field
            )


def _check_warm_worker(spec: Spec) -> None:
    """Check that a task for a warm worker has no input or output besides its request and response."""
    if not spec.warm_worker:
        return
    conflicting_fields = {
        "compile": spec.compile,
        "read_only_files": spec.read_only_files,
        "execute.stdin": spec.execute.stdin,
        "live_input": spec.live_input,
        "outputs": spec.outputs,
        "cases": spec.cases or spec.case_pack,
        "check": spec.check,
        "expected": spec.expected,
        "interactor": spec.interactor,
    }
    for field, value in conflicting_fields.items():
        if value:
            raise Invalid(
                f"A task with warm_worker cannot have {field}. Leave out one of them.", field=field
            )


# -- redundancy ------------------------------------------------------------------------------


def check_redundancy(redundancy: Redundancy) -> None:
    """Reject redundancy settings that are inconsistent (rule C1) or verify nothing.

    Raises Invalid, naming the field.
    """
    check_constraints(redundancy, "redundancy.")
    _check_replica_counts(redundancy)


def _check_replica_counts(redundancy: Redundancy) -> None:
    if redundancy == _DEFAULT_REDUNDANCY:
        return
    for low, high in _ORDERED_REDUNDANCY_FIELDS:
        if getattr(redundancy, low) > getattr(redundancy, high):
            raise Invalid(
                f"redundancy.{low} ({getattr(redundancy, low)}) must not be more than "
                f"{high} ({getattr(redundancy, high)}).",
                field=f"redundancy.{low}",
            )
    if redundancy.adaptive and redundancy.min_quorum < 2:
        raise Invalid(
            "redundancy.adaptive needs a min_quorum of 2 or more, which applies to executors that "
            "are not trusted.",
            field="redundancy.adaptive",
        )


def _check_delay_bound(spec: Spec) -> None:
    """Check that ``delay_bound``, the time allowed for reporting a result, covers the task's time
    limits.

    Otherwise a normal run could be reported late, which would harm its executor's reputation.
    """
    delay_bound = spec.redundancy.delay_bound
    field = "redundancy.delay_bound"
    if delay_bound is None:
        return
    run_limits = (*limits_per_run(spec), *([spec.compile.limits] if spec.compile else []))
    min_seconds = sum(limits.wall for limits in run_limits)
    _require(
        delay_bound >= min_seconds,
        field,
        f"must be at least the limits of its steps, {min_seconds:g} s",
    )


def _check_compared_files(paths: Sequence[str], outputs: Sequence[str]) -> None:
    """Check that the files to compare are output files."""
    field = "redundancy.comparator.paths"
    for path in paths:
        check_path(path, field)
    _require(
        bool(outputs),
        field,
        "must be output files, but outputs is empty. List the files there",
    )
    _check_in_outputs(paths, outputs, field)


def _check_in_outputs(paths: Sequence[str], outputs: Sequence[str], field: str) -> None:
    """Check that every path matches an output glob. Skipped if matching would be too expensive."""
    if sum(map(len, outputs)) * sum(map(len, paths)) > _MAX_GLOB_MATCH_COST:
        return
    matches = compile_globs(outputs)
    for path in paths:
        _require(
            matches(path),
            field,
            f"has {path[:80]!r}, which is not an output file. Add it to outputs",
        )


# -- retries ---------------------------------------------------------------------------------


def check_retry(rules: Mapping[str, RetryRule], caps: Limits) -> None:
    """Validate retry rules, keyed by failure class, failure code or ``exit:N``. Raises Invalid, naming the
    field.
    """
    for name, rule in rules.items():
        field = f"retry.{name[:80]}"
        if name not in _RETRYABLE_FAILURES and not _EXIT_CODE_RULE_PATTERN.fullmatch(name):
            class_names = ", ".join(sorted(FAILURE_CLASSES & _RETRYABLE_FAILURES))
            raise Invalid(
                f"There is no failure {name[:80]!r}. Use a class ({class_names}), one of its codes, or "
                "exit:N for an exit code.",
                field=field,
            )
        if rule.max_delay is not None and rule.max_delay < (rule.delay or 0.0):
            raise Invalid(f"{field}.max_delay must not be less than delay.", field=field)
        _require(
            rule.max_memory <= caps.memory,
            field,
            f"takes at most {format_size(caps.memory)}, unless the administrator raises caps.memory",
        )


# -- output checks ---------------------------------------------------------------------------


def _check_output_checks(spec: Spec) -> None:
    """Validate the output checks. Regular expressions are only compiled later, by the checker in its
    sandbox.
    """
    if spec.interactor is not None and spec.check:
        raise Invalid(
            "Only the interactor reads the output, so nothing else can check its format. Leave "
            "out check.",
            field="check",
        )
    if isinstance(spec.redundancy.comparator, FilesComparator):
        _check_compared_files(spec.redundancy.comparator.paths, spec.outputs)
    if max_passes(spec) > 1 and not (spec.cases or spec.case_pack):
        raise Invalid(
            "Only cases can have several passes. Put the input into cases.", field="cases"
        )

    for number, check in enumerate(checks_of(spec)):
        field = "expected" if check is spec.expected else f"check.{number}"
        if check.file:
            check_path(check.file, f"{field}.file")
            _check_in_outputs((check.file,), spec.outputs, f"{field}.file")

        for low, high in (("min", "max"), ("start", "end")):
            upper_value = getattr(check, high, None)
            if upper_value is not None and upper_value < getattr(check, low):
                raise Invalid(f"{high} must not be less than {low}.", field=f"{field}.{high}")

        _check_schema_depth(getattr(check, "schema", None), f"{field}.schema")
        pattern = getattr(check, "pattern", None) or ""
        _argument_size(f"{field}.pattern", pattern)


def _check_expected(spec: Spec) -> None:
    """Check that there is an expected output to compare with."""
    expected = spec.expected
    if isinstance(expected, ExpectedKattis):
        for extra_args in {(), *(case.checker_args for case in spec.cases)}:
            try:
                parse_kattis_args((*expected.args, *extra_args))
            except ValueError as error:
                raise Invalid(str(error), field="expected.args") from error
    if (
        expected is None
        or expected.text is not None
        or isinstance(expected, CustomChecker)
        or spec.case_pack
    ):
        return
    if not any(case.expected is not None for case in spec.cases):
        raise Invalid(
            "The expected output is missing. Set expected.text, or expected in each case.",
            field="expected.text",
        )


def _check_schema_depth(schema: object, field: str) -> None:
    level = [schema]
    for _ in range(_MAX_SCHEMA_DEPTH):
        level = [inner for outer in level for inner in _child_containers(outer)]
        if not level:
            return
    raise Invalid(
        f"A schema has at most {_MAX_SCHEMA_DEPTH} levels. Use $ref and $defs.", field=field
    )


def _child_containers(value: object) -> list[object]:
    if not isinstance(value, dict | list):
        return []
    children = value.values() if isinstance(value, dict) else value
    return [child for child in children if isinstance(child, dict | list)]


def _check_checker(program: Runnable, caps: Limits, field_prefix: str) -> None:
    """Validate a checker or comparator program. None of its files may be in ``RESULTS_DIR``, where
    the outputs to check are placed.
    """
    check_runnable(program, caps, field_prefix)
    for path in program.source.files if program.source else ():
        if path.split("/", 1)[0] == RESULTS_DIR:
            raise Invalid(
                f"No file may be in {RESULTS_DIR}/, because Accord puts the results there. Rename it.",
                field=f"{field_prefix}source.files",
            )


def check_case_arguments(spec: Spec) -> None:
    """Raise Invalid if a script would lose the arguments that a test case has for it."""
    if any(case.args for case in spec.cases):
        check_takes_arguments(spec.execute.command, "execute.command")
    if any(case.checker_args for case in spec.cases):
        for field, checker in (("expected", spec.expected), ("interactor", spec.interactor)):
            if isinstance(checker, Runnable):
                check_takes_arguments(checker.execute.command, f"{field}.execute.command")


def check_exit_codes(spec: Spec) -> None:
    """Raise Invalid if a test case expects an exit code that would not be checked."""
    if spec.interactor is not None and any(case.exit_code for case in spec.cases):
        raise Invalid(
            "A test case cannot expect an exit code if an interactor or a function test decides its "
            "verdict. Leave exit_code out.",
            field="cases",
        )


def check_cases(cases: Sequence[Case], caps: Limits) -> None:
    """Validate a task's test cases. Raises Invalid, naming the field."""
    for number, case in enumerate(cases):
        field = f"cases.{number}"
        check_constraints(case, f"{field}.")
        _check_single_line(f"{field}.name", case.name, _MAX_LABEL_CHARS)
        if case.limits is not None:
            check_caps(case.limits, caps, f"{field}.")
        if case.files:
            check_paths(case.files, f"{field}.files")
        for name, args in (("args", case.args), ("checker_args", case.checker_args)):
            for arg in args:
                _argument_size(f"{field}.{name}", arg)


# -- paths and strings -----------------------------------------------------------------------


def normalize_path(path: str) -> str:
    r"""Convert backslashes to slashes and strip a leading ``./``, as written by Windows and some archivers.

    >>> normalize_path("./lib/a.c"), normalize_path("lib\\a.c"), normalize_path("./")
    ('lib/a.c', 'lib/a.c', '')
    """
    path = path.replace("\\", "/")
    while path.startswith("./"):
        path = path[2:]
    return path


def normalize_paths[T](files: Mapping[str, T], field: str) -> dict[str, T]:
    """Return the files by their normalized paths. Raises Invalid if two then have the same."""
    normalized = {normalize_path(path): content for path, content in files.items()}
    if len(normalized) < len(files):
        raise Invalid("Two files have the same name. Rename one.", field=field)
    return normalized


def check_path(path: str, field: str) -> str:
    """Return ``path`` if it is a valid relative path that cannot escape its directory. Raises Invalid
    otherwise.

    >>> check_path("lib/util.c", "source")
    'lib/util.c'
    >>> check_path("../etc/passwd", "source")
    Traceback (most recent call last):
    ...
    accord.core.model.errors.Invalid: The path '../etc/passwd' leaves its directory. ...
    """
    if _CONTROL_CHAR_PATTERN.search(path):
        raise Invalid("A path has a control character. Rename the file.", field=field)
    excerpt = path[:100]
    parts = path.split("/")
    if path.startswith("/") or ".." in parts or "\\" in path:
        raise Invalid(
            f"The path {excerpt!r} leaves its directory. Use a relative one with / and without ..",
            field=field,
        )
    if not all(parts) or "." in parts:
        raise Invalid(f"The path {excerpt!r} has an empty part. Remove the extra /.", field=field)
    sizes = [_argument_size(field, part) for part in parts]
    if max(sizes) > _MAX_FILENAME_BYTES or sum(sizes) + len(sizes) > _MAX_PATH_BYTES:
        raise Invalid(f"The path {excerpt!r} is too long. Shorten it.", field=field)
    return path


def check_paths(paths: Iterable[str], field: str) -> None:
    """Validate the paths of a file tree. Raises Invalid if one is invalid, or is both a file and a
    directory.
    """
    files = {check_path(path, field) for path in paths}
    for path in files:
        parents = path.split("/")[:-1]
        for depth in range(1, len(parents) + 1):
            if "/".join(parents[:depth]) in files:
                raise Invalid(
                    f"{'/'.join(parents[:depth])!r} is both a file and a directory. Rename one.",
                    field=field,
                )


def _check_content(field: str, item: Content) -> None:
    """Check that the size and digest are well formed and, for inline content, match the bytes."""
    if item.inline is None:
        ids.parse_digest(item.digest)
        _require(item.size >= 0, field, "has a negative size")
    else:
        is_consistent = inline_content(item.inline) == item
        _require(is_consistent, field, "does not match its digest and size")


def _check_single_line(field: str, text: str, max_chars: int | None = None) -> None:
    """Check that a string is valid Unicode without control characters or line breaks."""
    if max_chars is not None:
        _require(len(text) <= max_chars, field, f"takes at most {max_chars} characters")
    _require(
        not _CONTROL_CHAR_PATTERN.search(text),
        field,
        "must not hold control characters or line breaks",
    )
    _argument_size(field, text)


def _argument_size(field: str, text: str) -> int:
    """Return the UTF-8 size in bytes. Raises Invalid if the string cannot be passed as a process argument."""
    _require("\0" not in text, field, "must not hold a NUL character")
    try:
        return len(text.encode())
    except UnicodeEncodeError as error:
        raise Invalid(f"{field} must be valid Unicode.", field=field) from error


def _require(condition: bool, field: str, message: str) -> None:  # noqa: FBT001  # reads as a sentence
    if not condition:
        raise Invalid(f"{field} {message}.", field=field)
