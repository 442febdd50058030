"""What evaluations add to the gateway."""

from accord.apps.evaluation import pages
from accord.gateway.extension import GatewayExtension

EVALUATION = GatewayExtension(
    pages=[pages.blueprint], includes={"batch.html": "batch_problems.html"}
)
