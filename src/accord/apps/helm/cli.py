"""``accord admin helm``: what the Helm chart runs in its pods."""

from __future__ import annotations

import importlib.util
import os
from pathlib import Path
from typing import Annotated

from typer import Option, Typer

from accord.cli.errors import CliError
from accord.config import load

app = Typer(no_args_is_help=True, help="The Helm chart runs these commands in its pods.")


@app.command()
def setup(
    judicators: Annotated[int, Option(help="The number of judicators that the release will have.")],
    pool: Annotated[
        list[str] | None, Option(metavar="NAME", help="A pool that needs a join token.")
    ] = None,
    config: Annotated[
        list[Path] | None, Option(metavar="FILE", help="A file with settings to validate first.")
    ] = None,
) -> None:
    """Create the Secrets that this pod's namespace lacks: the certificate authority and the tokens.

    Existing Secrets are never changed. This fails if the settings are invalid, or if the cluster
    would shrink.
    """
    _require_client()
    from accord.apps.helm.namespace import open_namespace
    from accord.apps.helm.secrets import create_missing_secrets

    for path in config or ():
        load(path, os.environ, {})
    with open_namespace() as namespace:
        if namespace.has_volume_claim(f"data-judicator-{judicators}"):
            raise CliError(
                f"judicators.replicas cannot shrink to {judicators}: the cluster has more members, and "
                "would lose its majority. See docs/howto/administration/kubernetes.md."
            )
        created = create_missing_secrets(namespace, pool or ())
    print(f"Created the Secrets {', '.join(created)}." if created else "All Secrets exist.")


@app.command()
def stop_other_versions(
    version: Annotated[str, Option(help="The version of this pod's judicator.")],
) -> None:
    """Stop the judicators of other versions, and wait until their pods are gone."""
    _require_client()
    from accord.apps.helm.namespace import open_namespace
    from accord.apps.helm.upgrade import wait_for_other_versions
    from accord.system.clock import SystemClock

    with open_namespace() as namespace:
        wait_for_other_versions(namespace, version, SystemClock())


def _require_client() -> None:
    if importlib.util.find_spec("kubernetes") is None:
        raise CliError(
            "This image lacks the Kubernetes client. Build it with kubernetes in the argument SCALERS."
        )
