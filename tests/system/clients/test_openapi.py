"""Whatever the OpenAPI document allows or forbids, no request brings the gateway down."""

from __future__ import annotations

from typing import Any

import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, settings
from schemathesis import GenerationMode
from schemathesis.checks import not_a_server_error
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    response_schema_conformance,
    status_code_conformance,
)

from tests.support.site import BASE, Site, a_site

CHECKS = [
    not_a_server_error,
    status_code_conformance,
    content_type_conformance,
    response_schema_conformance,
]
OPERATIONS = 61
"""How many there are: if the document lost some, the test below would pass by testing less."""


@pytest.fixture
def site(tmp_path):
    with a_site(tmp_path) as running:
        yield running


@pytest.mark.timeout(400)
def test_random_requests_are_answered_as_the_document_says(site: Site) -> None:
    document = schemathesis.openapi.from_wsgi("/api/openapi.json", site.app, base_url=BASE)
    found: list[Any] = list(document.get_all_operations())
    operations = [operation.ok() for operation in found]
    assert len(operations) == OPERATIONS
    for operation in operations:
        _try(operation, operation.as_strategy(generation_mode=GenerationMode.POSITIVE))
        if _can_be_given_wrongly(operation):
            _try(operation, operation.as_strategy(generation_mode=GenerationMode.NEGATIVE))


def _can_be_given_wrongly(operation: Any) -> bool:
    """Where all that is given are names in the path, any text is one; hypothesis would search in vain."""
    given = [(one.location, one.definition["schema"]) for one in operation.iter_parameters()]
    name = {"type", "title", "description"}
    return bool(operation.body) or any(at != "path" or {*schema} - name for at, schema in given)


def _try(operation: Any, cases: Any) -> None:
    @settings(
        max_examples=5,
        deadline=None,
        suppress_health_check=list(HealthCheck),
        database=None,
        phases=[Phase.generate],  # a request says by itself what is wrong with it
    )
    @given(case=cases)
    def attempt(case: Any) -> None:
        if case.path == "/execute" or "wait" in (case.query or {}):
            case.query = {**(case.query or {}), "wait": 0}
        response = case.call(base_url=BASE)
        case.validate_response(response, checks=CHECKS)

    attempt()
