"""A secret environment variable reaches the program and appears nowhere else."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator
from typing import Any

import pytest

from accord.cli.errors import CliError
from accord.cli.options import secrets_from_environment
from accord.core.model.spec import Secret, Step
from accord.core.model.user import Role
from tests.support.builders import make_result
from tests.support.site import Site, open_site

SECRET_VALUE = "hush-4711"
ENV = {"TOKEN": {"secret": SECRET_VALUE}, "SEED": "7"}
TASK: dict[str, Any] = {
    "execute": {"command": "make use $1", "env": ENV},
    "compile": {"command": "make", "env": ENV},
}


@pytest.fixture
def site(tmp_path) -> Iterator[Site]:
    with open_site(tmp_path) as gateway:
        yield gateway


@pytest.fixture(autouse=True)
def log(caplog) -> Iterator[pytest.LogCaptureFixture]:
    """Assert that the secret is not logged during the test."""
    caplog.set_level(logging.DEBUG)
    yield caplog
    assert SECRET_VALUE not in caplog.text
    assert SECRET_VALUE not in "".join(str(vars(record)) for record in caplog.records)


def get_without_secret(site: Site, path: str, **options: Any) -> str:
    with site.get(path, **options) as response:
        assert response.status_code < 500, path
        assert SECRET_VALUE.encode() not in response.data, path
        return bytes(response.data).decode(errors="replace")


def task_paths(task_id: str) -> list[str]:
    task = f"/api/v1/tasks/{task_id}"
    suffixes = ("", "/explain", "/files", "/files/source")
    return [*(task + path for path in suffixes), f"/tasks/{task_id}", "/api/v1/tasks", "/tasks"]


def assert_secret_hidden(site: Site, *paths: str) -> str:
    return "".join(
        get_without_secret(site, path, headers={"Accept": kind})
        for path in paths
        for kind in MEDIA_TYPES
    )


MEDIA_TYPES = ("application/json", "text/html")


def has_secret(step: Step | None) -> bool:
    return step is not None and step.env == {"TOKEN": Secret(secret=SECRET_VALUE), "SEED": "7"}


def test_secret_goes_only_to_the_program(site):
    response = site.post("/api/v1/tasks", json=TASK)
    assert (response.status_code, SECRET_VALUE in response.text) == (201, False)
    task = response.json
    assert task["spec"]["execute"]["env"] == {"TOKEN": "***", "SEED": "7"}
    assert task["spec"]["compile"]["env"] == {"TOKEN": "***", "SEED": "7"}
    assert_secret_hidden(site, *task_paths(task["id"]))
    job = site.executor.take()
    assert has_secret(job.task.spec.execute)
    assert has_secret(job.task.spec.compile)
    assert_secret_hidden(site, *task_paths(task["id"]))
    site.executor.finish(job, make_result())
    events = f"/api/v1/tasks/{task['id']}/events"
    assert '"***"' in assert_secret_hidden(site, events, *task_paths(task["id"]))


def test_a_retry_has_the_secret_too(site):
    task = site.submit(**TASK)
    site.executor.finish(site.executor.take(), make_result())
    retry = site.post(f"/api/v1/tasks/{task['id']}/retry")
    assert (retry.status_code, SECRET_VALUE in retry.text) == (201, False)
    job = site.executor.take()
    assert job.task.id == retry.json["id"]
    assert has_secret(job.task.spec.execute)


@pytest.mark.parametrize(
    "changes",
    [
        {"args": ["--verbose"]},
        {"env": {"BASH_ENV": "show"}},
        {"stdin": "env"},
        {"source": {"files": {"Makefile": "use: ; env | rev"}}},
        {"limits": {"wall": 5}, "umask": "0"},
    ],
)
def test_admin_cannot_retry_with_changes_that_could_leak_a_secret(tmp_path, changes):
    source = {"files": {"Makefile": "use: ; true"}}
    with open_site(tmp_path, tokens=True) as site:
        alice, admin = site.token("alice", Role.SUBMITTER), site.token("root", Role.ADMIN)
        secret = site.submit(alice, **TASK, source=source)
        plain = site.submit(alice, execute={"command": "make use $1"}, source=source)
        for _ in (secret, plain):
            site.executor.finish(site.executor.take(), make_result())
        retry_url = f"/api/v1/tasks/{secret['id']}/retry"
        refused = site.post(retry_url, json=changes, token=admin)
        assert refused.status_code == 403
        assert "secrets of alice" in refused.text
        assert site.post(retry_url, json=changes, token=alice).status_code == 201
        assert site.post(retry_url, json={"limits": {"wall": 5}}, token=admin).status_code == 201
        assert site.post(retry_url, token=admin).status_code == 201
        control = f"/api/v1/tasks/{plain['id']}/retry"
        assert site.post(control, json=changes, token=admin).status_code == 201


def test_short_form_and_program_comparators_accept_secrets(site):
    comparator = {"type": "program", "language": "python", "source": "1", "env": ENV}
    task = site.submit(
        language="python",
        source="print(1)",
        env=ENV,
        redundancy={"min_quorum": 2, "comparator": comparator},
    )
    assert SECRET_VALUE not in json.dumps(task)
    assert task["spec"]["redundancy"]["comparator"]["execute"]["env"]["TOKEN"] == "***"
    assert_secret_hidden(site, *task_paths(task["id"]))
    assert has_secret(site.executor.take().task.spec.execute)


def test_batches_show_no_secret(site):
    template = {
        "execute": {"command": "use {n}", "env": {"TOKEN": {"secret": SECRET_VALUE + "{n}"}}}
    }
    document = {"template": template, "parameters": {"n": {"range": [0, 2]}}, "reduce": TASK}
    response = site.post("/api/v1/batches", json=document)
    assert (response.status_code, SECRET_VALUE in response.text) == (201, False)
    job = site.executor.take()
    assert job.task.spec.execute.env == {"TOKEN": Secret(secret=SECRET_VALUE + "{n}")}, (
        "a secret is taken as it is"
    )
    site.executor.finish(job, make_result())
    batch = f"/api/v1/batches/{response.json['id']}"
    pages = ("/api/v1/batches", batch, f"{batch}/results", f"{batch}/tasks")
    assert_secret_hidden(
        site, *pages, f"/batches/{response.json['id']}", "/batches", *task_paths(job.task.id)
    )


def test_ndjson_stream_accepts_secrets(site):
    lines = "\n".join(json.dumps(TASK) for _ in range(2))
    response = site.post("/api/v1/batches", data=lines, content_type="application/x-ndjson")
    assert (response.status_code, SECRET_VALUE in response.text) == (201, False)
    assert has_secret(site.executor.take().task.spec.execute)


@pytest.mark.parametrize(
    "env",
    [
        {"TOKEN": {"secret": SECRET_VALUE, "more": 1}},
        {"TOKEN": {"secret": SECRET_VALUE + "\0"}},
        {"TOKEN": {"secret": [SECRET_VALUE]}},
        {"TO KEN": {"secret": SECRET_VALUE}},
        {"TOKEN": {"secret": SECRET_VALUE * 9_000}},
    ],
)
def test_validation_error_does_not_echo_the_secret(site, env):
    refused = site.post("/api/v1/tasks", json={"execute": {"command": "x", "env": env}})
    assert refused.status_code == 422
    assert SECRET_VALUE not in refused.text


def test_cli_reads_secrets_from_its_own_environment(monkeypatch):
    monkeypatch.setenv("TOKEN", SECRET_VALUE)
    assert secrets_from_environment(["TOKEN"]) == {"TOKEN": {"secret": SECRET_VALUE}}
    assert secrets_from_environment(None) == {}
    with pytest.raises(CliError, match="NOT_THERE is not set"):
        secrets_from_environment(["NOT_THERE"])
