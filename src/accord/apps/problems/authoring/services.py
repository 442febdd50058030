"""Upload a problem package, after verifying its test cases with its example submissions."""

from __future__ import annotations

import base64
import copy
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

from accord.apps.problems.authoring.gradescope import push_autograder
from accord.apps.problems.authoring.input_validation import validate_inputs
from accord.apps.problems.authoring.isolation import (
    decide_isolation,
    has_function_tests,
    refuse_unisolated,
)
from accord.apps.problems.authoring.packages.model import ProblemPackage
from accord.apps.problems.authoring.pdf_pictures import convert_pdf_pictures
from accord.apps.problems.authoring.trials import Trial, TrialRun, may_need_pypy
from accord.apps.problems.authoring.unit_tests.discovery import add_unit_tests
from accord.apps.problems.authoring.unit_tests.pytest_environment import provide_pytest
from accord.apps.problems.authoring.verification import Verifier, limits_with_time
from accord.apps.problems.authoring.weak_tests import describe_weak_tests
from accord.client import Client, Invalid, NotFound, Problem
from accord.core.model.languages import DEFAULT_SELECTOR

_MAX_INLINE_BYTES = 3 << 20
"""The total size of files sent inside the problem document. The rest are uploaded as blobs."""


def push_package(
    client: Client,
    name: str,
    package: ProblemPackage,
    audience: Mapping[str, Any] | None = None,
    *,
    force: bool = False,
    report: Callable[[str], None] = lambda _: None,
) -> tuple[Problem | None, Sequence[Trial]]:
    """Verify and store a package. Return the stored problem and the outcomes of its example submissions.

    If an example gets an unexpected verdict, nothing is stored and the problem is None, unless ``force``
    is set. If neither ``audience`` nor the package gives an audience, the current one is kept. ``report``
    receives lines of progress.
    """
    if package.exposed_tests and not package.accepts_unisolated:
        raise refuse_unisolated(package.exposed_tests)

    client = bind_to_courses(client, name, audience or package.problem.get("audience"))
    resolve_files = partial(_resolve_files, client, report, {})
    problem = resolve_files(convert_pdf_pictures(client, package.problem, report))

    active = _read_active_version(client, name)
    if audience is not None:
        problem["audience"] = audience
    elif active and "audience" not in problem:
        problem["audience"] = active.get("audience") or {}

    if package.autograder:
        return push_autograder(
            client, name, problem, package.autograder, force=force, report=report
        )

    if package.uses_pytest and "environment" not in problem:
        problem["environment"] = provide_pytest(client)
    active_limit = active.get("limits", {}).get("cpu") or 0.0
    package = replace(package, timing=replace(package.timing, active_limit=active_limit))

    all_choices = () if "environment" in problem else active.get("language_choices", ())
    choices = [choice for choice in all_choices if choice["pinned"]]
    pinned = {choice["language"]: choice["selector"] for choice in choices if choice["available"]}

    def verifier_for(document: dict[str, Any]) -> Verifier:
        """Return a verifier that runs the examples with the toolchains that submissions will get."""
        if pinned and isinstance(chosen := document.get("toolchains", {}), dict):
            document = {**document, "toolchains": pinned | chosen}
        return Verifier(client, name, package, resolve_files, report, document)

    if package.unit_tests:
        problem = add_unit_tests(problem, package.unit_tests, verifier_for)
        case_counts = (f"{len(group['cases'])} {group['name']}" for group in problem["groups"])
        report(f"Unit tests: {', '.join(case_counts)}")

    def run_accepted(trial: dict[str, Any]) -> dict[str, TrialRun]:
        report("Finding the tests that can be isolated")
        with verifier_for(trial) as verifier:
            return verifier.run_accepted()

    def run_program(trial: dict[str, Any], files: Mapping[str, str]) -> TrialRun:
        with verifier_for(trial) as verifier:
            return verifier.run_python(files)

    if has_function_tests(problem):
        decide_isolation(problem, run_accepted, accepts_unisolated=package.accepts_unisolated)

    with verifier_for(problem) as verifier:
        trials = [*verifier.check_outputs(), *verifier.check_submissions()]

    has_choice = "python" in pinned or problem.keys() & {"environment", "toolchains"}
    is_limit_derived = "cpu" not in problem.get("limits", {})
    if (
        not (has_choice or has_function_tests(problem))
        and may_need_pypy(trials, is_limit_derived=is_limit_derived)
        and _check_for_pypy(client, report)
    ):
        with_pypy = {**problem, "toolchains": {"python": "pypy"}}
        with verifier_for(with_pypy) as pypy_verifier:
            pypy_trials = [*pypy_verifier.check_outputs(), *pypy_verifier.check_submissions()]
        if sum(trial.passed for trial in pypy_trials) > sum(trial.passed for trial in trials):
            report("The problem uses PyPy for Python programs")
            problem = with_pypy
            verifier = pypy_verifier
            trials = pypy_trials

    if package.input_validators:
        report("Validating the inputs")
    trials += validate_inputs(client, package.input_validators, resolve_files)
    if not force and not all(trial.passed for trial in trials):
        return None, trials

    problem["limits"] = limits_with_time(problem, verifier.time_limit)
    if has_function_tests(problem):
        for warning in describe_weak_tests(problem, run_program):
            report(warning)

    _raise_full_score(problem["groups"], trials, verifier.full_score)
    unpinned = verifier.languages - {choice["language"] for choice in choices}
    # Submissions must keep getting the toolchains with which the examples were verified.
    if unpinned and "environment" not in problem:
        defaults = dict.fromkeys(sorted(unpinned), DEFAULT_SELECTOR)
        problem["toolchains"] = defaults | problem.get("toolchains", {})

    stored = client.put_problem(name, problem)
    for warning in stored.warnings:
        report(warning.removesuffix("."))
    return stored, trials


def bind_to_courses(client: Client, name: str, audience: object) -> Client:
    """Return a client whose trials, validators and builds run in the pool of the problem's courses.

    They have the hidden test cases before the server knows which problem those belong to.
    """
    named = audience.get("courses") if isinstance(audience, Mapping) else None
    courses = [str(course) for course in named] if isinstance(named, list | tuple) else []
    assignments = _read_active_version(client, name).get("assignments") or ()
    courses += sorted(reference.partition("/")[0] for reference in assignments)
    if not courses:
        return client
    bound = copy.copy(client)
    bound._http = client._http.copy_for_courses(dict.fromkeys(quote(c, safe="@") for c in courses))
    return bound


def _read_active_version(client: Client, name: str) -> Mapping[str, Any]:
    """Return the API's document of a problem, which is empty if there is no such problem."""
    try:
        return client.problem(name).raw
    # Invalid means that the user has no such problem, but several assignments match the name.
    except (NotFound, Invalid):
        return {}


def _check_for_pypy(client: Client, report: Callable[[str], None]) -> bool:
    """Return whether the server has PyPy. Report that it will be tried, or how to install it."""
    python = client.language_details().get("python")
    if python and any(toolchain["name"] == "python@pypy" for toolchain in python["toolchains"]):
        report("An example has failed, so the examples run again with PyPy")
        return True
    report("An example has failed. If the contest used PyPy: accord language install pypy")
    return False


def _raise_full_score(
    groups: list[dict[str, Any]], trials: Sequence[Trial], full_score: float
) -> None:
    """Raise the full score to the best example's score, unless the package states a maximum."""
    roots = [group for group in groups if not group.get("parent")]
    best = max((trial.score or 0.0 for trial in trials), default=0.0)
    if len(roots) == 1 and best > full_score:
        roots[0].setdefault("max_points", best)


def _resolve_files(
    client: Client,
    report: Callable[[str], None],
    uploads: dict[Path, Any],
    problem: Mapping[str, Any],
) -> dict[str, Any]:
    """Replace the paths in a document: small files by their content, others by an uploaded blob.

    ``uploads`` remembers the blobs by path, because many test cases may link to one large file.
    """
    budget = _MAX_INLINE_BYTES
    inline = dict[Path, Any]()
    files = sorted(_find_paths(problem), key=lambda path: path.stat().st_size)
    for path in files:
        if path.stat().st_size > budget:
            break
        text = _encode_content(path.read_bytes())
        budget -= len(json.dumps(text))
        inline[path] = text
    if missing := {path.resolve() for path in files if path not in inline} - uploads.keys():
        report(f"Uploading {len(missing)} files that the server may not have")
        paths = sorted(missing)
        uploads.update(zip(paths, client.upload_all(paths), strict=True))

    def resolve(value: Any) -> Any:
        if isinstance(value, Path):
            return inline[value] if value in inline else uploads[value.resolve()]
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
