"""What the compatible APIs add to the gateway."""

from accord.apps.compat import judge0, mcp, piston, sandboxfusion
from accord.gateway.extension import GatewayExtension

COMPAT = GatewayExtension(
    compat_apis=[sandboxfusion.blueprint, piston.blueprint, judge0.blueprint, mcp.blueprint]
)
