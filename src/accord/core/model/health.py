"""The health problems that keep a cluster from serving users.

Every status command, page and metric reports them.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

HEALTH_PROBLEM_SUMMARIES = {
    "no_judicator": "No judicator responds.",
    "no_majority": "The cluster has lost its majority of judicators.",
    "store_down": "The database does not respond.",
    "store_failing": "The database cannot be written.",
    "store_damaged": "The database is damaged.",
    "bucket_failing": "The object storage fails, so large files cannot be stored or read.",
    "no_leader": "No judicator leads, so no task is accepted, started or finished.",
    "etcd_down": "etcd fails. Tasks still run, but nodes cannot join, and a failover takes longer.",
    "disk_full": "The disk of the server is full, so new tasks are rejected.",
    "no_executor": "No executor takes tasks.",
    "quota_full": "A user's storage quota stays full, so their requests are rejected or held.",
    "requests_held": "Some requests keep failing, and are held and retried.",
    "no_gateway": "No gateway responds.",
    "stopping": "This gateway is stopping. Use another one, or try again when it is back.",
}
"""A one-sentence summary of each health problem, by its code. A summary names no machine, so anyone
may see it.
"""
USER_PROBLEM_CODES = frozenset({"quota_full", "requests_held"})
"""The problems that affect single users. The cluster still serves the others, and so counts as ready."""
_OUTAGE_CODES = frozenset({"no_judicator", "no_majority", "store_down"})


class HealthProblem(msgspec.Struct, frozen=True, kw_only=True):
    """A fault that affects users now. Faults that the cluster tolerates are not reported this way."""

    code: str
    """A key of ``HEALTH_PROBLEM_SUMMARIES``."""
    detail: str = ""
    """The cause, and what to do. It may name machines."""


def describe_health_problem(problem: HealthProblem, *, with_detail: bool = True) -> str:
    """Return the summary, and optionally the detail.

    >>> describe_health_problem(HealthProblem(code="no_executor", detail="lab-1 is lost."))
    'No executor takes tasks. lab-1 is lost.'
    """
    summary = HEALTH_PROBLEM_SUMMARIES.get(problem.code, problem.code)
    return f"{summary} {problem.detail}".strip() if with_detail else summary


def is_outage(problems: Iterable[HealthProblem]) -> bool:
    """Return whether the cluster cannot even serve reads, so that requests would wait for their
    timeouts.
    """
    return any(problem.code in _OUTAGE_CODES for problem in problems)
