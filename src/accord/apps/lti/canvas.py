"""What Accord has to know about Canvas beyond LTI.

Canvas takes each score for a new submission, which needs an attempt. It appends each comment instead of
replacing the last. And its late policy lowers the gradebook's score, but not the result that LTI reads.
"""

from __future__ import annotations

import re
from urllib.parse import urlsplit

SUBMISSION_EXTENSION = "https://canvas.instructure.com/lti/submission"
MAX_PAGE_SIZE = 100
"""Without a ``limit``, a page has ten results."""
_LINE_ITEM_PATH_PATTERN = re.compile(r"/api/lti/courses/[^/]+/line_items/[^/]+")


def is_canvas(line_item_url: str) -> bool:
    """Return whether a gradebook column's URL has Canvas's format. Its host and issuer can be any.

    >>> is_canvas("https://lms.example/api/lti/courses/5/line_items/2")
    True
    """
    return _LINE_ITEM_PATH_PATTERN.fullmatch(urlsplit(line_item_url).path) is not None
