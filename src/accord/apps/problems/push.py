"""Upload a problem package, after verifying its test cases with its example submissions.

The examples run against a temporary problem that only the teacher can see. So students never see an
unverified version, and the examples do not appear in the scores.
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

from accord.cli.connection import print_progress
from accord.cli.errors import CliError
from accord.cli.user.run import describe_outcome, program_fields
from accord.client import Client, NotFound, Problem, Task
from accord.client.problems.kattis import (
    VERDICTS_BY_CATEGORY,
    ExampleSubmission,
    ProblemPackage,
)

_MAX_INLINE_BYTES = 3 << 20
"""The total size of files sent inside the problem document. The rest are uploaded as blobs."""
_CALIBRATION_CPU_SECONDS = 60.0
"""The CPU limit per test case until the real limit has been derived."""
_KATTIS_VERDICTS = {"ok": "AC", "wrong_answer": "WA", "format_error": "WA", "time_limit": "TLE"}
"""Verdict codes of problem packages. Every other verdict maps to RTE."""
_STUDENT_ONLY_FIELDS = ("audience", "opens", "closes", "max_attempts", "languages")


class Trial(NamedTuple):
    """The outcome of running one example submission."""

    name: str
    expected: str
    actual: str
    passed: bool
    max_cpu_seconds: float | None = None
    """The CPU time of its slowest test case."""


def push_package(
    client: Client,
    name: str,
    package: ProblemPackage,
    audience: Mapping[str, Any] | None = None,
    *,
    force: bool = False,
) -> tuple[Problem | None, Sequence[Trial]]:
    """Verify and store a package. Return the stored problem and the outcomes of its example submissions.

    If an example gets an unexpected verdict, nothing is stored and the problem is None, unless ``force``
    is set. If neither ``audience`` nor the package gives an audience, the current one is kept.
    """
    problem = _resolve_files(client, package.problem)
    if audience is not None:
        problem["audience"] = audience
    elif "audience" not in problem:
        with suppress(NotFound):
            problem["audience"] = client.problem(name).raw.get("audience") or {}
    problem, trials = _verify_package(client, name, package, problem)
    if not force and not all(trial.passed for trial in trials):
        return None, trials
    return client.put_problem(name, problem), trials


def _resolve_files(client: Client, problem: Mapping[str, Any]) -> dict[str, Any]:
    """Replace the paths in a document: small files by their content, others by an uploaded blob.

    Blobs that the server already has are not uploaded again.
    """
    budget, inline = _MAX_INLINE_BYTES, dict[Path, Any]()
    files = sorted(_find_paths(problem), key=lambda path: path.stat().st_size)
    for path in files:
        if path.stat().st_size > budget:
            break
        text = _encode_content(path.read_bytes())
        budget -= len(json.dumps(text))
        inline[path] = text
    if upload_count := sum(path not in inline for path in files):
        print_progress(f"Uploading {upload_count} files that the server may not have")

    def resolve(value: Any) -> Any:
        if isinstance(value, Path):
            return inline[value] if value in inline else client.upload(value)
        if isinstance(value, Mapping):
            return {key: resolve(inner) for key, inner in value.items()}
        return [resolve(inner) for inner in value] if isinstance(value, list | tuple) else value

    return {key: resolve(inner) for key, inner in problem.items()}


def _find_paths(value: Any) -> Iterator[Path]:
    if isinstance(value, Path):
        yield value
    elif isinstance(value, Mapping | list | tuple):
        for inner in value.values() if isinstance(value, Mapping) else value:
            yield from _find_paths(inner)


def _encode_content(data: bytes) -> str | dict[str, str]:
    try:
        return data.decode("utf-8")
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}


def _verify_package(
    client: Client, name: str, package: ProblemPackage, problem: dict[str, Any]
) -> tuple[dict[str, Any], Sequence[Trial]]:
    """Run the example submissions. Return the problem with its derived time limit, and the outcomes.

    A custom checker must also accept the expected outputs.
    """
    accepted = [example for example in package.programs if example.category == "accepted"]
    others = [example for example in package.programs if example.category != "accepted"]
    expected_output_programs = _expected_output_programs(package)
    if not (package.programs or expected_output_programs):
        return problem, ()
    derive_time_limit = bool(package.time_multiplier and accepted)
    limits = problem.get("limits", {})
    trial_problem = {
        field: value for field, value in problem.items() if field not in _STUDENT_ONLY_FIELDS
    }
    case_names = [case["name"] for group in package.problem["groups"] for case in group["cases"]]
    with _temporary_problem(client, name) as trial_name:
        initial_limits = (
            {**limits, "cpu": _CALIBRATION_CPU_SECONDS} if derive_time_limit else limits
        )
        client.put_problem(trial_name, {**trial_problem, "limits": initial_limits})
        trials = _run_trials(client, trial_name, [*expected_output_programs, *accepted], case_names)
        times = [
            example.max_cpu_seconds
            for example in trials
            if example.passed and example.max_cpu_seconds is not None
        ]
        if derive_time_limit and times:
            limits = {**limits, "cpu": package.time_limit(max(times))}
            print_progress(
                f"The time limit is {limits['cpu']:g} s, as the accepted programs need it"
            )
            if others:
                client.put_problem(trial_name, {**trial_problem, "limits": limits})
        trials += _run_trials(client, trial_name, others, case_names)
    return {**problem, "limits": limits}, trials


@contextmanager
def _temporary_problem(client: Client, name: str) -> Iterator[str]:
    """Yield the name for a temporary problem, and delete that problem on exit."""
    trial_name = f"{name[:58]}.trial"
    try:
        yield trial_name
    finally:
        with suppress(NotFound):  # it was never stored
            client.delete_problem(trial_name)


def _expected_output_programs(package: ProblemPackage) -> list[ExampleSubmission | bytes]:
    """Return a zipped program that prints each expected output, or nothing if there is no checker to
    verify.
    """
    cases = [case for group in package.problem["groups"] for case in group["cases"]]
    rule = package.problem.get("expected") or {}
    # Otherwise .ans is not an output.
    has_checker = rule.get("type") == "program" and "passes" not in rule
    if not has_checker or not all("expected" in case for case in cases):
        return []
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("main.sh", 'exec cat "answers/$(sha256sum | cut -c1-64)"\n')
        case_by_digest = {
            hashlib.sha256(case["stdin"].read_bytes()).hexdigest(): case for case in cases
        }
        for digest, case in case_by_digest.items():
            archive.write(case["expected"], f"answers/{digest}")
    return [buffer.getvalue()]


def _run_trials(
    client: Client,
    problem: str,
    programs: Iterable[ExampleSubmission | bytes],
    case_names: Sequence[str],
) -> list[Trial]:
    """Submit all programs, then wait for their outcomes."""
    languages = client.languages()
    started = [_start_trial(client, problem, entry, languages) for entry in programs]
    return [
        entry if isinstance(entry, Trial) else _await_trial(client, case_names, *entry)
        for entry in started
    ]


def _start_trial(
    client: Client, problem: str, example: ExampleSubmission | bytes, languages: Iterable[str]
) -> Trial | tuple[str, str, Task]:
    """Submit a program and return (name, expected verdict, task), or a passed ``Trial`` if it cannot run."""
    if isinstance(example, bytes):
        task = client.submit_to(problem, language="bash", archive=client.upload_if_large(example))
        return "the model answers", "accepted", task
    name = f"{example.category}/{example.path.name}"
    try:
        fields = program_fields(str(example.path), None, None, None)
    except CliError as error:
        return Trial(name, example.category, f"not tried: {error}", passed=True)
    if fields["language"] not in languages:
        reason = f"not tried: no executor has {fields['language']}"
        return Trial(name, example.category, reason, passed=True)
    source_fields = {field: fields[field] for field in ("source", "archive") if field in fields}
    return (
        name,
        example.category,
        client.submit_to(problem, language=fields["language"], **source_fields),
    )


def _await_trial(
    client: Client, case_names: Sequence[str], name: str, expected: str, submitted: Task
) -> Trial:
    task = client.wait(submitted.id)
    judged_cases = [case for case in task.cases if case.verdict is not None]
    codes = {_KATTIS_VERDICTS.get(case.verdict or "", "RTE") for case in judged_cases}
    allowed, needed = VERDICTS_BY_CATEGORY.get(expected, VERDICTS_BY_CATEGORY["rejected"])
    actual = "accepted" if judged_cases else describe_outcome(task, client)
    if failed := next((case for case in judged_cases if case.verdict != "ok"), None):
        feedback = f": {failed.feedback.message}" if failed.feedback else ""
        actual = f"{failed.verdict} in test {case_names[failed.number - 1]}{feedback}".replace(
            "_", " "
        )
    return Trial(
        name,
        expected.replace("_", " "),
        actual,
        passed=codes <= allowed and bool(codes & needed),
        max_cpu_seconds=max((case.cpu_time or 0.0 for case in judged_cases), default=None),
    )
