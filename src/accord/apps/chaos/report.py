"""The result of a campaign, as a value, and as a page that needs nothing but a browser."""

from __future__ import annotations

import os
import platform
import statistics
from collections.abc import Mapping, Sequence

import msgspec
import psutil
from jinja2 import Environment, PackageLoader, StrictUndefined

from accord import __version__
from accord.apps.chaos.campaign import Played, minutes
from accord.apps.chaos.faults import KINDS
from accord.core.model.units import format_size


class CampaignReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a campaign. Times are seconds."""

    seed: int
    again: str
    """The command that plays the same faults in the same order."""
    began: str
    """ISO 8601 in UTC."""
    lasted: float
    interrupted: bool = False
    """True if it was ended before its time."""
    machine: Mapping[str, str]
    versions: Mapping[str, str]
    nodes: Mapping[str, int]
    """Numbers of nodes by role."""
    faults: Sequence[Played]
    left_out: Mapping[str, str] = {}
    """Faults that could not be played here, with the reason."""
    violations: Sequence[str]
    """Promises that were broken."""
    evidence: str = ""
    """The folder with logs and histories."""
    added: int = 0
    done: int = 0
    again_run: int = 0
    programs: int = 0
    """Right programs that were submitted to problems, and judged as right."""
    median: float | None = None
    """Until work flowed again; None where no fault was played."""
    worst: float | None = None

    @property
    def sentence(self) -> str:
        if self.violations:
            number = len(self.violations)
            return f"{number} promise{'s were' if number > 1 else ' was'} broken."
        if not self.faults:
            return "No fault was played, so nothing is proved."
        return "No promise was broken."


def summed(report: CampaignReport) -> CampaignReport:
    """With its figures, which follow from its faults."""
    times = [fault.flowed for fault in report.faults if fault.flowed is not None]
    return msgspec.structs.replace(
        report,
        added=sum(fault.added for fault in report.faults),
        done=sum(fault.done for fault in report.faults),
        again_run=sum(fault.again for fault in report.faults),
        median=round(statistics.median(times), 3) if times else None,
        worst=max(times, default=None),
    )


def this_machine() -> dict[str, str]:
    """Return what a reader must know of this machine to judge the times."""
    try:
        system = platform.freedesktop_os_release()["PRETTY_NAME"]
    except OSError:
        system = "Linux"
    return {
        "system": f"{system}, kernel {platform.release()}, {platform.machine()}",
        "processors": str(len(os.sched_getaffinity(0))),
        "memory": format_size(psutil.virtual_memory().total),
    }


def versions(servers: Mapping[str, str]) -> dict[str, str]:
    """Accord's, Python's, and those of the servers."""
    return {"Accord": __version__, "Python": platform.python_version(), **servers}


def as_json(report: CampaignReport) -> str:
    return msgspec.json.format(msgspec.json.encode(report)).decode() + "\n"


def as_page(report: CampaignReport) -> str:
    """Return the report for a person: one HTML file."""
    environment = Environment(
        loader=PackageLoader("accord.apps.chaos", "."),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    span = max(report.lasted, 1.0)
    rows = [(kind, [f for f in report.faults if f.kind == kind]) for kind in KINDS]
    return environment.get_template("report.html").render(
        report=report,
        span=span,
        rows=[(kind, KINDS[kind], found) for kind, found in rows if found],
        marks=[span * n / 4 for n in range(5)],
        minutes=minutes,
    )
