"""The way of a problem from its folder to the platform. Its tests are tried first.

This happens in a problem beside the real one. Only its teacher sees it, and it is deleted at the end. So no
student meets a version that is not proved, and none of these programs has a place among the scores.
"""

from __future__ import annotations

import base64
import hashlib
import io
import json
import zipfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from accord.cli.connection import tell
from accord.cli.errors import CliError
from accord.cli.user.run import described, program
from accord.client import Client, NotFound, Problem, Task
from accord.client.problems.kattis import ENDS, Package, Program, timed

_INLINE = 3 << 20
"""Bytes of the document of a problem that are files. Larger files are uploaded before."""
_LONGEST = 60.0
"""Seconds of processor time for a test while the limit is not known."""
_CODES = {"ok": "AC", "wrong_answer": "WA", "format_error": "WA", "time_limit": "TLE"}
"""Verdicts as problem packages have them. All others are RTE."""
_FOR_STUDENTS = ("audience", "opens", "closes", "attempts", "languages")


class Trial(NamedTuple):
    """What became of one program."""

    name: str
    wanted: str
    found: str
    passed: bool
    slowest: float | None = None
    """Seconds of processor time that its slowest test took."""


def pushed(
    client: Client,
    name: str,
    package: Package,
    audience: Mapping[str, Any] | None = None,
    *,
    anyway: bool = False,
) -> tuple[Problem | None, Sequence[Trial]]:
    """Store a package as a problem. Return it, and what became of the package's programs. If one does not end
    as it must, nothing is stored, and the first is None, unless it is wanted ``anyway``.

    Without an ``audience``, neither here nor in the package, the same people see it as before.
    """
    problem = _sendable(client, package.problem)
    if audience is not None:
        problem["audience"] = audience
    elif "audience" not in problem:
        with suppress(NotFound):
            problem["audience"] = client.problem(name).raw.get("audience") or {}
    problem, trials = _proved(client, name, package, problem)
    if not anyway and not all(one.passed for one in trials):
        return None, trials
    return client.put_problem(name, problem), trials


def _sendable(client: Client, problem: Mapping[str, Any]) -> dict[str, Any]:
    """Return the document with its files: small ones as texts, the others by their digest. What the platform
    has is not sent again.
    """
    room, inline = _INLINE, dict[Path, Any]()
    files = sorted(_files(problem), key=lambda path: path.stat().st_size)
    for path in files:
        if path.stat().st_size > room:
            break
        text = _text(path.read_bytes())
        room -= len(json.dumps(text))
        inline[path] = text
    if left := sum(path not in inline for path in files):
        tell(f"Uploading {left} files that the platform may not have")

    def sent(value: Any) -> Any:
        if isinstance(value, Path):
            return inline[value] if value in inline else client.upload(value)
        if isinstance(value, Mapping):
            return {key: sent(inner) for key, inner in value.items()}
        return [sent(inner) for inner in value] if isinstance(value, list | tuple) else value

    return {key: sent(inner) for key, inner in problem.items()}


def _files(value: Any) -> Iterator[Path]:
    if isinstance(value, Path):
        yield value
    elif isinstance(value, Mapping | list | tuple):
        for inner in value.values() if isinstance(value, Mapping) else value:
            yield from _files(inner)


def _text(data: bytes) -> str | dict[str, str]:
    try:
        return data.decode("utf-8")
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}


def _proved(
    client: Client, name: str, package: Package, problem: dict[str, Any]
) -> tuple[dict[str, Any], Sequence[Trial]]:
    """Return the problem with its time limit, and what became of the programs of its package. A checker must
    accept the model answers, too.
    """
    right = [one for one in package.programs if one.end == "accepted"]
    others = [one for one in package.programs if one.end != "accepted"]
    answers = _answers(package)
    if not (package.programs or answers):
        return problem, ()
    open_ended = bool(package.time_factor and right)
    limits = problem.get("limits", {})
    tried = {field: value for field, value in problem.items() if field not in _FOR_STUDENTS}
    names = [case["name"] for group in package.problem["groups"] for case in group["cases"]]
    with _beside(client, name) as beside:
        first = {**limits, **timed(_LONGEST)} if open_ended else limits
        client.put_problem(beside, {**tried, "limits": first})
        trials = _ends(client, beside, [*answers, *right], names)
        times = [one.slowest for one in trials if one.passed and one.slowest is not None]
        if open_ended and times:
            limits = {**limits, **timed(package.time_limit(max(times)))}
            tell(f"The time limit is {limits['cpu']:g} s, as the accepted programs need it")
            if others:
                client.put_problem(beside, {**tried, "limits": limits})
        trials += _ends(client, beside, others, names)
    return {**problem, "limits": limits}, trials


@contextmanager
def _beside(client: Client, name: str) -> Iterator[str]:
    """Yield the name of the problem for trials, and delete it behind."""
    beside = f"{name[:58]}.trial"
    try:
        yield beside
    finally:
        with suppress(NotFound):  # it was refused
            client.delete_problem(beside)


def _answers(package: Package) -> list[Program | bytes]:
    """Return a program that prints the model answer of each test, if a checker is to be proved by it."""
    cases = [case for group in package.problem["groups"] for case in group["cases"]]
    rule = package.problem.get("expected") or {}
    proves = rule.get("type") == "program" and "passes" not in rule  # else answers are no outputs
    if not proves or not all("expected" in case for case in cases):
        return []
    target = io.BytesIO()
    with zipfile.ZipFile(target, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("main.sh", 'exec cat "answers/$(sha256sum | cut -c1-64)"\n')
        named = {hashlib.sha256(case["stdin"].read_bytes()).hexdigest(): case for case in cases}
        for digest, case in named.items():
            archive.write(case["expected"], f"answers/{digest}")
    return [target.getvalue()]


def _ends(
    client: Client, problem: str, programs: Iterable[Program | bytes], tests: Sequence[str]
) -> list[Trial]:
    """Submit the programs, and return what became of each. ``tests`` are the names of all tests."""
    there = client.languages()
    begun = [_begun(client, problem, one, there) for one in programs]
    return [one if isinstance(one, Trial) else _end(client, tests, *one) for one in begun]


def _begun(
    client: Client, problem: str, one: Program | bytes, there: Iterable[str]
) -> Trial | tuple[str, str, Task]:
    if isinstance(one, bytes):
        task = client.submit_to(problem, language="bash", archive=client.content(one))
        return "the model answers", "accepted", task
    name = f"{one.end}/{one.path.name}"
    try:
        fields = program(str(one.path), None, None, None)
    except CliError as error:
        return Trial(name, one.end, f"not tried: {error}", passed=True)
    if fields["language"] not in there:
        why = f"not tried: no executor has {fields['language']}"
        return Trial(name, one.end, why, passed=True)
    given = {field: fields[field] for field in ("source", "archive") if field in fields}
    return name, one.end, client.submit_to(problem, language=fields["language"], **given)


def _end(client: Client, tests: Sequence[str], name: str, wanted: str, begun: Task) -> Trial:
    task = client.wait(begun.id)
    ran = [case for case in task.cases if case.verdict is not None]
    found = {_CODES.get(case.verdict or "", "RTE") for case in ran}
    allowed, needed = ENDS.get(wanted, ENDS["rejected"])
    told = "accepted" if ran else described(task, client)
    if failed := next((case for case in ran if case.verdict != "ok"), None):
        why = f": {failed.finding.message}" if failed.finding else ""
        told = f"{failed.verdict} in test {tests[failed.number - 1]}{why}".replace("_", " ")
    return Trial(
        name,
        wanted.replace("_", " "),
        told,
        passed=found <= allowed and bool(found & needed),
        slowest=max((case.cpu_time or 0.0 for case in ran), default=None),
    )
