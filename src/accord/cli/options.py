"""Options shared by several commands.

Most task options set one field of ``core.model.spec`` and take their type, limits and help from it. A
command declares a parameter ``asked``, which ``takes`` replaces with the options.
"""

from __future__ import annotations

import enum
import functools
import inspect
import json
import os
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, get_args

import msgspec
from typer import Argument, BadParameter, Option

from accord.cli.errors import EXIT_USAGE, CliError
from accord.client import load_cases
from accord.client.problems.kattis import load_checker
from accord.config import field_docs
from accord.core.model.limits import Limits
from accord.core.model.serialization import constraints_of
from accord.core.model.spec import (
    Comparator,
    ExpectedOutput,
    Redundancy,
    Spec,
    Step,
    shorthand_types,
)

_BYTES_PER_UNIT = {"": 1, "K": 1 << 10, "M": 1 << 20, "G": 1 << 30}
_SECONDS_PER_UNIT = {"ms": 0.001, "s": 1.0, "": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


def parse_size(text: str) -> int:
    """Parse a size and return it in bytes. Raises BadParameter.

    >>> parse_size("256M"), parse_size("1GiB"), parse_size("4096")
    (268435456, 1073741824, 4096)
    """
    match = re.fullmatch(r"(\d+)\s*([KMG]?)(i?B)?", text, re.IGNORECASE)
    if not match:
        raise BadParameter(f"{text!r} is not a size. Write it like 256M or 1G.")
    return int(match[1]) * _BYTES_PER_UNIT[match[2].upper()]


def parse_duration(text: str) -> float:
    """Parse a duration and return it in seconds. Raises BadParameter.

    >>> parse_duration("1.5"), parse_duration("500ms"), parse_duration("2m"), parse_duration("90d")
    (1.5, 0.5, 120.0, 7776000.0)
    """
    match = re.fullmatch(r"(\d+(?:\.\d+)?)\s*(ms|s|m|h|d|)", text)
    if not match:
        raise BadParameter(f"{text!r} is not a time. Write it like 10, 1.5 or 2m.")
    return float(match[1]) * _SECONDS_PER_UNIT[match[2]]


def parse_labels(values: list[str] | None) -> dict[str, str]:
    """Parse KEY:VALUE labels. Raises CliError if one is malformed.

    >>> parse_labels(["app:sweep", "when:10:30"])
    {'app': 'sweep', 'when': '10:30'}
    """
    parts = [label.partition(":") for label in values or ()]
    if not all(key and colon for key, colon, _ in parts):
        raise CliError("A label must have the form KEY:VALUE.")
    return {key: value for key, _, value in parts}


def secrets_from_environment(names: list[str] | None) -> dict[str, dict[str, str]]:
    """Read the named environment variables as task secrets. Raises CliError if one is not set."""
    missing = [name for name in names or () if name not in os.environ]
    if missing:
        raise CliError(f"The variable {missing[0]} is not set. Export it first.")
    return {name: {"secret": os.environ[name]} for name in names or ()}


def parse_retry_rules(values: list[str] | None) -> dict[str, int]:
    """Parse NAME=N retry rules. Raises CliError if one is malformed.

    >>> parse_retry_rules(["network_fail=2", "exit:75=1"])
    {'network_fail': 2, 'exit:75': 1}
    """
    parts = [rule.rpartition("=") for rule in values or ()]
    if not all(name and count.isdecimal() for name, _, count in parts):
        raise CliError("--retry must have the form NAME=N, such as network_fail=2 or exit:75=1.")
    return {name: int(count) for name, _, count in parts}


def parse_typed_object(option: str, text: str, types: Sequence[str]) -> dict[str, Any]:
    """Parse an option value that is a type name, a JSON object or the path of a .json file.

    Raises CliError for anything else.

    >>> parse_typed_object("--compare", "tokens", ["tokens"])
    {'type': 'tokens'}
    >>> parse_typed_object("--compare", '{"type": "numbers"}', [])
    {'type': 'numbers'}
    """
    if text in types:
        return {"type": text}
    example = '"numbers", "rel": 1e-9' if "numbers" in types else '"json", "schema": {}'
    hint = f"Give a type ({', '.join(types)}), JSON such as '{{\"type\": {example}}}', or a .json file."
    if not text.lstrip().startswith("{") and not text.endswith(".json"):
        raise CliError(f"{option} does not allow {text!r}. {hint}", EXIT_USAGE)
    try:
        parsed = json.loads(Path(text).read_bytes() if text.endswith(".json") else text)
    except ValueError as error:
        raise CliError(f"{option} is not valid JSON: {error}. {hint}", EXIT_USAGE) from error
    if not isinstance(parsed, dict):
        raise CliError(f"{option} must be a JSON object. {hint}", EXIT_USAGE)
    return parsed


def without_none(**values: Any) -> dict[str, Any]:
    """Return the keyword arguments that are not None.

    >>> without_none(user="ada", since=None)
    {'user': 'ada'}
    """
    return {name: value for name, value in values.items() if value is not None}


# -- options of many commands ----------------------------------------------------------------

Url = Annotated[
    str | None, Option(envvar="ACCORD_URL", help="The URL of the server.", show_default=False)
]
Token = Annotated[
    str | None, Option(envvar="ACCORD_TOKEN", help="Your API token, if the server requires one.")
]
Json = Annotated[bool, Option("--json", help="Print JSON.")]
Data = Annotated[
    Path | None,
    Option(
        envvar="ACCORD_DATA",
        help="The data directory. Default: $XDG_DATA_HOME/accord.",
        show_default=False,
    ),
]
Config = Annotated[
    Path | None, Option("--config", envvar="ACCORD_CONFIG_FILE", help="A TOML file with settings.")
]
TaskId = Annotated[str, Argument(help="The task id, an id prefix, or 'last'.")]
Wait = Annotated[bool, Option("--wait", "-w", help="Wait until it is done.")]
WaitStopped = Annotated[bool, Option("--wait", "-w", help="Wait until all programs have stopped.")]
Quiet = Annotated[bool, Option("--quiet", "-q", help="Do not show progress.")]
OutputPath = Annotated[
    Path | None, Option("--output", "-o", help="The file to write. Default: stdout.")
]
Name = Annotated[str | None, Option(help="A name of your choice.")]
Labels = Annotated[list[str] | None, Option(help="KEY:VALUE. Can be repeated.")]
IdempotencyKey = Annotated[
    str | None, Option(help="Idempotency key. The same key never starts a second task or batch.")
]
Files = Annotated[
    list[Path] | None,
    Option(
        "--file",
        metavar="PATH",
        help="A file or directory to copy into the working directory. Can be repeated.",
    ),
]
OutputPatterns = Annotated[
    list[str] | None, Option(help="Output files to keep, such as '*.png'. Can be repeated.")
]
Language = Annotated[
    str | None,
    Option(
        "--language",
        "-l",
        help="The language, such as python or python@3.11. Default: from the file name.",
    ),
]
Args = Annotated[
    list[str] | None, Option("--arg", "-a", help="An argument of the program. Can be repeated.")
]
Stdin = Annotated[str | None, Option(help="The input of the program: a file, or - for stdin.")]
Source = Annotated[
    str | None,
    Option(help="A new source file, or - for stdin. It replaces the program's main file."),
]
ReplacementFiles = Annotated[
    list[Path] | None,
    Option(
        "--file",
        metavar="PATH",
        help="Replace the task's file of the same name. Can be repeated.",
    ),
]
UserFilter = Annotated[str | None, Option(help="Filter by user.")]
Since = Annotated[str | None, Option(help="Only those submitted at this time or later (ISO 8601).")]
Until = Annotated[str | None, Option(help="Only those submitted before this time (ISO 8601).")]
SearchText = Annotated[str | None, Option(help="Filter by name substring or id prefix.")]
AllowMissingExpected = Annotated[
    bool,
    Option(
        "--unanswered",
        help="Allow test cases without expected output. They pass if the program exits without an "
        "error.",
    ),
]
Limit = Annotated[int, Option("--limit", "-n", min=1, help="The maximum number of items to list.")]


# -- options of a task -----------------------------------------------------------------------

LIMIT_OPTIONS = ("wall", "cpu", "memory", "processes", "output", "disk")
BASIC_LIMIT_OPTIONS = ("memory", "wall", "cpu")
QUORUM_OPTIONS = ("quorum", "target", "comparator", "distinct", "homogeneous", "adaptive")
EXPECTED_OUTPUT_OPTIONS = ("expected", "compare", "check")
TEST_CASE_OPTIONS = (
    *EXPECTED_OUTPUT_OPTIONS,
    "checker",
    "interactor",
    "protocol",
    "cases",
    "unanswered",
    "stop_at_failure",
)
EXECUTION_OPTIONS = ("umask", "network", "public", "retry")

_FIELD_OPTIONS: Mapping[str, tuple[type[msgspec.Struct], str]] = {
    **{name: (Limits, name) for name in LIMIT_OPTIONS},
    "umask": (Step, "umask"),
    "network": (Spec, "network"),
    "public": (Spec, "public"),
    "quorum": (Redundancy, "min_quorum"),
    "target": (Redundancy, "target_replicas"),
    "distinct": (Redundancy, "distinct"),
    "homogeneous": (Redundancy, "homogeneous"),
    "adaptive": (Redundancy, "adaptive"),
}
"""Maps each option that sets a single field to its struct and field name."""
_PARENT_KEYS = {Limits: "limits", Redundancy: "redundancy"}
"""The submission key of each nested struct."""
_UNIT_PARSERS: Mapping[str, tuple[Callable[[str], Any], str, str]] = {
    **dict.fromkeys(("wall", "cpu"), (parse_duration, "TIME", " Such as 10, 500ms or 2m.")),
    **dict.fromkeys(("memory", "output", "disk"), (parse_size, "SIZE", " Such as 256M.")),
}
"""Parser, metavar and help suffix of each option that takes a unit."""
_EXPECTED_OUTPUT_TYPES = shorthand_types(ExpectedOutput)
_FORMAT_TYPES = ("json", "url", "encoding")
"""Format checks that need no parameters."""
_COMPARATOR_TYPES = shorthand_types(Comparator)
_CUSTOM_OPTIONS: Mapping[str, Any] = {
    "comparator": Annotated[
        str | None,
        Option(
            metavar="TYPE|JSON", help="How the results of replicas are compared, such as lines."
        ),
    ],
    "retry": Annotated[
        list[str] | None,
        Option(metavar="NAME=N", help="Retry N times after this failure. Can be repeated."),
    ],
    "environment": Annotated[
        str | None,
        Option(metavar="NAME", help="Python packages for the program; see accord env create."),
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
    "check": Annotated[
        list[str] | None,
        Option(
            metavar="TYPE|JSON",
            help="A format check for the output, such as json, or a .json file. Can be repeated.",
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
    "protocol": Annotated[
        str | None,
        Option(help="The protocol of the checker or interactor: accord, testlib or kattis."),
    ],
    "cases": Annotated[
        Path | None,
        Option(
            metavar="DIR|FILE",
            help="Test cases: a JSON file, or a directory in which each NAME.in is an input and NAME.ans "
            "or NAME.out is its expected output.",
        ),
    ],
    "unanswered": AllowMissingExpected,
    "stop_at_failure": Annotated[
        bool, Option("--stop-at-failure", help="Stop after the first failed test case.")
    ],
}
"""Options that are not derived from a struct field."""

TaskFields = dict[str, Any]
"""Submission fields built from options. Options that were not given are omitted."""


def with_task_options(*names: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return a decorator that replaces a command's ``asked`` parameter with the named options."""

    def decorate(command: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(command)
        def run(**values: Any) -> None:
            options = {name: values.pop(name) for name in names}
            return command(asked=fields_from_options(options), **values)

        parameters: list[inspect.Parameter] = []
        for declared in inspect.signature(command, eval_str=True).parameters.values():
            parameters += (
                [_option_parameter(n) for n in names] if declared.name == "asked" else [declared]
            )
        run.__signature__ = inspect.Signature(  # type: ignore[attr-defined]  # read by inspect
            [parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY) for parameter in parameters]
        )
        run.__annotations__ = {}
        del run.__wrapped__  # or inspect would use the original signature
        return run

    return decorate


def fields_from_options(options: Mapping[str, Any]) -> TaskFields:
    """Convert option values to submission fields. Raises CliError for invalid values or combinations.

    >>> fields_from_options({"wall": 2.0, "quorum": 2, "adaptive": False, "comparator": "lines"})
    {'limits': {'wall': 2.0}, 'redundancy': {'min_quorum': 2, 'comparator': {'type': 'lines'}}}
    """
    fields: TaskFields = {}
    for name, (struct, field) in _FIELD_OPTIONS.items():
        value = options.get(name)
        if value is not None and value is not False:
            parent = (
                fields.setdefault(_PARENT_KEYS[struct], {}) if struct in _PARENT_KEYS else fields
            )
            parent[field] = value.value if isinstance(value, enum.Enum) else value
    if (comparator_text := options.get("comparator")) is not None:
        comparator = parse_typed_object("--comparator", comparator_text, _COMPARATOR_TYPES)
        fields.setdefault("redundancy", {})["comparator"] = comparator
    if (
        "redundancy" in fields
        and not {"min_quorum", "target_replicas"} & fields["redundancy"].keys()
    ):
        raise CliError(
            "The number of results is missing. Use --quorum, such as --quorum 2.", EXIT_USAGE
        )
    if environment := options.get("environment"):
        fields["environment"] = environment
    if dependencies := options.get("after"):
        pairs = [dependency.partition(":") for dependency in dependencies]
        fields["after"] = [{"id": id_, "on": on or "success"} for id_, _, on in pairs]
    if url := options.get("on_finish"):
        fields["on_finish"] = url
    if env := secrets_from_environment(options.get("secret_env")):
        fields["env"] = env
    if rules := parse_retry_rules(options.get("retry")):
        fields["retry"] = rules
    return fields | checking_fields(**{name: options.get(name) for name in TEST_CASE_OPTIONS})


def checking_fields(
    expected: Path | None = None,
    compare: str | None = None,
    check: Sequence[str] | None = None,
    checker: Path | None = None,
    interactor: Path | None = None,
    protocol: str | None = None,
    cases: Path | None = None,
    unanswered: bool | None = None,
    stop_at_failure: bool | None = None,
) -> TaskFields:
    """Return the submission fields that define how output is checked. Raises CliError for invalid options."""
    if compare is not None and expected is None and cases is None:
        raise CliError("The expected output is missing. Name it with --expected.", EXIT_USAGE)
    fields: TaskFields = {}
    if expected is not None or compare is not None:
        text = {} if expected is None else {"text": expected.read_bytes()}
        fields["expected"] = {
            **parse_typed_object("--compare", compare or "lines", _EXPECTED_OUTPUT_TYPES),
            **text,
        }
    if checker is not None:
        if compare is not None:
            raise CliError(
                "--compare and --checker cannot be combined. Use one of them.", EXIT_USAGE
            )
        text = {} if expected is None else {"text": expected.read_bytes()}
        fields["expected"] = {"type": "program", **_load_checker(checker, protocol), **text}
    if interactor is not None:
        fields["interactor"] = _load_checker(interactor, protocol)
    if check:
        fields["check"] = [parse_typed_object("--check", value, _FORMAT_TYPES) for value in check]
    if cases is not None:
        has_checker = checker is not None or interactor is not None
        loaded_cases = _load_cases(cases, unanswered=has_checker or bool(unanswered))
        fields |= {"cases": loaded_cases, "stop_at_failure": bool(stop_at_failure)}
    return fields


def _load_checker(path: Path, protocol: str | None) -> dict[str, Any]:
    """Load a checker or interactor, including its source files."""
    try:
        checker = load_checker(path)
    except ValueError as error:
        raise CliError(str(error), EXIT_USAGE) from error
    files = {name: file.read_bytes() for name, file in checker["source"]["files"].items()}
    return {**checker, "source": {"files": files}, **without_none(protocol=protocol)}


def _load_cases(path: Path, *, unanswered: bool) -> list[dict[str, Any]]:
    if path.is_dir():
        try:
            return load_cases(path, allow_missing_expected=unanswered)
        except ValueError as error:
            raise CliError(str(error), EXIT_USAGE) from error
    try:
        parsed = json.loads(path.read_bytes())
    except ValueError as error:
        raise CliError(f"{path} is not valid JSON: {error}.", EXIT_USAGE) from error
    if not isinstance(parsed, list):
        raise CliError(f"{path} must hold a list of cases.", EXIT_USAGE)
    return parsed


@functools.cache
def _option_parameter(name: str) -> inspect.Parameter:
    annotation = _CUSTOM_OPTIONS.get(name) or _field_option_annotation(name)
    default = False if bool in get_args(annotation) else None
    kind = inspect.Parameter.KEYWORD_ONLY
    return inspect.Parameter(name, kind, default=default, annotation=annotation)


def _field_option_annotation(name: str) -> Any:
    """Derive the Typer annotation of an option from its struct field."""
    struct, field = _FIELD_OPTIONS[name]
    bounds = constraints_of(struct).get(field, {})
    help_text = field_docs(struct)[field].replace("``", "")
    if name in _UNIT_PARSERS:
        parser, metavar, help_suffix = _UNIT_PARSERS[name]
        return Annotated[
            float | None, Option(parser=parser, metavar=metavar, help=help_text + help_suffix)
        ]
    defaults = {info.name: info.default for info in msgspec.structs.fields(struct)}
    if isinstance(defaults[field], bool):
        return Annotated[bool, Option(f"--{name}", help=help_text)]
    if choices := bounds.get("enum"):
        choice_enum = enum.StrEnum(name.capitalize(), {choice: choice for choice in choices})  # type: ignore[misc]  # dynamic enum
        return Annotated[choice_enum | None, Option(help=help_text)]
    if "minimum" in bounds and "pattern" not in bounds:
        low, high = bounds["minimum"], bounds.get("maximum")
        return Annotated[int | None, Option(min=low, max=high, help=help_text)]
    return Annotated[str | None, Option(help=help_text)]
