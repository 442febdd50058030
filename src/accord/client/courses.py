"""The client's methods for courses: members, assignments, and scores."""

from __future__ import annotations

import contextlib
import datetime
import os
from collections.abc import Iterable, Mapping, Sequence
from typing import IO, Unpack
from urllib.parse import quote
from zoneinfo import ZoneInfo

from accord.client.errors import Invalid
from accord.client.model import Assignment
from accord.client.options import AdjustmentOptions, AssignmentOptions, CourseOptions, MemberOptions
from accord.client.problems import ProblemMethods, target_path
from accord.client.responses import AddedMember, Adjustment, Course, Member, Scoreboard

_COURSES_PATH = "/api/v1/courses"


def _find_local_timezone() -> str:
    """Return the IANA name of this machine's time zone. Raises Invalid if it has none."""
    import tzlocal  # few commands need it

    with contextlib.suppress(LookupError):
        name = tzlocal.get_localzone_name() or "UTC"  # a container may have no setting
        # tzlocal passes over a variable such as TZ=PST8, which has an offset but no name.
        now = datetime.datetime.now(ZoneInfo(name))  # noqa: TID251  # the client has no Clock
        if name == os.environ.get("TZ") or now.utcoffset() == now.astimezone().utcoffset():
            return "UTC" if name == "Etc/UTC" else name
    raise Invalid("This machine's time zone has no name. Give a timezone, such as Europe/Berlin.")


class CourseMethods(ProblemMethods):
    """The methods of ``Client`` for courses."""

    def courses(self) -> Sequence[Course]:
        """Return the courses that you are in or teach.

        Raises Unreachable or Unavailable during an outage.
        """
        courses: Sequence[Course] = self._http.json("GET", _COURSES_PATH, idempotent=True)["items"]
        return courses

    def update_course(self, name: str, **fields: Unpack[CourseOptions]) -> Course:
        """Create a course, or update its ``title``, ``students``, ``teachers``, ``timezone``,
        ``problems`` or ``contest``, and return it.

        Omitted fields are unchanged. ``problems`` lists all assignments in order; a new name assigns that
        problem. ``contest`` has ``starts`` and ``ends``, and optionally ``ranking``, ``penalty_minutes``
        and ``freeze_minutes``. None removes it. A new course's ``timezone`` is by default this machine's.

        Raises Forbidden unless you are a teacher, and Invalid, naming the field.
        """
        if not fields.get("timezone") and all(c["name"] != name for c in self.courses()):
            fields["timezone"] = _find_local_timezone()
        course: Course = self._http.json("PUT", _course_path(name), idempotent=True, json=fields)
        return course

    def copy_course(self, name: str, new_name: str, *, shift_days: int, title: str = "") -> Course:
        """Copy a course's assignments to a new course, and return that. Its other teachers are invited.

        All times move by ``shift_days`` calendar days. Raises Conflict if the name is taken.
        """
        body = {"name": new_name, "shift_days": shift_days, "title": title}
        course: Course = self._http.json("POST", f"{_course_path(name)}/copy", json=body)
        return course

    def assignments(self, course: str) -> Sequence[Assignment]:
        """Return the assignments of a course that you may see, in order. Raises NotFound."""
        page = self._http.json("GET", f"{_course_path(course)}/assignments", idempotent=True)
        return [Assignment.from_json(item) for item in page["items"]]

    def assignment(self, name: str) -> Assignment:
        """Return the assignment ``COURSE/NAME``.

        Raises NotFound, and ValueError if the name has no course.
        """
        return Assignment.from_json(self._http.json("GET", _assignment_path(name), idempotent=True))

    def put_assignment(self, name: str, **fields: Unpack[AssignmentOptions]) -> Assignment:
        """Create the assignment ``COURSE/NAME``, or change its fields, and return it.

        The fields are ``problem`` (by default ``NAME``), ``version``, ``title``, ``hidden``, ``opens``,
        ``closes``, ``late_days``, ``late_penalty``, ``max_attempts``, ``max_manual_points``,
        ``count_compile_errors``, ``grades_published`` and
        ``scoring_submission``. Omitted ones are unchanged, and None removes a value. Times are seconds since
        the epoch, or ISO 8601, by default in the course's time zone.

        ``late_penalty`` is in percent per day. Raises NotFound, Invalid (naming the field), and ValueError
        if the name has no course.
        """
        path = _assignment_path(name)
        return Assignment.from_json(self._http.json("PUT", path, idempotent=True, json=fields))

    def delete_assignment(self, name: str) -> None:
        """Remove the assignment ``COURSE/NAME``. Its submissions are kept.

        Raises NotFound, and ValueError if the name has no course.
        """
        self._http.request("DELETE", _assignment_path(name), idempotent=False)

    def adjust(self, assignment: str, user: str, **fields: Unpack[AdjustmentOptions]) -> Adjustment:
        """Change a student's ``extension`` (a time), ``extra_attempts``, manual ``points`` or ``comment`` in
        the assignment ``COURSE/NAME``, and return all of them. ``excused`` leaves the assignment out of their
        total. ``voided`` lists all their submissions that give no score and use no attempt.

        Omitted fields are unchanged, and None removes an extension or points. Raises Invalid if the
        user is not a student of the course.
        """
        path = f"{_assignment_path(assignment)}/adjustments/{quote(user, safe='')}"
        adjustment: Adjustment = self._http.json("PATCH", path, idempotent=True, json=fields)
        return adjustment

    def adjustments(self, assignment: str) -> Sequence[Adjustment]:
        """Return the adjustments in the assignment ``COURSE/NAME``: all, or a student's own.

        Raises NotFound, and ValueError if the name has no course.
        """
        path = f"{_assignment_path(assignment)}/adjustments"
        return list(self._http.json("GET", path, idempotent=True)["items"])

    def course_members(self, course: str) -> Sequence[Member]:
        """Return the students and assistants, each with ``user``, ``name``, ``section`` and ``role``.

        Raises NotFound.
        """
        path = f"{_course_path(course)}/members"
        return list(self._http.json("GET", path, idempotent=True)["items"])

    def update_member(self, course: str, user: str, **fields: Unpack[MemberOptions]) -> Member:
        """Change a member's ``name``, ``section`` or ``role`` (student or assistant), and return them.

        Raises NotFound.
        """
        path = f"{_course_path(course)}/members/{quote(user, safe='')}"
        member: Member = self._http.json("PATCH", path, idempotent=True, json=fields)
        return member

    def remove_member(self, course: str, user: str) -> None:
        """Remove a student or an assistant from a course. Their submissions are kept. Raises NotFound."""
        path = f"{_course_path(course)}/members/{quote(user, safe='')}"
        self._http.request("DELETE", path, idempotent=False)

    def accept_course(self, name: str) -> None:
        """Accept an invitation to teach a course. Raises NotFound if you have none."""
        self._http.request("POST", f"{_course_path(name)}/accept", idempotent=True)

    def delete_course(self, name: str) -> None:
        """Delete a course. Its members' submissions are kept.

        Raises NotFound, or Invalid if it has a pool.
        """
        self._http.request("DELETE", _course_path(name), idempotent=False)

    def add_students(
        self,
        course: str,
        students: Iterable[str],
        *,
        reissue_tokens: bool = False,
        rows: Iterable[Mapping[str, str]] = (),
        role: str | None = None,
    ) -> Sequence[AddedMember]:
        """Add users to a course, creating it if necessary.

        Returns each ``user`` with a ``token`` and a sign-in ``link``, or None if the user already had a
        token. Tokens cannot be retrieved later. ``reissue_tokens`` replaces the token of every listed
        user. ``user`` differs from ``listed_as`` if another teacher's course has that name. ``rows`` has
        each student's row of the class list, for their name and section and the export of scores.
        ``role`` may be ``assistant``.

        Raises Forbidden unless you are a teacher, and Invalid, naming the field.
        """
        body = {
            "students": students,
            "reissue": reissue_tokens,
            "rows": rows,
            "role": role,
        }
        credentials: Sequence[AddedMember] = self._http.json(
            "POST", f"{_course_path(course)}/students", json=body
        )["items"]
        return credentials

    def course_scores(self, course: str, problem: str = "", section: str = "") -> Scoreboard:
        """Return a course's scoreboard: users by assignment, or by test case of the assignment ``problem``.

        ``section`` selects the students of one section.

        Raises NotFound.
        """
        path = f"{_course_path(course)}/scores"
        query = {"problem": problem, "section": section}
        scores: Scoreboard = self._http.json("GET", path, idempotent=True, params=query)
        return scores

    def course_scores_csv(self, course: str, problem: str = "", section: str = "") -> str:
        """Return the scoreboard of ``course_scores`` as CSV. Raises NotFound."""
        query = {"problem": problem, "section": section, "format": "csv"}
        path = f"{_course_path(course)}/scores"
        response = self._http.request("GET", path, idempotent=True, params=query)
        return response.content.decode("utf-8-sig")

    def export_submissions(self, course: str, file: IO[bytes], problem: str = "") -> None:
        """Write a zip archive with all submissions of a course's students, or those to one assignment.

        Raises NotFound.
        """
        path = f"{_course_path(course)}/submissions.zip"
        self._http.download(path, file, params={"problem": problem})


def _course_path(name: str) -> str:
    return f"{_COURSES_PATH}/{quote(name, safe='')}"


def _assignment_path(name: str) -> str:
    if "/" not in name:
        raise ValueError(f"Name the assignment with its course, as COURSE/{name}.")
    return target_path(name)
