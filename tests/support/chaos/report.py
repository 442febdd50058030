"""A campaign's report, as JSON and as a self-contained HTML page."""

from __future__ import annotations

import os
import platform
import statistics
from collections.abc import Mapping, Sequence

import msgspec
import psutil
from jinja2 import Environment, PackageLoader, StrictUndefined

from accord import __version__
from accord.core.model.units import format_size
from tests.support.chaos.campaign import FaultResult, format_minutes
from tests.support.chaos.faults import FAULT_KINDS
from tests.support.chaos.workspace_workload import WorkspaceTotals


class CampaignReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a campaign. Times are seconds."""

    seed: int
    repeat_command: str
    """The command that repeats the same faults in the same order."""
    started_at: str
    """ISO 8601 in UTC."""
    duration_seconds: float
    interrupted: bool = False
    """True if it was stopped early."""
    machine: Mapping[str, str]
    versions: Mapping[str, str]
    nodes: Mapping[str, int]
    """Numbers of nodes by role."""
    faults: Sequence[FaultResult]
    skipped: Mapping[str, str] = {}
    """The faults that were skipped, with the reason."""
    violations: Sequence[str]
    """The guarantees that were violated."""
    evidence: str = ""
    """The directory with logs and histories."""
    added: int = 0
    done: int = 0
    retried: int = 0
    programs: int = 0
    """The number of programs whose verdict was checked."""
    workspaces: WorkspaceTotals | None = None
    median_recovery_seconds: float | None = None
    """The median recovery time; None if there was no recovery to measure."""
    max_recovery_seconds: float | None = None

    @property
    def summary(self) -> str:
        if self.violations:
            number = len(self.violations)
            return f"{number} guarantee{'s were' if number > 1 else ' was'} violated."
        if not self.faults:
            return "No fault was injected, so nothing was tested."
        return "No guarantee was violated."


def with_totals(report: CampaignReport) -> CampaignReport:
    """Return the report with the totals and recovery times computed from its faults."""
    times = [
        fault.recovery_seconds for fault in report.faults if fault.recovery_seconds is not None
    ]
    return msgspec.structs.replace(
        report,
        added=sum(fault.added for fault in report.faults),
        done=sum(fault.done for fault in report.faults),
        retried=sum(fault.retried for fault in report.faults),
        programs=sum(fault.programs for fault in report.faults),
        median_recovery_seconds=round(statistics.median(times), 3) if times else None,
        max_recovery_seconds=max(times, default=None),
    )


def describe_machine() -> dict[str, str]:
    """Describe this machine, so that readers can interpret the timings."""
    try:
        system = platform.freedesktop_os_release()["PRETTY_NAME"]
    except OSError:
        system = "Linux"
    return {
        "system": f"{system}, kernel {platform.release()}, {platform.machine()}",
        "processors": str(len(os.sched_getaffinity(0))),
        "memory": format_size(psutil.virtual_memory().total),
    }


def collect_versions(servers: Mapping[str, str]) -> dict[str, str]:
    """Return the versions of Accord, Python and the database servers."""
    return {"Accord": __version__, "Python": platform.python_version(), **servers}


def render_json(report: CampaignReport) -> str:
    return msgspec.json.format(msgspec.json.encode(report)).decode() + "\n"


def render_html(report: CampaignReport) -> str:
    """Render the report as a single HTML file."""
    environment = Environment(
        loader=PackageLoader("tests.support.chaos", "."),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    span = max(report.duration_seconds, 1.0)
    rows = [(kind, [f for f in report.faults if f.kind == kind]) for kind in FAULT_KINDS]
    return environment.get_template("report.html").render(
        report=report,
        span=span,
        rows=[(kind, FAULT_KINDS[kind], faults) for kind, faults in rows if faults],
        marks=[span * n / 4 for n in range(5)],
        minutes=format_minutes,
    )
