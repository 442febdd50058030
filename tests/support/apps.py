"""Apps for a judicator that a test assembles by hand."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from accord.apps.autoscale import judicator_extension as autoscale
from accord.apps.autoscale.interface import Scaler
from accord.apps.autoscale.settings import PoolSettings
from accord.apps.problems import judicator_extension as problems
from accord.apps.workspaces.judicator import extension as workspaces
from accord.config import Settings
from accord.judicator.extension import ExtensionFactory


def judicator_apps(
    pools: Sequence[PoolSettings] = (), scalers: Mapping[str, Scaler] | None = None
) -> list[ExtensionFactory]:
    """Return all apps, with the test's scalers in place of real ones."""
    return [
        partial(problems.extend, Settings()),
        partial(workspaces.extend, Settings()),
        partial(autoscale.extend_with_scalers, pools, {} if scalers is None else scalers),
    ]
