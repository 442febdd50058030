"""The API for a task's test case results. It is paginated because there may be thousands."""

from __future__ import annotations

from flask import Response
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag
from pydantic import BaseModel, Field

from accord.core.grading.cases import decode_case_results, spec_index_of
from accord.core.lifecycle.status import result_of
from accord.core.model.result import EMPTY_CONTENT, CaseResult, Result, Verdict
from accord.gateway.api.responses import API_PREFIX, CaseOut, cases_out, json_response, read_content
from accord.gateway.api.tasks import TaskPath, get_task
from accord.gateway.http.auth import current_services
from accord.gateway.http.errors import ERROR_RESPONSES
from accord.gateway.http.parsing import QueryModel

_PAGE_SIZE = 100

api = APIBlueprint(
    "cases",
    __name__,
    url_prefix=f"{API_PREFIX}/tasks",
    abp_tags=[Tag(name="Tasks")],
    abp_responses=ERROR_RESPONSES,
)


class CasesQuery(QueryModel):
    """Selects test cases."""

    after: int = Field(default=0, ge=0, description="Only test cases with a higher number.")
    limit: int = Field(default=_PAGE_SIZE, ge=1, le=_PAGE_SIZE, description="The page size.")
    failed: bool = Field(default=False, description="Only failed test cases.")


class CasesOut(BaseModel):
    """A page of test case results."""

    items: list[CaseOut]
    next: int | None = Field(
        description="Pass this as 'after' to get the next page. Null on the last page."
    )


@api.get("/<task_id>/cases", responses={200: CasesOut}, operation_id="list_cases")
def list_cases(path: TaskPath, query: CasesQuery) -> Response:
    """List the test cases of a task that have run."""
    task = get_task(path.task_id).task
    result = result_of(task)
    cases = case_results(result)
    matching = {
        index: case
        for index, case in ((spec_index_of(cases, n), case) for n, case in enumerate(cases))
        if index >= query.after and not (query.failed and case.verdict is Verdict.OK)
    }
    indexes = sorted(matching)[: query.limit]
    page = {index: matching[index] for index in indexes}
    items = cases_out(task.spec, result, current_services().judicator, page)
    has_more = len(matching) > len(indexes)
    return json_response(CasesOut(items=items, next=indexes[-1] + 1 if has_more else None))


def case_results(result: Result | None) -> tuple[CaseResult, ...]:
    """Return the results of the test cases that have run, as far as the caller may see them.

    Raises NotFound if they were stored in a file that has been deleted.
    """
    if result is None or result.spilled_cases is None or result.spilled_cases.file == EMPTY_CONTENT:
        return result.cases if result else ()
    file = result.spilled_cases.file
    data = bytearray()
    while len(data) < file.size:
        data += read_content(current_services().judicator, file, len(data), file.size)
    return decode_case_results(bytes(data), result)
