"""``accord executor pool``: assign users and courses to pools."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal

from typer import Argument, Option

from accord.cli.connection import connect, print_progress
from accord.cli.errors import EXIT_USAGE, CliError, print_error
from accord.cli.options import Json, Token, Url
from accord.cli.output import print_json_or_table
from accord.client.responses import AssignedPool

PoolName = Annotated[str, Argument(help="The name of the pool.")]
Users = Annotated[list[str] | None, Option(metavar="NAME", help="A user. Can be repeated.")]
Courses = Annotated[list[str] | None, Option(metavar="NAME", help="A course. Can be repeated.")]
_Assignee = tuple[Literal["user", "course"], str]


def _list_assignees(users: Sequence[str] | None, courses: Sequence[str] | None) -> list[_Assignee]:
    assignees: list[_Assignee] = [("user", name) for name in users or ()]
    assignees += [("course", name) for name in courses or ()]
    if not assignees:
        raise CliError("Name a user with --user, or a course with --course.", EXIT_USAGE)
    return assignees


def assign(
    pool: PoolName,
    user: Users = None,
    course: Courses = None,
    force: Annotated[
        bool, Option("--force", help="Accept a pool, user or course that does not exist yet.")
    ] = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Run the work of users or courses only in a pool, and nothing else there.

    Their pending tasks move to the pool. Workspaces on the wrong executor are stopped.

    Example: accord executor pool assign exam --course cs101
    """
    assignees = _list_assignees(user, course)
    with connect(url, token) as client:
        for kind, name in assignees:
            warning = client.assign_to_pool(pool, kind, name, force=force)
            print(f"{kind} {name} assigned to pool {pool}")
            if warning:
                print_error(warning)

        if not any(
            entry["executors"] for entry in client.pool_assignments() if entry["name"] == pool
        ):
            print_progress(f"Pool {pool} has no executor now, so this work waits for one")


def unassign(
    pool: PoolName, user: Users = None, course: Courses = None, url: Url = None, token: Token = None
) -> None:
    """Let the work of users or courses run on the shared executors again.

    A pool that loses its last assignment runs nothing, until you open it.

    Example: accord executor pool unassign exam --course cs101
    """
    assignees = _list_assignees(user, course)
    with connect(url, token) as client:
        assigned: list[_Assignee] = []
        for entry in client.pool_assignments():
            assigned += [("user", name) for name in entry["users"]]
            assigned += [("course", name) for name in entry["courses"]]
        for kind, name in assignees:
            if (kind, name) not in assigned:
                raise CliError(
                    f"The {kind} {name} is not assigned to a pool. See: accord executor pool assignments"
                )
            warning = client.unassign_from_pool(pool, kind, name)
            print(f"{kind} {name} unassigned from pool {pool}")
            if warning:
                print_error(warning)


def open_pool(pool: PoolName, url: Url = None, token: Token = None) -> None:
    """Let a pool that has lost its last assignment run everyone's work.

    Every user of workspaces can then pull images with the registry credentials of its executors.

    Example: accord executor pool open exam
    """
    with connect(url, token) as client:
        client.open_pool(pool)
    print(f"pool {pool} runs shared work")


def _describe_work(pool: AssignedPool) -> str:
    if pool["users"] or pool["courses"]:
        return "assigned work"
    return "nothing" if pool["is_dedicated"] else "shared work"


def list_assignments(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List the users, courses and executors of each pool."""
    with connect(url, token) as client:
        pools = client.pool_assignments()
    rows = [
        (
            pool["name"],
            _describe_work(pool),
            " ".join(pool["users"]),
            " ".join(pool["courses"]),
            len(pool["executors"]),
        )
        for pool in pools
    ]
    print_json_or_table(pools, ("pool", "runs", "users", "courses", "executors"), rows, json=json)
