"""What evaluations add to the gateway."""

from accord.apps.evaluation import pages
from accord.apps.evaluation.groups import find_group, may_have_parts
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
    includes={"task.html#result": "task_without_code.html"},
    find_batch_group=find_group,
    may_have_parts=may_have_parts,
    scoring_labels=[BATCH_LABELS, GRADER_LABELS],
)
