"""What evaluations add to the gateway."""

from accord.apps.evaluation import pages
from accord.apps.evaluation.labels import BATCH_LABELS
from accord.gateway.extension import GatewayExtension, MenuItem
from accord.grader.labels import GRADER_LABELS

EVALUATION = GatewayExtension(
    pages=[pages.blueprint],
    menu=[
        MenuItem(
            55, "Batches", "web.evaluation.index", "Evaluations", lambda who: not who.is_student
        )
    ],
    includes={"batch.html": "batch_problems.html"},
    scoring_labels=[BATCH_LABELS, GRADER_LABELS],
)
