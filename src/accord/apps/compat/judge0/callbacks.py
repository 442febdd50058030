"""Sends a finished submission to its ``callback_url``. This module runs in the judicator.

The method and the body are those of ``call_callback`` in Judge0's ``app/jobs/isolate_job.rb``.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from accord.apps.compat.judge0.outcomes import (
    CALLBACK_ASSIMILATOR,
    DEFAULT_FIELDS,
    describe_outcome,
    select_fields,
)
from accord.core.model.result import Content
from accord.judicator.daemons.webhook import WebhookAssimilator
from accord.ports.assimilator import Assimilator, TaskCompletion


class CallbackAssimilator:
    """Delivers callbacks as webhooks are delivered: signed, retried, and only to the allowed URLs."""

    def __init__(self, webhooks: WebhookAssimilator) -> None:
        self._webhooks = webhooks

    def check(self, options: Mapping[str, str]) -> None:
        """Raise Invalid for a URL that is not allowed."""
        self._webhooks.check(options)

    def assimilate(self, completion: TaskCompletion) -> None:
        """Send the submission. Raises Unavailable if the delivery should be retried."""

        def read(content: Content, start: int, end: int) -> bytes:
            return b"".join(completion.read(content))[start:end]

        task = completion.task
        result = completion.result
        values = describe_outcome(task, lambda: str(result["error"] or result["status"]))
        body = msgspec.json.encode(select_fields(values, DEFAULT_FIELDS, read, in_base64=True))
        url = completion.options["url"]
        self._webhooks.send("PUT", url, body, task.user, completion.token, task.done_time or 0.0)


def create_assimilators(webhooks: WebhookAssimilator) -> Mapping[str, Assimilator]:
    """Return the assimilators that Judge0's API needs, by name."""
    return {CALLBACK_ASSIMILATOR: CallbackAssimilator(webhooks)}
