"""What the caller may see of a problem and do with it. The API and the pages share this."""

from __future__ import annotations

from urllib.parse import quote

import msgspec

from accord.apps.problems.catalog.model import (
    MIN_CONFIDENTIAL_ISOLATION,
    ProblemEntry,
    ProblemPage,
    ProblemQuery,
    ProblemVersion,
)
from accord.apps.problems.catalog.schemas import EntryOut, ProblemOut, SampleOut
from accord.apps.problems.catalog.statement import RenderedStatement, render_statement
from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.model import co_teaches_problem
from accord.core.model.errors import Forbidden, NotFound
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.result import Content
from accord.core.model.spec import ISOLATION_LEVELS
from accord.core.model.user import Role
from accord.core.scheduling.executor import ExecutorState, own_executors
from accord.gateway.api.responses import API_PREFIX, MAX_INLINE_OUTPUT_BYTES, read_text_preview
from accord.gateway.http.auth import Caller, current_caller, current_services
from accord.gateway.http.fairness import run_in_thread
from accord.gateway.http.urls import site_path


def get_visible_problem(name: str, version: int = 0) -> ProblemVersion:
    """Return a version of a problem that the caller may see. Raises NotFound."""
    who = current_caller()
    who.require_role(Role.READER)
    if who.admin:
        return problem_client().get_any_problem(name, version)
    return problem_client().get_problem(name, version, who.user)


def list_visible_problems(query: ProblemQuery) -> ProblemPage:
    """Return a page of the problems that the caller may see."""
    who, client = current_caller(), problem_client()
    who.require_role(Role.READER)
    return client.list_all_problems(query) if who.admin else client.list_problems(query, who.user)


def caller_teaches_problem(version: ProblemVersion) -> bool:
    """Return whether the caller may see all submissions to the problem."""
    return teaches_problem(current_caller(), version.name, version.owner)


def caller_owns(version: ProblemVersion) -> bool:
    """Return whether the caller is the problem's owner or an administrator."""
    return current_caller().admin or version.owner == current_caller().user


def get_editable_problem(name: str) -> ProblemVersion:
    """Return a problem that the caller may change. Raises NotFound, Forbidden."""
    version = get_visible_problem(name)
    current_caller().require_role(Role.TEACHER)
    if not caller_owns(version):
        raise Forbidden(f"Only {version.owner} can do this: the problem is theirs.")
    return version


def problem_out(version: ProblemVersion) -> ProblemOut:
    """Return a problem as the caller may see it."""
    path = site_path(f"{API_PREFIX}/problems/{version.name}")
    teaches, statement = caller_teaches_problem(version), _read_text(version.statement) or ""
    return ProblemOut.from_sources(
        version,
        title=version.title or version.name,
        version=version.number,
        statement=statement,
        warnings=[
            *version.unisolated_tests,
            *_isolation_warnings(version),
            *_statement_warnings(version, statement),
        ]
        if teaches
        else [],
        attachments={
            name.removeprefix("attachments/"): f"{path}/files/{quote(name)}"
            for name in version.public_files
            if name.startswith("attachments/")
        },
        samples=[
            SampleOut(
                name=sample.name,
                stdin=_read_text(sample.stdin),
                expected=_read_text(sample.expected),
            )
            for sample in version.samples
        ],
        max_score=version.case_pack.points,
        environment=version.environment.name if version.environment else None,
        limits=msgspec.to_builtins(version.limits),
        language_limits=msgspec.to_builtins(version.language_limits),
        audience=msgspec.to_builtins(version.audience) if teaches else None,
        links={
            "self": path,
            "page": site_path(f"/problems/{version.name}"),
            "submissions": f"{path}/submissions",
            "scores": f"{path}/scores",
        },
    )


def render_problem_statement(version: ProblemVersion, text: str) -> RenderedStatement:
    """Render a version's statement, whose Markdown is ``text``."""
    files_url = site_path(f"{API_PREFIX}/problems/{version.name}/files")
    return run_in_thread(lambda: render_statement(text, files_url, frozenset(version.public_files)))


def _isolation_warnings(version: ProblemVersion) -> list[str]:
    """Warn if hidden test cases may run without cgroups, unless the problem names its isolation itself."""
    if version.requires.isolation or version.case_pack.samples == version.case_pack.case_count:
        return []
    services, rank = current_services(), ISOLATION_LEVELS.index
    levels = {
        executor.info.isolation.level
        for executor in own_executors(services.judicator.executors())
        if executor.state is ExecutorState.ONLINE
        and rank(executor.info.isolation.level) >= rank(services.settings.judicator.min_isolation)
    }
    weak = [level for level in levels if rank(level) < rank(MIN_CONFIDENTIAL_ISOLATION)]
    if not weak:
        return []
    advice = (
        f"add requires: {{isolation: {MIN_CONFIDENTIAL_ISOLATION}}} to accord.yaml"
        if len(weak) < len(levels)
        else "ask the administrator to enable cgroups (accord doctor says how)"
    )
    return [f"An executor has no cgroups, so a student can extract hidden inputs: {advice}."]


def _statement_warnings(version: ProblemVersion, text: str) -> list[str]:
    warnings = list(render_problem_statement(version, text).warnings) if text else []
    if version.statement and version.statement.size > MAX_INLINE_OUTPUT_BYTES:
        warnings.append(
            f"Only the first {MAX_INLINE_OUTPUT_BYTES >> 10} KiB of the statement are shown."
        )
    return warnings


def _read_text(content: Content | None) -> str | None:
    if content is None:
        return None
    text, _, error = read_text_preview(current_services().judicator, content)
    return f"(This file is {error} on the server.)" if error else text


def entry_out(entry: ProblemEntry) -> EntryOut:
    """Return the listing summary of a problem."""
    title = entry.title or entry.name
    return EntryOut.from_sources(entry, title=title, max_score=entry.points)


def resolve_owner(name: str, who: Caller) -> UserName:
    """Return the owner of the new version. An administrator's update keeps the existing owner."""
    if not who.admin:
        return who.user
    try:
        return problem_client().get_any_problem(name, 0).owner
    except NotFound:
        return who.user


def get_taught_problem(name: str) -> ProblemVersion:
    """Return a problem that the caller owns or co-teaches. Raises NotFound or Forbidden."""
    version = get_visible_problem(name)
    current_caller().require_role(Role.TEACHER)
    if not caller_teaches_problem(version):
        raise Forbidden("Only the teachers of this problem can do this.")
    return version


def teaches_problem(who: Caller, problem: ProblemName, owner: str) -> bool:
    """Return whether the caller may see all submissions to a problem: as admin, owner or co-teacher."""
    if who.admin or owner == who.user:
        return True
    if not who.role.includes(Role.TEACHER):
        return False
    courses = problem_client().list_courses(who.user).items
    return co_teaches_problem(courses, who.user, problem, UserName(owner))
