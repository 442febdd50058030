"""Creates the Secrets that the chart's pods mount. They belong to no Helm release, so they outlive it."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from pathlib import Path

from accord.apps.helm.namespace import Namespace
from accord.cli.admin.join_tokens import write_token_files
from accord.core.cluster import join_token
from accord.core.model.errors import Invalid
from accord.system.clock import SystemClock, SystemIds
from accord.tls.authority import ca_fingerprint, create_authority, load_authority
from accord.tls.credentials import Credentials

_AUTHORITY_SECRET = "authority"
_API_TOKENS_SECRET = "api-tokens"
_API_TOKEN_FILES = ("helm-test.submitter", "prometheus.reader")
"""Named as ``judicator.token_dir`` expects."""


def create_missing_secrets(namespace: Namespace, pools: Sequence[str]) -> list[str]:
    """Create the authority, the join tokens and the API tokens, and return the names of the new Secrets.

    After an interruption, the next call creates the rest. Raises Invalid if an existing join token does
    not belong to the authority.
    """
    holders = ["gateway", *(f"executor-{pool}" for pool in pools)]
    with tempfile.TemporaryDirectory() as scratch:
        authority_dir = Path(scratch, "authority")
        token_dir = Path(scratch, "tokens")
        if stored := namespace.read_secret(_AUTHORITY_SECRET):
            files = {authority_dir / name: content for name, content in stored.items()}
            Credentials(authority_dir).install(files)
        else:
            create_authority(authority_dir, SystemClock().now())

        write_token_files(authority_dir, token_dir, pools)
        fingerprint = ca_fingerprint(load_authority(authority_dir).certificates)
        wanted = {
            _AUTHORITY_SECRET: {path.name: path.read_bytes() for path in authority_dir.iterdir()},
            _API_TOKENS_SECRET: {
                name: SystemIds().new_token()[1].encode() for name in _API_TOKEN_FILES
            },
            **{f"join-{name}": {"token": (token_dir / name).read_bytes()} for name in holders},
        }

    for name in holders:
        _check_join_token(namespace, f"join-{name}", fingerprint)

    missing = [name for name in wanted if namespace.read_secret(name) is None]
    for name in missing:
        namespace.create_secret(name, wanted[name])
    return missing


def _check_join_token(namespace: Namespace, secret: str, fingerprint: bytes) -> None:
    files = namespace.read_secret(secret)
    if files is None:
        return
    token = join_token.decode_unverified(files.get("token", b"").decode(errors="replace"))
    if token.authority != fingerprint:
        raise Invalid(
            f"The Secret {secret} was made by an authority that the Secret {_AUTHORITY_SECRET} does not "
            f"have. Restore {_AUTHORITY_SECRET} or, if you have replaced it on purpose, delete {secret}."
        )
