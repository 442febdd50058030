"""The client's methods for problems: hidden test cases, and submissions judged against them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import quote

from accord.client.batches import STORE_TIMEOUT_SECONDS, BatchMethods, TaskLine
from accord.client.model import Batch, Problem, Score, Task
from accord.client.specs import Source, UploadRef, spec
from accord.client.transport import new_idempotency_key, paginate

_PROBLEMS_PATH = "/api/v1/problems"


class ProblemMethods(BatchMethods):
    """The methods of ``Client`` for problems."""

    def put_problem(self, name: str, problem: Mapping[str, Any]) -> Problem:
        """Create a problem, or a new version of it, and return it.

        ``problem`` has the API's fields, such as ``groups``, ``statement`` and ``audience``. Upload large
        test cases first with ``Client.upload``. Raises Invalid (naming the field), or Conflict if the name
        is taken.
        """
        document = self._http.shrink_to_fit(dict(problem))
        return self._request_problem(
            "PUT", _problem_path(name), json=document, extra_time=STORE_TIMEOUT_SECONDS
        )

    def problems(self, *, limit: int | None = None, **filters: Any) -> Iterator[Problem]:
        """Yield the problems visible to you, sorted by name, fetching pages as needed. Filter: ``search``."""
        for item in paginate(self._http, _PROBLEMS_PATH, limit, filters):
            yield Problem.from_json(item)

    def problem(self, name: str, version: int = 0) -> Problem:
        """Return a version of a problem. The default, 0, selects the active version."""
        return self._request_problem("GET", _problem_path(name), params={"version": version})

    def activate_problem_version(self, name: str, version: int) -> Problem:
        """Make a version active, for future submissions and for scores."""
        return self._request_problem("PATCH", _problem_path(name), json={"version": version})

    def change_schedule(self, problem: str, **fields: str | float | None) -> Problem:
        """Change ``opens``, ``closes``, ``late_days`` or ``late_penalty`` without a new version.

        Times are ISO 8601 or seconds since the epoch, and None removes one. The penalty is a percentage per
        day. Omitted fields are unchanged.
        """
        return self._request_problem("PATCH", f"{_problem_path(problem)}/schedule", json=fields)

    def adjust(self, problem: str, user: str, **fields: str | float | None) -> Mapping[str, Any]:
        """Change a student's ``extension`` (a time), manual ``points`` or ``comment``, and return all three.

        Omitted fields are unchanged, and None removes an extension or points. Raises Invalid if the user is
        no student of the problem.
        """
        path = f"{_problem_path(problem)}/adjustments/{quote(user, safe='')}"
        adjustment: Mapping[str, Any] = self._http.json("PATCH", path, idempotent=True, json=fields)
        return adjustment

    def adjustments(self, problem: str) -> Sequence[Mapping[str, Any]]:
        """Return the extensions, manual points and comments in a problem: all, or a student's own."""
        page = self._http.json("GET", f"{_problem_path(problem)}/adjustments", idempotent=True)
        return list(page["items"])

    def delete_problem(self, name: str) -> None:
        """Delete a problem. Its submissions are kept."""
        self._http.request("DELETE", _problem_path(name), idempotent=False)

    def submit_to(
        self,
        problem: str,
        source: Source | None = None,
        *,
        language: str,
        archive: bytes | UploadRef | None = None,
        name: str = "",
        labels: Mapping[str, str] | None = None,
        key: str | None = None,
    ) -> Task:
        """Submit a program to a problem and return the task, usually still pending.

        The arguments are as in ``submit``. The task's ``score`` is None until there is a verdict.
        """
        document = spec(source, language=language, archive=archive, name=name, labels=labels)
        options = {"headers": {"Idempotency-Key": key or new_idempotency_key()}, "json": document}
        path = f"{_problem_path(problem)}/submissions"
        return Task.from_json(self._http.json("POST", path, idempotent=True, **options))

    def submit_all_to(
        self, problem: str, programs: Iterable[TaskLine], *, key: str | None = None
    ) -> Batch:
        """Submit any number of programs to a problem as one batch.

        Each program is ``{"language": …, "source": …}``. A broken connection is retried as in
        ``stream_batch``.
        """
        headers = {"Idempotency-Key": key or new_idempotency_key()}
        return self._post_task_stream(
            f"{_problem_path(problem)}/submissions", programs, {}, headers
        )

    def submissions(
        self, problem: str, *, limit: int | None = None, user: str | None = None
    ) -> Iterator[Task]:
        """Yield your submissions to a problem, newest first. The problem's teachers see all users'
        submissions.
        """
        for item in paginate(
            self._http, f"{_problem_path(problem)}/submissions", limit, {"user": user}
        ):
            yield Task.from_json(item)

    def scores(self, problem: str) -> Sequence[Score]:
        """Return each user's score on a problem."""
        page = self._http.json("GET", f"{_problem_path(problem)}/scores", idempotent=True)
        return [Score.from_json(item) for item in page["items"]]

    def rejudge(self, problem: str, user: str | None = None) -> Batch:
        """Rejudge the submissions of one user, or of all, against the active version.

        Returns the batch of new tasks. Raises Conflict if there is nothing to judge.
        """
        return self._request_batch("POST", f"{_problem_path(problem)}/rejudge", json={"user": user})

    def _request_problem(self, method: str, path: str, **options: Any) -> Problem:
        return Problem.from_json(self._http.json(method, path, idempotent=True, **options))


def _problem_path(name: str) -> str:
    return f"{_PROBLEMS_PATH}/{quote(name, safe='')}"
