"""Measures users' jobs against peers and controls: ``python -m benchmarks [JOB ...]``.

Run it on an idle machine, because it counts the CPU time of all processes.
Prints a Markdown table. With ``--write``, it replaces the table and the chart in docs/benchmarks.md,
and the README's excerpt.
"""

from __future__ import annotations

import argparse
import math
import os
import re
import statistics
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import msgspec

from benchmarks.isolate_peer import make_isolate_jobs
from benchmarks.jobs import JOBS, Job, make_human_eval_job, make_sandboxfusion_job
from benchmarks.server import read_machine_cpu_seconds, start_server

DOCS_DIR = Path(__file__).parent.parent / "docs"
ROUNDS = 3
README_JOBS = ("batch", "cpp", "run_code", "sweep", "echo")
ROW_PIXELS, DOUBLING_PIXELS, LABEL_PIXELS, AXIS_PIXELS = 30, 44, 590, 720


class Row(msgspec.Struct, frozen=True):
    """A job's CPU milliseconds per item, in each round."""

    job: Job
    accord_ms: Sequence[float]
    control_ms: Sequence[float]

    @property
    def ratios(self) -> list[float]:
        return [ours / theirs for ours, theirs in zip(self.accord_ms, self.control_ms, strict=True)]


def measure_ms(work: Callable[[int], object], count: int) -> float:
    """Return the CPU milliseconds per item, of the whole machine."""
    before = read_machine_cpu_seconds()
    work(count)
    return 1000 * (read_machine_cpu_seconds() - before) / count


def measure(job: Job, url: str, rounds: int) -> Row:
    """Accord and the control take turns, so that both see the same drift of the machine's speed."""
    job.run(url, job.count)  # starts the sandboxes
    pairs = [
        (
            measure_ms(partial(job.run, url), job.count),
            measure_ms(job.control, job.count),
        )
        for _ in range(rounds)
    ]
    return Row(job, *zip(*pairs, strict=True))


def format_figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else f"{value:#.2g}"


def format_table(rows: Sequence[Row]) -> str:
    header = "| job | Accord, ms | compared with | control, ms | ratio | range |"
    lines = [header, "| --- " * 6 + "|"]
    for row in rows:
        ours, theirs, ratio = (
            format_figure(statistics.median(values))
            for values in (row.accord_ms, row.control_ms, row.ratios)
        )
        spread = f"{format_figure(min(row.ratios))} to {format_figure(max(row.ratios))}"
        cells = row.job.description, ours, row.job.control_name, theirs, f"**{ratio}**", spread
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def draw_chart(rows: Sequence[Row]) -> str:
    """Return an SVG with a bar for each ratio, on a logarithmic scale."""
    height = ROW_PIXELS * (len(rows) + 1)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 1040 {height}" font-family="sans-serif" '
        'font-size="14">',
        f'<rect width="1040" height="{height}" fill="white"/>',
        f'<text x="{AXIS_PIXELS - 8}" y="18" text-anchor="end">less CPU time</text>',
        f'<text x="{AXIS_PIXELS + 8}" y="18">more CPU time</text>',
    ]
    for number, row in enumerate(sorted(rows, key=lambda row: statistics.median(row.ratios)), 1):
        ratio, y = statistics.median(row.ratios), ROW_PIXELS * number
        width = round(DOUBLING_PIXELS * math.log2(ratio))
        label = f"{row.job.description} ÷ {row.job.control_name}"
        parts += [
            f'<text x="{LABEL_PIXELS}" y="{y + 15}" text-anchor="end">{label}</text>',
            f'<rect x="{AXIS_PIXELS + min(0, width)}" y="{y}" width="{abs(width)}" height="20" '
            f'fill="{"#0072b2" if ratio < 1 else "#d55e00"}"/>',
            f'<text x="{AXIS_PIXELS + max(0, width) + 6}" y="{y + 15}">{format_figure(ratio)}</text>',
        ]
    parts += [f'<path d="M{AXIS_PIXELS} 4V{height}" stroke="gray"/>', "</svg>\n"]
    return "\n".join(parts)


def replace_table(page: Path, rows: Sequence[Row]) -> None:
    table = re.compile(r"^\| job \|.*?\n\n", re.MULTILINE | re.DOTALL)
    text = table.sub(f"{format_table(rows)}\n\n", page.read_text(encoding="utf-8"), 1)
    page.write_text(text, encoding="utf-8")


def write_docs(rows: Sequence[Row]) -> None:
    readme_jobs = [JOBS[name] for name in README_JOBS]
    replace_table(DOCS_DIR.parent / "README.md", [row for row in rows if row.job in readme_jobs])
    replace_table(DOCS_DIR / "benchmarks.md", rows)
    (DOCS_DIR / "img" / "benchmarks.svg").write_text(draw_chart(rows), encoding="utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jobs", nargs="*", metavar="JOB", help=", ".join(JOBS))
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument("--write", action="store_true")
    parser.add_argument("--human-eval", type=Path, metavar="CHECKOUT")
    parser.add_argument("--sandboxfusion", metavar="URL")
    parser.add_argument("--isolate", type=Path, metavar="PROGRAM")
    options = parser.parse_args()
    if unknown := set(options.jobs) - JOBS.keys():
        parser.error(f"There is no job {min(unknown)}. Choose from {', '.join(JOBS)}.")
    jobs = [JOBS[name] for name in options.jobs or JOBS]
    if options.human_eval:
        jobs.append(make_human_eval_job(options.human_eval))
    if options.sandboxfusion:
        jobs.append(make_sandboxfusion_job(options.sandboxfusion))
    if options.isolate:
        jobs += make_isolate_jobs(options.isolate)
    os.environ.pop("ACCORD_URL", None)
    with start_server("--compat") as url:
        rows = [measure(job, url, options.rounds) for job in jobs]
    print(format_table(rows))
    if options.write:
        write_docs(rows)


if __name__ == "__main__":
    main()
