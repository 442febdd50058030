"""The part of the client that speaks of courses: people, problems in an order, and scores."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import quote

from accord.client.problems.methods import ProblemMethods

_PATH = "/api/v1/courses"


class CourseMethods(ProblemMethods):
    """The methods of ``Client`` for courses."""

    def courses(self) -> Sequence[Mapping[str, Any]]:
        """Return the courses that you are in or teach."""
        found: Sequence[Mapping[str, Any]] = self._http.json("GET", _PATH, repeat=True)["items"]
        return found

    def change_course(self, name: str, **fields: Any) -> Mapping[str, Any]:
        """Make a course, or change its ``title``, ``people``, ``teachers`` or ``problems``. Return it.

        What you leave out stays as it is.
        """
        found: Mapping[str, Any] = self._http.json("PUT", _path(name), repeat=True, json=fields)
        return found

    def delete_course(self, name: str) -> None:
        """Delete a course. What its people submitted stays."""
        self._http.request("DELETE", _path(name), repeat=False)

    def add_people(
        self, course: str, people: Sequence[str], *, again: bool = False
    ) -> Sequence[Mapping[str, str | None]]:
        """Add users to a course, which may be new. Return for each ``user`` the ``token`` and a ``link`` for
        signing in; None if they had a token already.

        No token can be read again. ``again``: make a new one for all, in place of the one that they had.
        """
        body = {"people": list(people), "again": again}
        found: Sequence[Mapping[str, str | None]] = self._http.json(
            "POST", f"{_path(course)}/people", json=body
        )["items"]
        return found

    def course_scores(self, course: str, problem: str = "") -> Mapping[str, Any]:
        """Return the scores of a course: people by problems, or by the tests of one problem."""
        path, asked = f"{_path(course)}/scores", {"problem": problem}
        found: Mapping[str, Any] = self._http.json("GET", path, repeat=True, params=asked)
        return found

    def course_table(self, course: str, problem: str = "") -> str:
        """Return the same as CSV."""
        asked = {"problem": problem, "format": "csv"}
        path = f"{_path(course)}/scores"
        return self._http.request("GET", path, repeat=True, params=asked).text


def _path(name: str) -> str:
    return f"{_PATH}/{quote(name, safe='')}"
