"""The client's public functions are typed and documented, and the types agree with the HTTP API."""

from __future__ import annotations

import inspect
import json
import re
import typing

import pytest

import accord.client
from accord.client import AsyncClient, Client, options, responses

METHODS = {name: m for name, m in inspect.getmembers(Client, inspect.isfunction) if name[0] != "_"}
DURATIONS = {"timeout", "wait", "seconds"}
MAKE_NO_REQUEST = {"close", "tolerate_outages"}


def list_public_functions():
    for name in accord.client.__all__:
        value = getattr(accord.client, name)
        members = inspect.getmembers(value) if inspect.isclass(value) else [(name, value)]
        for member_name, member in members:
            function = getattr(member, "fget", None) or getattr(member, "__func__", member)
            if inspect.isfunction(function) and member_name[0] != "_":
                yield function


def list_keys(typed_dict):
    return set(typing.get_type_hints(typed_dict))


@pytest.fixture(scope="module")
def openapi(shared_site):
    return shared_site.get("/api/openapi.json").json


@pytest.mark.parametrize(
    ("typed_dict", "schema", "only_in_client", "only_in_schema"),
    [
        (options.TaskOptions, "Submission", {"archive"}, {"source"}),
        (
            options.BatchOptions,
            "BatchIn",
            set(),
            {"tasks", "template", "parameters", "csv", "cushion"},
        ),
    ],
)
def test_options_are_the_fields_of_a_submission(
    openapi, typed_dict, schema, only_in_client, only_in_schema
):
    fields = openapi["components"]["schemas"][schema]["properties"].keys()
    assert list_keys(typed_dict) - only_in_client == fields - only_in_schema


@pytest.mark.parametrize(
    ("typed_dict", "schema"),
    [
        (options.TaskChanges, "Edit"),
        (options.Limits, "Limits"),
        (options.Requirements, "Requirements"),
        (options.Redundancy, "Redundancy"),
        *(
            (getattr(options, f"{name}Options"), f"{name}In")
            for name in ("Adjustment", "Assignment", "Contest", "Course", "Member")
        ),
        (responses.AddedMember, "PersonOut"),
        (responses.Health, "Health"),
        (responses.LanguageListing, "LanguagesOut"),
        (responses.ProxyLoad, "ProxyLoad"),
        (responses.ScalingDecision, "DecisionOut"),
        (responses.Status, "JudicatorsOut"),
        (responses.TaskSummary, "SummaryOut"),
        *(
            (getattr(responses, name), f"{name}Out")
            for name in (
                "Adjustment", "AutograderReport", "AutograderTest", "Contest", "Course", "Credit",
                "DeadLetterGroup", "Environment", "HealthProblem", "Image", "Installation", "Language",
                "Member", "OfferedToolchain", "Pool", "Storage", "UserStorage",
            )
        ),
    ],
)  # fmt: skip
def test_a_typed_dictionary_has_the_fields_of_its_schema(openapi, typed_dict, schema):
    assert list_keys(typed_dict) == openapi["components"]["schemas"][schema]["properties"].keys()


@pytest.mark.parametrize(
    ("typed_dict", "path"), [(options.TaskFilters, "tasks"), (options.BatchFilters, "batches")]
)
def test_filters_are_the_parameters_of_the_listing(openapi, typed_dict, path):
    parameters = openapi["paths"][f"/api/v1/{path}"]["get"]["parameters"]
    assert list_keys(typed_dict) == {p["name"] for p in parameters} - {"limit", "cursor"}


def test_a_batch_result_has_the_fields_of_a_line(site):
    batch = site.call("POST", "/api/v1/batches", json={"tasks": [{"execute": {"command": "true"}}]})
    line = site.get(f"/api/v1/batches/{batch.json['id']}/results").text
    assert list_keys(responses.BatchResult) == json.loads(line).keys()


def test_the_async_client_has_each_method_with_its_signature():
    assert {name for name in dir(AsyncClient) if name[0] != "_"} == {*METHODS, "is_unsandboxed"}
    for name, method in METHODS.items():
        wrapper = getattr(AsyncClient, name)
        assert wrapper.__wrapped__ is method
        assert inspect.signature(wrapper) == inspect.signature(method)
        assert inspect.isasyncgenfunction(wrapper) == inspect.isgeneratorfunction(method), name


def test_public_functions_have_a_docstring_and_no_any():
    for function in list_public_functions():
        assert function.__doc__, function
        hints = dict(function.__annotations__)
        hints.pop("document", None)  # from_json takes any JSON
        assert "return" in hints, function
        assert not re.search(r"\bAny\b", str(hints)), function


def test_methods_document_their_errors_and_units():
    for name, method in METHODS.items():
        text = method.__doc__ or ""
        assert "raises" in text.lower() or name in MAKE_NO_REQUEST, name
        assert "seconds" in text or DURATIONS.isdisjoint(inspect.signature(method).parameters), name


if typing.TYPE_CHECKING:

    async def check_types(client: Client, async_client: AsyncClient) -> None:
        """Only mypy runs this. It reports an ignore comment on a line without that error."""
        client.run(langauge="c")  # type: ignore[call-arg]  # misspelled
        client.run(limits={"cpu": "2"})  # type: ignore[arg-type]  # not a number
        await async_client.run(langauge="c")  # type: ignore[call-arg]  # misspelled
        await async_client.rnu()  # type: ignore[attr-defined]  # misspelled
        accord.client.Clinet()  # type: ignore[attr-defined]  # misspelled
        typing.assert_type(await async_client.run("", language="c"), accord.client.Task)
        async for result in async_client.batch_results("last"):
            typing.assert_type(result["score"], float | None)
