"""Run a package's input validators on its test cases, as ordinary tasks of the teacher.

An invalid input only causes a warning. It remains a test case of the problem.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from accord.apps.problems.authoring.packages.model import InputValidator
from accord.apps.problems.authoring.trials import Trial
from accord.apps.problems.authoring.verification import explain_missing_language
from accord.cli.user.run import describe_outcome
from accord.client import Client, Invalid, Limits, Task
from accord.core.model.limits import MIB

_VALID_EXIT_CODE = 42
_LIMITS: Limits = {"cpu": 30, "wall": 60, "memory": 1024 * MIB}
_MAX_QUOTED_CHARS = 200

Document = dict[str, Any]
ResolveFiles = Callable[[Mapping[str, Any]], Document]


class _NotRun(Exception):
    """A validator could not be run. The message says why."""


def validate_inputs(
    client: Client, validators: Sequence[InputValidator], resolve_files: ResolveFiles
) -> Iterator[Trial]:
    """Yield a result for each validator that Accord can run.

    If the package has deliberately invalid inputs, a last result says whether each of them was
    rejected by some validator.
    """
    invalid_names = [case["name"] for case in validators[0].invalid] if validators else []
    unrejected = set(invalid_names)
    has_run_all = True

    for validator in validators:
        if not validator.program:
            has_run_all = False
            continue

        try:
            program = resolve_files(validator.program)
            valid = _drop_repeats(validator.valid)
            cases = resolve_files({"cases": [*valid, *validator.invalid]})["cases"]
            accepted = _run_on_cases(client, program, cases)
        except _NotRun as error:
            has_run_all = False
            yield Trial(
                validator.name,
                "valid inputs",
                "not tried",
                passed=True,
                warning=str(error),
                was_tried=False,
            )
            continue

        rejected = [n for n, is_accepted in enumerate(accepted) if not is_accepted]
        unrejected -= {cases[n]["name"] for n in rejected if n >= len(valid)}
        wrong = [cases[n] for n in rejected if n < len(valid)]
        warning = _explain_rejection(client, program, wrong[0]) if wrong else ""
        actual = f"rejects {len(wrong)} of {len(valid)} inputs" if wrong else "valid inputs"
        yield _build_trial(validator.name, "valid inputs", actual, warning)

    if invalid_names and has_run_all:
        first = min(unrejected, default="")
        actual = f"{len(unrejected)} of {len(invalid_names)} pass" if first else "rejected"
        warning = f"no input validator rejects {first}" if first else ""
        yield _build_trial("the invalid inputs", "rejected", actual, warning)


def _build_trial(name: str, expected: str, actual: str, warning: str) -> Trial:
    return Trial(name, expected, actual, passed=True, warning=warning)


def _drop_repeats(cases: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Return the cases without duplicates: links to one input file with the same arguments."""
    first: dict[object, Mapping[str, Any]] = {}
    for case in cases:
        first.setdefault((case["stdin"].resolve(), *case["args"], *case["files"].values()), case)
    return list(first.values())


def _run(client: Client, program: Document, **fields: Any) -> Task:
    fields |= {name: value for name, value in program.items() if name != "source"}
    task = client.submit(
        program["source"]["files"], name="Validate inputs", limits=_LIMITS, **fields
    )
    return client.wait(task.id)


def _run_on_cases(client: Client, program: Document, cases: Sequence[Document]) -> list[bool]:
    """Return whether the validator accepts each input. Raises _NotRun."""
    if (language := program.get("language")) and language not in client.languages():
        raise _NotRun(explain_missing_language(client, language))
    try:
        task = _run(client, program, cases=cases)
    except Invalid as error:
        raise _NotRun(error.message) from error
    if not task.cases or task.cases[0].verdict is None:
        errors = [line.strip() for line in task.compile_stderr.splitlines() if "error" in line]
        raise _NotRun(": ".join([describe_outcome(task, client), *errors[:1]]))
    return [case.exit_code == _VALID_EXIT_CODE for case in client.cases(task.id)]


def _explain_rejection(client: Client, program: Document, case: Document) -> str:
    """Return why the validator rejects an input.

    The validator runs again on this input alone, so that its output concerns no other input.
    """
    task = _run(client, program, cases=[case])
    lines = (task.stderr.strip() or task.stdout.strip()).splitlines()
    reason = lines[-1].strip() if lines else f"it must exit with {_VALID_EXIT_CODE}"
    return f"it rejects the input {case['name']}: {reason[:_MAX_QUOTED_CHARS]}"
