"""The keys under which problems and courses have been stored since 0.2."""

from __future__ import annotations

import hashlib

from accord.stores.old_formats.values import Document

COURSE_PREFIX = "course/"
ADJUSTMENTS_PREFIX = "course-adjustments/"
ENTRY_PREFIX = "problem/"
VERSION_PREFIX = "problem-version/"


def find_assignment(course: Document, name: str) -> Document | None:
    return next((found for found in course.get("assignments", ()) if found["name"] == name), None)


def make_assignment_key(course: Document, assignment: Document) -> str:
    """Return the key of an assignment's submissions and adjustments."""
    digest = hashlib.sha256(f"{course['created']!r} {assignment['problem']}".encode()).hexdigest()
    return f"{course['name']}/{assignment['name']}/{digest[:12]}"
