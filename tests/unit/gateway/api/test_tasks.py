"""The task API: submission, read-back, results and errors."""

from __future__ import annotations

import base64
import hashlib
import io
import threading
import zipfile
from typing import Any

import pytest

from accord.core.model.replica import Phase
from accord.core.model.result import StepResult, Verdict, inline_content
from accord.core.model.task import MAX_INLINE_STREAM_BYTES
from accord.core.model.user import Role
from tests.support.builders import make_result, make_step_result
from tests.support.site import Site
from tests.unit.gateway.api.test_archives import make_zip
from tests.unit.gateway.api.test_execute import call_with_executor

PROGRAM = {"language": "python", "source": "print(6*7)"}


def test_short_form_is_accepted_and_reads_back(site: Site) -> None:
    limits = {"wall": 10, "cpu": 5, "memory": 268435456}
    submitted = site.submit(language="cpp", source="int main(){}", stdin="1 2", limits=limits)
    assert submitted["status"] == "pending"
    assert submitted["spec"]["compile"]["command"][0] == "g++"
    assert submitted["spec"]["execute"]["limits"]["memory"] == 268435456
    assert submitted["spec"]["execute"]["stdin"]["size"] == 3
    assert list(submitted["spec"]["source"]["files"]) == ["main.cpp"]
    assert site.get(submitted["links"]["self"]).json == submitted


def test_long_form_is_accepted(site: Site) -> None:
    submitted = site.submit(
        source={"files": {"main.cpp": "…", "lib/a.h": {"base64": "/w=="}}},
        compile={"command": "g++ -O2 -o main main.cpp"},
        execute={"command": ["./main"], "args": ["a b"], "stdin": "x", "env": {"K": "v"}},
        name="n",
        labels={"course": "algo"},
        priority=-7,
        outputs=["out/*.txt"],
    )

    assert submitted["spec"]["compile"]["command"] == "g++ -O2 -o main main.cpp"
    assert submitted["spec"]["execute"]["args"] == ["a b"]
    assert submitted["spec"]["execute"]["env"] == {"K": "v"}
    assert (submitted["name"], submitted["labels"], submitted["priority"]) == (
        "n",
        {"course": "algo"},
        -7,
    )

    job = site.executor.take()
    assert job.task.spec.source is not None
    assert job.task.spec.source.files["lib/a.h"].inline == b"\xff"


def test_a_script_may_begin_with_blanks(site: Site) -> None:
    submitted = site.submit(execute={"command": "\n  echo hello"})
    assert submitted["spec"]["execute"]["command"] == "\n  echo hello"


def test_a_source_may_be_absent(site: Site) -> None:
    submitted = site.submit(execute={"command": ["/bin/echo", "hello"]})
    assert submitted["spec"]["execute"]["command"] == ["/bin/echo", "hello"]
    assert submitted["spec"]["source"] is None


def test_a_language_fills_only_what_is_absent(site: Site) -> None:
    submitted = site.submit(language="cpp", source="x", execute={"command": "./main | sort"})
    assert submitted["spec"]["compile"]["command"][0] == "g++"
    assert submitted["spec"]["execute"]["command"] == "./main | sort"


def test_a_zip_comes_by_multipart(site: Site) -> None:
    packed = make_zip({"Makefile": b"all:", "main.c": b"int main;"})
    fields = {
        "source": (io.BytesIO(packed), "project.zip"),
        "data": (io.BytesIO(make_zip({"in.txt": b"1"})), "d.zip"),
        "stdin": (io.BytesIO(b"\xff\x00"), "stdin"),
        "task": '{"compile": {"command": "make"}, "execute": {"command": "./main"}}',
    }
    response = site.post("/api/v1/tasks", data=fields)
    assert response.status_code == 201, response.text
    task = response.json or {}
    assert task["spec"]["source"]["zip"]["size"] == len(packed)
    assert site.get(f"{task['links']['files']}/source").data == packed
    assert site.get(f"{task['links']['files']}/stdin").data == b"\xff\x00"


def test_small_task_can_be_sent_as_form_fields(site: Site) -> None:
    fields = {
        "language": "python",
        "source": "print(1)",
        "args": ["a", "b"],
        "env": "A=1=2",
        "label": "k:v:w",
        "limits.wall": "2.5",
        "priority": "3",
    }
    response = site.post("/api/v1/tasks", data=fields, content_type="multipart/form-data")
    assert response.status_code == 201, response.text
    task = response.json or {}
    execute = task["spec"]["execute"]
    assert (execute["args"], execute["env"], execute["limits"]["wall"]) == (
        ["a", "b"],
        {"A": "1=2"},
        2.5,
    )
    assert (task["labels"], task["priority"]) == ({"k": "v:w"}, 3)


def test_a_task_reads_back_with_its_result(site: Site) -> None:
    submitted = site.submit(
        language="cpp", source="int main() { return *(int*)0; }", outputs=["out/*"]
    )
    job = site.executor.take()
    site.pass_time(2)

    result = make_result(
        verdict=Verdict.RUNTIME_ERROR,
        execute=StepResult(
            signal=11,
            wall_time=1.5,
            cpu_time=1.25,
            peak_memory=4096,
            stdout=inline_content(b"ab\xff"),
            stderr=inline_content("é".encode()),
            stderr_truncated=True,
        ),
        compile=make_step_result(b"c-out", b"c-err", cached=True),
        output_files={"out/é.txt": inline_content(b"kept")},
    )
    site.executor.finish(job, result)

    task = site.get(f"/api/v1/tasks/{submitted['id'].lower()}?wait=20").json or {}
    assert (task["status"], task["verdict"], task["done"]) == ("run_failed", "runtime_error", True)
    assert (task["exit_code"], task["signal"]) == (None, 11)
    assert (task["stdout"], task["stderr"]) == ("ab\N{REPLACEMENT CHARACTER}", "é")
    assert (task["compile_stdout"], task["compile_stderr"]) == ("c-out", "c-err")
    assert task["compile_cached"]
    assert (task["stdout_truncated"], task["stderr_truncated"], task["truncated"]) == (
        False,
        True,
        True,
    )
    assert (task["wall_time"], task["cpu_time"], task["peak_memory"]) == (1.5, 1.25, 4096)

    (replica,) = task["replicas"]
    assert (replica["executor"], replica["outcome"]) == ("box1", "success")
    assert task["done_time"].endswith("Z")
    (kept,) = task["outputs"]
    assert site.get(kept["href"]).data == b"kept"


def test_long_output_is_cut_at_a_character_and_whole_under_files(site: Site) -> None:
    submitted = site.submit()
    job = site.executor.take()
    text = ("é" * 50_000).encode()
    site.judicator.write_blob("upload-1", 0, text)
    digest, size = site.judicator.commit_blob("upload-1")
    stdout = inline_content(text).__class__(digest=digest, size=size)
    site.executor.finish(
        job, make_result(execute=make_step_result().__class__(exit_code=0, stdout=stdout))
    )
    task = site.get(f"{submitted['links']['self']}?wait=20").json or {}
    assert task["stdout"] == "é" * 32768
    assert task["stdout_truncated"]
    assert site.get(f"{submitted['links']['files']}/stdout").data == text


def test_large_inputs_are_stored_as_blobs(site: Site) -> None:
    large = "x" * (MAX_INLINE_STREAM_BYTES + 1)
    submitted = site.submit(language="python", source=large, stdin=large[:-1])
    spec = site.executor.take().task.spec
    assert spec.source is not None
    assert spec.source.files["main.py"].inline is None
    assert spec.execute.stdin is not None
    assert spec.execute.stdin.inline is not None
    assert site.get(f"{submitted['links']['files']}/source/main.py").data == large.encode()


def test_many_small_files_do_not_overfill_the_document(site: Site) -> None:
    files = {f"f{n}": "y" * 1000 for n in range(200)}
    site.submit(source={"files": files}, execute={"command": "true"})
    source = site.executor.take().task.spec.source
    assert source is not None
    assert sum(len(c.inline or b"") for c in source.files.values()) <= 64 * 1024
    assert len(source.files) == 200


def test_wait_returns_when_the_task_ends(site: Site) -> None:
    submitted = site.submit()
    job = site.executor.take()
    responses: list[Any] = []
    waiting = threading.Thread(
        target=lambda: responses.append(
            site.app.test_client()
            .get(f"{submitted['links']['self']}?wait=60", base_url="http://127.0.0.1:7000")
            .json
        )
    )
    waiting.start()
    site.executor.finish(job, make_result())
    waiting.join(30)
    assert responses[0]["status"] == "success"


def test_submit_with_wait_returns_the_short_result(site: Site) -> None:
    response, job = call_with_executor(
        site,
        lambda: site.post("/api/v1/tasks?wait=30&short=true", json=PROGRAM),
        make_result(b"42\n"),
    )
    assert response.status_code == 201
    task = response.json or {}
    assert (task["id"], task["status"], task["done"]) == (job.task.id, "success", True)
    assert (task["stdout"], task["exit_code"]) == ("42\n", 0)
    assert not {"spec", "replicas", "links", "stderr", "labels", "signal"} & task.keys()
    again = site.get(f"/api/v1/tasks/{job.task.id}?short=true")
    assert again.json == task


def test_submit_with_expired_wait_returns_the_pending_task(site: Site) -> None:
    response = site.post("/api/v1/tasks?wait=0.01", json=PROGRAM)
    assert response.status_code == 201
    assert (response.json or {})["status"] == "pending"
    site.executor.take()


def test_expired_wait_returns_the_current_state(site: Site) -> None:
    submitted = site.submit()
    response = site.get(f"{submitted['links']['self']}?wait=0.01")
    assert (response.status_code, (response.json or {})["status"]) == (200, "pending")


def test_the_phase_shows(site: Site) -> None:
    submitted = site.submit()
    site.executor.report_phase(site.executor.take(), Phase.COMPILING)
    task = site.get(submitted["links"]["self"]).json or {}
    assert (task["status"], task["replicas"][0]["phase"]) == ("compiling", "compiling")


# -- idempotency -----------------------------------------------------------------------------


def test_repeated_idempotency_key_returns_the_same_task(site: Site) -> None:
    document = {"language": "python", "source": "print(1)"}
    headers = {"Idempotency-Key": "k 1"}
    first = site.post("/api/v1/tasks", json=document, headers=headers)
    again = site.post("/api/v1/tasks", json=document, headers=headers)
    other = site.post("/api/v1/tasks", json=document | {"stdin": "x"}, headers=headers)
    assert (first.status_code, again.status_code) == (201, 201)
    assert (first.json or {})["id"] == (again.json or {})["id"]
    assert (other.status_code, (other.json or {})["code"]) == (409, "key_reused")


@pytest.mark.parametrize("step", ["compile", "execute"])
def test_arguments_that_a_script_would_drop_are_refused(shared_site: Site, step: str) -> None:
    document = {"execute": {"command": "true"}, step: {"command": "./p | sort", "args": ["5"]}}
    response = shared_site.post("/api/v1/tasks", json=document)
    assert (response.status_code, (response.json or {})["field"]) == (422, f"{step}.command")


def test_arguments_of_a_test_case_that_a_script_would_drop_are_refused(shared_site: Site) -> None:
    document = {"execute": {"command": "./p | sort"}, "cases": [{}, {"args": ["5"]}]}
    response = shared_site.post("/api/v1/tasks", json=document)
    assert (response.status_code, (response.json or {})["field"]) == (422, "execute.command")


def test_an_exit_code_that_would_not_be_checked_is_refused(shared_site: Site) -> None:
    cases = [{"test": "assert f()", "exit_code": 1}]
    document = {"language": "python", "source": "1", "cases": cases}
    assert "Leave exit_code out" in shared_site.post("/api/v1/tasks", json=document).text


def test_arguments_that_a_checker_would_drop_are_refused(shared_site: Site) -> None:
    checker = {"type": "program", "execute": {"command": "cd results && ./check"}}
    document = {"execute": {"command": "true"}, "expected": checker}
    document["cases"] = [{"checker_args": ["5"]}]
    response = shared_site.post("/api/v1/tasks", json=document)
    assert (response.json or {})["field"] == "expected.execute.command"


@pytest.mark.parametrize("command", [["./p"], "./p", './p "$@" | sort'])
def test_a_command_that_can_read_its_arguments_is_accepted(
    shared_site: Site, command: str | list[str]
) -> None:
    response = shared_site.post(
        "/api/v1/tasks", json={"execute": {"command": command}, "args": ["5"]}
    )
    assert response.status_code == 201


@pytest.mark.parametrize("key", ["", "x" * 201, "é"])
def test_a_bad_key_is_refused(shared_site: Site, key: str) -> None:
    response = shared_site.post(
        "/api/v1/tasks", json={"execute": {"command": "true"}}, headers={"Idempotency-Key": key}
    )
    assert (response.status_code, (response.json or {})["field"]) == (422, "Idempotency-Key")


# -- cancel, retry, purge, explain -----------------------------------------------------------


def test_cancel_is_202_until_the_executor_confirms_then_200(site: Site) -> None:
    submitted = site.submit()
    job = site.executor.take()
    response = site.call("DELETE", submitted["links"]["self"])
    assert (response.status_code, (response.json or {})["status"]) == (202, "cancelling")
    assert site.executor.cancelled() == [(job.task.id, job.number)]
    assert site.call("DELETE", submitted["links"]["self"]).status_code == 202
    site.executor.finish(job, None, killed=True)
    response = site.call("DELETE", submitted["links"]["self"])
    assert (response.status_code, (response.json or {})["status"]) == (200, "cancelled")


def test_cancel_of_a_task_that_ended_is_409(site: Site) -> None:
    submitted = site.submit()
    site.executor.finish(site.executor.take(), make_result())
    response = site.call("DELETE", submitted["links"]["self"])
    assert (response.status_code, (response.json or {})["code"]) == (409, "already_done")


def test_retry_makes_a_new_task(site: Site) -> None:
    submitted = site.submit()
    assert site.post(f"{submitted['links']['self']}/retry").status_code == 409
    site.executor.finish(site.executor.take(), make_result())
    response = site.post(f"{submitted['links']['self']}/retry")
    retried = response.json or {}
    assert response.status_code == 201
    assert (retried["retry_of"], retried["status"]) == (submitted["id"], "pending")
    assert response.headers["Location"].endswith(retried["id"])


def test_purge_removes_a_done_task(site: Site) -> None:
    submitted = site.submit()
    assert site.post(f"{submitted['links']['self']}/purge").status_code == 409
    site.executor.finish(site.executor.take(), make_result())
    assert site.post(f"{submitted['links']['self']}/purge").status_code == 204
    assert site.get(submitted["links"]["self"]).status_code == 404


def test_explain_says_why(site: Site) -> None:
    submitted = site.submit(language="go", source="package main")
    explained = site.get(submitted["links"]["explain"]).json or {}
    assert explained["status"] == "pending"
    assert "executor" in explained["explanation"]


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", ""),
        ("DELETE", ""),
        ("POST", "/retry"),
        ("POST", "/purge"),
        ("GET", "/explain"),
        ("GET", "/events"),
        ("GET", "/files"),
        ("GET", "/files/stdout"),
    ],
)
@pytest.mark.parametrize("id_", ["01ARZ3NDEKTSV4RRFFQ69G5FAV", "nonsense", "..%2f", "é", "%00"])
def test_an_unknown_task_is_404(shared_site: Site, method: str, path: str, id_: str) -> None:
    response = shared_site.call(method, f"/api/v1/tasks/{id_}{path}")
    assert response.status_code == 404
    assert response.content_type == "application/problem+json"


def test_id_may_be_a_prefix_or_last(site: Site) -> None:
    first, second = (site.submit(**VALID_TASK)["id"] for _ in range(2))
    while first[:8] != second[:8]:  # the first letters tell the second
        first, second = second, site.submit(**VALID_TASK)["id"]
    shorter = next(second[:n] for n in range(8, 27) if not first.startswith(second[:n]))
    for reference in ("last", "LAST", shorter, shorter.lower()):
        assert (site.get(f"/api/v1/tasks/{reference}").json or {})["id"] == second
    assert (site.get(f"/api/v1/tasks/{first[:-1]}").json or {})["id"] == first
    ambiguous = site.get(f"/api/v1/tasks/{first[:8]}")
    assert ambiguous.status_code == 422
    assert first in ambiguous.text
    assert second in ambiguous.text
    assert site.get(f"/api/v1/tasks/{first[:7]}").status_code == 404
    assert site.get("/api/v1/batches/last").status_code == 404
    batch = (site.post("/api/v1/batches", json={"tasks": [VALID_TASK]}).json or {})["id"]
    assert (site.get("/api/v1/batches/last").json or {})["id"] == batch
    assert len(_ids(site, "batch=last")) == 1


# -- lists -----------------------------------------------------------------------------------


def _ids(site: Site, query: str) -> list[str]:
    response = site.get(f"/api/v1/tasks?{query}")
    assert response.status_code == 200, response.text
    return [item["id"] for item in (response.json or {})["items"]]


def test_lists_are_filtered_and_ordered(site: Site) -> None:
    ids = [
        site.submit(
            execute={"command": "true"}, name=f"run {n}", labels={"n": str(n % 2), "a": "b:c"}
        )["id"]
        for n in range(5)
    ]

    assert _ids(site, "") == ids[::-1]
    assert _ids(site, "order=oldest") == ids
    assert _ids(site, "label=n:0&label=a:b:c&order=oldest") == ids[::2]
    assert _ids(site, "search=RUN%203") == [ids[3]]
    assert _ids(site, f"search={ids[2].lower()}") == [ids[2]]
    assert _ids(site, "status=success,cancelled&status=failed") == []
    assert _ids(site, "status=pending&user=local&since=2020-01-01T00:00:00+00:00") == ids[::-1]
    assert _ids(site, "until=2020-01-01T00:00:00Z") == []
    assert _ids(site, "since=1e9&until=9e9") == ids[::-1]


def test_pages_of_a_list_have_each_task_once(site: Site) -> None:
    ids = [site.submit(execute={"command": "true"})["id"] for _ in range(5)]

    listed_ids, query = [], "limit=2"
    while query:
        page = site.get(f"/api/v1/tasks?{query}").json or {}
        assert (page["total"], page["total_is_lower_bound"]) == (5, False)
        listed_ids += [item["id"] for item in page["items"]]
        query = f"limit=2&cursor={page['next']}" if page["next"] else ""
    assert listed_ids == ids[::-1]


@pytest.mark.parametrize(
    "query",
    [
        "limit=0",
        "limit=1001",
        "limit=x",
        "limit=-1",
        "status=done",
        "label=x",
        "order=up",
        "since=yesterday",
        "since=nan",
        "until=inf",
        "cursor=x",
        "cursor=%00",
        "page=2",
    ],
)
def test_a_bad_filter_is_422_and_named(shared_site: Site, query: str) -> None:
    response = shared_site.get(f"/api/v1/tasks?{query}")
    assert response.status_code == 422
    assert (response.json or {})["field"] == query.partition("=")[0]


# -- refusals --------------------------------------------------------------------------------

VALID_TASK: dict[str, Any] = {"execute": {"command": "true"}}


@pytest.mark.parametrize(
    ("document", "field"),
    [
        ([], ""),
        ({}, "execute.command"),
        (VALID_TASK | {"user": "root"}, "user"),
        (VALID_TASK | {"execut": {}}, "execut"),
        ({"execute": {"command": "true", "x": 1}}, "execute.x"),
        (VALID_TASK | {"limits": {"wall": -1}}, "limits.wall"),
        (VALID_TASK | {"limits": {"wall": 1e300}}, "limits.wall"),
        (VALID_TASK | {"limits": {"memory": 2**70}}, "limits.memory"),
        (VALID_TASK | {"limits": {"memory": "1g"}}, "limits.memory"),
        (VALID_TASK | {"limits": {"memory": True}}, "limits.memory"),
        (VALID_TASK | {"limits": {"colour": 1}}, "limits.colour"),
        (VALID_TASK | {"compile": {"command": "x", "limits": {"cpu": 1e9}}}, "compile.limits.cpu"),
        (VALID_TASK | {"priority": 101}, "priority"),
        (VALID_TASK | {"priority": 1.5}, "priority"),
        (VALID_TASK | {"name": "a\x00b"}, "name"),
        (VALID_TASK | {"name": "n" * 300}, "name"),
        (VALID_TASK | {"labels": {"a:b": "c"}}, "labels"),
        (VALID_TASK | {"labels": {"a": 1}}, "labels"),
        (VALID_TASK | {"outputs": ["../x"]}, "outputs"),
        (VALID_TASK | {"outputs": ["/etc/*"]}, "outputs"),
        (VALID_TASK | {"outputs": ["a" * 200] * 41}, "outputs"),
        ({"execute": {"command": ""}}, "execute.command"),
        ({"execute": {"command": []}}, "execute.command"),
        ({"execute": {"command": "a\x00"}}, None),
        ({"execute": {"command": "true", "args": ["a\x00"]}}, "execute.args.0"),
        ({"execute": {"command": "true", "args": ["x" * 40_000]}}, "execute"),
        ({"execute": {"command": "true", "env": {"A=B": "c"}}}, "execute.env"),
        (VALID_TASK | {"args": ["x"], "execute": {"command": "true", "args": ["y"]}}, "args"),
        (VALID_TASK | {"after": {"x": 1}}, "after.0.x"),
        (VALID_TASK | {"after": ["01arz3ndektsv4rrffq69g5fa"]}, "after.0.id"),
        (
            VALID_TASK | {"after": {"id": "01arz3ndektsv4rrffq69g5fav", "directory": "../x"}},
            "after.directory",
        ),
        (VALID_TASK | {"on_finish": 1}, "on_finish"),
        (VALID_TASK | {"on_finish": "https://localhost:1", "assimilate": "none"}, "on_finish"),
        ({"language": "cobol", "source": "x"}, "language"),
        ({"language": "python"}, "source"),
        ({"source": "x", "execute": {"command": "true"}}, "source"),
        ({"language": "python", "source": {"files": {"other.py": "x"}}}, "source.files"),
        (VALID_TASK | {"source": {"files": {"../x": "y"}}}, "source.files"),
        (VALID_TASK | {"source": {"files": {"a\x00": "y"}}}, "source.files"),
        (VALID_TASK | {"source": {"files": {"a": "y", "a/b": "z"}}}, "source.files"),
        (VALID_TASK | {"source": {"files": {f"f{n}": "" for n in range(257)}}}, None),
        (VALID_TASK | {"source": {"files": {"a": {"base64": "%"}}}}, None),
        (
            VALID_TASK | {"source": {"zip": {"base64": base64.b64encode(b"nonsense").decode()}}},
            "source.zip",
        ),
        (VALID_TASK | {"source": {}}, "source"),
        (VALID_TASK | {"data": {"base64": ""}}, "data"),
        (VALID_TASK | {"requires": {"cpus": 0}}, "requires.cpus"),
        (VALID_TASK | {"requires": {"isolation": "strong"}}, "requires.isolation"),
        (VALID_TASK | {"deadline": 0}, "deadline"),
        (VALID_TASK | {"compile": {}}, "compile.command"),
    ],
    ids=lambda value: repr(value)[:60],
)
def test_a_bad_document_is_422_and_says_what_to_change(
    shared_site: Site, document: Any, field: str | None
) -> None:
    response = shared_site.post("/api/v1/tasks", json=document)
    error = response.json or {}
    assert (response.status_code, error["code"]) == (422, "invalid"), response.text
    assert response.content_type == "application/problem+json"
    if field is not None:
        assert error["field"] == field
    assert error["detail"]


@pytest.mark.parametrize(
    ("extra", "field"),
    [({"name": "a\u2028b"}, "name"), ({"requires": {"tags": ["a b!"]}}, "requires.tags")],
)
def test_invalid_task_is_rejected_before_its_blobs_are_uploaded(
    shared_site: Site, extra: dict[str, Any], field: str
) -> None:
    large = f"{field} {'x' * 100_000}"
    response = shared_site.post("/api/v1/tasks", json=VALID_TASK | extra | {"stdin": large})
    assert (response.status_code, (response.json or {})["field"]) == (422, field)
    digest = hashlib.sha256(large.encode()).hexdigest()
    assert shared_site.get(f"/api/v1/blobs/{digest}").status_code == 404


@pytest.mark.parametrize(
    ("extra", "message"),
    [
        ({"limits": {"wal": 1}}, "limits.wal: there is no such field. Did you mean wall?"),
        ({"standard_in": ""}, "standard_in: there is no such field. There are: language"),
        ({"limits": {"wall": "1"}}, "limits.wall must be a number, not a string."),
        ({"env": {"A": 1}}, "env.A must be a string or an object, not an integer."),
        ({"umask": "888"}, "umask must match"),
        ({"umask": 512}, "umask must be between 0 and 511"),
    ],
)
def test_validation_error_names_the_field_path(
    shared_site: Site, extra: dict[str, Any], message: str
) -> None:
    response = shared_site.post("/api/v1/tasks", json=VALID_TASK | extra)
    assert (response.json or {})["detail"].startswith(message), response.text


def test_contents_may_be_blobs_that_were_uploaded(site: Site) -> None:
    data = b"\xff" * 100_000
    digest = hashlib.sha256(data).hexdigest()
    missing = site.post("/api/v1/tasks", json=VALID_TASK | {"stdin": {"sha256": digest}})
    assert (missing.status_code, (missing.json or {})["field"]) == (404, "stdin")
    assert site.call("PUT", f"/api/v1/blobs/{digest}", data=data).status_code == 201
    submitted = site.submit(**VALID_TASK, stdin={"sha256": digest})
    assert submitted["spec"]["execute"]["stdin"] == {"size": 100_000, "sha256": digest}


def test_retry_rules_read_back_and_raise_the_replica_limit(shared_site: Site) -> None:
    rule = {"attempts": 4, "delay": 5, "executor": "same", "memory_factor": 2}
    document = VALID_TASK | {"retry": {"network_fail": 2, "memory_limit": rule, "exit:75": 9}}
    spec = (shared_site.post("/api/v1/tasks", json=document).json or {})["spec"]
    assert spec["retry"]["network_fail"]["attempts"] == 2
    assert spec["retry"]["memory_limit"].items() >= rule.items()
    assert spec["redundancy"]["max_total_replicas"] == 25


@pytest.mark.parametrize(
    ("retry", "field"),
    [
        ({"netwrk": 1}, "retry.netwrk"),
        ({"exit:0": 1}, "retry.exit:0"),
        ({"lost": -1}, "retry.lost.attempts"),
        ({"lost": {"attempts": 1, "delay": 9, "max_delay": 1}}, "retry.lost"),
        ({"lost": {"attempts": 1, "executor": "best"}}, "retry.lost.executor"),
        (3, "retry"),
    ],
)
def test_invalid_retry_rule_is_rejected(shared_site: Site, retry: object, field: str) -> None:
    response = shared_site.post("/api/v1/tasks", json=VALID_TASK | {"retry": retry})
    error = response.json or {}
    assert (response.status_code, error["code"], error["field"]) == (422, "invalid", field)


def test_a_task_may_not_ask_for_the_network_unless_the_administrator_lets_it(
    shared_site: Site,
) -> None:
    response = shared_site.post("/api/v1/tasks", json=VALID_TASK | {"network": True})
    error = response.json or {}
    assert (response.status_code, error["code"], error["field"]) == (422, "invalid", "network")
    assert "policy.network_allowed" in error["detail"]


def test_task_cannot_set_its_own_batch(shared_site: Site) -> None:
    response = shared_site.post(
        "/api/v1/tasks", json=VALID_TASK | {"batch": "01ARZ3NDEKTSV4RRFFQ69G5FAV"}
    )
    error = response.json or {}
    assert (response.status_code, error["code"], error["field"]) == (422, "invalid", "batch")


@pytest.mark.parametrize(
    ("given", "message"),
    [
        (None, {"handler": "none", "options": {}}),
        ("append", {"handler": "append", "options": {}}),
        (
            {"handler": "append", "options": {"file": "mine"}},
            {"handler": "append", "options": {"file": "mine"}},
        ),
    ],
)
def test_task_selects_its_assimilator(shared_site: Site, given: Any, message: Any) -> None:
    assert shared_site.submit(**VALID_TASK, assimilate=given)["spec"]["assimilate"] == message


@pytest.mark.parametrize(
    "given", ["nobody", {"handler": "append", "options": {"x": "y"}}, {"handler": 1}, 7]
)
def test_invalid_assimilator_is_rejected(shared_site: Site, given: Any) -> None:
    response = shared_site.post("/api/v1/tasks", json=VALID_TASK | {"assimilate": given})
    error = response.json or {}
    assert (response.status_code, error["code"]) == (422, "invalid")
    assert error["field"].startswith("assimilate")


def _hostile_zip(name: str) -> bytes:
    target = io.BytesIO()
    with zipfile.ZipFile(target, "w") as archive:
        archive.writestr(name, b"x")
    return target.getvalue()


@pytest.mark.parametrize("part", ["source", "data"])
@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"nonsense",
        _hostile_zip("../x"),
        _hostile_zip("/x"),
        _hostile_zip("a/../../x"),
        make_zip({"bomb": b"\0" * (2 << 20)}),
    ],
    ids=["empty", "nonsense", "up", "absolute", "deep", "bomb"],
)
def test_a_hostile_archive_is_422(shared_site: Site, part: str, data: bytes) -> None:
    fields = {part: (io.BytesIO(data), "x.zip"), "task": '{"execute": {"command": "true"}}'}
    response = shared_site.post("/api/v1/tasks", data=fields)
    assert (response.status_code, (response.json or {})["field"]) == (422, part), response.text


@pytest.mark.parametrize(
    ("body", "kind", "status"),
    [
        (b"{", "application/json", 400),
        (b"", "application/json", 400),
        (b"\xff", "application/json", 400),
        (b'{"name": NaN}', "application/json", 400),
        (b'{"name": "a", "name": "b"}', "application/json", 400),
        (b'{"name": "\\ud800"}', "application/json", 400),
        (b"[" * 200_000, "application/json", 400),
        (b"null", "application/json", 422),
        (b'"{}"', "application/json", 422),
        (b"a=b", "application/x-www-form-urlencoded", 415),
        (b"a", "text/plain", 415),
        (b"a", "multipart/form-data", 400),
        (b"--X\r\n", "multipart/form-data; boundary=X", 400),
        (
            b'--X\r\nContent-Disposition: form-data; name="task"\r\n\r\n{\r\n--X--',
            "multipart/form-data; boundary=X",
            400,
        ),
        (
            b'--X\r\nContent-Disposition: form-data; name="up"; filename="a"\r\n\r\n{\r\n--X--',
            "multipart/form-data; boundary=X",
            422,
        ),
        (
            b"--X\r\nContent-Disposition: form-data\r\n\r\nx\r\n--X--",
            "multipart/form-data; boundary=X",
            422,
        ),
        (b"x" * (5 << 20), "application/json", 413),
        (b"x" * (5 << 20), "multipart/form-data; boundary=X", 413),
    ],
)
def test_a_hostile_body_is_refused(shared_site: Site, body: bytes, kind: str, status: int) -> None:
    response = shared_site.post("/api/v1/tasks", data=body, content_type=kind)
    assert response.status_code == status
    assert response.content_type == "application/problem+json"
    assert (response.json or {})["detail"]


def test_other_methods_are_405_with_what_is_allowed(shared_site: Site) -> None:
    response = shared_site.call("PUT", "/api/v1/tasks")
    assert response.status_code == 405
    assert "POST" in response.headers["Allow"]
    assert (response.json or {})["code"] == "method_not_allowed"


def test_only_the_owner_sends_live_input_even_without_javascript(auth_site: Site) -> None:
    ann, admin = auth_site.token("ann", Role.SUBMITTER), auth_site.token("root", Role.ADMIN)
    submitted = auth_site.submit(ann, language="python", source="print(input())", live_input=True)
    job = auth_site.executor.take()
    auth_site.executor.print(job, 0, b"Who are you? ")
    page_url = f"/tasks/{submitted['id']}"
    assert auth_site.post(f"/api/v1{page_url}/stdin", data=b"x", token=admin).status_code == 403
    for token, has_form in ((ann, True), (admin, False)):
        page = auth_site.get(page_url, token=token).text
        assert (f'action="{page_url}/stdin"' in page, "Who are you?" in page) == (has_form, True)
    assert auth_site.post(f"{page_url}/stdin", data={"line": "Änn"}, token=ann).status_code == 303
    assert auth_site.post(f"{page_url}/stdin", data={"line": "", "close": "1"}, token=ann).location
    assert auth_site.judicator.read_input(job.task.id, 0, 0.0).data == "Änn\n".encode()
    assert auth_site.judicator.read_input(job.task.id, 5, 0.0).ended


@pytest.mark.parametrize(
    ("fields", "wall", "cpu"),
    [
        ({"limits": {"wall": 3600}}, 3600, 3600),
        ({"limits": {"wall": 5}}, 5, 30),
        ({"limits": {"cpu": 1}}, 1, 1),
        ({"limits": {"cpu": 3600}}, 3600, 3600),
        ({"limits": {"cpu": 1, "wall": 9}}, 9, 1),
        ({"limits": {"cpu": 1}, "live_input": True}, 61, 1),
        ({"limits": {"cpu": 1}, "interactor": VALID_TASK}, 6, 1),
    ],
)
def test_a_time_limit_that_is_not_given_follows_the_other(
    shared_site: Site, fields: dict[str, object], wall: float, cpu: float
) -> None:
    task = shared_site.post("/api/v1/tasks", json=VALID_TASK | fields).json or {}
    limits = task["spec"]["execute"]["limits"]
    assert (limits["wall"], limits["cpu"]) == (wall, cpu)


def test_a_limit_above_the_cap_is_refused_with_the_name_of_the_setting(shared_site: Site) -> None:
    response = shared_site.post("/api/v1/tasks", json=VALID_TASK | {"limits": {"cpu": 3601}})
    assert "limits.cpu must" in response.text
    assert "caps.cpu" in response.text


@pytest.mark.parametrize("field", ["expected", "check", "interactor"])
def test_a_task_requires_the_language_of_its_checker(site: Site, field: str) -> None:
    site.executor.register()
    checker = {"language": "ruby", "source": "1"}
    if field != "interactor":
        checker["type"] = "program"
    fields: dict[str, Any] = {field: checker, "cases": [{"stdin": "1"}]}
    task = site.submit(language="python", source="1", **fields)
    assert "language ruby" in site.get(f"/api/v1/tasks/{task['id']}").get_json()["unschedulable"]
