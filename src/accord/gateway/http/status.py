"""Keeps the health and status endpoints responsive during an outage.

Ordinary requests wait for the judicators and their database to come back. Status requests first run a
health check with a short timeout, and report the outage instead.
"""

from __future__ import annotations

from functools import partial

from flask import g, request

from accord.core.model.errors import Unavailable
from accord.core.model.health import HealthProblem, describe_health_problem, is_outage
from accord.gateway.http.auth import Services, current_caller, current_services, is_token_required
from accord.gateway.http.slow_clients import IS_STOPPING_KEY
from accord.ports.judicator import Judicator, JudicatorStatus, ServerStatus
from accord.system.clock import call_in_thread, map_with_timeout

STATUS_TIMEOUT_SECONDS = 3.0
"""The timeout for fetching the cluster's health. It is longer than a judicator needs to report an
outage of its store.
"""
_NEED_STORE = frozenset({"cluster.health", "cluster.executors", "web.home", "web.executors"})
_NEED_JUDICATOR = frozenset({"cluster.judicators", "web.judicators"})
_ALWAYS_ANSWER = frozenset({"cluster.ready", "metrics.show"})
_NO_JUDICATOR = HealthProblem(code="no_judicator")


def fetch_problems(judicator: Judicator) -> list[HealthProblem]:
    """Return the cluster's health problems, within ``STATUS_TIMEOUT_SECONDS``."""
    try:
        (problems,) = map_with_timeout(lambda j: j.problems(), [judicator], STATUS_TIMEOUT_SECONDS)
    except Unavailable as error:
        return [
            HealthProblem(code="no_judicator", detail=f"Tried: {error.fields.get('tried', error)}")
        ]
    return [_NO_JUDICATOR] if problems is None else problems


def check_before_status_request(endpoint: str | None, services: Services) -> None:
    """Raise Unavailable, with the cause, if this is a status request that an outage would make wait."""
    if endpoint == "cluster.live":
        # A liveness check must not depend on a judicator. Setting the request's services here skips
        # the lookup of the caller's token.
        g.services = services
    if not (endpoint in _NEED_STORE or endpoint in _NEED_JUDICATOR or endpoint in _ALWAYS_ANSWER):
        return

    is_local = not is_token_required(services.settings.gateway)
    # Fetch the members concurrently with the health problems, because an outage delays both.
    if is_local and endpoint in _NEED_JUDICATOR:
        g.members = call_in_thread(partial(_fetch_members, services.judicator))
    g.problems = problems = services.problems("")
    if problems:
        # Health problems are not cached, so that a recovery is reported at once.
        services.problems.discard("")
    if not is_outage(problems):
        return

    # Tokens cannot be checked during an outage. So details about machines are shown only to a local
    # request, which needs no token.
    g.services = services
    g.is_outage = True
    if is_local:
        current_caller()  # the debug service adds its diagnostics only for a known caller

    can_list = is_local and endpoint in _NEED_JUDICATOR and problems[0].code != "no_judicator"
    if not (can_list or endpoint in _ALWAYS_ANSWER):
        causes = (describe_health_problem(problem, with_detail=is_local) for problem in problems)
        raise Unavailable(" ".join(causes), problem=problems[0].code)


def current_problems() -> list[HealthProblem]:
    """Return the problems that were found for this status request."""
    problems: list[HealthProblem] = g.get("problems", [])
    return problems


def is_stopping() -> bool:
    """Return whether a planned stop of this gateway has begun."""
    return bool(request.environ.get(IS_STOPPING_KEY, lambda: False)())


def current_members() -> tuple[list[JudicatorStatus], list[ServerStatus]]:
    """Return the judicators and the etcd and MongoDB members. It takes up to two seconds if some hang."""
    return g.members.result() if "members" in g else _fetch_members(current_services().judicator)


def _fetch_members(judicator: Judicator) -> tuple[list[JudicatorStatus], list[ServerStatus]]:
    servers = call_in_thread(judicator.servers)
    return judicator.judicators(), servers.result()
