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

from tests.support.site import BASE_URL, Site, open_site

CHECKS = [
    not_a_server_error,
    status_code_conformance,
    content_type_conformance,
    response_schema_conformance,
]
PATHS_THAT_NEED_AN_EXECUTOR = ("/api/v1/ready", "/api/v1/images")
MIN_OPERATION_COUNT = 110
"""Asserted, because the test below would still pass if the document lost operations."""


@pytest.fixture
def site(tmp_path):
    with open_site(tmp_path) as running:
        yield running


@pytest.mark.timeout(400)
def test_responses_to_random_requests_match_the_document(site: Site) -> None:
    document = schemathesis.openapi.from_wsgi("/api/openapi.json", site.app, base_url=BASE_URL)
    parsed: list[Any] = list(document.get_all_operations())
    operations = [operation.ok() for operation in parsed]
    assert len(operations) >= MIN_OPERATION_COUNT
    for operation in operations:
        if (
            operation.label == "POST /api/v1/workspaces"
        ):  # it waits for an executor, and there is none
            continue
        _fuzz(operation, operation.as_strategy(generation_mode=GenerationMode.POSITIVE))
        if _has_invalid_inputs(operation):
            _fuzz(operation, operation.as_strategy(generation_mode=GenerationMode.NEGATIVE))


def _has_invalid_inputs(operation: Any) -> bool:
    """Return False if the only inputs are unconstrained path parameters: any string is valid, so
    Hypothesis would search in vain.
    """
    parameters = [
        (parameter.location, parameter.definition["schema"])
        for parameter in operation.iter_parameters()
    ]
    name = {"type", "title", "description"}
    return bool(operation.body) or any(
        at != "path" or {*schema} - name for at, schema in parameters
    )


def _fuzz(operation: Any, cases: Any) -> None:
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
        response = case.call(base_url=BASE_URL)
        is_expected = response.status_code == 503 and case.path in PATHS_THAT_NEED_AN_EXECUTOR
        excluded = [not_a_server_error] if is_expected else []
        case.validate_response(response, checks=[c for c in CHECKS if c not in excluded])

    attempt()
