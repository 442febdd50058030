"""The list of the optional features (apps) that the gateway serves.

It is separate from ``gateway.py``, which must not import them before gevent has patched the
standard library.
"""

from accord.apps.autoscale.gateway_extension import AUTOSCALE
from accord.apps.compat.gateway_extension import COMPAT
from accord.apps.evaluation.gateway_extension import EVALUATION
from accord.apps.lti.gateway_extension import LTI
from accord.apps.oidc.gateway_extension import OIDC, OWN_TOKENS
from accord.apps.problems.gateway_extension import PROBLEMS
from accord.apps.workspaces.gateway.extension import WORKSPACES
from accord.gateway.extension import GatewayExtension

APPS: tuple[GatewayExtension, ...] = (
    PROBLEMS,
    AUTOSCALE,
    COMPAT,
    EVALUATION,
    WORKSPACES,
    OIDC,
    OWN_TOKENS,
    LTI,
)
