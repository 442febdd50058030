"""The part of the client that speaks of problems: hidden tests, and programs that are judged by them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import quote

from accord.client.batches import TIME_TO_STORE, BatchMethods, Line
from accord.client.model import Batch, Problem, Score, Task
from accord.client.specs import Source, Uploaded, spec
from accord.client.transport import fresh_key, listed

_PATH = "/api/v1/problems"


class ProblemMethods(BatchMethods):
    """The methods of ``Client`` for problems."""

    def put_problem(self, name: str, problem: Mapping[str, Any]) -> Problem:
        """Store a problem, or the next version of one, and return it. ``problem`` is as the API has it:
        ``groups`` of tests, a ``statement``, an ``audience``. Large tests are to be uploaded first
        (``Client.upload``). Raises Invalid, naming the field, and Conflict where the name is taken.
        """
        document = self._http.fitting(dict(problem))
        return self._problem("PUT", _path(name), json=document, extra_time=TIME_TO_STORE)

    def problems(self, *, limit: int | None = None, **filters: Any) -> Iterator[Problem]:
        """Yield the problems that you may see, by name, fetched page by page. A filter is ``text``."""
        for item in listed(self._http, _PATH, limit, filters):
            yield Problem.from_json(item)

    def problem(self, name: str, version: int = 0) -> Problem:
        """Return a problem; by default the version that is used."""
        return self._problem("GET", _path(name), params={"version": version})

    def use_problem(self, name: str, version: int) -> Problem:
        """Use another version of a problem: for submissions from now on, and for scores."""
        return self._problem("PATCH", _path(name), json={"version": version})

    def delete_problem(self, name: str) -> None:
        """Delete a problem. What was submitted to it stays."""
        self._http.request("DELETE", _path(name), repeat=False)

    def submit_to(
        self,
        problem: str,
        source: Source | None = None,
        *,
        language: str,
        archive: bytes | Uploaded | None = None,
        name: str = "",
        labels: Mapping[str, str] | None = None,
        key: str | None = None,
    ) -> Task:
        """Submit a program to a problem and return the task, usually still pending. It takes what ``submit``
        takes of the same names. Its ``score`` is None until there is a verdict.
        """
        document = spec(source, language=language, archive=archive, name=name, labels=labels)
        options = {"headers": {"Idempotency-Key": key or fresh_key()}, "json": document}
        path = f"{_path(problem)}/submissions"
        return Task.from_json(self._http.json("POST", path, repeat=True, **options))

    def submit_all_to(
        self, problem: str, programs: Iterable[Line], *, key: str | None = None
    ) -> Batch:
        """Submit any number of programs as a batch: each as ``{"language": …, "source": …}``. Broken
        connections are treated as by ``stream_batch``.
        """
        headers = {"Idempotency-Key": key or fresh_key()}
        return self._upload(f"{_path(problem)}/submissions", programs, {}, headers)

    def submissions(
        self, problem: str, *, limit: int | None = None, user: str | None = None
    ) -> Iterator[Task]:
        """Yield what was submitted to a problem, newest first: your own; all if you teach it."""
        for item in listed(self._http, f"{_path(problem)}/submissions", limit, {"user": user}):
            yield Task.from_json(item)

    def scores(self, problem: str) -> Sequence[Score]:
        """Return what counts of each user's submissions to a problem."""
        found = self._http.json("GET", f"{_path(problem)}/scores", repeat=True)
        return [Score.from_json(item) for item in found["items"]]

    def rejudge(self, problem: str, user: str | None = None) -> Batch:
        """Judge what a user (by default everybody) submitted anew, by the version that is used; returns the
        batch of new tasks. Conflict where there is nothing to judge.
        """
        return self._batch("POST", f"{_path(problem)}/rejudge", json={"user": user})

    def _problem(self, method: str, path: str, **options: Any) -> Problem:
        return Problem.from_json(self._http.json(method, path, repeat=True, **options))


def _path(name: str) -> str:
    return f"{_PATH}/{quote(name, safe='')}"
