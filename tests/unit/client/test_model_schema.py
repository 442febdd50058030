"""The client's models are the one declaration of the API's responses."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Mapping
from typing import Any, get_args

import pytest

from accord.client import model
from accord.config import field_docs
from accord.core.lifecycle.batch import BatchSource, BatchStatus
from accord.core.lifecycle.status import OPEN_STATUSES, Status
from accord.core.model.replica import Outcome, Phase, ReplicaState, Validity
from accord.core.model.result import Verdict
from tests.support.site import Site


@pytest.fixture(scope="module")
def schemas(shared_site: Site) -> Mapping[str, Any]:
    document = shared_site.get("/api/openapi.json").json or {}
    return dict(document["components"]["schemas"])


@pytest.mark.parametrize(
    "name",
    [
        "Replica",
        "Feedback",
        "Case",
        "Task",
        "Batch",
        "Problem",
        "Assignment",
        "Score",
        "Executor",
        "Judicator",
        "StoreMember",
    ],
)
def test_the_schema_has_the_fields_of_the_model(name, schemas):
    model_class = getattr(model, name)
    fields = {field.name for field in dataclasses.fields(model_class)} - {"raw"}
    assert schemas[f"{name}Out"]["properties"].keys() - {"done"} == fields - {"done"}


def test_the_schema_has_the_descriptions_and_the_nulls_of_the_model(schemas):
    fields = schemas["TaskOut"]["properties"]
    assert fields["verdict"]["description"] == "How the program ended. null if there is no result."
    assert {"type": "null"} in fields["stdout"]["anyOf"]
    assert model.Task.from_json({"id": "a", "stdout": None}).stdout == ""


@pytest.mark.parametrize(
    ("model_class", "field", "values"),
    [
        (model.Replica, "state", ReplicaState),
        (model.Replica, "phase", Phase),
        (model.Replica, "outcome", Outcome),
        (model.Replica, "validity", Validity),
        (model.Batch, "source", BatchSource),
        (model.Batch, "status", BatchStatus),
    ],
)
def test_documented_values_are_those_that_exist(model_class, field, values):
    listed = field_docs(model_class)[field].partition(": ")[2].partition(".")[0]
    assert set(re.split(", | or ", listed)) == set(values)


def test_the_client_knows_which_statuses_are_final():
    assert model.UNFINISHED_STATUSES == OPEN_STATUSES


def test_the_typed_statuses_and_verdicts_are_those_of_the_server() -> None:
    assert set(get_args(model.TaskStatus)) == set(Status)
    assert set(get_args(model.BatchStatus)) == set(BatchStatus)
    assert set(get_args(model.Verdict)) == set(Verdict)
