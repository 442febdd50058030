"""``accord admin confirm-address``: let a person reach their account from another sign-in provider."""

from __future__ import annotations

from typing import Annotated

from typer import Argument, Option

from accord.cli.connection import open_server_store
from accord.cli.errors import CliError
from accord.cli.options import Config, Data


def confirm_address(
    addresses: Annotated[list[str], Argument(help="The email addresses.")],
    reassigned: Annotated[
        bool,
        Option(
            "--reassigned", help="The address now belongs to somebody else, who gets a new account."
        ),
    ] = False,
    data: Data = None,
    config: Config = None,
) -> None:
    """Let users sign in to their account through another identity provider or LMS.

    This applies to the next person who signs in with the address from a new provider or LMS within
    30 days.

    Example: accord admin confirm-address ada@uni.example
    """
    with open_server_store(config, data) as store:
        from accord.apps.sign_in.addresses import Addresses  # needs the server's packages

        for address in addresses:
            if not Addresses(store).decide(address.lower(), is_reassigned=reassigned):
                raise CliError(f"No provider or LMS has named {address}. See: accord user list")
            print(f"{address} can now sign in.")
