"""What Accord has to know about Moodle beyond LTI."""

from __future__ import annotations

import re

_LINE_ITEMS_URL_PATTERN = re.compile(
    r"(?P<services>.*/mod/lti/services\.php)/(?P<course>\d+)/lineitems\?type_id=(?P<tool>\d+)"
)


def is_moodle(line_items_url: str) -> bool:
    """Return whether the URL of a course's line items (its gradebook columns) has Moodle's format."""
    return _LINE_ITEMS_URL_PATTERN.fullmatch(line_items_url) is not None


def derive_members_url(line_items_url: str) -> str:
    """Return the URL of a Moodle course's class list, or an empty string for another LMS.

    Moodle names that URL only once the course has an activity, so not while the first one is being added.

    >>> derive_members_url("https://m.example/mod/lti/services.php/2/lineitems?type_id=1")
    'https://m.example/mod/lti/services.php/CourseSection/2/bindings/1/memberships'
    """
    if (url := _LINE_ITEMS_URL_PATTERN.fullmatch(line_items_url)) is None:
        return ""
    return f"{url['services']}/CourseSection/{url['course']}/bindings/{url['tool']}/memberships"
