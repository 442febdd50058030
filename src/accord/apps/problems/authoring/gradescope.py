"""Build the image of a Gradescope autograder, try it on a solution, and store it as a problem."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from accord.apps.problems.authoring.packages.model import Autograder, ProblemPackage
from accord.apps.problems.authoring.trials import Trial
from accord.apps.problems.gradescope.terminal import upload_files
from accord.client import Client, Invalid, Problem, Task
from accord.client.workspaces import WorkspaceClient
from accord.core.grading.autograder import reaches_score

_DEFAULT_BASE_IMAGE = "gradescope/autograder-base"
_DEFAULT_BASE_ENVIRONMENT = "autograder-base"
"""If the teacher has an environment of this name, it replaces the default image."""
_MAX_QUOTED_CHARS = 1500
# These are the steps that Gradescope documents for its own builds. Accord keeps only a few
# kilobytes of a build's output, so the script prints the end of the log, where an error would be.
# The metadata quotes earlier hidden tests, and takes the mode of the empty file. It stays open to an
# autograder that mentions it, because real ones read it as another user than root.
_BUILD_SCRIPT = r"""set -e
export DEBIAN_FRONTEND=noninteractive
cd /autograder
mkdir -p results submission /root
cp source/run_autograder run_autograder
for file in run_autograder source/setup.sh; do
    head -c 4 $file | grep -q ELF || sed -i "s/$(printf '\r')\$//; 1s/^$(printf '\357\273\277')//" $file
done
chmod +x run_autograder
apt=$(command -v apt-get || echo true)
status=0
(umask 077; : >setup.log)
cd /
{ $apt update && bash /autograder/source/setup.sh; } </dev/null >/autograder/setup.log 2>&1 || status=$?
grep -rqs submission_metadata /autograder || (umask 077; : >/autograder/submission_metadata.json)
tail -n 25 /autograder/setup.log | tail -c 3000
$apt clean
rm -rf /var/lib/apt/lists/* /tmp/* /var/tmp/*
exit $status"""


@dataclasses.dataclass(frozen=True, kw_only=True)
class AutograderOptions:
    """The settings that Gradescope asks for beside the zip. They override those in the package."""

    points: float | None = None
    solution: Path | None = None
    base_image: str | None = None
    network: bool | None = None
    allow_single_user: bool | None = None


def apply_options(package: ProblemPackage, options: AutograderOptions) -> ProblemPackage:
    """Return the package with the given options. Raises Invalid if they could have no effect."""
    given = {name: value for name, value in vars(options).items() if value is not None}
    if package.autograder is not None:
        return dataclasses.replace(
            package, autograder=dataclasses.replace(package.autograder, **given)
        )
    if given:
        raise Invalid(
            f"These options are only for Gradescope autograders: {', '.join(given)}. This package "
            "has no run_autograder. Omit them."
        )
    return package


def push_autograder(
    client: Client,
    name: str,
    problem: Mapping[str, Any],
    autograder: Autograder,
    *,
    force: bool,
    report: Callable[[str], None],
) -> tuple[Problem | None, Sequence[Trial]]:
    """Return the stored problem, and the outcome of its solution if it has one.

    If the solution misses the full score, nothing is stored and the problem is None, unless ``force`` is
    set. Raises Invalid if the build fails, or the full score is unknown.
    """
    if name == "autograder":
        raise Invalid(
            "Most autograders are called autograder.zip, so your next one would replace this one. Give "
            "the problem a name (--name)."
        )
    _check_settings(autograder, force=force, report=report)

    solution = upload_files(client, [autograder.solution]) if autograder.solution else None
    stem = name.partition("@")[0][:47]
    environment = _build_image(client, f"autograder-{stem}", autograder, report)

    try:
        document = {**problem, "environment": environment, "points": autograder.points}
        document["network"] = autograder.network
        if autograder.allow_single_user:
            document["requires"] = {**problem.get("requires", {}), "allow_single_user": True}

        trials = []
        if solution is not None:
            report("Running the autograder on the solution")
            trial, document["points"] = _try_solution(client, stem, document, solution, report)
            trials.append(trial)
            if not trial.passed and not force:
                return None, trials
            if not document["points"] and autograder.points is None:
                raise Invalid(
                    "The solution does not show the full score. Give the points (--points)."
                )

        stored = client.put_autograder(name, document)
    finally:
        client.delete_environment(environment)  # a problem keeps its own reference to the image

    for warning in stored.warnings:
        report(warning.removesuffix("."))
    return stored, trials


def _check_settings(autograder: Autograder, *, force: bool, report: Callable[[str], None]) -> None:
    """Raise Invalid for the mistakes that can be found before the build, which takes minutes."""
    if autograder.points is None and autograder.solution is None:
        raise Invalid(
            "An autograder does not say what its full score is. Give a correct solution (--solution), "
            "which also verifies it, or the points (--points)."
        )
    if not 0 <= (autograder.points or 0) < math.inf:
        raise Invalid("The points must be a number of at least 0.")

    if autograder.network_commands and not autograder.network:
        warning = (
            f"run_autograder uses {', '.join(autograder.network_commands)}, but has no network"
        )
        if autograder.solution is None and not force:
            raise Invalid(
                f"{warning}. Move those steps to setup.sh, turn the network on (--network), or give a "
                "solution (--solution) to show that it works anyway."
            )
        report(warning)

    if autograder.solution is None:
        report(
            "There is no solution, so the autograder is not tried. Submit one before your students do"
        )


def _build_image(
    client: Client, snapshot: str, autograder: Autograder, report: Callable[[str], None]
) -> str:
    """Run ``setup.sh`` on the base image, and return the name of a new environment with the result."""
    base = autograder.base_image
    if not base:
        has_own_base = client.environments(_DEFAULT_BASE_ENVIRONMENT)
        base = _DEFAULT_BASE_ENVIRONMENT if has_own_base else _DEFAULT_BASE_IMAGE

    report(f"Building the image: setup.sh on {base}. The first time, this can take minutes")
    workspaces = WorkspaceClient(client)
    build = workspaces.build(
        snapshot,
        image=base,
        archive=client.upload(autograder.archive)["sha256"],
        directory="/autograder/source",
        script=_BUILD_SCRIPT,
    )
    if build.error:
        _, has_script_failed, output = build.error.partition(_BUILD_SCRIPT)
        if not has_script_failed:
            raise Invalid(f"The autograder's image could not be built. {build.error}")
        raise Invalid(
            "setup.sh failed. If it could not download something, ask an administrator to add that host "
            f"to sandbox.allowed_hosts. Its output ends with:{output}"
        )

    environment = f"autograder-{build.id[:12]}"
    workspaces.save_build(snapshot, build, environment)
    return environment


def _try_solution(
    client: Client,
    stem: str,
    document: Mapping[str, Any],
    solution: Mapping[str, Any],
    report: Callable[[str], None],
) -> tuple[Trial, float | None]:
    """Grade the solution in a temporary problem. Return the outcome, and the full score if it is known."""
    points = document["points"]
    name = f"{stem}.autograder-trial"
    client.put_autograder(
        name, {**document, "points": points or 0, "audience": {}, "unlisted": True}
    )
    try:
        task = client.wait(client.submit_to(name, **solution).id)
    finally:
        client.delete_problem(name)

    if task.verdict is None:
        raise Invalid(f"The solution could not be run. {client.explain(task.id)}")
    results = client.autograder_report(task.id)
    if results["error"]:
        actual = f"{results['error']} {results['stdout'][-_MAX_QUOTED_CHARS:]}"
        return Trial("the solution", "graded", actual, passed=False), points

    if results["leaderboard"]:
        report("Leaderboard values are shown with each submission, but students are not ranked")
    if results["score_visibility"] != "visible":
        report(
            "Some tests are hidden, so students and an LMS do not get the score until those are shown, or "
            "you publish the assignment's grades. Outside a course, they never get it"
        )
    return _judge_solution(task, results, points)


def _judge_solution(
    task: Task, results: Mapping[str, Any], points: float | None
) -> tuple[Trial, float]:
    """Compare the solution's score with ``points``, and return the outcome and the full score.

    If ``points`` is None, the solution must pass every test.
    """
    score = results["score"]
    failed = [test for test in results["tests"] if test["status"] == "failed"]
    actual = f"{score:g} points"
    if failed:
        actual += f"; it fails {failed[0]['name']}: {failed[0]['output'][:_MAX_QUOTED_CHARS]}"
    if points is None:
        expected = "right in all tests"
        passed = not failed and score > 0
        points = score if passed else math.fsum(test["max_score"] or 0 for test in results["tests"])
    else:
        expected = f"{points:g} points"
        passed = reaches_score(score, points)
    warning = "" if reaches_score(points, score) else "it gets more than the full score"
    return Trial("the solution", expected, actual, passed, task.cpu_time, warning=warning), points
