"""The options that describe a task, shared by ``run``, ``submit``, ``batch submit`` and ``map``.

Some options set one field of ``core.model.spec`` and take their type, limits and help from that field. Rare
fields have no option, but ``--set`` (``task_fields``).

A command accepts the options by declaring an ``options`` parameter, and is decorated with
``with_task_options``.
"""

from __future__ import annotations

import copy
import functools
import inspect
import json
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, get_args

import msgspec
from typer import Option

from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import (
    Labels,
    Language,
    parse_duration,
    parse_labels,
    parse_memory,
    parse_typed_object,
    secrets_from_environment,
    without_none,
)
from accord.cli.task_fields import SETTABLE_FIELDS, merge_fields, parse_assignment
from accord.client import load_cases
from accord.client.files.nesting import parse_nested
from accord.client.files.programs import load_checker
from accord.client.files.text import read_text
from accord.config import field_docs
from accord.core.model.limits import Limits
from accord.core.model.serialization import constraints_of
from accord.core.model.spec import (
    Comparator,
    ExpectedOutput,
    Redundancy,
    Spec,
    shorthand_types,
)

_COMMON_PANEL = "Options"
"""Typer's default panel. It comes first, and also holds the command's own options."""
_CHECKING_OPTIONS = ("expected", "compare", "cases", "checker", "interactor")
_OPTIONS_BY_PANEL: Mapping[str, tuple[str, ...]] = {
    _COMMON_PANEL: (
        "language",
        "arg",
        "stdin",
        "files",
        "output_files",
        "wall",
        "cpu",
        "memory",
        "set",
    ),
    "Build and environment": ("compile", "execute", "environment", "secret_env"),
    "Checking the output": _CHECKING_OPTIONS,
    "Scheduling": ("name", "label", "after", "on_finish", "idempotency_key"),
    "Redundancy": ("quorum", "comparator", "public"),
}
_PANEL_BY_OPTION = {name: panel for panel, names in _OPTIONS_BY_PANEL.items() for name in names}

TASK_OPTIONS = tuple(_PANEL_BY_OPTION)
"""The shared option set, as parameter names in the order of ``--help``."""
RETRY_OPTIONS = (
    "arg",
    "stdin",
    "wall",
    "cpu",
    "memory",
    "set",
    *(name for name in _CHECKING_OPTIONS if name != "interactor"),
)
"""The task options that ``accord retry`` can change in an existing task."""

_FIELD_OPTIONS: Mapping[str, tuple[type[msgspec.Struct], str]] = {
    **{name: (Limits, name) for name in ("wall", "cpu", "memory")},
    "public": (Spec, "public"),
    "quorum": (Redundancy, "min_quorum"),
}
"""Maps each option that sets a single field to its struct and field name."""
_PARENT_KEYS = {Limits: "limits", Redundancy: "redundancy"}
"""The submission key of each nested struct."""
_UNIT_PARSERS: Mapping[str, tuple[Callable[[str], Any], str, str]] = {
    **dict.fromkeys(
        ("wall", "cpu"), (parse_duration, "TIME", " Examples: 10 (seconds), 500ms, 2m.")
    ),
    "memory": (parse_memory, "SIZE", " Such as 256M."),
}
"""Parser, metavar and help suffix of each option that takes a unit."""
_EXPECTED_OUTPUT_TYPES = shorthand_types(ExpectedOutput)
_COMPARATOR_TYPES = shorthand_types(Comparator)
_CUSTOM_OPTIONS: Mapping[str, Any] = {
    "language": Language,
    "arg": Annotated[
        list[str] | None,
        Option("--arg", "-a", metavar="TEXT", help="An argument of the program. Can be repeated."),
    ],
    "stdin": Annotated[
        str | None, Option(metavar="FILE", help="The input of the program: a file, or - for stdin.")
    ],
    "files": Annotated[
        list[Path] | None,
        Option(
            "--file",
            metavar="PATH",
            help="A file or directory to copy into the working directory. Can be repeated.",
        ),
    ],
    "output_files": Annotated[
        list[str] | None,
        Option(
            metavar="GLOB", help="Files to collect after the run, such as '*.png'. Can be repeated."
        ),
    ],
    "compile": Annotated[
        str | None, Option(metavar="COMMAND", help="The command that compiles the program.")
    ],
    "execute": Annotated[
        str | None,
        Option(
            metavar="COMMAND",
            help="A bash script that runs the program. A single command gets the arguments "
            'appended. Any other script has them in "$@". '
            "Default: from the language.",
        ),
    ],
    "name": Annotated[str | None, Option(metavar="TEXT", help="A name for the task or batch.")],
    "label": Labels,
    "set": Annotated[
        list[str] | None,
        Option(
            metavar="FIELD=VALUE",
            help="Another field, such as limits.disk=1G. The value is JSON or text. Can be repeated. "
            f"Fields: {', '.join(sorted(SETTABLE_FIELDS))}.",
        ),
    ],
    "idempotency_key": Annotated[
        str | None, Option(metavar="KEY", help="The same key never starts a second task or batch.")
    ],
    "comparator": Annotated[
        str | None,
        Option(
            metavar="TYPE|JSON", help="How the results of replicas are compared, such as lines."
        ),
    ],
    "environment": Annotated[
        str | None,
        Option(
            metavar="NAME",
            help="Python packages or an image for the program; see accord env create.",
        ),
    ],
    "after": Annotated[
        list[str] | None,
        Option(
            metavar="ID",
            help="Start after this task or batch succeeds, or with ID:end after it ends in any way. The "
            "program gets its output files. Can be repeated.",
        ),
    ],
    "on_finish": Annotated[
        str | None, Option(metavar="URL", help="A webhook URL to call on completion.")
    ],
    "secret_env": Annotated[
        list[str] | None,
        Option(
            metavar="NAME",
            help="Pass this environment variable to the program as a secret. Can be repeated.",
        ),
    ],
    "expected": Annotated[
        Path | None, Option(metavar="FILE", help="A file with the expected output.")
    ],
    "compare": Annotated[
        str | None,
        Option(
            metavar="TYPE|JSON",
            help=f"How to compare the output: {', '.join(_EXPECTED_OUTPUT_TYPES)}. Default: lines.",
        ),
    ],
    "checker": Annotated[
        Path | None,
        Option(
            metavar="FILE|DIR",
            help="A program that checks the output. For testlib, give a directory that includes "
            "testlib.h.",
        ),
    ],
    "interactor": Annotated[
        Path | None,
        Option(
            metavar="FILE|DIR",
            help="A program that interacts with the submission and decides its verdict.",
        ),
    ],
    "cases": Annotated[
        Path | None,
        Option(
            metavar="DIR|FILE",
            help="Test cases: a JSON file, or a directory in which each NAME.in is an input and NAME.ans "
            "or NAME.out is its expected output.",
        ),
    ],
}
"""Options that are not derived from a struct field."""

TaskFields = dict[str, Any]
"""Submission fields built from options. Options that were not given are omitted."""


class TaskOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The parsed task options of one command line."""

    language: str | None = None
    args: list[str] | None = None
    stdin: str | None = None
    """The path of the program's input file, or ``-`` for this command's own stdin."""
    files: list[Path] | None = None
    commands: dict[str, str] = {}
    """The ``compile`` and ``execute`` commands, if given."""
    name: str | None = None
    labels: dict[str, str] = {}
    idempotency_key: str | None = None
    fields: TaskFields = {}
    """All other options, as submission fields."""
    given: tuple[str, ...] = ()
    """The options that were given, such as ``--wall``."""


def with_task_options(
    names: Sequence[str] = TASK_OPTIONS,
) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return a decorator that replaces a command's ``options`` parameter with the named options.

    The command receives their values as a ``TaskOptions``.
    """

    def decorate(command: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(command)
        def run(**values: Any) -> None:
            options = _parse_options({name: values.pop(name) for name in names})
            return command(options=options, **values)

        parameters: list[inspect.Parameter] = []
        for declared in inspect.signature(command, eval_str=True).parameters.values():
            parameters += (
                map(_option_parameter, names) if declared.name == "options" else [declared]
            )
        run.__signature__ = inspect.Signature(  # type: ignore[attr-defined]  # read by inspect
            [parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY) for parameter in parameters]
        )
        run.__annotations__ = {}
        del run.__wrapped__  # otherwise inspect would use the original signature
        return run

    return decorate


def _parse_options(values: Mapping[str, Any]) -> TaskOptions:
    return TaskOptions(
        language=values.get("language"),
        args=values.get("arg"),
        stdin=values.get("stdin"),
        files=values.get("files"),
        commands=without_none(compile=values.get("compile"), execute=values.get("execute")),
        name=values.get("name"),
        labels=parse_labels(values.get("label")),
        idempotency_key=values.get("idempotency_key"),
        fields=fields_from_options(values),
        given=tuple(
            "--file" if name == "files" else f"--{name.replace('_', '-')}"
            for name, value in values.items()
            if value is not None and value is not False
        ),
    )


def fields_from_options(options: Mapping[str, Any]) -> TaskFields:
    """Convert option values to submission fields. Raises CliError for invalid values or combinations.

    >>> fields_from_options({"wall": 2.0, "quorum": 2, "public": False, "comparator": "lines"})
    {'limits': {'wall': 2.0}, 'redundancy': {'min_quorum': 2, 'comparator': {'type': 'lines'}}}
    """
    fields: TaskFields = {}
    for name, (struct, field) in _FIELD_OPTIONS.items():
        value = options.get(name)
        if value is not None and value is not False:
            parent = (
                fields.setdefault(_PARENT_KEYS[struct], {}) if struct in _PARENT_KEYS else fields
            )
            parent[field] = value

    if (comparator_text := options.get("comparator")) is not None:
        comparator = parse_typed_object("--comparator", comparator_text, _COMPARATOR_TYPES)
        fields.setdefault("redundancy", {})["comparator"] = comparator
    if patterns := options.get("output_files"):
        fields["outputs"] = patterns
    if environment := options.get("environment"):
        fields["environment"] = environment
    if dependencies := options.get("after"):
        pairs = [dependency.partition(":") for dependency in dependencies]
        fields["after"] = [{"id": id_, "on": on or "success"} for id_, _, on in pairs]
    if url := options.get("on_finish"):
        fields["on_finish"] = url
    if env := secrets_from_environment(options.get("secret_env")):
        fields["env"] = env

    fields |= output_check_fields(**{name: options.get(name) for name in _CHECKING_OPTIONS})
    for assignment in options.get("set") or ():
        fields = merge_fields(fields, parse_assignment(assignment))

    if (
        "redundancy" in fields
        and not {"min_quorum", "target_replicas"} & fields["redundancy"].keys()
    ):
        raise CliError(
            "The number of results is missing. Use --quorum, such as --quorum 2.", EXIT_USAGE
        )
    return fields


def output_check_fields(
    expected: Path | None = None,
    compare: str | None = None,
    checker: Path | None = None,
    interactor: Path | None = None,
    cases: Path | None = None,
) -> TaskFields:
    """Return the submission fields that define how output is checked. Raises CliError for invalid options."""
    if compare is not None and expected is None and cases is None:
        raise CliError("The expected output is missing. Specify it with --expected.", EXIT_USAGE)

    fields: TaskFields = {}
    text = {} if expected is None else {"text": expected.read_bytes()}  # it may be a pipe
    if expected is not None or compare is not None:
        fields["expected"] = {
            **parse_typed_object("--compare", compare or "lines", _EXPECTED_OUTPUT_TYPES),
            **text,
        }

    if checker is not None:
        if compare is not None:
            raise CliError(
                "--compare and --checker cannot be combined. Use one of them.", EXIT_USAGE
            )
        fields["expected"] = {"type": "program", **_load_checker(checker), **text}

    if interactor is not None:
        fields["interactor"] = _load_checker(interactor)
    if cases is not None:
        has_checker = checker is not None or interactor is not None
        fields["cases"] = _load_cases(cases, allow_missing_expected=has_checker)
    return fields


def _load_checker(path: Path) -> dict[str, Any]:
    """Load a checker or interactor, including its source files."""
    try:
        checker = load_checker(path)
    except ValueError as error:
        raise CliError(str(error), EXIT_USAGE) from error
    files = {name: file.read_bytes() for name, file in checker["source"]["files"].items()}
    return {**checker, "source": {"files": files}}


def _load_cases(path: Path, *, allow_missing_expected: bool) -> list[dict[str, Any]]:
    if path.is_dir():
        try:
            return load_cases(path, allow_missing_expected=allow_missing_expected)
        except ValueError as error:
            raise CliError(str(error), EXIT_USAGE) from error
    text = read_text(path)
    try:
        parsed = parse_nested(json.loads, text)
    except ValueError as error:
        raise CliError(f"{path} is not valid JSON: {error}.", EXIT_USAGE) from error
    if not isinstance(parsed, list):
        raise CliError(f"{path} must hold a list of cases.", EXIT_USAGE)
    return parsed


@functools.cache
def _option_parameter(name: str) -> inspect.Parameter:
    value_type, declared = get_args(_CUSTOM_OPTIONS.get(name) or _field_option_annotation(name))
    option = copy.copy(declared)  # other commands use some of these declarations without a panel
    option.rich_help_panel = _PANEL_BY_OPTION[name]
    annotation: Any = Annotated[value_type, option]
    default = False if value_type is bool else None
    kind = inspect.Parameter.KEYWORD_ONLY
    return inspect.Parameter(name, kind, default=default, annotation=annotation)


def _field_option_annotation(name: str) -> Any:
    """Derive the Typer annotation of an option from its struct field."""
    struct, field = _FIELD_OPTIONS[name]
    bounds = constraints_of(struct).get(field, {})
    help_text = field_docs(struct)[field].replace("``", "").replace(", in bytes", "")
    if name in _UNIT_PARSERS:
        parser, metavar, help_suffix = _UNIT_PARSERS[name]
        return Annotated[
            float | None, Option(parser=parser, metavar=metavar, help=help_text + help_suffix)
        ]
    defaults = {info.name: info.default for info in msgspec.structs.fields(struct)}
    if isinstance(defaults[field], bool):
        return Annotated[bool, Option(f"--{name}", help=help_text)]
    low = bounds["minimum"]
    high = bounds.get("maximum")
    return Annotated[int | None, Option(min=low, max=high, help=help_text)]
