"""Contents of any size by their digest: whole, in parts, by several at once, and nobody else's."""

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
from tests.support.site import Site, a_site

DATA = bytes(range(256)) * 9000
"""Over 2 MiB, which are three pieces."""


def address(data: bytes = DATA) -> str:
    return f"/api/v1/blobs/{hashlib.sha256(data).hexdigest()}"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with a_site(tmp_path, tokens=True, largest_body=1 << 20) as made:
        yield made


def head(site: Site, token: str, data: bytes = DATA) -> tuple[int, str | None, str | None]:
    answer = site.call("HEAD", address(data), token=token)
    return (
        answer.status_code,
        answer.headers.get("Content-Length") if answer.status_code == 200 else None,
        answer.headers.get("Upload-Offset"),
    )


def put(site: Site, token: str, data: bytes, where: str = "", range_: str = "") -> Any:
    headers = {"Content-Range": range_} if range_ else {}
    return site.call("PUT", where or address(), token=token, data=data, headers=headers)


def test_a_blob_may_be_larger_than_a_request(site: Site) -> None:
    ann = site.token("ann", Role.SUBMITTER)
    assert head(site, ann) == (404, None, "0")
    for _ in range(2):  # repeats are harmless
        answer = put(site, ann, DATA)
        assert answer.status_code == 201, answer.text
        assert answer.json == {"sha256": address()[-64:], "size": len(DATA)}
    assert head(site, ann) == (200, str(len(DATA)), None)
    assert site.get(address(), token=ann).data == DATA
    assert put(site, ann, b"", address(b"")).json["size"] == 0


def test_other_bytes_than_the_address_says_are_refused(site: Site) -> None:
    ann = site.token("ann", Role.SUBMITTER)
    answer = put(site, ann, b"wrong")
    assert (answer.status_code, answer.json["field"]) == (422, "sha256")
    assert head(site, ann) == (404, None, "0")
    assert put(site, ann, DATA).status_code == 201
    assert put(site, ann, b"wrong").status_code == 422


def test_an_upload_that_broke_off_is_gone_on_with(site: Site) -> None:
    ann, bob = site.token("ann", Role.SUBMITTER), site.token("bob", Role.SUBMITTER)
    half = 1_100_000
    answer = site.call(
        "PUT",
        address(),
        token=ann,
        input_stream=io.BytesIO(DATA[:half]),
        environ_overrides={"CONTENT_LENGTH": str(len(DATA))},  # of which the rest never comes
    )
    assert answer.status_code == 400, answer.text
    assert head(site, ann) == (404, None, str(half))
    assert head(site, bob) == (404, None, "0")
    end = len(DATA)
    answer = put(site, ann, DATA[half:], range_=f"bytes {half}-{end - 1}/{end}")
    assert answer.status_code == 201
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
def test_a_range_that_says_too_little_is_refused(site: Site, range_: str) -> None:
    answer = put(site, site.token("ann", Role.SUBMITTER), b"x", range_=range_)
    assert (answer.status_code, answer.json["field"]) == (422, "Content-Range")


def test_nobody_learns_of_the_blobs_of_others(site: Site) -> None:
    ann, bob, admin = (
        site.token(name, role)
        for name, role in [
            ("ann", Role.SUBMITTER),
            ("bob", Role.SUBMITTER),
            ("root", Role.ADMIN),
        ]
    )
    put(site, ann, DATA)
    there, missing = (
        site.get(address(data), token=bob) for data in (DATA, b"nobody ever had these")
    )
    assert (
        (there.status_code, there.data) == (missing.status_code, missing.data) == (404, there.data)
    )
    assert head(site, admin) == (200, str(len(DATA)), None)
    assert put(site, bob, DATA[:9]).status_code == 422
    assert head(site, bob)[0] == 404
    assert put(site, bob, DATA).status_code == 201
    assert head(site, bob)[0] == 200


def test_readers_upload_nothing(site: Site) -> None:
    assert put(site, site.token("eve", Role.READER), DATA).status_code == 403
    assert site.call("PUT", address(), data=DATA).status_code == 401


def test_what_is_no_digest_is_refused(site: Site) -> None:
    ann = site.token("ann", Role.SUBMITTER)
    assert put(site, ann, b"x", "/api/v1/blobs/abc").status_code == 422
    assert site.get("/api/v1/blobs/abc", token=ann).status_code == 422


def test_a_task_names_what_was_uploaded(site: Site) -> None:
    ann, bob = site.token("ann", Role.SUBMITTER), site.token("bob", Role.SUBMITTER)
    root = site.token("root", Role.ADMIN)
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        archive.writestr("numbers", "1 2 3")
    contents = {"main.py": b"print(input())", "data": packed.getvalue(), "stdin": DATA}
    for data in contents.values():
        assert put(site, ann, data, address(data)).status_code == 201
    named = {name: {"sha256": address(data)[-64:]} for name, data in contents.items()}
    task = {
        "language": "python",
        "source": {"files": {"main.py": named["main.py"]}},
        "data": named["data"],
        "stdin": named["stdin"],
    }
    home = f"/api/v1/tasks/{site.submit(ann, **task)['id']}/files"
    for name, data in zip(("source/main.py", "data", "stdin"), contents.values(), strict=True):
        assert site.get(f"{home}/{name}", token=ann).data == data
    refused = site.post("/api/v1/tasks", json=task, token=bob)
    assert (refused.status_code, refused.json["code"]) == (404, "not_found")  # type: ignore[index]
    assert site.submit(root, **task)["status"] == "pending"


def test_a_task_names_what_another_task_of_its_user_gave_back(site: Site) -> None:
    ann, bob = site.token("ann", Role.SUBMITTER), site.token("bob", Role.SUBMITTER)
    site.submit(ann)
    job = site.executor.take()
    site.judicator.write_blob("of an executor", 0, DATA[: 1 << 20])
    digest, size = site.judicator.commit_blob("of an executor")
    step = StepResult(exit_code=0, wall_time=0.1, stdout=Content(digest=digest, size=size))
    assert head(site, ann, DATA[: 1 << 20])[0] == 404
    site.executor.finish(job, Result(verdict=Verdict.OK, execute=step))
    assert [head(site, who, DATA[: 1 << 20])[0] for who in (ann, bob)] == [200, 404]
    assert site.submit(ann, execute={"command": "cat"}, stdin={"sha256": digest})["id"]
