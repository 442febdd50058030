"""The command that replaces the key that signs attestations and webhooks."""

from __future__ import annotations

from accord.cli.connection import open_server_store, print_progress
from accord.cli.options import Config, Data


def rotate_key(data: Data = None, config: Config = None) -> None:
    """Replace the key that signs attestations and webhooks, and print the new public key.

    Run it on the server, or on any judicator node. It takes effect at once. Existing attestations verify
    only with the old public key; download them again to have them signed with the new one.

    Example: accord rotate-key > cluster.pem
    """
    from accord.judicator import signing  # cryptography is slow to import

    with open_server_store(config, data) as store:
        signer = signing.StoreSigner(store)
        signer.rotate()
        print(signing.public_key_to_pem(signer.public_key).decode(), end="")
    print_progress("Give the new public key to everyone who verifies attestations or webhooks")
