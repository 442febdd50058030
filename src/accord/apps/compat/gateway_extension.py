"""What the compatible APIs add to the gateway."""

from accord.apps.compat import mcp, piston
from accord.apps.compat.judge0 import api as judge0
from accord.apps.compat.proxy_paths import SANDBOXFUSION_PATHS
from accord.apps.compat.sandboxfusion import api as sandboxfusion
from accord.apps.compat.scalebox import api as scalebox
from accord.gateway.extension import GatewayExtension

# ScaleBox is a fork of SandboxFusion, and its clients use the paths of both.
sandboxfusion.blueprint.register_blueprint(scalebox.blueprint)

COMPAT = GatewayExtension(
    compat_apis=[sandboxfusion.blueprint, piston.blueprint, judge0.blueprint, mcp.blueprint],
    browser_apis=[piston.blueprint, judge0.blueprint],
    large_body_paths=[
        *(path.decode() for path in SANDBOXFUSION_PATHS),
        *piston.EXECUTE_PATHS,
        *judge0.SUBMIT_PATHS,
    ],
)
