"""The client's methods for problems: hidden test cases, and submissions judged against them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import quote

from accord.client.batches import STORE_TIMEOUT_SECONDS, BatchMethods, TaskLine
from accord.client.http.json_values import to_json_value
from accord.client.http.transport import new_idempotency_key, paginate
from accord.client.http.uploads import shrink_to_fit
from accord.client.model import Batch, Problem, Score, Task
from accord.client.options import Content, JsonObject, Source
from accord.client.responses import AutograderReport
from accord.client.specs import spec

_PROBLEMS_PATH = "/api/v1/problems"


class ProblemMethods(BatchMethods):
    """The methods of ``Client`` for problems.

    Where a method reads or submits, ``problem`` may also be an assignment, as ``COURSE/NAME``.
    """

    def put_problem(self, name: str, problem: JsonObject) -> Problem:
        """Create a problem, or a new version of it, and return it.

        ``problem`` has the API's fields, such as ``groups``, ``statement`` and ``audience``. Upload large
        test cases first with ``Client.upload``. If another teacher has the name, the problem is stored
        as ``NAME@OWNER``, and you can still call it ``NAME``. Raises Invalid, naming the field.
        """
        document = shrink_to_fit(self._http, to_json_value(problem))
        return self._request_problem(
            "PUT", _problem_path(name), json=document, extra_time=STORE_TIMEOUT_SECONDS
        )

    def put_autograder(self, name: str, problem: JsonObject) -> Problem:
        """Create a problem that a Gradescope autograder grades, or a new version of it, and return it.

        ``problem`` has ``points``, and the ``environment`` whose image has ``/autograder/run_autograder``.

        Raises Forbidden unless you are a teacher, and Invalid, naming the field.
        """
        return self._request_problem("PUT", f"{_problem_path(name)}/autograder", json=problem)

    def autograder_report(self, task_id: str) -> AutograderReport:
        """Return the ``score``, ``tests``, ``output`` and ``error`` of a submission to an autograder.

        What is hidden from you is left out. Raises NotFound until the task has a verdict.
        """
        path = f"/api/v1/tasks/{quote(task_id, safe='')}/autograder"
        report: AutograderReport = self._http.json("GET", path, idempotent=True)
        return report

    def problems(self, *, limit: int | None = None, search: str | None = None) -> Iterator[Problem]:
        """Yield the problems visible to you, sorted by name, fetching pages as needed.

        ``search`` selects by text. Raises Unreachable or Unavailable during an outage.
        """
        for item in paginate(self._http, _PROBLEMS_PATH, limit, {"search": search}):
            yield Problem.from_json(item)

    def problem(self, name: str, version: int = 0) -> Problem:
        """Return a version of a problem. The default, 0, selects the active version. Raises NotFound."""
        path = target_path(name) + ("/problem" if "/" in name else "")
        return self._request_problem("GET", path, params={"version": version})

    def activate_problem_version(self, name: str, version: int) -> Problem:
        """Make a version active, for future submissions and for scores. Raises NotFound."""
        return self._request_problem("PATCH", _problem_path(name), json={"version": version})

    def set_problem_toolchains(self, name: str, toolchains: Mapping[str, str]) -> Problem:
        """Create a version with other toolchains, such as ``{"python": "pypy", "cpp": "default"}``.

        Raises NotFound for an unknown problem, and Invalid, naming the field.
        """
        path = f"{_problem_path(name)}/toolchains"
        return self._request_problem("PATCH", path, json={"toolchains": toolchains})

    def delete_problem(self, name: str) -> None:
        """Delete a problem. Its submissions are kept. Raises NotFound."""
        self._http.request("DELETE", _problem_path(name), idempotent=False)

    def submit_to(
        self,
        problem: str,
        source: Source | None = None,
        *,
        language: str | None = None,
        archive: Content | None = None,
        name: str = "",
        labels: Mapping[str, str] | None = None,
        key: str | None = None,
        user: str | None = None,
        test_run: bool = False,
    ) -> Task:
        """Submit a program to a problem and return the task, usually still pending.

        An autograder takes named files or an archive. All other problems need a ``language``.

        ``source`` is one file's content or a mapping from path to content, ``archive`` is a zip
        file, and ``key`` is the idempotency key. The task's ``score`` is None until there is a
        verdict. Teachers and assistants can submit to an assignment for the student ``user``. A
        program that the student has already submitted to the assignment returns the earlier task.
        With ``test_run``, only the visible test cases run, and the task does not count.

        Raises NotFound, Invalid (naming the field), and Forbidden if the assignment is closed.
        """
        document = spec(source, language=language, archive=archive, name=name, labels=labels)
        options = {"headers": {"Idempotency-Key": key or new_idempotency_key()}, "json": document}
        path = f"{target_path(problem)}/submissions"
        query = {} if user is None else {"user": user}
        if test_run:
            query["test_run"] = "true"
        return Task.from_json(
            self._http.json("POST", path, idempotent=True, params=query, **options)
        )

    def submit_all_to(
        self, problem: str, programs: Iterable[TaskLine], *, key: str | None = None
    ) -> Batch:
        """Submit any number of programs to a problem as one batch.

        Each program is ``{"language": …, "source": …}``. If the connection breaks, a list of
        programs is sent again, but a one-shot iterator raises Unreachable.

        Raises the errors of ``submit_to``.
        """
        headers = {"Idempotency-Key": key or new_idempotency_key()}
        return self._post_task_stream(f"{target_path(problem)}/submissions", programs, {}, headers)

    def submissions(
        self, problem: str, *, limit: int | None = None, user: str | None = None
    ) -> Iterator[Task]:
        """Yield your submissions to a problem, newest first. The problem's teachers see all users'
        submissions.

        Raises NotFound.
        """
        for item in paginate(
            self._http, f"{target_path(problem)}/submissions", limit, {"user": user}
        ):
            yield Task.from_json(item)

    def scores(self, problem: str) -> Sequence[Score]:
        """Return each user's score on a problem. Raises NotFound."""
        page = self._http.json("GET", f"{target_path(problem)}/scores", idempotent=True)
        return [Score.from_json(item) for item in page["items"]]

    def rejudge(self, problem: str, user: str | None = None) -> Batch:
        """Rejudge the submissions of one user, or of all, against the active version.

        Returns the batch of new tasks. Raises NotFound, and Conflict if there is nothing to judge.
        """
        return self._request_batch("POST", f"{target_path(problem)}/rejudge", json={"user": user})

    def _request_problem(self, method: str, path: str, **options: Any) -> Problem:
        return Problem.from_json(self._http.json(method, path, idempotent=True, **options))


def _problem_path(name: str) -> str:
    return f"{_PROBLEMS_PATH}/{quote(name, safe='')}"


def target_path(reference: str) -> str:
    """Return the URL path of a problem, or of the assignment ``COURSE/NAME``."""
    course, is_assignment, name = reference.partition("/")
    if not is_assignment:
        return _problem_path(reference)
    return f"/api/v1/courses/{quote(course, safe='')}/assignments/{quote(name, safe='')}"
