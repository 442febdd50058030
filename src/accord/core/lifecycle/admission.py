"""The one rule book: the rules that a task and a batch must keep.

The gateway applies it before it sends the first byte on, and a judicator applies it again. Bounds of single
fields stand at the fields (``serialization``).
"""

from __future__ import annotations

import functools
import re
from collections.abc import Iterable, Mapping, Sequence

from accord.core.grading.cases import limits_of, passes_of
from accord.core.lifecycle.batch import NewBatch
from accord.core.model import ids
from accord.core.model.comparison import RESULTS
from accord.core.model.errors import Invalid
from accord.core.model.failures import CLASSES, CODES
from accord.core.model.globs import matcher
from accord.core.model.languages import PRESETS, Preset, preset
from accord.core.model.limits import FLOORS, Limits
from accord.core.model.parameters import Values, spelled
from accord.core.model.result import Content, content
from accord.core.model.serialization import check_bounds, encode
from accord.core.model.spec import (
    CASES_INLINE,
    Case,
    FilesComparator,
    ProgramAnswer,
    Redundancy,
    RetryRule,
    Runnable,
    Spec,
    Step,
    checks_of,
    contents_in,
    env_of,
    programs_of,
    secrets_of,
)
from accord.core.model.task import INLINE_DOCUMENT, NewTask
from accord.core.scheduling.executor import WISH

MOST_CUSHION = 100_000
_LARGEST_SPEC = INLINE_DOCUMENT + (32 << 10)
"""Bytes of a whole spec, inline contents included."""
_LONGEST_STEP = 32 * 1024
"""Bytes of a command with its arguments and environment: they lie in the document."""
_LABELS_BYTES = 4096
"""All labels of a task together, so that a page of a list stays within a frame of the wire."""
_LABEL = 128
_OPTION = 256
_KEY = 256
_MOST_SECRETS = 100
_LONGEST_OUTPUTS = 8192
"""Characters of all patterns together: each is made into an expression, in 20 µs a character."""
_MATCHED = 1 << 18
"""Characters of globs times those of paths up to which they are matched: it bounds the steps."""
_DEEPEST_SCHEMA = 100
"""Objects and arrays in each other: at some depth the task could not be shown any more."""
_LONGEST_PATH = 1024
_LONGEST_NAME = 255

_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]")
_ENV = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,127}")
_LABEL_KEY = re.compile(r"[A-Za-z0-9][A-Za-z0-9._/-]{0,63}")
_FAILURES = (CLASSES | CODES) - {"bad_input", "network_off"}
_EXIT = re.compile(r"exit:([1-9]\d?|1\d\d|2[0-4]\d|25[0-5])")
_USUAL = Redundancy()
_ORDERED = (
    ("min_quorum", "target_replicas"),
    ("target_replicas", "max_success_replicas"),
    ("max_success_replicas", "max_total_replicas"),
    ("max_error_replicas", "max_total_replicas"),
)


def check_task(new: NewTask, caps: Limits, *, network: bool = False) -> None:
    """Check all that can be seen from the task alone. Raises Invalid, naming the field."""
    if new.spec.network and not network:
        raise Invalid(
            "Tasks may not use the network here. Leave network out, or ask the administrator for "
            "policy.network_allowed.",
            field="network",
        )
    _check_head(new)
    _check_spec(new.spec, caps)


def check_batch(new: NewBatch) -> None:
    """Check what a batch says of itself. Raises Invalid, naming the field."""
    _check_head(new)
    _require(1 <= new.cushion <= MOST_CUSHION, "cushion", f"must lie between 1 and {MOST_CUSHION}")
    inline = sum(len(spelled(v)) for a in new.axes if isinstance(a, Values) for v in a.values)
    _require(
        inline <= INLINE_DOCUMENT,
        "parameters",
        f"hold more than {INLINE_DOCUMENT // 1024} KiB of values; send them as csv",
    )


def _check_head(new: NewTask | NewBatch) -> None:
    """Check what tasks and batches have in common."""
    ids.name(new.user, "user")
    check_bounds(new, deep=False)
    _check_line("name", new.name)
    for key, value in new.labels.items():
        _require(
            _LABEL_KEY.fullmatch(key) is not None,
            "labels",
            f"has the key {key[:80]!r}. Take 1 to 64 letters, digits or . _ / - and begin with a letter "
            "or digit",
        )
        _check_line(f"labels.{key}", value, _LABEL)
    total = sum(len(k.encode()) + len(v.encode()) for k, v in new.labels.items())
    _require(total <= _LABELS_BYTES, "labels", f"takes at most {_LABELS_BYTES} bytes in all")
    if new.key is not None:
        _check_line("key", new.key, _KEY)
        _require(bool(new.key), "key", "must not be empty. Leave it out instead")


# -- the spec --------------------------------------------------------------------------------


def _check_spec(spec: Spec, caps: Limits) -> None:
    check_bounds(spec)
    check_runnable(spec, caps)
    for path in spec.outputs:
        check_path(path, "outputs")
    short = sum(map(len, spec.outputs)) <= _LONGEST_OUTPUTS
    _require(short, "outputs", f"takes at most {_LONGEST_OUTPUTS} characters together")
    for name, value in spec.assimilate.options.items():
        _check_line("assimilate.options", name, _LABEL)
        _check_line("assimilate.options", value, _OPTION)
    for dependency in spec.after:
        if dependency.folder:
            check_path(dependency.folder, "after.folder")
    for tag in spec.requires.tags:
        ids.name(tag, "requires.tags")
    _check_version(spec)
    _check_public(spec)
    _check_live_input(spec)
    _check_order(spec.redundancy)
    _check_delay_bound(spec)
    _check_checks(spec)
    _check_expected(spec)
    for place, program in programs_of(spec).items():
        _check_judge(program, caps, f"{place}.")
    few = len(spec.cases) <= CASES_INLINE
    _require(few, "cases", f"takes at most {CASES_INLINE} here. Put more into a blob")
    check_cases(spec.cases, caps)
    check_retry(spec.retry, caps)
    for field, found in contents_in(spec):
        _check_content(field, found)
    _require(
        _size(spec) <= _LARGEST_SPEC,
        "spec",
        f"holds more than {_LARGEST_SPEC // 1024} KiB. Upload its large parts as blobs",
    )


def _size(spec: Spec) -> int:
    try:
        return len(encode(spec))
    except UnicodeEncodeError as error:  # a lone surrogate can be neither stored nor sent
        raise Invalid("The task has a text that is not valid Unicode. Correct it.") from error
    except OverflowError as error:
        raise Invalid("The task has a number with more than 64 bits. Make it smaller.") from error


def check_runnable(what: Runnable, caps: Limits, place: str = "") -> None:
    """Check a program: a task's own, or one that judges, at ``place``. Raises Invalid, naming the field."""
    if what.language is not None and what.language not in PRESETS:
        try:
            known = preset(what.language)
        except Invalid as error:
            raise Invalid(error.message, field=f"{place}language") from error
        raise Invalid(f"Use the name {known.name}.", field=f"{place}language")
    if what.source is not None:
        check_paths(what.source.files, f"{place}source.files")
    if what.compile is not None:
        _check_step(what.compile, caps, f"{place}compile")
    _check_step(what.execute, caps, f"{place}execute")
    _check_preset_file(what, place)


def _check_preset_file(what: Runnable, place: str) -> None:
    """Check that the file is there which the command of a language reads."""
    chosen = preset_used(what)
    if chosen is None or (what.source is not None and what.source.zip is not None):
        return
    if what.source is None:
        raise Invalid("There is nothing to run. Add the source.", field=f"{place}source")
    if lacking := chosen.lacks(what.source.files):
        raise Invalid(
            f"The language {what.language} needs the file {lacking}. Rename your file, or use "
            "your own commands.",
            field=f"{place}source.files",
        )


def preset_used(what: Runnable) -> Preset | None:
    """Return the preset whose command is the first that a program runs; None for one with its own."""
    if what.language is None:
        return None
    chosen = preset(what.language)
    if not chosen.compile:
        return chosen if what.execute.command == chosen.run else None
    own = what.compile is None or what.compile.command not in (chosen.compile, chosen.compile_all)
    return None if own else chosen


def _check_step(step: Step, caps: Limits, field: str) -> None:
    command = (step.command,) if isinstance(step.command, str) else step.command
    if not command or not command[0].strip():
        raise Invalid(
            f"There is no command. Give a language, or {field}.command.", field=f"{field}.command"
        )
    variables = env_of(step)
    words = (*command, *step.args, *variables, *variables.values())
    _check_size(sum(map(len, words)) + len(words), field)  # before each of them is looked at
    for name in variables:
        _require(
            _ENV.fullmatch(name) is not None,
            f"{field}.env",
            f"has the name {name[:40]!r}. Names are letters, digits and _",
        )
    if not (text := "".join(words)).isascii() or "\0" in text:
        size = sum(len(name) + 1 for name in variables)
        for part, some in {"command": command, "args": step.args}.items():
            size += sum(_word_size(f"{field}.{part}.{n}", word) + 1 for n, word in enumerate(some))
        size += sum(_word_size(f"{field}.env.{n}", word) + 1 for n, word in variables.items())
        _check_size(size, field)
    if len(variables) > _MOST_SECRETS:
        few = len(secrets_of(step)) <= _MOST_SECRETS
        _require(few, f"{field}.env", f"takes at most {_MOST_SECRETS} secrets")
    check_caps(step.limits, caps, f"{field}.")


def _check_size(size: int, field: str) -> None:
    if size > _LONGEST_STEP:
        raise Invalid(
            f"Command, arguments and environment are longer than {_LONGEST_STEP} bytes together. "
            "Send the rest as stdin or as files.",
            field=field,
        )


def check_caps(limits: Limits, caps: Limits, place: str = "") -> None:
    """Check limits against the administrator's caps. Raises Invalid, naming the field."""
    name = _over(limits, caps)
    if name is not None:
        low, high = getattr(FLOORS, name), getattr(caps, name)
        field = f"{place}limits.{name}"
        raise Invalid(f"{field} must lie between {low} and {high}.", field=field)


@functools.lru_cache(maxsize=1024)
def _over(limits: Limits, caps: Limits) -> str | None:
    """The first limit that is over its cap. Few distinct limits are ever asked for."""
    fields = Limits.__struct_fields__
    return next((n for n in fields if not getattr(limits, n) <= getattr(caps, n)), None)


def _check_version(spec: Spec) -> None:
    wish, field = spec.requires.language_version, "requires.language_version"
    if wish:
        _require(
            WISH.fullmatch(wish) is not None,
            field,
            "must be a version such as 3.11, or the name of a toolchain",
        )
        _require(spec.language is not None, field, "needs a language")


def _check_public(spec: Spec) -> None:
    """Check that strangers may see all of a public task, and that none of them decides alone."""
    if not spec.public:
        return
    programs = (spec, *programs_of(spec).values())
    if any(secrets_of(one.compile, one.execute) for one in programs):
        raise Invalid(
            "A public task cannot have secrets, because strangers run it. Leave out the secrets, or public.",
            field="public",
        )
    if spec.tests and spec.tests.problem:
        raise Invalid(
            "A submission to a problem cannot be public, because strangers would see the tests. Leave out "
            "public.",
            field="public",
        )
    policy = spec.redundancy
    if policy.min_quorum < 2 or policy.distinct != "owner":  # one and another
        raise Invalid(
            "A public task needs results of two owners, because one stranger may lie. Leave out "
            "redundancy, or use a min_quorum of 2 or more and distinct owner.",
            field="redundancy",
        )


def _check_live_input(spec: Spec) -> None:
    """Check that a program with live input runs alone, and that nobody else needs the input."""
    if not spec.live_input:
        return
    policy = spec.redundancy
    others = {
        "execute.stdin": spec.execute.stdin,
        "cases": spec.cases or spec.tests,
        "redundancy": max(policy.min_quorum, policy.target_replicas) > 1,
        **programs_of(spec),
    }
    for field, found in others.items():
        if found:
            raise Invalid(
                f"A task with live_input cannot have {field}. Leave out one of them.", field=field
            )


# -- redundancy ------------------------------------------------------------------------------


def check_policy(policy: Redundancy) -> None:
    """Refuse a policy that contradicts itself (C1), or checks nothing. Raises Invalid, naming the field."""
    check_bounds(policy, "redundancy.")
    _check_order(policy)


def _check_order(policy: Redundancy) -> None:
    if policy == _USUAL:
        return
    for low, high in _ORDERED:
        if getattr(policy, low) > getattr(policy, high):
            raise Invalid(
                f"redundancy.{low} ({getattr(policy, low)}) must not be more than "
                f"{high} ({getattr(policy, high)}).",
                field=f"redundancy.{low}",
            )
    if policy.adaptive and policy.min_quorum < 2:
        raise Invalid(
            "redundancy.adaptive needs a min_quorum of 2 or more. It holds for executors that are "
            "not trusted.",
            field="redundancy.adaptive",
        )


def _check_delay_bound(spec: Spec) -> None:
    """A run that keeps its limits must have the time to: its lateness counts against executors."""
    bound, field = spec.redundancy.delay_bound, "redundancy.delay_bound"
    if bound is None:
        return
    runs = (*limits_of(spec), *([spec.compile.limits] if spec.compile else []))
    least = sum(limits.wall for limits in runs)
    _require(bound >= least, field, f"must be at least the limits of its steps, {least:g} s")


def _check_compared(paths: Sequence[str], outputs: Sequence[str]) -> None:
    """Files that are compared must be kept."""
    field = "redundancy.comparator.paths"
    for path in paths:
        check_path(path, field)
    _require(
        bool(outputs),
        field,
        "are paths of kept files, but outputs is empty. Name the files there",
    )
    _check_kept(paths, outputs, field)


def _check_kept(paths: Sequence[str], outputs: Sequence[str], field: str) -> None:
    """Check that these files can be kept at all, where that is found out soon."""
    if sum(map(len, outputs)) * sum(map(len, paths)) > _MATCHED:
        return
    matches = matcher(outputs)
    for path in paths:
        _require(
            matches(path),
            field,
            f"has {path[:80]!r}, but outputs does not keep this file. Add it to outputs",
        )


# -- retries ---------------------------------------------------------------------------------


def check_retry(rules: Mapping[str, RetryRule], caps: Limits) -> None:
    for name, rule in rules.items():
        field = f"retry.{name[:80]}"
        if name not in _FAILURES and not _EXIT.fullmatch(name):
            known = ", ".join(sorted(CLASSES & _FAILURES))
            raise Invalid(
                f"There is no failure {name[:80]!r}. Use a class ({known}), one of its codes, or "
                "exit:N for an exit code.",
                field=field,
            )
        if rule.longest is not None and rule.longest < (rule.delay or 0.0):
            raise Invalid(f"{field}.longest must not be less than delay.", field=field)
        _require(rule.most_memory <= caps.memory, field, f"takes at most {caps.memory} bytes")


# -- what an output must be ------------------------------------------------------------------


def _check_checks(spec: Spec) -> None:
    """Check that the checks can be made. What a pattern says only the judge in its box finds out."""
    if spec.interactor is not None and spec.check:
        raise Invalid(
            "Only the interactor reads the output, so nothing else can check its form. Leave out check.",
            field="check",
        )
    if isinstance(spec.redundancy.comparator, FilesComparator):
        _check_compared(spec.redundancy.comparator.paths, spec.outputs)
    if passes_of(spec) > 1 and not (spec.cases or spec.tests):
        raise Invalid(
            "Only cases can have several passes. Put the input into cases.", field="cases"
        )
    for number, check in enumerate(checks_of(spec)):
        field = "expected" if check is spec.expected else f"check.{number}"
        if check.file:
            check_path(check.file, f"{field}.file")
            _check_kept((check.file,), spec.outputs, f"{field}.file")
        for low, high in (("min", "max"), ("start", "end")):
            most = getattr(check, high, None)
            if most is not None and most < getattr(check, low):
                raise Invalid(f"{high} must not be less than {low}.", field=f"{field}.{high}")
        _check_schema(getattr(check, "schema", None), f"{field}.schema")
        pattern = getattr(check, "pattern", None) or ""
        _word_size(f"{field}.pattern", pattern)


def _check_expected(spec: Spec) -> None:
    """An answer without a text to hold the output against says nothing."""
    wish = spec.expected
    if wish is None or wish.text is not None or isinstance(wish, ProgramAnswer) or spec.tests:
        return
    if not any(case.expected is not None for case in spec.cases):
        raise Invalid(
            "The expected output is missing. Set expected.text, or expected in each case.",
            field="expected.text",
        )


def _check_schema(schema: object, field: str) -> None:
    level = [schema]
    for _ in range(_DEEPEST_SCHEMA):
        level = [inner for outer in level for inner in _nested(outer)]
    if level:
        raise Invalid(
            f"A schema has at most {_DEEPEST_SCHEMA} levels. Use $ref and $defs.", field=field
        )


def _nested(value: object) -> list[object]:
    inner = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return [one for one in inner if isinstance(one, dict | list)]


def _check_judge(program: Runnable, caps: Limits, place: str) -> None:
    """A program that compares or checks must leave room for what it is to judge."""
    check_runnable(program, caps, place)
    for path in program.source.files if program.source else ():
        if path.split("/", 1)[0] == RESULTS:
            raise Invalid(
                f"No file may be in {RESULTS}/, because Accord puts the results there. Rename it.",
                field=f"{place}source.files",
            )


def check_cases(cases: Sequence[Case], caps: Limits) -> None:
    """Check the cases of a task. Raises Invalid, naming the field."""
    for number, case in enumerate(cases):
        field = f"cases.{number}"
        check_bounds(case, f"{field}.")
        _check_line(f"{field}.name", case.name, _LABEL)
        if case.limits is not None:
            check_caps(case.limits, caps, f"{field}.")


# -- pieces ----------------------------------------------------------------------------------


def tidy_path(path: str) -> str:
    r"""Return a path as it is written here. Windows and some programs that pack archives write it otherwise.

    >>> tidy_path("./lib/a.c"), tidy_path("lib\\a.c"), tidy_path("./")
    ('lib/a.c', 'lib/a.c', '')
    """
    path = path.replace("\\", "/")
    while path.startswith("./"):
        path = path[2:]
    return path


def check_path(path: str, field: str) -> str:
    """Check a relative path that stays below where it begins. Raises Invalid.

    >>> check_path("lib/util.c", "source")
    'lib/util.c'
    >>> check_path("../etc/passwd", "source")
    Traceback (most recent call last):
    ...
    accord.core.model.errors.Invalid: The path '../etc/passwd' leaves its directory. ...
    """
    if _CONTROL.search(path):
        raise Invalid("A path has a control character. Rename the file.", field=field)
    shown = path[:100]
    parts = path.split("/")
    if path.startswith("/") or ".." in parts or "\\" in path:
        raise Invalid(
            f"The path {shown!r} leaves its directory. Use a relative one with / and without ..",
            field=field,
        )
    if not all(parts) or "." in parts:
        raise Invalid(f"The path {shown!r} has an empty part. Remove the extra /.", field=field)
    sizes = [_word_size(field, part) for part in parts]
    if max(sizes) > _LONGEST_NAME or sum(sizes) + len(sizes) > _LONGEST_PATH:
        raise Invalid(f"The path {shown!r} is too long. Shorten it.", field=field)
    return path


def check_paths(paths: Iterable[str], field: str) -> None:
    """Check paths that are to lie beside each other. Raises Invalid."""
    files = {check_path(path, field) for path in paths}
    for path in files:
        parents = path.split("/")[:-1]
        for depth in range(1, len(parents) + 1):
            if "/".join(parents[:depth]) in files:
                raise Invalid(
                    f"{'/'.join(parents[:depth])!r} is both a file and a folder. Rename one.",
                    field=field,
                )


def _check_content(field: str, found: Content) -> None:
    """Check that size and digest are those of its bytes."""
    if found.inline is None:
        ids.digest(found.digest)
        _require(found.size >= 0, field, "has a negative size")
    else:
        sound = content(found.inline) == found
        _require(sound, field, "does not match its digest and size")


def _check_line(field: str, text: str, longest: int | None = None) -> None:
    """A text that people read, on one line."""
    if longest is not None:
        _require(len(text) <= longest, field, f"takes at most {longest} characters")
    _require(not _CONTROL.search(text), field, "must not hold control characters or line breaks")
    _word_size(field, text)


def _word_size(field: str, text: str) -> int:
    """Return the number of its bytes. Raises Invalid if it cannot stand in an argv."""
    _require("\0" not in text, field, "must not hold a NUL character")
    try:
        return len(text.encode())
    except UnicodeEncodeError as error:
        raise Invalid(f"{field} must be valid Unicode.", field=field) from error


def _require(holds: bool, field: str, what: str) -> None:  # noqa: FBT001  # reads as a sentence
    if not holds:
        raise Invalid(f"{field} {what}.", field=field)
