"""``accord eval``: judge a code model's samples, and report pass@k."""

from __future__ import annotations

import hashlib
import json as json_module
import os
import sys
from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any

from typer import Argument, Option

from accord import __version__
from accord.apps.evaluation.contents import ContentStore
from accord.apps.evaluation.datasets import EvalPlusProblem
from accord.apps.evaluation.decisions import DecisionCache
from accord.apps.evaluation.judging import Evaluation, Judge
from accord.apps.evaluation.libraries import check_libraries
from accord.apps.evaluation.outcomes import BASE_LABEL, BATCH_LABELS, KS_LABEL, SAMPLE_COUNT_LABEL
from accord.apps.evaluation.samples import Sample, match_problems, read_sample_records
from accord.apps.evaluation.scores import DEFAULT_KS, Score, break_down, compute_score
from accord.apps.evaluation.tasks import TaskBuilder
from accord.cli.connection import connect
from accord.cli.errors import EXIT_USAGE, CliError, print_error
from accord.cli.options import Json, Quiet, Token, Url, parse_duration, parse_memory
from accord.cli.output import print_fields, print_json
from accord.cli.progress import create_progress_display
from accord.client import Invalid, NotFound
from accord.client.transport import new_idempotency_key
from accord.core.model.spec import WEAK_ISOLATION_NOTICES
from accord.core.model.units import pluralize
from accord.system.clock import SystemClock

_MAX_LISTED_PROBLEMS = 10


def eval_(
    problems: Annotated[
        Path,
        Argument(
            help="A file or directory with the problems of LiveCodeBench, APPS, TACO, CodeContests, "
            "MultiPL-E, HumanEval, MBPP, EvalPlus, BigCodeBench or LeetCodeDataset."
        ),
    ],
    samples: Annotated[
        Path | None,
        Argument(
            help="The model's programs, as the data set's harness takes them. Leave it out for "
            "MultiPL-E's completions, which include their problems."
        ),
    ] = None,
    k: Annotated[
        str | None,
        Option(
            "--k",
            "-k",
            metavar="K,…",
            help="The values of k for which to report pass@k. Default: 1,10,100.",
        ),
    ] = None,
    timeout: Annotated[
        float | None,
        Option(
            parser=parse_duration,
            metavar="TIME",
            help="The time limit of a sample, or of each test in contests. "
            "Default: that of the data set's own harness.",
        ),
    ] = None,
    memory: Annotated[
        int | None,
        Option(parser=parse_memory, metavar="SIZE", help="The memory limit of a sample."),
    ] = None,
    environment: Annotated[
        str | None,
        Option(
            "--environment",
            "--env",
            metavar="NAME",
            help="An environment with the packages that samples and tests import.",
        ),
    ] = None,
    isolated: Annotated[
        bool | None,
        Option(
            "--isolated/--no-isolated",
            help="Isolate all tests or fail, or isolate none. Default: those that the data set's own "
            "solution passes isolated.",
        ),
    ] = None,
    output: Annotated[
        Path | None,
        Option(
            "--output",
            "-o",
            metavar="FILE",
            help="The results file. Default: SAMPLES_results.jsonl.",
        ),
    ] = None,
    quiet: Quiet = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Judge a code model's samples, and report pass@k.

    The tests run apart from the samples, which can neither read nor fake them. A problem for which that is
    impossible is named. After an interruption, the same command resumes.

    Example: accord eval HumanEval.jsonl.gz samples.jsonl
    """
    ks = DEFAULT_KS if k is None else _parse_ks(k)
    if 0 in (timeout, memory):
        raise CliError("--timeout and --memory must be more than 0.", EXIT_USAGE)
    if not problems.exists() and problems.name == str(problems) and not problems.suffix:
        raise CliError(
            f"There is no file {problems}. Accord does not download data sets: get the file of "
            "problems from its publisher, such as HumanEval.jsonl.gz, and pass its path.",
            EXIT_USAGE,
        )
    samples = samples or problems
    name = Path(os.path.abspath(samples)).name  # noqa: PTH100 - Path.resolve would follow links
    output = output or Path(os.path.normpath(samples / ".."), f"{name}_results.jsonl")
    _check_output(output, (problems, samples))
    sys.set_int_max_str_digits(0)  # the tests of APPS have longer numbers
    records = read_sample_records(samples)
    resume_file = output.with_name(f"{output.name}.resume")
    with connect(url, token) as client:
        store = ContentStore(client.upload)
        all_samples, problem_count = match_problems(records, problems, store)
        _check_coverage(all_samples, problem_count, None if k is None else max(ks))
        options = (__version__, timeout, memory, environment)
        key = _load_or_create_key(resume_file, (*options, isolated, ks, _digest(all_samples)))
        try:
            libraries = check_libraries(client, all_samples, environment, key)
        except (CliError, NotFound, Invalid):
            resume_file.unlink()  # so that the next run checks again
            raise
        _warn_of_imports(libraries.missing_imports)
        judge = Judge(
            client,
            TaskBuilder(store, timeout=timeout, memory=memory, environment=environment),
            DecisionCache((*options, client.url, libraries.python_identity)),
            key,
            name[:100],
            partial(create_progress_display, SystemClock(), quiet=quiet),
        )
        labels = {
            **BATCH_LABELS,
            KS_LABEL: ",".join(map(str, ks)),
            SAMPLE_COUNT_LABEL: str(len(all_samples)),
        }
        if isinstance(all_samples[0].problem, EvalPlusProblem):
            labels[BASE_LABEL] = "true"
        try:
            evaluation = judge.evaluate(all_samples, labels, isolated=isolated)
        except KeyboardInterrupt:
            if judge.batch_ids:
                print_error(
                    "interrupted. The server goes on, and the same command resumes. To stop it: "
                    f"accord cancel {judge.batch_ids[-1]}"
                )
            raise
        page = f"{client.url}/batches/{evaluation.batch_id}"
    _require_verdicts(all_samples, evaluation, resume_file)
    _write_results(output, all_samples, evaluation)
    resume_file.unlink(missing_ok=True)
    _report(_summarize(all_samples, evaluation, ks) | {"results": str(output), "page": page}, json)


def _parse_ks(text: str) -> tuple[int, ...]:
    words = [word.strip() for word in text.split(",")]
    if not all(word.isdecimal() and int(word) for word in words):
        raise CliError("--k takes positive numbers, such as 1,10,100.", EXIT_USAGE)
    return tuple(sorted(map(int, words)))


def _check_output(output: Path, inputs: Sequence[Path]) -> None:
    """Raise CliError if the results would replace an input, or be read as one next time."""
    real_output = Path(os.path.realpath(output))  # Path.resolve raises for a symlink loop
    if output.is_dir() or any(
        real_output.is_relative_to(os.path.realpath(path)) for path in inputs
    ):
        raise CliError(f"The results cannot go to {output}. Choose another --output.", EXIT_USAGE)


def _warn_of_imports(counts: Mapping[str, int]) -> None:
    if counts:
        modules = sorted(counts, key=lambda module: -counts[module])[:_MAX_LISTED_PROBLEMS]
        listed = ", ".join(f"{module} ({counts[module]})" for module in modules)
        print_error(
            f"some samples import modules that are not installed, and may fail for that: {listed}. "
            "The data set does not assume them. To allow them, use --env"
        )


def _check_coverage(samples: Sequence[Sample], problem_count: int, max_k: int | None) -> None:
    """Warn of problems without samples. Raises CliError if one has too few for the requested k."""
    counts = {sample.problem_name: sample.number for sample in samples}
    name = min(counts, key=counts.__getitem__)
    if max_k is not None and counts[name] < max_k:
        raise CliError(
            f"pass@{max_k} needs {max_k} samples of each problem, but {name} has {counts[name]}. "
            "Use a smaller --k.",
            EXIT_USAGE,
        )
    if len(counts) < problem_count:
        print_error(
            f"only {len(counts)} of the {problem_count} problems have samples; the others do not count"
        )


def _digest(samples: Sequence[Sample]) -> str:
    """Return a digest of the parsed input. The files may be pipes, which cannot be read again."""
    problems = {sample.problem_name: (sample.problem, sample.difficulty) for sample in samples}
    programs = [(sample.problem_name, sample.language, sample.program) for sample in samples]
    return hashlib.sha256(repr((problems, programs)).encode()).hexdigest()


def _load_or_create_key(resume_file: Path, inputs: tuple[object, ...]) -> str:
    """Return the idempotency key of the unfinished evaluation of these inputs, or record a new one.

    Raises OSError.
    """
    prefix = hashlib.sha256(repr(inputs).encode()).hexdigest()[:16]
    key = resume_file.read_text(errors="replace").strip() if resume_file.exists() else ""
    if not key.startswith(prefix):
        key = f"{prefix}-{new_idempotency_key()}"
        resume_file.write_text(f"{key}\n")
    return key


def _require_verdicts(samples: Sequence[Sample], evaluation: Evaluation, resume_file: Path) -> None:
    """Raise CliError if a sample has no verdict. Counting it as wrong would make the score too low."""
    obstacles = [evaluation.obstacles.get(s.problem_name) for s in samples]
    pairs = zip(samples, evaluation.outcomes or obstacles, strict=True)
    unjudged = [
        (sample, outcome) for sample, outcome in pairs if outcome and not outcome.has_verdict
    ]
    if not unjudged:
        return
    sample, outcome = unjudged[0]
    advice = "Run the same command again to retry them."
    if outcome.is_bad_input:
        advice = ""
        # The next run must start over, because the fix may be on the server, such as a new environment.
        resume_file.unlink()
    raise CliError(
        f"There is no score, because {len(unjudged)} of {len(samples)} samples could not be judged. "
        f"{sample.problem_name}: {outcome.reason.rstrip('.')}. {advice}"
    )


def _write_results(path: Path, samples: Sequence[Sample], evaluation: Evaluation) -> None:
    """Write each sample's line again, with human-eval's ``result`` and ``passed`` added."""
    with path.open("w", encoding="utf-8", newline="\n") as file:
        for sample, outcome in zip(samples, evaluation.outcomes, strict=True):
            line = {**sample.document, "result": outcome.result, "passed": outcome.passed}
            if isinstance(sample.problem, EvalPlusProblem):
                line["base_passed"] = outcome.passed_first_case
            line["toolchain"] = outcome.toolchain
            line["isolated"] = outcome.is_isolated
            if outcome.sandbox in WEAK_ISOLATION_NOTICES:
                line["isolation"] = outcome.sandbox
            if not outcome.isolation.isolated:
                line["unisolated_reason"] = outcome.isolation.reason
            if outcome.isolation.unsupported:
                line["unsupported"] = True
            print(json_module.dumps(line), file=file)


def _summarize(
    samples: Sequence[Sample], evaluation: Evaluation, ks: Sequence[int]
) -> dict[str, Any]:
    outcomes = evaluation.outcomes
    scores = _describe_score(compute_score(outcomes, ks))
    if isinstance(samples[0].problem, EvalPlusProblem):
        base = compute_score(outcomes, ks, base=True).pass_at_k
        scores |= {f"base pass@{k}": estimate.value for k, estimate in base.items()}
    return {
        **scores,
        **{
            f"by_{field}": {name: _describe_score(score) for name, score in groups.items()}
            for field, groups in break_down(outcomes, ks).items()
        },
        "isolated": sum(outcome.is_isolated for outcome in outcomes),
        "under_landlock": sum(outcome.sandbox == "landlock" for outcome in outcomes),
        "unsupported": sum(outcome.isolation.unsupported > 0 for outcome in outcomes),
        "unisolated": {
            outcome.problem: outcome.isolation.reason
            for outcome in outcomes
            if not outcome.isolation.isolated
        },
        "broken": evaluation.broken,
    }


def _describe_score(score: Score) -> dict[str, Any]:
    estimates = {f"pass@{k}": estimate for k, estimate in score.pass_at_k.items()}
    return {
        **{name: estimate.value for name, estimate in estimates.items()},
        "standard_errors": {name: estimate.standard_error for name, estimate in estimates.items()},
        "problems": score.problems,
        "samples": score.samples,
        "passed": score.passed,
    }


def _report(summary: dict[str, Any], json: bool) -> None:
    if json:
        print_json(summary)
        return
    if summary["under_landlock"]:
        print_error(WEAK_ISOLATION_NOTICES["landlock"])
    _list_problems(summary["unisolated"], "not isolated, so a sample could cheat: {}. {}")
    _list_problems(summary["broken"], "the data set's own solution of {} fails too: {}")
    if summary["unsupported"]:
        print_error(
            "{unsupported} of {samples} samples count as failed because they are unsupported in isolated "
            "tests. The results say why; --no-isolated judges them in plain Python".format(
                **summary
            )
        )
    samples = pluralize(summary["samples"], "sample")
    problems = pluralize(summary["problems"], "problem")
    print_fields(
        [
            *((name, f"{score:.4f}") for name, score in summary.items() if "pass@" in name),
            *_list_groups(summary["by_language"] if len(summary["by_language"]) > 1 else {}),
            *_list_groups(summary["by_difficulty"]),
            ("passed", f"{summary['passed']:,} of {samples}, for {problems}"),
            ("isolated", f"{summary['isolated']:,} of {samples}"),
            *((name, summary[name]) for name in ("results", "page")),
        ]
    )


def _list_groups(scores: Mapping[str, Mapping[str, Any]]) -> list[tuple[str, str]]:
    rows = []
    for name, score in scores.items():
        values = [f"{key} {value:.4f}" for key, value in score.items() if "pass@" in key]
        values.append(f"for {pluralize(score['problems'], 'problem')}")
        rows.append((f"  {name}", ", ".join(values)))
    return rows


def _list_problems(reasons: Mapping[str, str], template: str) -> None:
    """Print a line for each reason, with the problems that have it."""
    by_reason = defaultdict(list)
    for name, reason in reasons.items():
        by_reason[reason].append(name)
    for reason, (first, *others) in list(by_reason.items())[:_MAX_LISTED_PROBLEMS]:
        names = (
            ", ".join([first, *others])
            if len(others) < _MAX_LISTED_PROBLEMS
            else f"{first} and {len(others)} more"
        )
        print_error(template.format(names, reason))
    if len(by_reason) > _MAX_LISTED_PROBLEMS:
        print_error(f"there are {len(reasons)} such problems; --json lists them all")
