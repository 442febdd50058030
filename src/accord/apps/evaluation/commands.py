"""``accord evaluation``: list and compare the evaluations that ``accord eval`` has run."""

from __future__ import annotations

import contextlib
import itertools
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Annotated, Any
from urllib.parse import urlencode

import msgspec
from rich import box
from rich.console import Console
from rich.table import Table
from rich.text import Text
from typer import Argument, Option, Typer

from accord import __version__
from accord.apps.evaluation.comparison import Comparison, ProblemPair, compare
from accord.apps.evaluation.summaries import (
    LABEL_FILTERS,
    Overview,
    StoredEvaluation,
    find_code_path,
    is_evaluation,
    summarize,
)
from accord.cli.connection import connect
from accord.cli.errors import CliError, print_error
from accord.cli.options import Json, Limit, SearchText, Token, Url, without_none
from accord.cli.output import (
    escape_unprintable,
    print_fields,
    print_json,
    print_json_lines,
    print_table,
)
from accord.client import Batch, Client, NotFound
from accord.grader.labels import FOLLOWS_LABEL
from accord.grader.verdicts.outcomes import SampleResult
from accord.system import user_cache

_CACHE_KIND = "scores"
_MAX_CACHED_OVERVIEWS = 1000
_MAX_LISTED_PROBLEMS = 10
_MAX_CODE_CHARS = 64 * 1024

app = Typer(help="List and compare the evaluations of code models.", no_args_is_help=True)


@app.command("list")
def list_evaluations(
    *,
    text: SearchText = None,
    limit: Limit = 20,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """List evaluations with their scores, newest first.

    Example: accord evaluation list --search tuned
    """
    with connect(url, token) as client:
        batches = itertools.islice(_search_batches(client, text), limit)
        evaluations = [_load_evaluation(client, batch) for batch in batches]
        rows = list(zip(evaluations, _load_overviews(client, evaluations), strict=True))
    if json:
        print_json_lines(
            _describe_evaluation(evaluation) | _describe_overview(overview)
            for evaluation, overview in rows
        )
    else:
        columns = ("id", "name", "data set", "score", "created")
        print_table(columns, itertools.starmap(_format_row, rows), "name", overflow="fold")


@app.command("compare")
def compare_evaluations(
    a: Annotated[str, Argument(help="The baseline: a name, a batch id or an id prefix.")],
    b: Annotated[str, Argument(help="The evaluation to compare with it.")],
    *,
    k: Annotated[int, Option("--k", "-k", min=1, metavar="K", help="Compare pass@K.")] = 1,
    problem: Annotated[
        str | None, Option(metavar="NAME", help="Show this problem's code side by side.")
    ] = None,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Show how B's score differs from A's, and which problems were gained and lost.

    A name means the newest evaluation with that name.

    Example: accord evaluation compare base tuned
    """
    with connect(url, token) as client:
        comparison = compare(
            _load_evaluation(client, _find_batch(client, a)),
            _load_evaluation(client, _find_batch(client, b)),
            k,
            partial(summarize, read_results=client.batch_results),
        )

        samples = () if problem is None else comparison.get_problem(problem).examples
        examples = [_describe_sample(client, sample) for sample in samples]
        query = without_none(a=comparison.a.batch.id, b=comparison.b.batch.id, k=k, problem=problem)
        page = f"{client.url}/evaluations/compare?{urlencode(query)}"

    if json:
        print_json(_describe_comparison(comparison) | {"examples": examples, "page": page})
        return

    for warning in comparison.warnings:
        print_error(warning)
    if examples:
        _print_side_by_side(comparison, examples)
    else:
        _print_comparison(comparison)
    print_fields([("page", page)])


def _search_batches(client: Client, text: str | None) -> Iterator[Batch]:
    batches = client.batches(label=LABEL_FILTERS, search=text)
    return (batch for batch in batches if is_evaluation(batch.labels))


def _find_batch(client: Client, reference: str) -> Batch:
    """Return the first batch of the newest evaluation with this id, name or id prefix. Raises CliError."""
    candidates = {batch.id: batch for batch in _search_batches(client, reference)}
    if reference in candidates:
        return candidates[reference]
    named = [batch for batch in candidates.values() if batch.name == reference]
    if len({batch.user for batch in named}) > 1:  # an administrator sees everyone's
        raise CliError(f"Several users have an evaluation named {reference}. Give its id.")
    if named:
        return named[0]
    with contextlib.suppress(NotFound):
        batch = client.batch(reference)
        if is_evaluation(batch.labels):
            return batch
    raise CliError(f"There is no evaluation {reference}. See 'accord evaluation list'.")


def _load_evaluation(client: Client, batch: Batch) -> StoredEvaluation:
    follow_ups = client.batches(user=batch.user, label=f"{FOLLOWS_LABEL}:{batch.id}")
    return StoredEvaluation(batch, list(follow_ups))


def _load_overviews(client: Client, evaluations: Sequence[StoredEvaluation]) -> list[Overview]:
    """Return the scores. Each needs all results, so they are cached, except on Windows."""
    context = (__version__, client.url)
    cache: dict[str, Overview] = {}
    if sys.platform != "win32" and (data := user_cache.read(_CACHE_KIND, context)):
        with contextlib.suppress(msgspec.DecodeError):  # the scores are then computed again
            cache = msgspec.json.decode(data, type=dict[str, Overview])
    for evaluation in evaluations:
        if evaluation.cache_key not in cache:
            cache[evaluation.cache_key] = summarize(evaluation, client.batch_results).overview
    if sys.platform != "win32":
        newest = dict(list(cache.items())[-_MAX_CACHED_OVERVIEWS:])
        user_cache.write(_CACHE_KIND, context, msgspec.json.encode(newest))
    return [cache[evaluation.cache_key] for evaluation in evaluations]


def _read_code(client: Client, sample: SampleResult) -> str | None:
    """Return a sample's code, or None if it was deleted."""
    with contextlib.suppress(NotFound):
        source = client.get(sample.task_id).spec.get("source") or {}
        if path := find_code_path(sample, source.get("files", ())):
            return client.file(sample.task_id, f"source/{path}").decode(errors="replace")
    return None


# -- JSON ------------------------------------------------------------------------------------


def _describe_evaluation(evaluation: StoredEvaluation) -> dict[str, Any]:
    return {
        "id": evaluation.batch.id,
        "name": evaluation.name,
        "dataset": evaluation.dataset or None,
        "user": evaluation.batch.user,
        "created": evaluation.batch.created,
    }


def _describe_overview(overview: Overview) -> dict[str, Any]:
    if not (score := overview.score):
        return {"no_score_reason": overview.no_score_reason}
    values = {f"pass@{k}": estimate.value for k, estimate in score.pass_at_k.items()}
    if score.mean_score:
        values["mean_score"] = score.mean_score.value
    return {**values, "problems": score.problems, "samples": score.samples, "passed": score.passed}


def _describe_comparison(comparison: Comparison) -> dict[str, Any]:
    return {
        "a": _describe_evaluation(comparison.a) | {"score": comparison.score_a},
        "b": _describe_evaluation(comparison.b) | {"score": comparison.score_b},
        "k": comparison.k,
        "difference": comparison.difference,
        "interval": comparison.interval,
        "problems": len(comparison.problems),
        "only_in_a": comparison.only_in_a,
        "only_in_b": comparison.only_in_b,
        "gained": [_describe_pair(pair) for pair in comparison.gained],
        "lost": [_describe_pair(pair) for pair in comparison.lost],
        "warnings": comparison.warnings,
    }


def _describe_pair(pair: ProblemPair) -> dict[str, Any]:
    return {"problem": pair.name, "a": pair.score_a, "b": pair.score_b}


def _describe_sample(client: Client, sample: SampleResult) -> dict[str, Any]:
    return {"task": sample.task_id, "result": sample.result, "code": _read_code(client, sample)}


# -- text ------------------------------------------------------------------------------------


def _format_row(evaluation: StoredEvaluation, overview: Overview) -> tuple[str, ...]:
    estimates = overview.score.pass_at_k if overview.score else {}
    scores = ", ".join(f"pass@{k} {estimate.value:.4f}" for k, estimate in estimates.items())
    return (
        evaluation.batch.id,
        evaluation.name,
        evaluation.dataset,
        overview.no_score_reason or scores,
        evaluation.batch.created[:19].replace("T", " "),
    )


def _print_comparison(comparison: Comparison) -> None:
    difference = f"{comparison.difference:+.4f}"
    if comparison.interval:
        low, high = comparison.interval
        difference += f", 95% confidence interval {low:+.4f} to {high:+.4f}"
    print_fields(
        [
            ("A", f"pass@{comparison.k} {comparison.score_a:.4f}  {comparison.a.name}"),
            ("B", f"pass@{comparison.k} {comparison.score_b:.4f}  {comparison.b.name}"),
            ("difference", difference),
            ("", comparison.conclusion),
            ("problems", f"{len(comparison.problems):,} in common"),
            ("gained", _format_problems(comparison.gained)),
            ("lost", _format_problems(comparison.lost)),
            ("code", "add --problem NAME to see it side by side"),
        ]
    )


def _format_problems(pairs: Sequence[ProblemPair]) -> str:
    names = ", ".join(pair.name for pair in pairs[:_MAX_LISTED_PROBLEMS])
    if len(pairs) > _MAX_LISTED_PROBLEMS:
        names += ", … (--json lists all)"
    return f"{len(pairs):,}: {names}" if pairs else "0"


def _print_side_by_side(comparison: Comparison, examples: Sequence[dict[str, Any]]) -> None:
    table = Table(box=box.MINIMAL, expand=True, show_edge=False, show_lines=True, pad_edge=False)
    for title in (f"A: {comparison.a.name}", f"B: {comparison.b.name}"):
        table.add_column(_format_cell(title), ratio=1, overflow="fold")
    table.add_row(*(_format_cell(example["result"]) for example in examples))
    table.add_row(*(_format_code(example["code"]) for example in examples))
    Console(file=sys.stdout).print(table)


def _format_code(code: str | None) -> Text:
    if code is None:
        return Text("The code is no longer available.")
    if len(code) > _MAX_CODE_CHARS:
        code = f"{code[:_MAX_CODE_CHARS]}\n… (--json has all of it)"
    return _format_cell(code)


def _format_cell(untrusted: str) -> Text:
    return Text("\n".join(map(escape_unprintable, untrusted.expandtabs(4).splitlines())))
