"""Templates, parameters and finishing tasks as they are written on a command line."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from decimal import ROUND_FLOOR, Decimal
from pathlib import Path
from typing import Any

from accord.cli.errors import USAGE, CliError, complain
from accord.cli.user.run import program, read, with_files
from accord.client import spec
from accord.core.model.languages import by_suffix
from accord.core.model.parameters import names_in

_NUMBER = r"-?\d+(?:\.\d+)?"
_RANGE = re.compile(rf"({_NUMBER})\.\.({_NUMBER})(?:\.\.({_NUMBER}))?")
_DASHED = re.compile(r"(\d+)-(\d+)")
_PADDED = re.compile(r"(?:^|[ -])0\d")
_MOST_PADDED = 10_000

Number = int | float


def parameters(given: Sequence[str]) -> dict[str, dict[str, Any]]:
    """Return parameters that are written as ``NAME=VALUES``. Raises CliError.

    >>> parameters(["n=1..1000", "c=a,b"])
    {'n': {'range': [1, 1001]}, 'c': {'list': ['a', 'b']}}
    """
    found: dict[str, dict[str, Any]] = {}
    for text in given:
        name, sign, values = text.partition("=")
        if not name or not sign or not values:
            raise CliError(f"{text!r}: write a parameter as n=1..1000, n=0..1..0.1 or c=a,b,c.")
        if name in found:
            raise CliError(f"The parameter {name} is given twice. Rename one.")
        found[name] = _axis(text, values)
    return found


def _axis(text: str, values: str) -> dict[str, Any]:
    match = _RANGE.fullmatch(values)
    if match:
        return _range(text, match[1], match[2], match[3])
    if re.fullmatch(r"[^,/]+\.\.[^,/]*", values):
        raise CliError(f"{text!r} is not a range. Write it like 1..1000, 10..1 or 0..1..0.1.")
    if match := _DASHED.fullmatch(values):
        raise CliError(f"{text!r} is one text. For a range write {match[1]}..{match[2]}.")
    return {"list": [value_of(value) for value in values.split(",")]}


def _range(text: str, first: str, last: str, step: str | None) -> dict[str, Any]:
    """Return a range as in bash: with its end, up or down, and with zeros in front."""
    begin, end, stride = Decimal(first), Decimal(last), abs(Decimal(step or "1"))
    if not stride:
        raise CliError(f"{text!r}: the step must not be 0. Write it like 0..1..0.1.")
    if end < begin:
        stride = -stride
    size = int(((end - begin) / stride).to_integral_value(ROUND_FLOOR)) + 1
    if _PADDED.search(f"{first} {last}") and "." not in f"{first}{last}{step}":
        return {"list": _padded(text, first, last, stride, size)}
    stop = begin + size * stride
    numbers = [begin, stop] if stride == 1 else [begin, stop, stride]
    return {"range": [_number(number) for number in numbers]}


def _padded(text: str, first: str, last: str, stride: Decimal, size: int) -> list[str]:
    if size > _MOST_PADDED:
        raise CliError(
            f"{text!r}: at most {_MOST_PADDED} numbers with zeros in front. "
            "Leave the zeros out, and let the command put them in, as by printf %05d {n}."
        )
    width = max(len(first), len(last))
    return [f"{int(first) + number * int(stride):0{width}d}" for number in range(size)]


def _number(value: Decimal) -> Number:
    return int(value) if value.as_tuple().exponent == 0 else float(value)


def value_of(text: str) -> str | Number:
    """Return a number if it would be written in the same way, and else the text.

    >>> value_of("7"), value_of("0.5"), value_of("007"), value_of("1.50"), value_of("a")
    (7, 0.5, '007', '1.50', 'a')
    """
    for kind in (int, float):
        try:
            number = kind(text)
        except ValueError:
            continue
        if str(number) == text and text not in {"inf", "-inf", "nan"}:
            return number
    return text


def template(
    what: str,
    language: str | None = None,
    args: Sequence[str] = (),
    stdin: str | None = None,
    limits: Mapping[str, float] | None = None,
    files: Sequence[Path] | None = None,
) -> dict[str, Any]:
    """Return the task that ``what`` stands for: a JSON file with one, the source of a program, or a
    command for the shell, which gets the files here that it names. Raises CliError.
    """
    limits = dict(limits or {})
    if what.endswith(".json") and language is None and not _is_command(what):
        return _from_json(what, args, limits, {**_stdin(stdin), **with_files({}, files)})
    if language is not None or (by_suffix(what) and not _is_command(what)):
        found = with_files(program(what, language, stdin, list(args)), files)
        return spec(limits=limits, **{**found, "name": ""})
    if _is_file(what):
        raise CliError(f"The language of {what} is unknown. Name it with --language.")
    given = {**_stdin(stdin), **with_files({}, [*(files or ()), *_named(what, files or ())])}
    return spec(execute=what, args=args, limits=limits, **given)


def _named(command: str, sent: Sequence[Path]) -> Iterator[Path]:
    """Yield the files here that a command names. Says so if it names one that it will not find."""
    words = shlex.shlex(command, posix=True, punctuation_chars=True)
    words.whitespace_split, words.commenters = True, ""
    try:
        paths = dict.fromkeys(Path(word) for word in words)
    except ValueError:  # bash knows more quotes
        return
    for path in paths:
        own = path.is_relative_to(Path.home()) or not path.is_absolute()
        if path in sent or path == Path() or not own or not (path.is_dir() or _is_file(str(path))):
            continue
        if path.is_absolute() or ".." in path.parts:
            complain(f"{path} is not sent. Add --file {path}, and write {path.name} in the command")
        elif path.is_dir():
            complain(f"the folder {path} is not sent. If the command needs it, add --file {path}")
        else:
            yield path


def _is_command(what: str) -> bool:
    """Return True if it is no file. A name with spaces is one only if there is such a file."""
    return bool(re.search(r"\s", what)) and not Path(what).is_file()


def _is_file(what: str) -> bool:
    try:
        return Path(what).is_file()
    except OSError:  # too long for a name
        return False


def _from_json(
    file: str, args: Sequence[str], limits: Mapping[str, float], more: Mapping[str, Any]
) -> dict[str, Any]:
    found = document(file)
    given = spec(args=args, **more)
    for name in given.keys() & found.keys():
        raise CliError(
            f"{file} has {name} already. Set it in the file or on the command line, not in both."
        )
    wishes = {**found.get("limits", {}), **limits}
    return {**found, **given, **({"limits": wishes} if wishes else {})}


def _stdin(stdin: str | None) -> dict[str, bytes]:
    return {} if stdin is None else {"stdin": read(stdin)}


def document(file: str) -> dict[str, Any]:
    """Return the JSON object in a file. Raises CliError."""
    try:
        found = json.loads(Path(file).read_bytes())
    except ValueError as error:
        raise CliError(f"{file} is not valid JSON: {error}.") from error
    if not isinstance(found, dict):
        raise CliError(f"{file} must hold a JSON object, {{…}}.")
    return found


def finishing(file: str | None) -> dict[str, Any] | None:
    """Return the finishing task in a file: a task as JSON, or the source of a program."""
    if file is None:
        return None
    if file.endswith(".json"):
        return document(file)
    return spec(**program(file, None, None, None))


def check_used(task: Mapping[str, Any], names: Sequence[str]) -> None:
    """Check that every parameter is used in a template. Raises CliError, which also names a placeholder
    that may be meant.

    >>> check_used({"execute": {"command": "echo {n}"}}, ["n"])
    """
    written = list(names_in(json.dumps({**task, "source": None}, default=repr)))
    unused = [name for name in names if name not in written]
    unknown = [one for one in written if one not in names]
    if not unused:
        for name in dict.fromkeys(unknown):  # no error, since awk '{print}' looks the same
            complain(
                f"{{{name}}} has no parameter, and stays as it is. To fill it: --param {name}=…"
            )
        return
    name = unused[0]
    meant = f" There is {{{unknown[0]}}}, but no parameter {unknown[0]}." if unknown else ""
    place = f"-a '{{{name}}}'" if task.get("language") else f"{{{name}}} in the command"
    raise CliError(f"The template does not use the parameter {name}.{meant} Write {place}.", USAGE)


def redundant(
    what: str, task: dict[str, Any] | None, policy: Mapping[str, Any] | None
) -> dict[str, Any] | None:
    """Return the task with that redundancy. Raises CliError if it has another."""
    if task is None or policy is None:
        return task
    if "redundancy" in task:
        raise CliError(
            f"{what} has redundancy already. Set it in the file or on the command line, not in both."
        )
    return {**task, "redundancy": dict(policy)}


def with_secrets(
    task: dict[str, Any] | None, env: Mapping[str, Mapping[str, str]]
) -> dict[str, Any] | None:
    """Return the task with these variables added.

    >>> with_secrets({"env": {"A": "1"}}, {"T": {"secret": "x"}})
    {'env': {'A': '1', 'T': {'secret': 'x'}}}
    """
    if task is None or not env:
        return task
    if "env" in task:
        return {**task, "env": {**task["env"], **env}}
    step = task.get("execute") or {}
    return {**task, "execute": {**step, "env": {**step.get("env", {}), **env}}}


def keeping(
    task: dict[str, Any] | None, globs: Sequence[str] | None, option: str
) -> dict[str, Any] | None:
    """Return the task with more output files to keep. Raises CliError if there is no task.

    >>> keeping({"outputs": ["a"]}, ["b"], "--keep")
    {'outputs': ['a', 'b']}
    """
    if not globs:
        return task
    if task is None:
        raise CliError(f"{option} says what a task keeps, and there is none. Give it as well.")
    return {**task, "outputs": [*task.get("outputs", ()), *globs]}
