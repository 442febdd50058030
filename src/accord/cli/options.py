"""The options of the commands, each declared once.

Most options of a task set one field of ``core.model.spec``: type, bounds and meaning follow from there. A
command that takes some has a parameter ``asked``, and ``takes`` puts the options in its place.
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

from accord.cli.errors import USAGE, CliError
from accord.client import cases_in
from accord.client.problems.kattis import judge_in
from accord.config import field_docs
from accord.core.model.limits import Limits
from accord.core.model.serialization import bounds_of
from accord.core.model.spec import Answer, Comparator, Redundancy, Spec, Step, plain_types

_SIZES = {"": 1, "K": 1 << 10, "M": 1 << 20, "G": 1 << 30}
_TIMES = {"ms": 0.001, "s": 1.0, "": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


def size(text: str) -> int:
    """Return bytes.

    >>> size("256M"), size("1GiB"), size("4096")
    (268435456, 1073741824, 4096)
    """
    match = re.fullmatch(r"(\d+)\s*([KMG]?)(i?B)?", text, re.IGNORECASE)
    if not match:
        raise BadParameter(f"{text!r} is not a size. Write it like 256M or 1G.")
    return int(match[1]) * _SIZES[match[2].upper()]


def seconds(text: str) -> float:
    """Return seconds.

    >>> seconds("1.5"), seconds("500ms"), seconds("2m"), seconds("90d")
    (1.5, 0.5, 120.0, 7776000.0)
    """
    match = re.fullmatch(r"(\d+(?:\.\d+)?)\s*(ms|s|m|h|d|)", text)
    if not match:
        raise BadParameter(f"{text!r} is not a time. Write it like 10, 1.5 or 2m.")
    return float(match[1]) * _TIMES[match[2]]


def labels(given: list[str] | None) -> dict[str, str]:
    """Return labels that are written as KEY:VALUE. Raises CliError.

    >>> labels(["app:sweep", "when:10:30"])
    {'app': 'sweep', 'when': '10:30'}
    """
    split = [label.partition(":") for label in given or ()]
    if not all(key and colon for key, colon, _ in split):
        raise CliError("A label must have the form KEY:VALUE.")
    return {key: value for key, _, value in split}


def secrets(names: list[str] | None) -> dict[str, dict[str, str]]:
    """Return these variables of our own environment as secrets. Raises CliError if one is not set."""
    missing = [name for name in names or () if name not in os.environ]
    if missing:
        raise CliError(f"The variable {missing[0]} is not set. Export it first.")
    return {name: {"secret": os.environ[name]} for name in names or ()}


def retries(given: list[str] | None) -> dict[str, int]:
    """Return rules that are written as NAME=N. Raises CliError.

    >>> retries(["network_fail=2", "exit:75=1"])
    {'network_fail': 2, 'exit:75': 1}
    """
    split = [one.rpartition("=") for one in given or ()]
    if not all(name and count.isdecimal() for name, _, count in split):
        raise CliError("--retry must have the form NAME=N, such as network_fail=2 or exit:75=1.")
    return {name: int(count) for name, _, count in split}


def typed(option: str, text: str, types: Sequence[str]) -> dict[str, Any]:
    """Return the object that is written as one of these types, as JSON, or as the name of a file with JSON.
    Raises CliError.

    >>> typed("--compare", "tokens", ["tokens"]), typed("--compare", '{"type": "numbers"}', [])
    ({'type': 'tokens'}, {'type': 'numbers'})
    """
    if text in types:
        return {"type": text}
    example = '"numbers", "rel": 1e-9' if "numbers" in types else '"json", "schema": {}'
    hint = f"Give a type ({', '.join(types)}), JSON such as '{{\"type\": {example}}}', or a .json file."
    if not text.lstrip().startswith("{") and not text.endswith(".json"):
        raise CliError(f"{option} does not allow {text!r}. {hint}", USAGE)
    try:
        found = json.loads(Path(text).read_bytes() if text.endswith(".json") else text)
    except ValueError as error:
        raise CliError(f"{option} is not valid JSON: {error}. {hint}", USAGE) from error
    if not isinstance(found, dict):
        raise CliError(f"{option} must be a JSON object. {hint}", USAGE)
    return found


def given(**values: Any) -> dict[str, Any]:
    """Return the options that were given.

    >>> given(user="ada", since=None)
    {'user': 'ada'}
    """
    return {name: value for name, value in values.items() if value is not None}


# -- options of many commands ----------------------------------------------------------------

Url = Annotated[
    str | None, Option(envvar="ACCORD_URL", help="The address of the platform.", show_default=False)
]
Token = Annotated[
    str | None, Option(envvar="ACCORD_TOKEN", help="Your token, if the platform needs one.")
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
TaskId = Annotated[str, Argument(help="The id of the task, its beginning, or last.")]
Wait = Annotated[bool, Option("--wait", "-w", help="Wait until it is done.")]
WaitStopped = Annotated[
    bool, Option("--wait", "-w", help="Wait until all programs are really stopped.")
]
Quiet = Annotated[bool, Option("--quiet", "-q", help="Show no progress.")]
ToFile = Annotated[
    Path | None, Option("--output", "-o", help="The file to write. Default: stdout.")
]
Name = Annotated[str | None, Option(help="A name of your choice.")]
Labels = Annotated[list[str] | None, Option(help="KEY:VALUE. Can be repeated.")]
Key = Annotated[
    str | None, Option(help="Idempotency key. The same key never starts a second task or batch.")
]
Files = Annotated[
    list[Path] | None,
    Option(
        "--file",
        metavar="PATH",
        help="A file or folder that the program finds in its work directory. Can be repeated.",
    ),
]
Keep = Annotated[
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
NewFiles = Annotated[
    list[Path] | None,
    Option(
        "--file",
        metavar="PATH",
        help="A file that replaces the one with its name. Can be repeated.",
    ),
]
User = Annotated[str | None, Option(help="Only those of this user.")]
Since = Annotated[str | None, Option(help="Only those submitted at this time or later (ISO 8601).")]
Until = Annotated[str | None, Option(help="Only those submitted before this time (ISO 8601).")]
Text = Annotated[str | None, Option(help="A part of the name, or the beginning of the id.")]
Unanswered = Annotated[
    bool,
    Option(
        "--unanswered",
        help="Allow inputs without an answer. Programs pass them if they end without an error.",
    ),
]
Limit = Annotated[int, Option("--limit", "-n", min=1, help="The highest number to list.")]


# -- options of a task -----------------------------------------------------------------------

LIMITS = ("wall", "cpu", "memory", "processes", "output", "disk")
FEW_LIMITS = ("memory", "wall", "cpu")
QUORUM = ("quorum", "target", "comparator", "distinct", "homogeneous", "adaptive")
ANSWER = ("expected", "compare", "check")
CASES = (*ANSWER, "checker", "interactor", "protocol", "cases", "unanswered", "stop_at_failure")
RUN = ("umask", "network", "public", "retry")

_FIELDS: Mapping[str, tuple[type[msgspec.Struct], str]] = {
    **{name: (Limits, name) for name in LIMITS},
    "umask": (Step, "umask"),
    "network": (Spec, "network"),
    "public": (Spec, "public"),
    "quorum": (Redundancy, "min_quorum"),
    "target": (Redundancy, "target_replicas"),
    "distinct": (Redundancy, "distinct"),
    "homogeneous": (Redundancy, "homogeneous"),
    "adaptive": (Redundancy, "adaptive"),
}
"""Options that set one field."""
_WITHIN = {Limits: "limits", Redundancy: "redundancy"}
"""The place of fields that are not at the top of a task."""
_READ: Mapping[str, tuple[Callable[[str], Any], str, str]] = {
    **dict.fromkeys(("wall", "cpu"), (seconds, "TIME", " Such as 10, 500ms or 2m.")),
    **dict.fromkeys(("memory", "output", "disk"), (size, "SIZE", " Such as 256M.")),
}
_ANSWERS = plain_types(Answer)
_FORMS = ("json", "url", "encoding")
"""Checks that need no more than their type."""
_COMPARATORS = plain_types(Comparator)
_OTHERS: Mapping[str, Any] = {
    "comparator": Annotated[
        str | None, Option(metavar="TYPE|JSON", help="How results are compared, such as lines.")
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
            help="Begin when this task or batch has succeeded; ID:end: when it has ended. Its kept "
            "files are there. Can be repeated.",
        ),
    ],
    "on_finish": Annotated[
        str | None, Option(metavar="URL", help="An address to call when it is done.")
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
            help=f"How that is compared: {', '.join(_ANSWERS)}. Default: lines.",
        ),
    ],
    "check": Annotated[
        list[str] | None,
        Option(
            metavar="TYPE|JSON",
            help="A check of the output, such as json, or a .json file. Can be repeated.",
        ),
    ],
    "checker": Annotated[
        Path | None,
        Option(
            metavar="FILE|DIR",
            help="A program that judges the output. Checkers with testlib need a folder with testlib.h.",
        ),
    ],
    "interactor": Annotated[
        Path | None,
        Option(metavar="FILE|DIR", help="A program that talks with the program and judges it."),
    ],
    "protocol": Annotated[
        str | None,
        Option(help="The protocol of the checker or interactor: accord, testlib or kattis."),
    ],
    "cases": Annotated[
        Path | None,
        Option(
            metavar="DIR|FILE",
            help="A folder: the program runs for each NAME.in, and its output is compared with "
            "NAME.ans or NAME.out. Or a JSON file with cases.",
        ),
    ],
    "unanswered": Unanswered,
    "stop_at_failure": Annotated[
        bool, Option("--stop-at-failure", help="Stop after the first case that fails.")
    ],
}
"""Options that are written in a way of their own."""

Asked = dict[str, Any]
"""Fields of a submission, as the options say them. What was not given is not in it."""


def takes(*names: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return a decorator that gives a command these options in the place of its parameter ``asked``."""

    def decorate(command: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(command)
        def run(**values: Any) -> None:
            options = {name: values.pop(name) for name in names}
            return command(asked=asked_by(options), **values)

        parameters: list[inspect.Parameter] = []
        for own in inspect.signature(command, eval_str=True).parameters.values():
            parameters += [_parameter(n) for n in names] if own.name == "asked" else [own]
        run.__signature__ = inspect.Signature(  # type: ignore[attr-defined]  # as inspect has it
            [one.replace(kind=inspect.Parameter.KEYWORD_ONLY) for one in parameters]
        )
        run.__annotations__ = {}
        del run.__wrapped__  # else its signature would be taken
        return run

    return decorate


def asked_by(options: Mapping[str, Any]) -> Asked:
    """Return what the options ask for. Raises CliError.

    >>> asked_by({"wall": 2.0, "quorum": 2, "adaptive": False, "comparator": "lines"})
    {'limits': {'wall': 2.0}, 'redundancy': {'min_quorum': 2, 'comparator': {'type': 'lines'}}}
    """
    found: Asked = {}
    for name, (struct, field) in _FIELDS.items():
        value = options.get(name)
        if value is not None and value is not False:
            at = found.setdefault(_WITHIN[struct], {}) if struct in _WITHIN else found
            at[field] = value.value if isinstance(value, enum.Enum) else value
    if (how := options.get("comparator")) is not None:
        compared = typed("--comparator", how, _COMPARATORS)
        found.setdefault("redundancy", {})["comparator"] = compared
    if "redundancy" in found and not {"min_quorum", "target_replicas"} & found["redundancy"].keys():
        raise CliError("The number of results is missing. Use --quorum, such as --quorum 2.", USAGE)
    if environment := options.get("environment"):
        found["environment"] = environment
    if given := options.get("after"):
        pairs = [one.partition(":") for one in given]
        found["after"] = [{"id": id_, "on": on or "success"} for id_, _, on in pairs]
    if url := options.get("on_finish"):
        found["on_finish"] = url
    if env := secrets(options.get("secret_env")):
        found["env"] = env
    if rules := retries(options.get("retry")):
        found["retry"] = rules
    return found | checked(**{name: options.get(name) for name in CASES})


def checked(
    expected: Path | None = None,
    compare: str | None = None,
    check: Sequence[str] | None = None,
    checker: Path | None = None,
    interactor: Path | None = None,
    protocol: str | None = None,
    cases: Path | None = None,
    unanswered: bool | None = None,
    stop_at_failure: bool | None = None,
) -> Asked:
    """Return the fields that say what a program must print. Raises CliError."""
    if compare is not None and expected is None and cases is None:
        raise CliError("The expected output is missing. Name it with --expected.", USAGE)
    found: Asked = {}
    if expected is not None or compare is not None:
        text = {} if expected is None else {"text": expected.read_bytes()}
        found["expected"] = {**typed("--compare", compare or "lines", _ANSWERS), **text}
    if checker is not None:
        if compare is not None:
            raise CliError(
                "Either --compare or --checker judges the output. Use one of them.", USAGE
            )
        text = {} if expected is None else {"text": expected.read_bytes()}
        found["expected"] = {"type": "program", **_judge(checker, protocol), **text}
    if interactor is not None:
        found["interactor"] = _judge(interactor, protocol)
    if check:
        found["check"] = [typed("--check", one, _FORMS) for one in check]
    if cases is not None:
        judged = checker is not None or interactor is not None
        asked = _cases(cases, unanswered=judged or bool(unanswered))
        found |= {"cases": asked, "stop_at_failure": bool(stop_at_failure)}
    return found


def _judge(path: Path, protocol: str | None) -> dict[str, Any]:
    """Return a program that judges, with its files."""
    try:
        found = judge_in(path)
    except ValueError as error:
        raise CliError(str(error), USAGE) from error
    files = {name: file.read_bytes() for name, file in found["source"]["files"].items()}
    return {**found, "source": {"files": files}, **given(protocol=protocol)}


def _cases(path: Path, *, unanswered: bool) -> list[dict[str, Any]]:
    if path.is_dir():
        try:
            return cases_in(path, unanswered=unanswered)
        except ValueError as error:
            raise CliError(str(error), USAGE) from error
    try:
        found = json.loads(path.read_bytes())
    except ValueError as error:
        raise CliError(f"{path} is not valid JSON: {error}.", USAGE) from error
    if not isinstance(found, list):
        raise CliError(f"{path} must hold a list of cases.", USAGE)
    return found


@functools.cache
def _parameter(name: str) -> inspect.Parameter:
    annotation = _OTHERS.get(name) or _of_field(name)
    default = False if bool in get_args(annotation) else None
    kind = inspect.Parameter.KEYWORD_ONLY
    return inspect.Parameter(name, kind, default=default, annotation=annotation)


def _of_field(name: str) -> Any:
    """Return the option that sets one field."""
    struct, field = _FIELDS[name]
    bounds = bounds_of(struct).get(field, {})
    text = field_docs(struct)[field].replace("``", "")
    if name in _READ:
        parser, metavar, such = _READ[name]
        return Annotated[float | None, Option(parser=parser, metavar=metavar, help=text + such)]
    defaults = {one.name: one.default for one in msgspec.structs.fields(struct)}
    if isinstance(defaults[field], bool):
        return Annotated[bool, Option(f"--{name}", help=text)]
    if choices := bounds.get("enum"):
        kind = enum.StrEnum(name.capitalize(), {choice: choice for choice in choices})  # type: ignore[misc]  # made of the field's choices
        return Annotated[kind | None, Option(help=text)]
    if "minimum" in bounds and "pattern" not in bounds:
        low, high = bounds["minimum"], bounds.get("maximum")
        return Annotated[int | None, Option(min=low, max=high, help=text)]
    return Annotated[str | None, Option(help=text)]
