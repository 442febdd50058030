"""Commands for users and tokens. They work on the data directory itself.

Whoever can write to that directory is its administrator anyway, so this needs no running platform
and no token. In a cluster it is that of a judicator's node, and the store is MongoDB. Nodes join by
tokens, too.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import msgspec
from typer import Argument, Option, Typer

from accord.cli.connection import opened_store
from accord.cli.errors import USAGE, CliError
from accord.cli.options import Config, Data, Json, seconds, size
from accord.cli.output import print_found, print_json
from accord.clock import SystemIds
from accord.core.cluster.join_token import is_join_token
from accord.core.cluster.node_identity import EXECUTOR
from accord.core.model import ids
from accord.core.model.units import format_size
from accord.core.model.user import Role, Token, User, hash_of
from accord.ports.store import Store

tokens = Typer(no_args_is_help=True, help="Manage tokens. Users and nodes need them for access.")
users = Typer(no_args_is_help=True, help="Manage users and their share of the executors.")


@tokens.command()
def create(
    user: Annotated[str | None, Option(help="The user who gets the token.")] = None,
    role: Annotated[Role, Option(help="The role: what the token allows.")] = Role.SUBMITTER,
    note: Annotated[str, Option(help="A note for yourself.")] = "",
    expires: Annotated[
        float | None,
        Option(
            parser=seconds,
            metavar="TIME",
            help="When it expires, such as 90d. Default for nodes: 1h, with --public 30d.",
        ),
    ] = None,
    node: Annotated[
        str | None, Option(metavar="ROLE", help="Create a join token for a node with this role.")
    ] = None,
    reusable: Annotated[
        bool, Option("--reusable", help="Several nodes can join with this token until it expires.")
    ] = False,
    public: Annotated[
        str | None,
        Option(
            metavar="OWNER",
            help="Create a join token for the machines of somebody else, whom you call OWNER. They get only "
            "public tasks.",
        ),
    ] = None,
    json: Json = False,
    data: Data = None,
    config: Config = None,
) -> None:
    """Create a token and print it. It cannot be shown again.

    Examples:
      accord token create --user ada --role admin --expires 90d

      accord token create --node executor

      accord token create --public grace
    """
    if node is not None or public is not None:
        from accord.cli.admin.join_tokens import print_token

        role_, owner = node or EXECUTOR, public or ""
        print_token(role_, expires, config, data, owner=owner, reusable=reusable, json=json)
        return
    if user is None:
        raise CliError(
            "The user is missing. Name one with --user, or a kind of node with --node.", USAGE
        )
    name = ids.UserName(ids.name(user, "user"))
    with opened_store(config, data, make=True) as store:
        id_, secret = new_token(store, name, role, expires, note)
    if json:
        print_json({"id": id_, "user": name, "role": role, "token": secret})
    else:
        print(secret)


def new_token(
    store: Store, user: ids.UserName, role: Role, expires: float | None = None, note: str = ""
) -> tuple[ids.TokenId, str]:
    """Store a new token that expires in so many seconds. Return its id and its secret.

    Tokens that a course gave to this name end: a teacher knows them, and may have chosen the name for that.
    """
    id_, secret = SystemIds().token()
    now = store.now()
    for one in store.tokens():
        if one.user == user and one.course and one.revoked is None:
            store.put_token(msgspec.structs.replace(one, revoked=now), User(name=user))
    token = Token(
        id=id_,
        user=user,
        role=Role.SUBMITTER if role is Role.TEACHER else role,
        teacher=role is Role.TEACHER,
        hash=hash_of(secret),
        created=now,
        expires=now + expires if expires else None,
        note=note,
    )
    store.put_token(token, User(name=user, created=now))
    return id_, secret


@tokens.command(name="list")
def list_tokens(json: Json = False, data: Data = None, config: Config = None) -> None:
    """List the tokens. Their secrets are not stored, so they cannot be shown."""
    with opened_store(config, data) as store:
        now = store.now()
        found = store.tokens()
    rows = [(t.id, t.user, t.allows, _state(t, now), t.note) for t in found]
    columns = ("id", "user", "role", "state", "note")
    print_found([dict(zip(columns, row, strict=True)) for row in rows], columns, rows, json=json)


def _state(token: Token, now: float) -> str:
    if token.revoked is not None:
        return "revoked"
    if not token.alive(now):
        return "expired"
    if token.expires is None:
        return "valid"
    return f"valid for {(token.expires - now) / 86400:.0f} more days"


@tokens.command()
def revoke(
    token_id: Annotated[
        str,
        Argument(
            help="The id of the token, as in accord token list. For a join token, the whole "
            "token works too."
        ),
    ],
    data: Data = None,
    config: Config = None,
) -> None:
    """Revoke a token. It stops working within seconds."""
    if is_join_token(token_id):
        from accord.cli.admin.join_tokens import revoke_token

        revoke_token(token_id, config, data)
        return

    with opened_store(config, data) as store:
        token = store.token_by_id(ids.TokenId(token_id))
        if token is None:
            raise CliError(f"There is no token {token_id}. See: accord token list")
        if token.revoked is None:
            ended = msgspec.structs.replace(token, revoked=store.now())
            store.put_token(ended, User(name=token.user, created=ended.created))
    print(f"{token_id} revoked")


@users.command(name="list")
def list_users(json: Json = False, data: Data = None, config: Config = None) -> None:
    """List the users with their weights and limits. All other users have the weight 1, and the limit of
    the platform.
    """
    with opened_store(config, data) as store:
        found = store.users()
    rows = [(user.name, f"{user.weight:g}", format_size(user.storage)) for user in found]
    raw = [{"user": u.name, "weight": u.weight, "storage": u.storage} for u in found]
    print_found(raw, ("user", "weight", "storage"), rows, json=json)


@users.command()
def weight(
    user: Annotated[str, Argument(help="The name of the user.")],
    value: Annotated[float, Argument(metavar="WEIGHT", help="The new weight. The default is 1.")],
    data: Data = None,
    config: Config = None,
) -> None:
    """Set the weight of a user. It decides how many tasks of this user run while others wait.

    A user with weight 2 gets twice as much as a user with weight 1.

    Example: accord user weight ada 2
    """
    name = _change(user, config, data, weight=value)
    print(f"{name} has weight {value:g}")


@users.command()
def storage(
    user: Annotated[str, Argument(help="The name of the user.")],
    limit: Annotated[
        str, Argument(metavar="SIZE", help="The new limit, such as 50G. default: as all others.")
    ],
    data: Data = None,
    config: Config = None,
) -> None:
    """Set how much a user can store.

    Example: accord user storage ada 50G
    """
    value = None if limit == "default" else size(limit)
    name = _change(user, config, data, storage=value)
    print(f"{name} can store {'as much as others' if value is None else format_size(value)}")


def _change(user: str, config: Path | None, data: Path | None, **changes: object) -> str:
    """Change what is stored of a user; the name."""
    name = ids.UserName(ids.name(user, "user"))
    with opened_store(config, data) as store:
        known = next((one for one in store.users() if one.name == name), None)
        known = known or User(name=name, created=store.now())
        changed = msgspec.structs.replace(known, **changes)
        changed.check()
        store.put_user(changed)
    return name
