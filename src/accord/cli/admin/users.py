"""Commands for users and tokens, including join tokens.

They open the store directly and need no running server or token, because write access to the data
directory already implies full control. In a cluster they run on a judicator node and use MongoDB.
"""

from __future__ import annotations

import re
from difflib import get_close_matches
from pathlib import Path
from typing import Annotated

import msgspec
from typer import Argument, Option, Typer

from accord.cli.connection import open_server_store
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Config, Data, Json, parse_duration, parse_size, without_none
from accord.cli.output import print_json, print_json_or_table
from accord.config import config_error
from accord.core.cluster.join_token import is_join_token
from accord.core.cluster.node_identity import EXECUTOR
from accord.core.model import ids
from accord.core.model.units import format_size
from accord.core.model.user import LOCAL_USER, Role, Token, User, hash_token
from accord.ports.store import Store
from accord.system.clock import SystemIds

_TOKEN_PATTERN = re.compile(r"[\w-]{32,}")

tokens_app = Typer(
    no_args_is_help=True, help="Manage tokens. Users and nodes need them for access."
)


@tokens_app.command()
def create(
    user: Annotated[str | None, Option(help="The user who gets the token.")] = None,
    role: Annotated[
        Role | None, Option(help="The role: what the token allows. Default: submitter.")
    ] = None,
    note: Annotated[str, Option(help="A note for yourself.")] = "",
    expires: Annotated[
        float | None,
        Option(
            parser=parse_duration,
            metavar="TIME",
            help="When it expires, such as 90d. Default for nodes: 1h, with --public 30d.",
        ),
    ] = None,
    node: Annotated[
        str | None, Option(metavar="ROLE", help="Create a join token for a node with this role.")
    ] = None,
    pool: Annotated[
        str | None, Option(metavar="NAME", help="With --node executor: the pool that it joins.")
    ] = None,
    reusable: Annotated[
        bool, Option("--reusable", help="Several nodes can join with this token until it expires.")
    ] = False,
    public: Annotated[
        str | None,
        Option(
            metavar="OWNER",
            help="Create a join token for a machine of a volunteer named OWNER. It runs only public "
            "tasks.",
        ),
    ] = None,
    json: Json = False,
    data: Data = None,
    config: Config = None,
) -> None:
    """Create a token and print it. It cannot be shown again.

    Examples:
      accord token create --user ada --role admin --expires 90d

      accord token create --node executor --pool exam

      accord token create --public grace
    """
    if expires is not None and expires <= 0:
        raise CliError("--expires must be more than 0. Leave it out for the default.", EXIT_USAGE)

    if node is not None or public is not None or pool is not None:
        from accord.cli.admin.join_tokens import print_join_token

        if user is not None or role is not None or note:
            raise CliError(
                "A join token has no user. Leave out --user, --role and --note.", EXIT_USAGE
            )
        node_role = node or EXECUTOR
        owner = public or ""
        print_join_token(
            node_role, expires, config, data, owner=owner, pool=pool, reusable=reusable, json=json
        )
        return

    if user is None:
        raise CliError(
            "The user is missing. Specify one with --user, or a kind of node with --node.",
            EXIT_USAGE,
        )
    if reusable:
        raise CliError("A user's token is always reusable. Leave out --reusable.", EXIT_USAGE)

    role = role or Role.SUBMITTER
    name = ids.UserName(ids.validate_name(user, "user"))
    with open_server_store(config, data, create=True) as store:
        token_id, secret = create_token(store, name, role, expires, note)

    if json:
        print_json({"id": token_id, "user": name, "role": role, "token": secret})
    else:
        print(secret)


def create_token(
    store: Store, user: ids.UserName, role: Role, ttl_seconds: float | None = None, note: str = ""
) -> tuple[ids.TokenId, str]:
    """Store a new token and return its id and secret.

    Revokes the tokens that a group, such as a course, issued under this user name. Whoever manages
    the group knows them, and may have picked the name in order to take over the account.
    """
    token_id, secret = SystemIds().new_token()
    _store_token(store, token_id, secret, user, role, ttl_seconds, note)
    return token_id, secret


def import_token_files(store: Store, directory: Path) -> None:
    """Store the unknown tokens of ``judicator.token_dir``. A revoked one stays revoked. Raises Invalid."""
    try:
        # A Kubernetes volume has hidden directories beside its files.
        paths = [path for path in directory.iterdir() if not path.name.startswith(".")]
        secrets = {path: path.read_text(encoding="ascii").strip() for path in paths}
    except (OSError, UnicodeDecodeError) as error:
        raise config_error(f"judicator.token_dir cannot be read: {error}.") from error
    for path, secret in secrets.items():
        user, _, role = path.name.rpartition(".")
        if role not in list(Role) or not _TOKEN_PATTERN.fullmatch(secret):
            raise config_error(
                f"{path} must be named USER.ROLE, with one of the roles {', '.join(Role)}. It must "
                "hold at least 32 random letters and digits."
            )
        name = ids.UserName(ids.validate_name(user, "user"))
        digest = hash_token(secret)
        if store.token_by_hash(digest) is None:
            token_id = ids.TokenId(digest[:16])  # the same on judicators that start together
            _store_token(store, token_id, secret, name, Role(role), None, f"from {path}")


def _store_token(
    store: Store,
    token_id: ids.TokenId,
    secret: str,
    user: ids.UserName,
    role: Role,
    ttl_seconds: float | None,
    note: str,
) -> None:
    now = store.now()
    for existing in store.tokens():
        if existing.user == user and existing.group and existing.revoked is None:
            store.put_token(msgspec.structs.replace(existing, revoked=now), User(name=user))
    token = Token(
        id=token_id,
        user=user,
        role=role,
        hash=hash_token(secret),
        created=now,
        expires=now + ttl_seconds if ttl_seconds is not None else None,
        note=note,
    )
    store.put_token(token, User(name=user, created=now))


@tokens_app.command(name="list")
def list_tokens(json: Json = False, data: Data = None, config: Config = None) -> None:
    """List the tokens. Their secrets are not stored, so they cannot be shown."""
    with open_server_store(config, data) as store:
        now = store.now()
        stored = store.tokens()
    rows = [
        (token.id, token.user, token.role, _describe_validity(token, now), token.note)
        for token in stored
    ]
    columns = ("id", "user", "role", "state", "note")
    print_json_or_table(
        [dict(zip(columns, row, strict=True)) for row in rows], columns, rows, json=json
    )


def _describe_validity(token: Token, now: float) -> str:
    if token.revoked is not None:
        return "revoked"
    if not token.is_valid(now):
        return "expired"
    if token.expires is None:
        return "valid"
    return f"valid for {(token.expires - now) / 86400:.0f} more days"


@tokens_app.command()
def revoke(
    token_id: Annotated[
        str,
        Argument(help="The id of a user's token, as in accord token list, or a whole join token."),
    ],
    data: Data = None,
    config: Config = None,
) -> None:
    """Revoke a token. It stops working within seconds."""
    if is_join_token(token_id):
        from accord.cli.admin.join_tokens import revoke_join_token

        revoke_join_token(token_id, config, data)
        return

    with open_server_store(config, data) as store:
        token = store.token_by_id(ids.TokenId(token_id))
        if token is None:
            raise CliError(f"There is no token {token_id}. See: accord token list")
        if token.revoked is None:
            revoked = msgspec.structs.replace(token, revoked=store.now())
            store.put_token(revoked, User(name=token.user, created=revoked.created))
    print(f"{token_id} revoked")


def list_users(json: Json = False, data: Data = None, config: Config = None) -> None:
    """List users with their weights and storage quotas.

    Unlisted users have weight 1 and the server's default quota.
    """
    with open_server_store(config, data) as store:
        stored = store.users()
    rows = [(user.name, f"{user.weight:g}", format_size(user.storage)) for user in stored]
    documents = [{"user": u.name, "weight": u.weight, "storage": u.storage} for u in stored]
    print_json_or_table(documents, ("user", "weight", "storage"), rows, json=json)


def set_user(
    user: Annotated[str, Argument(help="The name of the user.")],
    weight: Annotated[
        float | None,
        Option(help="Their share when users compete for executors. 2 is twice the default."),
    ] = None,
    storage: Annotated[
        str | None, Option(metavar="SIZE", help="Their storage quota, such as 50G, or 'default'.")
    ] = None,
    data: Data = None,
    config: Config = None,
) -> None:
    """Set a user's fair-share weight or storage quota.

    Example: accord user set ada --weight 2 --storage 50G
    """
    changes = without_none(weight=weight)
    if storage is not None:
        changes["storage"] = None if storage == "default" else parse_size(storage)
    if not changes:
        raise CliError("There is nothing to set. Add --weight or --storage.", EXIT_USAGE)
    updated = _update_user(user, config, data, **changes)
    quota = "as much as others" if updated.storage is None else format_size(updated.storage)
    print(f"{updated.name} has weight {updated.weight:g}, and can store {quota}")


def _update_user(user: str, config: Path | None, data: Path | None, **changes: object) -> User:
    """Update a user's record, and return it. Raises CliError for an unknown user."""
    name = ids.UserName(ids.validate_name(user, "user"))
    with open_server_store(config, data) as store:
        users = {LOCAL_USER: User(name=LOCAL_USER, created=store.now())}
        users |= {stored.name: stored for stored in store.users()}
        if name not in users:
            similar = "".join(f" Did you mean {n}?" for n in get_close_matches(name, users, 1))
            raise CliError(
                f"There is no user {name}.{similar} To list them: accord user list. To add one: "
                "accord token create --user NAME"
            )
        updated = msgspec.structs.replace(users[name], **changes)
        updated.check()
        store.put_user(updated)
    return updated
