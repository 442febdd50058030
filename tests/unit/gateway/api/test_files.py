"""A task's files are served byte for byte, whole or in ranges, and never as HTML."""

from __future__ import annotations

import hashlib
import io
import zipfile

import msgspec
import pytest

from accord.core.model.errors import Corrupt
from accord.core.model.result import Content, StepResult, Verdict, inline_content
from accord.gateway.api.responses import read_content
from tests.support.builders import make_result
from tests.support.memory.blobs import MemoryBlobs
from tests.support.site import Site
from tests.support.suites.blobs_suite import sweep

DATA = bytes(range(256)) * 3000  # three quarters of a megabyte, no UTF-8, a blob


@pytest.fixture
def files(site: Site) -> str:
    """Where the files of a done task are."""
    submitted = site.submit(
        source={"files": {"a b/é.py": "print(1)", "x.bin": {"base64": "/wA="}}},
        execute={"command": "python3 'a b/é.py'", "stdin": "<script>alert(1)</script>"},
        outputs=["**"],
    )
    job = site.executor.take()
    site.judicator.write_blob("upload-1", 0, DATA)
    digest, size = site.judicator.commit_blob("upload-1")
    step = StepResult(exit_code=0, stdout=Content(digest=digest, size=size))
    outputs = {
        "out/<i>.html": inline_content(b"<script>alert(1)</script>"),
        'é"\r\n;x': inline_content(b""),
    }
    site.executor.finish(job, make_result(execute=step, output_files=outputs))
    files_url: str = submitted["links"]["files"]
    return files_url


def test_all_files_are_listed_and_each_link_leads_to_its_bytes(site: Site, files: str) -> None:
    items = (site.get(files).json or {})["items"]
    assert [item["name"] for item in items] == [
        "source/a b/é.py",
        "source/x.bin",
        "stdin",
        "stdout",
        "stderr",
        "outputs/out/<i>.html",
        'outputs/é"\r\n;x',
    ]
    for item in items:
        response = site.get(item["href"])
        assert response.status_code == 200, item
        assert len(response.data) == item["size"]


@pytest.mark.parametrize(
    "name", ["stdin", "stdout", "outputs/out/%3Ci%3E.html", 'outputs/é"%0D%0A;x']
)
def test_files_are_served_as_attachments(site: Site, files: str, name: str) -> None:
    headers = site.get(f"{files}/{name}").headers
    assert headers["Content-Type"] == "application/octet-stream"
    assert headers["Content-Disposition"].startswith("attachment; filename*=UTF-8''")
    assert "\n" not in headers["Content-Disposition"]
    assert headers["X-Content-Type-Options"] == "nosniff"
    assert headers["Content-Security-Policy"].startswith("sandbox")


def test_bytes_are_exact(site: Site, files: str) -> None:
    response = site.get(f"{files}/stdout")
    assert response.data == DATA
    assert response.content_length == len(DATA)


@pytest.mark.parametrize(
    ("header", "start", "end"),
    [
        ("bytes=0-0", 0, 1),
        ("bytes=255-600000", 255, 600_001),
        ("bytes=767999-", 767_999, 768_000),
        ("bytes=-5", 767_995, 768_000),
        ("bytes=-9999999", 0, 768_000),
        ("bytes=10-9999999", 10, 768_000),
    ],
)
def test_range_request_returns_only_that_range(
    site: Site, files: str, header: str, start: int, end: int
) -> None:
    response = site.get(f"{files}/stdout", headers={"Range": header})
    assert response.status_code == 206
    assert response.data == DATA[start:end]
    assert response.headers["Content-Range"] == f"bytes {start}-{end - 1}/{len(DATA)}"
    assert response.content_length == end - start


def test_a_range_beyond_the_end_is_416(site: Site, files: str) -> None:
    response = site.get(f"{files}/stdout", headers={"Range": "bytes=768000-"})
    assert response.status_code == 416
    assert response.headers["Content-Range"] == "bytes */768000"


@pytest.mark.parametrize("header", ["bytes=5-1", "bytes=a-b", "lines=1-2", "bytes=0-1,4-5", "x"])
def test_invalid_or_multiple_ranges_return_the_whole_file(
    site: Site, files: str, header: str
) -> None:
    response = site.get(f"{files}/stdout", headers={"Range": header})
    assert (response.status_code, len(response.data)) == (200, len(DATA))


def test_conditional_requests_use_the_etag(site: Site, files: str) -> None:
    tag = site.get(f"{files}/stdout").headers["ETag"]
    assert site.get(f"{files}/stdout", headers={"If-None-Match": tag}).status_code == 304
    current = site.get(f"{files}/stdout", headers={"Range": "bytes=0-1", "If-Range": tag})
    stale = site.get(f"{files}/stdout", headers={"Range": "bytes=0-1", "If-Range": '"other"'})
    assert (current.status_code, stale.status_code) == (206, 200)


def test_a_source_of_files_is_packed_on_the_fly(site: Site, files: str) -> None:
    with site.get(f"{files}/source") as response:
        packed = response.data
    assert response.content_type == "application/zip"
    with zipfile.ZipFile(io.BytesIO(packed)) as archive:
        assert archive.read("a b/é.py") == b"print(1)"
        assert archive.read("x.bin") == b"\xff\x00"
    with site.get(f"{files}/source", headers={"Range": "bytes=4-"}) as response:
        assert response.data == packed[4:]
    assert site.get(f"{files}/source", headers={"Range": "bytes=9999-"}).status_code == 416


@pytest.mark.parametrize(
    "name",
    [
        "nothing",
        "source/",
        "source/none",
        "source/../stdin",
        "outputs/",
        "outputs/../stdin",
        "data",
        "compile_stdout",
        "STDOUT",
        "..%2f..%2fetc%2fpasswd",
        "outputs/%00",
    ],
)
def test_missing_file_is_404(site: Site, files: str, name: str) -> None:
    response = site.get(f"{files}/{name}")
    assert (response.status_code, (response.json or {})["code"]) == (404, "not_found")


def test_output_of_a_running_task_is_not_there_yet(site: Site) -> None:
    submitted = site.submit()
    response = site.get(f"{submitted['links']['files']}/stdout")
    assert (response.status_code, (response.json or {})["code"]) == (409, "not_done")
    assert "events" in (response.json or {})["detail"]


def test_a_replica_may_be_named(site: Site, files: str) -> None:
    assert site.get(f"{files}/stdout?replica=0").data == DATA
    assert site.get(f"{files}/stdout?replica=1").status_code == 404
    assert site.get(f"{files}/stdout?replica=-1").status_code == 422


def test_task_with_expired_files_is_still_readable(site: Site, files: str) -> None:
    sweep(site.judicator.context.blobs, [], 1e12, 0)  # as once nothing names them any more
    task_url = files.removesuffix("/files")
    response = site.get(task_url)
    assert response.status_code == 200, response.text
    task = response.json or {}
    assert (task["status"], task["stdout"], task["stdout_truncated"]) == ("success", None, True)
    assert task["unreadable"] == {"stdout": "missing"}
    assert "This output is missing" in site.get(task_url.replace("/api/v1", "")).text
    assert "event: done" in site.get(f"{task_url}/events").text
    gone = site.get(f"{files}/stdout")
    assert gone.status_code == 404
    assert "deleted" in (gone.json or {})["detail"]
    assert site.get(f"{files}/stdin").status_code == 200


def test_source_zip_that_repeats_a_large_blob_is_413(site: Site) -> None:
    data = bytes(3 << 20)
    digest = hashlib.sha256(data).hexdigest()
    assert site.call("PUT", f"/api/v1/blobs/{digest}", data=data).status_code == 201
    for names, status in (("a",), 200), (("a", "b"), 413):
        files = {name: {"sha256": digest} for name in names}
        submitted = site.submit(source={"files": files}, execute={"command": "true"})
        packed = site.get(f"{submitted['links']['files']}/source")
        assert packed.status_code == status
        packed.close()
        assert site.get(f"{submitted['links']['files']}/source/a").data == data


def test_a_damaged_output_is_named_and_never_shown_as_empty(site: Site) -> None:
    task_id, blobs = (
        site.submit(language="python", source="pass", expected="42")["id"],
        site.judicator.context.blobs._blobs,
    )
    assert isinstance(blobs, MemoryBlobs)
    job = site.executor.take()
    digest, size = blobs.put([DATA])
    step = StepResult(exit_code=0, stdout=Content(digest=digest, size=size))
    site.executor.finish(job, make_result(execute=step, verdict=Verdict.WRONG_ANSWER))
    blobs.damage(digest)
    task = site.get(f"/api/v1/tasks/{task_id}").json or {}
    assert (task["stdout"], task["unreadable"]) == (None, {"stdout": "damaged"})
    assert "This output is damaged" in site.get(f"/tasks/{task_id}").text
    for path in (f"tasks/{task_id}/files/stdout", f"blobs/{digest}"):
        for headers in ({}, {"Range": "bytes=5-"}):
            assert (site.get(f"/api/v1/{path}", headers=headers).json or {})["code"] == "corrupt"


def test_no_range_of_a_damaged_inline_file_is_read(site: Site) -> None:
    damaged = msgspec.structs.replace(inline_content(b"right"), inline=b"rxght")
    with pytest.raises(Corrupt):
        read_content(site.judicator, damaged, 1, 4)
