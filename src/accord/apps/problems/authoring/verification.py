"""Run a package's example submissions, and derive its time limit from them.

The examples run against a temporary problem that only the teacher can see. So students never see an
unverified version, and the examples do not appear in the scores.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from accord.apps.problems.authoring.isolation import has_function_tests
from accord.apps.problems.authoring.packages.model import ExampleSubmission, ProblemPackage
from accord.apps.problems.authoring.trials import (
    Trial,
    TrialRun,
    assess,
    describe_case,
    describe_expectations,
    meets_expectations,
    slowest_bounding_seconds,
)
from accord.cli.user.run import describe_outcome
from accord.client import Client, Forbidden, Invalid, NotFound, Problem, Task
from accord.client.files.programs import find_main_file, list_files
from accord.core.model.languages import (
    PRESETS,
    install_hint,
    language_from_files,
    language_from_suffix,
)
from accord.core.model.spec import ISOLATION_LEVELS

_CALIBRATION_CPU_SECONDS = 60.0
"""The CPU limit per test case until the real limit has been derived."""
_INTERACTOR_WAIT_SECONDS = 5.0
_FUNCTION_TEST_WAIT_SECONDS = 30.0
"""The extra wall time for a test that calls the program's functions.

The program waits while its test starts a framework, which takes seconds on a busy machine.
"""
_STUDENT_ONLY_FIELDS = ("audience", "languages")
_OUTPUT_CHECK_FIELDS = ("expected", "check", "requires", "toolchains", "unlisted")
_OUTPUT_FILE = "output"
_MAX_QUOTED_CHARS = 1000
_QUOTED_LINES = 10
"""How many lines of a long output are shown from its start, and from its end."""
_MAX_QUOTED_EXAMPLES = 3
"""How many failed examples run again to show their output."""

Document = dict[str, Any]
Runs = dict[str, TrialRun]
"""The runs of example submissions, by name."""


def limits_with_time(problem: Mapping[str, Any], cpu_seconds: float | None) -> Document:
    """Return the problem's limits with this CPU time and a matching wall time.

    The default wall time is so generous that only a program that sleeps or blocks reaches it.
    """
    limits = dict(problem.get("limits", {}))
    if cpu_seconds is None:
        return limits
    interactor = problem.get("interactor")
    wait = _FUNCTION_TEST_WAIT_SECONDS if has_function_tests(problem) else _INTERACTOR_WAIT_SECONDS
    wall = 2 * cpu_seconds + (wait if interactor else 1)
    return limits | {"cpu": cpu_seconds, "wall": max(limits.get("wall", wall), cpu_seconds)}


class Verifier:
    """Verifies one package. Use it as a context manager, which deletes the temporary problem.

    Args:
        resolve_files: replaces the paths in a document by content that the server accepts.
        report: receives a line of progress.
        problem: the package's document, with its paths resolved.
    """

    def __init__(
        self,
        client: Client,
        name: str,
        package: ProblemPackage,
        resolve_files: Callable[[Mapping[str, Any]], Document],
        report: Callable[[str], None],
        problem: Document,
    ) -> None:
        self._client = client
        self._name = f"{name.partition('@')[0][:58]}.trial"
        self._package = package
        self._problem = {k: v for k, v in problem.items() if k not in _STUDENT_ONLY_FIELDS}
        self._problem["unlisted"] = True
        if package.judge_all_cases:
            self._problem["groups"] = [g | {"stop_at_failure": False} for g in problem["groups"]]
        self._resolve_files = resolve_files
        self._report = report
        self._case_names = [
            case.get("name", "") for group in problem["groups"] for case in group.get("cases", ())
        ]
        self._sources: dict[str, Document] = {}
        self._versions: dict[float | None, Problem] = {}
        self.time_limit: float | None = problem.get("limits", {}).get("cpu")
        """The problem's time limit in CPU seconds.

        None until it is derived, or if there is no example to derive it from.
        """

    @property
    def full_score(self) -> float:
        """The problem's full score, as the package gives it; 0 until an example submission has run."""
        return max((stored.max_score for stored in self._versions.values()), default=0.0)

    @property
    def languages(self) -> set[str]:
        """The languages of the example submissions that have been tried."""
        return {source["language"] for source in self._sources.values()}

    def __enter__(self) -> Verifier:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(NotFound):  # the temporary problem was never stored
            self._client.delete_problem(self._name)

    # -- example outputs -----------------------------------------------------------------

    def check_outputs(self) -> list[Trial]:
        """Give the package's example outputs to its checker, through a program that prints them."""
        outputs = self._package.outputs
        rule = self._problem.get("expected")
        if not outputs or (isinstance(rule, Mapping) and rule.get("file")):
            return []

        self._report("Checking the model answers")
        cases = [
            {**o.case, "args": [], "exit_code": 0, "files": {_OUTPUT_FILE: o.output}}
            for o in outputs
        ]
        problem = {k: v for k, v in self._problem.items() if k in _OUTPUT_CHECK_FIELDS}
        group = {"cases": cases, "points": 0}  # so that any score is allowed
        problem |= self._resolve_files({"groups": [group]})
        if "output" in (limits := self._problem.get("limits", {})):
            problem["limits"] = {"output": limits["output"]}

        stored = self._client.put_problem(self._name, problem)
        task = self._client.submit_to(self._name, f"exec cat {_OUTPUT_FILE}", language="bash")
        run = self._await_run(task, stored, [case["name"] for case in cases])

        errors = [
            describe_case(name, case) if output.is_valid else f"the invalid {name} is accepted"
            # run.cases is empty if the task failed.
            for output, (name, case) in zip(outputs, run.cases, strict=False)
            if (case.verdict == "ok") != output.is_valid
        ]
        expected = "accepted" if all(output.is_valid for output in outputs) else "as labeled"
        actual = next(iter(errors), expected) if run.cases else run.summary
        return [Trial("the model answers", expected, actual, passed=bool(run.cases) and not errors)]

    # -- example submissions -------------------------------------------------------------

    def run_for_output(self, example_name: str) -> tuple[bytes, str]:
        """Run an example without the problem's time limit. Return its stdout, and how it ended in words."""
        example = next(e for e in self._package.programs if e.name == example_name)
        source = _load_source(example, list(PRESETS))
        if isinstance(source, str):
            return b"", f"It cannot run, because {source}."
        self._sources[example_name] = source
        limits = {"cpu": _CALIBRATION_CPU_SECONDS, "wall": _CALIBRATION_CPU_SECONDS}
        limits = self._problem.get("limits", {}) | limits
        self._client.put_problem(self._name, self._problem | {"limits": limits})
        if isinstance(submitted := self._submit(example), TrialRun):
            return b"", submitted.summary
        task = self._client.wait(submitted.id)
        errors = (task.stderr or task.compile_stderr).strip()[-_MAX_QUOTED_CHARS:]
        summary = errors or describe_outcome(task, self._client)
        return self._client.file(task.id, "stdout") if task.cases else b"", summary

    def run_accepted(self) -> Runs:
        """Run the accepted examples that are written in Python, without assessing them."""
        examples = []
        for example in self._package.programs:
            source = _load_source(example, ["python"])
            if example.name.startswith("accepted/") and not isinstance(source, str):
                self._sources[example.name] = source
                examples.append(example)
        return self._run_all(examples, self.time_limit or _CALIBRATION_CPU_SECONDS)

    def run_python(self, files: Mapping[str, str]) -> TrialRun:
        """Run a Python program that is not one of the package's, under the time limit."""
        stored = self._store_version(self.time_limit)
        try:
            task = self._client.submit_to(self._name, dict(files), language="python")
        except Invalid as error:
            return TrialRun(None, str(error))
        return self._await_run(task, stored, self._case_names)

    def _list_languages(self) -> tuple[Sequence[str], Callable[[str], str]]:
        """Return the available languages, and a function that says why one is missing.

        The languages are those of the problem's image if it has one, or else those of the
        executors.
        """
        if name := self._problem.get("environment"):
            for environment in self._client.environments(str(name)):
                if environment["image"]:
                    languages = environment["image"]["languages"]
                    return languages, lambda language: f"the image {name} has no {language}"
        return self._client.languages(), partial(explain_missing_language, self._client)

    def _detect_added_language(self, example: ExampleSubmission) -> ExampleSubmission:
        """Return the example with its language set, if it uses one that an administrator added."""
        names = list_files(example.path)
        if example.language is not None or any(map(language_from_suffix, names)):
            return example
        suffixes = {Path(name).suffix for name in names}
        for language, details in self._client.language_details().items():
            if Path(details["file"]).suffix in suffixes:
                return replace(example, language=language)
        return example

    def check_submissions(self) -> list[Trial]:
        """Run the example submissions, and set ``time_limit`` if the package has none."""
        package = self._package
        trials = dict[str, Trial]()
        languages, explain_missing = self._list_languages() if package.programs else ((), str)
        for example in package.programs:
            source = _load_source(self._detect_added_language(example), languages, explain_missing)
            if isinstance(source, str):
                reason = f"not tried: {source}"
                trials[example.name] = Trial(
                    example.name,
                    describe_expectations(example),
                    reason,
                    passed=True,
                    was_tried=False,
                )
            else:
                self._sources[example.name] = source

        examples = [example for example in package.programs if example.name in self._sources]
        is_derived = self.time_limit is None
        calibration = self._calibrate(examples) if is_derived else {}
        runs, margin_runs = self._run_under_limit(examples, calibration)
        # The calibration left out programs that must be fast on only some test cases, because they
        # may run very long on the others. Their times are known now, and may raise the limit.
        while is_derived and self._raise_time_limit(examples, runs):
            runs, margin_runs = self._run_under_limit(examples, calibration)

        if is_derived and self.time_limit:
            self._report(
                f"The time limit is {self.time_limit:g} s, as the accepted programs need it"
            )
        elif is_derived and package.programs:
            self._report("The server's default time limit applies, because no accepted program ran")

        for example in examples:
            trials[example.name] = assess(
                example,
                runs[example.name],
                margin_run=margin_runs.get(example.name),
                time_limit=self.time_limit,
                timing=package.timing,
                score_ranges=package.score_ranges,
            )

        failed = [example for example in examples if not trials[example.name].passed]
        for example in failed[:_MAX_QUOTED_EXAMPLES]:
            output = self._quote_output(example, runs[example.name])
            trials[example.name] = msgspec.structs.replace(trials[example.name], output=output)
        return [trials[example.name] for example in package.programs]

    def _quote_output(self, example: ExampleSubmission, run: TrialRun) -> str:
        """Return what an example prints in its first failed test case, if that ended by itself.

        Executors discard the output of a hidden test case, so it runs again as a sample.
        """
        failures = (pair for pair in run.cases if pair[1].verdict != "ok")
        name, failed = next(failures, ("", None))
        if failed is None or failed.verdict in ("time_limit", "output_limit"):
            return ""

        cases = [case for group in self._problem["groups"] for case in group.get("cases", ())]
        group = {"sample": True, "points": 0, "cases": [cases[failed.number - 1]]}
        limits = limits_with_time(self._problem, self.time_limit)
        changes = {"groups": [group], "aggregator": None, "limits": limits}
        self._client.put_problem(self._name, self._problem | changes)
        if isinstance(submitted := self._submit(example), TrialRun):
            return ""
        task = self._client.wait(submitted.id)

        streams = {"output": task.stdout, "error output": task.stderr}
        return "\n".join(
            f"--- {stream} of {example.name} in test {name}\n{_shorten(text.rstrip())}"
            for stream, text in streams.items()
            if text.strip()
        )

    def _calibrate(self, examples: Sequence[ExampleSubmission]) -> Runs:
        """Derive the time limit from the programs that must be fast enough on all test cases."""
        fast = [
            example
            for example in examples
            if any(r.time_bound == "lower" and r.scope is None for r in example.expectations)
        ]
        runs = self._run_all(fast, _CALIBRATION_CPU_SECONDS)
        self._raise_time_limit(fast, runs)
        if self.time_limit is None and any(_has_bound(example, "lower") for example in examples):
            self.time_limit = self._package.timing.time_limit(0)
        return runs

    def _raise_time_limit(self, examples: Sequence[ExampleSubmission], runs: Runs) -> bool:
        """Raise the time limit to what these runs need. Return whether it changed."""
        times = [slowest_bounding_seconds(example, runs[example.name]) for example in examples]
        finished = [t for t in times if t is not None and t < _CALIBRATION_CPU_SECONDS]
        if not finished or (self.time_limit or 0) >= _CALIBRATION_CPU_SECONDS:
            return False
        previous = self.time_limit
        needed = self._package.timing.time_limit(max(finished))
        self.time_limit = max(previous or 0, needed)
        return self.time_limit != previous

    def _run_under_limit(
        self, examples: Sequence[ExampleSubmission], calibration: Runs
    ) -> tuple[Runs, Runs]:
        """Return the runs under the time limit and, where needed, under that limit times the safety margin.

        A run under a higher limit is reused for the time limit if no test case ended between the two
        limits.
        """
        limit = self.time_limit
        margin = self._package.timing.safety_margin
        if limit is None or margin == 1:
            slow = []
        else:
            slow = [e for e in examples if _has_bound(e, "upper") and e.name not in calibration]
        margin_limit = limit and limit * margin
        margin_runs = self._run_all(slow, margin_limit)

        runs = {
            name: run
            for name, run in (calibration | margin_runs).items()
            if self._is_same_under_limit(run)
        }
        runs |= self._run_all([e for e in examples if e.name not in runs], limit)

        if margin_limit != limit and not self._package.timing.strict_margin:
            late = [
                example
                for example in examples
                if example.name not in margin_runs
                and not _has_bound(example, "lower")
                and not meets_expectations(example, runs[example.name])
                and any(case.verdict == "time_limit" for _, case in runs[example.name].cases)
            ]
            margin_runs |= self._run_all(late, margin_limit)
        return runs, margin_runs

    def _is_same_under_limit(self, run: TrialRun) -> bool:
        limits = limits_with_time(self._problem, self.time_limit)
        return self.time_limit is None or all(
            case.verdict == "time_limit"
            or ((case.cpu_time or 0) <= limits["cpu"] and (case.wall_time or 0) <= limits["wall"])
            for _, case in run.cases
        )

    def _run_all(self, examples: Sequence[ExampleSubmission], cpu_seconds: float | None) -> Runs:
        """Submit all programs under this time limit, then wait for their results."""
        if not examples:
            return {}
        stored = self._store_version(cpu_seconds)
        started = {example.name: self._submit(example) for example in examples}
        runs = {}
        for number, (name, task) in enumerate(started.items(), 1):
            self._report(f"Running {name} ({number} of {len(started)})")
            runs[name] = (
                task
                if isinstance(task, TrialRun)
                else self._await_run(task, stored, self._case_names)
            )
        return runs

    def _store_version(self, cpu_seconds: float | None) -> Problem:
        """Give the temporary problem this time limit, and return it."""
        if (stored := self._versions.get(cpu_seconds)) is None:
            limits = limits_with_time(self._problem, cpu_seconds)
            if cpu_seconds == _CALIBRATION_CPU_SECONDS:
                limits["wall"] = cpu_seconds  # more might exceed the server's caps
            stored = self._client.put_problem(self._name, self._problem | {"limits": limits})
            self._versions[cpu_seconds] = stored
        else:
            self._client.activate_problem_version(self._name, stored.version)
        return stored

    def _submit(self, example: ExampleSubmission) -> Task | TrialRun:
        fields = self._sources[example.name]
        files = {name: path.read_bytes() for name, path in fields["files"].items()}
        try:
            return self._client.submit_to(self._name, files, language=fields["language"])
        except Invalid as error:
            return TrialRun(None, str(error))

    def _await_run(self, submitted: Task, problem: Problem, case_names: Sequence[str]) -> TrialRun:
        task = self._client.wait(submitted.id)
        results = task.cases
        if results and len(results) < task.case_count:
            results = list(self._client.cases(task.id))

        cases = [
            (case_names[case.number - 1], case)
            for case in sorted(results, key=lambda case: case.number)
            if case.verdict is not None
        ]
        if not cases:
            summary = describe_outcome(task, self._client)
            errors = (line for line in task.compile_stderr.splitlines() if "error" in line.lower())
            return TrialRun(
                task.verdict, ": ".join((summary, *[line.strip() for line in errors][:1]))
            )

        deciding = next((pair for pair in cases if pair[1].verdict == task.verdict), None)
        if task.verdict == "ok":
            summary = "accepted"
        else:
            summary = describe_case(*deciding) if deciding else describe_outcome(task, self._client)

        group_points = {
            problem.groups[int(n)]["name"]: score for n, score in task.group_points.items()
        }
        return TrialRun(
            task.verdict, summary, cases, task.score or 0.0, problem.max_score, group_points
        )


def explain_missing_language(client: Client, language: str) -> str:
    """Say that no executor has a language, and how to install it on these executors."""
    reason = f"no executor has {language}"
    if language not in PRESETS:
        return reason
    try:
        levels = {executor.isolation for executor in client.executors(own_pool=True)}
    except Forbidden:
        return f"{reason}. Ask an administrator to install it"
    strongest = next((level for level in reversed(ISOLATION_LEVELS) if level in levels), "")
    return f"{reason}. {install_hint(language, strongest)}"


def _shorten(text: str) -> str:
    """Return a long output without its middle. A traceback has its cause at the end."""
    lines = [line[:_MAX_QUOTED_CHARS] for line in text.splitlines()]
    if len(lines) > 2 * _QUOTED_LINES:
        lines[_QUOTED_LINES:-_QUOTED_LINES] = ["…"]
    return "\n".join(lines)


def _has_bound(example: ExampleSubmission, bound: str) -> bool:
    return any(rule.time_bound == bound for rule in example.expectations)


def _load_source(
    example: ExampleSubmission,
    languages: Sequence[str],
    explain_missing: Callable[[str], str] = "no executor has {}".format,
) -> Document | str:
    """Return a program's ``language`` and ``files``, or the reason why it cannot run here."""
    files: dict[str, Path] = list_files(example.path)
    detected = set(filter(None, map(language_from_suffix, files)))
    language = example.language or (
        detected.pop() if len(detected) == 1 else language_from_files(files)
    )
    if language is None or example.language == "":
        return "its language is unknown"
    if language not in languages:
        return explain_missing(language)
    if (preset := PRESETS.get(language)) is None:  # a language that an administrator has added
        return {"language": language, "files": files}
    sources = [name for name in files if name.endswith(preset.suffixes)]
    if len(files) > 1 and not preset.compile_all:
        entry = example.entrypoint or find_main_file(sources) or min(sources, default="")
        if entry not in files:
            return f"it has no file {entry or preset.file}"
        files[preset.file] = files[entry]
    return {"language": language, "files": files}
