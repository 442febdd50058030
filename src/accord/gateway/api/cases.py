"""The API of the cases of a task, of which there may be thousands: a page at a time."""

from __future__ import annotations

from flask import Response
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag
from pydantic import BaseModel, Field

from accord.core.grading.cases import place_of
from accord.core.lifecycle.status import result_of
from accord.core.model.result import EMPTY, CaseResult, Result, Verdict
from accord.core.model.serialization import Reader
from accord.gateway.api.responses import API, CaseOut, answer, cases_out, read_content
from accord.gateway.api.tasks import TaskPath, read
from accord.gateway.http.auth import gateway
from accord.gateway.http.errors import ERRORS
from accord.gateway.http.parsing import Parameters

_PAGE = 100

api = APIBlueprint(
    "cases",
    __name__,
    url_prefix=f"{API}/tasks",
    abp_tags=[Tag(name="Tasks")],
    abp_responses=ERRORS,
)

_read_results = Reader(tuple[CaseResult, ...])


class CasesQuery(Parameters):
    """Which cases."""

    after: int = Field(default=0, ge=0, description="Only cases with a higher number than this.")
    limit: int = Field(default=_PAGE, ge=1, le=_PAGE, description="The most cases of a page.")
    failed: bool = Field(default=False, description="Only those that failed.")


class CasesOut(BaseModel):
    """A page of cases."""

    items: list[CaseOut]
    next: int | None = Field(
        description="Give this as after to get the next page. None: this is the last."
    )


@api.get("/<task_id>/cases", responses={200: CasesOut})
def listing(path: TaskPath, query: CasesQuery) -> Response:
    """List the cases of a task that were run."""
    task = read(path.task_id).task
    result = result_of(task)
    cases = case_results(result)
    ran = {
        place: case
        for place, case in ((place_of(cases, n), case) for n, case in enumerate(cases))
        if place >= query.after and not (query.failed and case.verdict is Verdict.OK)
    }
    places = sorted(ran)[: query.limit]
    shown = {place: ran[place] for place in places}
    items = cases_out(task.spec, result, gateway().judicator, shown)
    more = len(ran) > len(places)
    return answer(CasesOut(items=items, next=places[-1] + 1 if more else None))


def case_results(result: Result | None) -> tuple[CaseResult, ...]:
    """Return the results of all cases that were run, as far as the caller may see them. Raises NotFound where
    their file was deleted.
    """
    if result is None or result.many is None or result.many.file == EMPTY:
        return result.cases if result else ()
    file, found = result.many.file, bytearray()
    while len(found) < file.size:
        found += read_content(gateway().judicator, file, len(found), file.size)
    return _read_results(bytes(found))
