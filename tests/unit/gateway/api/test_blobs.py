"""Blob uploads: whole, in parts and resumed; users cannot see each other's blobs."""

from __future__ import annotations

import hashlib
import io
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from accord.core.model.result import Content, Result, StepResult, Verdict
from accord.core.model.user import Role
from tests.support.site import Site, open_site

DATA = bytes(range(256)) * 9000
"""Over 2 MiB, so three chunks."""


def blob_url(data: bytes = DATA) -> str:
    return f"/api/v1/blobs/{hashlib.sha256(data).hexdigest()}"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with open_site(tmp_path, tokens=True, max_body_bytes=1 << 20) as test_site:
        yield test_site


def head(site: Site, token: str, data: bytes = DATA) -> tuple[int, str | None, str | None]:
    response = site.call("HEAD", blob_url(data), token=token)
    return (
        response.status_code,
        response.headers.get("Content-Length") if response.status_code == 200 else None,
        response.headers.get("Upload-Offset"),
    )


def put(site: Site, token: str, data: bytes, url: str = "", range_: str = "") -> Any:
    headers = {"Content-Range": range_} if range_ else {}
    return site.call("PUT", url or blob_url(), token=token, data=data, headers=headers)


def test_a_blob_may_be_larger_than_a_request(site: Site) -> None:
    ann = site.token("ann", Role.SUBMITTER)
    assert head(site, ann) == (404, None, "0")
    for _ in range(2):  # repeats are harmless
        response = put(site, ann, DATA)
        assert response.status_code == 201, response.text
        assert response.json == {"sha256": blob_url()[-64:], "size": len(DATA)}
    assert head(site, ann) == (200, str(len(DATA)), None)
    assert site.get(blob_url(), token=ann).data == DATA
    assert put(site, ann, b"", blob_url(b"")).json["size"] == 0


def test_small_blobs_are_uploaded_and_found_together(site: Site) -> None:
    ann, bob = (site.token(name, Role.SUBMITTER) for name in ("ann", "bob"))
    one, two, other = (blob_url(data)[-64:] for data in (b"one", b"two", b"other"))

    stored = site.call("POST", "/api/v1/blobs/upload", token=ann, json={"base64": ["b25l", "dHdv"]})

    assert stored.json == {"items": [{"sha256": one, "size": 3}, {"sha256": two, "size": 3}]}
    for token, missing in ((ann, [other]), (bob, [one, two, other])):
        wanted = {"sha256": [one, two, other]}
        found = site.call("POST", "/api/v1/blobs/find", token=token, json=wanted)
        assert found.json == {"missing": missing}


@pytest.mark.parametrize(
    ("path", "body", "status"),
    [
        ("upload", {"base64": ["!"]}, 422),
        ("upload", {"base64": [""] * 257}, 422),
        ("find", {"sha256": ["0" * 64] * 1001}, 422),
    ],
)
def test_a_request_about_many_blobs_is_limited(site: Site, path, body, status) -> None:
    ann = site.token("ann", Role.SUBMITTER)
    assert site.call("POST", f"/api/v1/blobs/{path}", token=ann, json=body).status_code == status


def test_only_a_put_may_be_larger_than_a_document(tmp_path: Path) -> None:
    with open_site(tmp_path, max_body_bytes=64 << 20) as site:
        response = site.call("POST", "/api/v1/blobs/find", json={"sha256": ["0" * (5 << 20)]})
    assert response.status_code == 413


@pytest.mark.parametrize(("path", "field"), [("upload", "base64"), ("find", "sha256")])
def test_only_submitters_store_or_keep_many_blobs(site: Site, path, field) -> None:
    token = site.token("ann", Role.READER)
    response = site.call("POST", f"/api/v1/blobs/{path}", token=token, json={field: []})
    assert response.status_code == 403


def test_digest_mismatch_is_rejected(site: Site) -> None:
    ann = site.token("ann", Role.SUBMITTER)
    response = put(site, ann, b"wrong")
    assert (response.status_code, response.json["field"]) == (422, "sha256")
    assert head(site, ann) == (404, None, "0")
    assert put(site, ann, DATA).status_code == 201
    assert put(site, ann, b"wrong").status_code == 422


def test_interrupted_upload_can_be_resumed(site: Site) -> None:
    ann, bob = site.token("ann", Role.SUBMITTER), site.token("bob", Role.SUBMITTER)
    half = 1_100_000
    response = site.call(
        "PUT",
        blob_url(),
        token=ann,
        input_stream=io.BytesIO(DATA[:half]),
        environ_overrides={"CONTENT_LENGTH": str(len(DATA))},  # of which the rest never comes
    )
    assert response.status_code == 400, response.text
    assert head(site, ann) == (404, None, str(half))
    assert head(site, bob) == (404, None, "0")
    end = len(DATA)
    response = put(site, ann, DATA[half:], range_=f"bytes {half}-{end - 1}/{end}")
    assert response.status_code == 201
    assert head(site, ann) == (200, str(end), None)


def test_a_blob_may_come_in_parts(site: Site) -> None:
    ann = site.token("ann", Role.SUBMITTER)
    size = len(DATA)
    first = put(site, ann, DATA[:1000], range_=f"bytes 0-999/{size}")
    assert (first.status_code, first.headers["Upload-Offset"]) == (202, "1000")
    gap = put(site, ann, DATA[2000:], range_=f"bytes 2000-{size - 1}/{size}")
    assert (gap.status_code, gap.json["field"]) == (422, "offset")
    short = put(site, ann, DATA[1000:1500], range_=f"bytes 1000-1999/{size}")
    assert (short.status_code, short.json["field"]) == (422, "Content-Range")
    assert put(site, ann, DATA[1000:], range_=f"bytes 1000-{size - 1}/{size}").status_code == 201


@pytest.mark.parametrize("range_", ["bytes */5", "bytes 1-2/*", "1-2", "bytes 4-2/5"])
def test_incomplete_content_range_is_rejected(site: Site, range_: str) -> None:
    response = put(site, site.token("ann", Role.SUBMITTER), b"x", range_=range_)
    assert (response.status_code, response.json["field"]) == (422, "Content-Range")


def test_blobs_of_other_users_look_missing(site: Site) -> None:
    ann, bob, admin = (
        site.token(name, role)
        for name, role in [
            ("ann", Role.SUBMITTER),
            ("bob", Role.SUBMITTER),
            ("root", Role.ADMIN),
        ]
    )
    put(site, ann, DATA)

    foreign, missing = (
        site.get(blob_url(data), token=bob) for data in (DATA, b"nobody ever had these")
    )
    assert (
        (foreign.status_code, foreign.data)
        == (missing.status_code, missing.data)
        == (404, foreign.data)
    )
    assert head(site, admin) == (200, str(len(DATA)), None)

    assert put(site, bob, DATA[:9]).status_code == 422
    assert head(site, bob)[0] == 404
    assert put(site, bob, DATA).status_code == 201
    assert head(site, bob)[0] == 200


def test_readers_upload_nothing(site: Site) -> None:
    assert put(site, site.token("eve", Role.READER), DATA).status_code == 403
    assert site.call("PUT", blob_url(), data=DATA).status_code == 401


def test_malformed_digest_is_rejected(site: Site) -> None:
    ann = site.token("ann", Role.SUBMITTER)
    assert put(site, ann, b"x", "/api/v1/blobs/abc").status_code == 422
    assert site.get("/api/v1/blobs/abc", token=ann).status_code == 422


def test_task_can_reference_uploaded_blobs(site: Site) -> None:
    ann, bob = site.token("ann", Role.SUBMITTER), site.token("bob", Role.SUBMITTER)
    root = site.token("root", Role.ADMIN)

    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        archive.writestr("numbers", "1 2 3")
    contents = {"main.py": b"print(input())", "data": packed.getvalue(), "stdin": DATA}
    for data in contents.values():
        assert put(site, ann, data, blob_url(data)).status_code == 201
    named = {name: {"sha256": blob_url(data)[-64:]} for name, data in contents.items()}

    task = {
        "language": "python",
        "source": {"files": {"main.py": named["main.py"]}},
        "data": named["data"],
        "stdin": named["stdin"],
    }

    files_url = f"/api/v1/tasks/{site.submit(ann, **task)['id']}/files"
    for name, data in zip(("source/main.py", "data", "stdin"), contents.values(), strict=True):
        assert site.get(f"{files_url}/{name}", token=ann).data == data

    refused = site.post("/api/v1/tasks", json=task, token=bob)
    assert (refused.status_code, refused.json["code"]) == (404, "not_found")  # type: ignore[index]
    assert site.submit(root, **task)["status"] == "pending"


def test_task_can_reference_the_output_of_its_users_other_task(site: Site) -> None:
    ann, bob = site.token("ann", Role.SUBMITTER), site.token("bob", Role.SUBMITTER)
    site.submit(ann)
    job = site.executor.take()
    site.judicator.write_blob("of an executor", 0, DATA[: 1 << 20])
    digest, size = site.judicator.commit_blob("of an executor")
    step = StepResult(exit_code=0, wall_time=0.1, stdout=Content(digest=digest, size=size))
    assert head(site, ann, DATA[: 1 << 20])[0] == 404
    site.executor.finish(job, Result(verdict=Verdict.OK, execute=step))
    assert [head(site, token, DATA[: 1 << 20])[0] for token in (ann, bob)] == [200, 404]
    assert site.submit(ann, execute={"command": "cat"}, stdin={"sha256": digest})["id"]


@pytest.mark.parametrize("role", [Role.SUBMITTER, Role.ADMIN])
@pytest.mark.parametrize("method", ["PUT", "HEAD"])
def test_an_upload_is_promised_its_day_unless_it_is_temporary(site, role, method):
    ann = site.token("ann", role)
    digest = hashlib.sha256(b"x").hexdigest()

    def read_holder() -> Any:
        site.judicator.context.blobs.flush()
        return site.store.blob_records([digest])[digest].holders["ann"]

    for verb in ("PUT", "HEAD"):
        site.call(verb, f"{blob_url(b'x')}?temporary=true", token=ann, data=b"x")
    assert not read_holder().promised_at
    site.call(method, blob_url(b"x"), token=ann, data=b"x")
    assert read_holder().promised_at
    site.call("POST", "/api/v1/blobs/release", token=ann, json={"sha256": [digest]})
    assert not read_holder().has_grace
