"""What the compatible APIs add to the gateway."""

from accord.apps.compat import judge0, mcp, piston, sandboxfusion
from accord.gateway.extension import GatewayExtension

COMPAT = GatewayExtension(compat_apis=[sandboxfusion.door, piston.door, judge0.door, mcp.door])
