"""The apps of a judicator that a test puts together by hand."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from accord.apps.autoscale import judicator_extension as autoscale
from accord.apps.autoscale.interface import Scaler
from accord.apps.problems import judicator_extension as problems
from accord.config import Pool, Settings
from accord.judicator.extension import Extend


def judicator_apps(
    pools: Sequence[Pool] = (), scalers: Mapping[str, Scaler] | None = None
) -> list[Extend]:
    """Return all apps, with the test's scalers in place of real ones."""
    return [
        partial(problems.extend, Settings()),
        partial(autoscale.extend_with_scalers, pools, {} if scalers is None else scalers),
    ]
