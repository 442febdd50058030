"""The client's methods for courses: members, an ordered list of problems, and scores."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import IO, Any
from urllib.parse import quote

from accord.client.problems import ProblemMethods

_COURSES_PATH = "/api/v1/courses"


class CourseMethods(ProblemMethods):
    """The methods of ``Client`` for courses."""

    def courses(self) -> Sequence[Mapping[str, Any]]:
        """Return the courses that you are in or teach."""
        courses: Sequence[Mapping[str, Any]] = self._http.json(
            "GET", _COURSES_PATH, idempotent=True
        )["items"]
        return courses

    def update_course(self, name: str, **fields: Any) -> Mapping[str, Any]:
        """Create a course, or update its ``title``, ``students``, ``teachers``, ``problems`` or ``contest``,
        and return it.

        Omitted fields are unchanged. ``contest`` has ``starts`` and ``ends``, and optionally ``ranking``,
        ``penalty_minutes`` and ``freeze_minutes``. None removes it.
        """
        course: Mapping[str, Any] = self._http.json(
            "PUT", _course_path(name), idempotent=True, json=fields
        )
        return course

    def accept_course(self, name: str) -> None:
        """Accept an invitation to teach a course. Raises NotFound if you have none."""
        self._http.request("POST", f"{_course_path(name)}/accept", idempotent=True)

    def delete_course(self, name: str) -> None:
        """Delete a course. Its members' submissions are kept."""
        self._http.request("DELETE", _course_path(name), idempotent=False)

    def add_students(
        self,
        course: str,
        students: Sequence[str],
        *,
        reissue_tokens: bool = False,
        rows: Sequence[Mapping[str, str]] = (),
    ) -> Sequence[Mapping[str, str | None]]:
        """Add users to a course, creating it if necessary.

        Returns each ``user`` with a ``token`` and a sign-in ``link``, or None if the user already had a
        token. Tokens cannot be retrieved later. ``reissue_tokens`` replaces the token of every listed
        user. ``user`` differs from ``listed_as`` if another teacher's course has that name. ``rows`` has
        each student's row of the class list, for the export of scores.
        """
        body = {"students": list(students), "reissue": reissue_tokens, "rows": list(rows)}
        credentials: Sequence[Mapping[str, str | None]] = self._http.json(
            "POST", f"{_course_path(course)}/students", json=body
        )["items"]
        return credentials

    def course_scores(self, course: str, problem: str = "") -> Mapping[str, Any]:
        """Return a course's scoreboard: users by problem, or by test case if ``problem`` is given."""
        path, query = f"{_course_path(course)}/scores", {"problem": problem}
        scores: Mapping[str, Any] = self._http.json("GET", path, idempotent=True, params=query)
        return scores

    def course_scores_csv(self, course: str, problem: str = "") -> str:
        """Return the scoreboard of ``course_scores`` as CSV."""
        query = {"problem": problem, "format": "csv"}
        path = f"{_course_path(course)}/scores"
        return self._http.request("GET", path, idempotent=True, params=query).text

    def export_submissions(self, course: str, file: IO[bytes], problem: str = "") -> None:
        """Write a zip archive with all submissions of a course's students, or those to one problem."""
        path = f"{_course_path(course)}/submissions.zip"
        self._http.download(path, file, params={"problem": problem})


def _course_path(name: str) -> str:
    return f"{_COURSES_PATH}/{quote(name, safe='')}"
