"""The apps of the gateway. Not in ``gateway.py``, which must import nothing before gevent has patched."""

from accord.apps.autoscale.gateway_extension import AUTOSCALE
from accord.apps.compat.gateway_extension import COMPAT
from accord.apps.problems.gateway_extension import PROBLEMS
from accord.gateway.extension import GatewayExtension

APPS: tuple[GatewayExtension, ...] = (
    PROBLEMS,
    AUTOSCALE,
    COMPAT,
)
