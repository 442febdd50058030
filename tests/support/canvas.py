"""One column of a gradebook, with the rules of Canvas's scores controller and its submissions."""

from __future__ import annotations

import math
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from flask import request

LINE_ITEMS_PATH = "/api/lti/courses/5/line_items"
_EXTENSION = "https://canvas.instructure.com/lti/submission"
_DEFAULT_PAGE_SIZE = 10
_MAX_PAGE_SIZE = 100


@dataclass
class Submission:
    """A student's cell in the gradebook."""

    attempts: int = 0
    submitted: datetime | None = None
    comments: list[str] = field(default_factory=list)
    result: dict[str, Any] = field(default_factory=dict)
    """What LTI reads back."""
    shown: float | None = None
    """The score after the late policy."""


@dataclass
class CanvasGradebook:
    allowed_attempts: float = math.inf
    due: str | None = None
    late_deduction: float = 0
    submissions: dict[str, Submission] = field(default_factory=lambda: defaultdict(Submission))
    result_requests: int = 0

    def serve(self, service: str, line_item: dict[str, Any]) -> Any:
        """Answer the current request to the line item, or to its ``scores`` or ``results``."""
        if service == "scores":
            return self._post_score(request.get_json())
        if service == "results":
            return self._list_results()
        return line_item | ({"endDateTime": self.due} if self.due else {})

    def _post_score(self, score: dict[str, Any]) -> Any:
        submission = self.submissions[score["userId"]]
        if score.get(_EXTENSION, {}).get("new_submission", True):
            if submission.attempts >= self.allowed_attempts:
                return {"errors": {"message": "No attempt is left."}}, 422

            if score["activityProgress"] != "Initialized":
                text = score.get("submission", {}).get("submittedAt", score["timestamp"])
                submitted = datetime.fromisoformat(text)
                submission.attempts += submitted != submission.submitted
                submission.submitted = submitted

        if score.get("comment"):
            submission.comments.append(score["comment"])
        submission.shown = score.get("scoreGiven")
        submission.result = {
            "userId": score["userId"],
            "resultScore": submission.shown,
            "resultMaximum": score.get("scoreMaximum"),
        }
        if submission.shown and self._is_late(submission):
            submission.shown = max(0, submission.shown - self.late_deduction)
        return {}

    def _is_late(self, submission: Submission) -> bool:
        if self.due is None or submission.submitted is None:
            return False
        return submission.submitted > datetime.fromisoformat(self.due)

    def _list_results(self) -> Any:
        self.result_requests += 1
        size = min(request.args.get("limit", _DEFAULT_PAGE_SIZE, type=int), _MAX_PAGE_SIZE)
        page = request.args.get("page", 1, type=int)

        results = [cell.result for cell in self.submissions.values() if cell.result]
        link = f'<{request.base_url}?page={page + 1}&limit={size}>; rel="next"'
        headers = {"Link": link} if page * size < len(results) else {}
        return results[(page - 1) * size : page * size], headers
