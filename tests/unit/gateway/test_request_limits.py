"""Requests take bounded time and memory, and do not block other users."""

from __future__ import annotations

import hashlib
import io
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from werkzeug.exceptions import BadRequest
from werkzeug.test import EnvironBuilder

from accord.config import SandboxSettings
from accord.core.model.errors import Invalid
from accord.core.model.user import Role
from accord.gateway.api.intake.batch import open_table
from accord.gateway.api.intake.contents import check_zip
from accord.gateway.http.parsing import (
    MAX_DOCUMENT_BYTES,
    Request,
    RequestMiddleware,
    has_long_body,
    is_body_streamed,
    parse_json,
)
from tests.support.builders import make_result
from tests.support.clock import FakeClock
from tests.support.site import BASE_URL, Site, open_site

TASK = {"execute": {"command": "true"}}
SIGN_IN_PATHS = {"/sign-in", "/sign-out"}


class CountingBody(io.BytesIO):
    """A request body that counts the bytes read from it."""

    def __init__(self, data: bytes) -> None:
        super().__init__(data)
        self.bytes_read = 0

    def read(self, size: int | None = -1) -> bytes:
        chunk = super().read(size)
        self.bytes_read += len(chunk)
        return chunk


@pytest.fixture(scope="module")
def wide(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """A gateway that requires tokens and has the usual body size limit."""
    with open_site(tmp_path_factory.mktemp("wide"), tokens=True, max_body_bytes=64 << 20) as site:
        yield site


def send_request(
    site: Site, method: str, path: str, token: str, body: CountingBody
) -> tuple[int, bytes, int]:
    """Return the status, the response body, and how many request bytes had been read by then."""
    headers = [("Authorization", f"Bearer {token}")]
    builder = EnvironBuilder(path, BASE_URL, method=method, headers=headers, input_stream=body)
    builder.content_type = "application/json"
    builder.content_length = len(body.getvalue())
    status: list[str] = []
    response = site.app(builder.get_environ(), lambda line, *_: status.append(line))  # type: ignore[arg-type]  # nobody writes by it
    content, bytes_read = b"".join(response), body.bytes_read
    response.close()  # type: ignore[attr-defined]  # as servers do where there is one
    return int(status[0].split()[0]), content, bytes_read


def _mutating_routes(site: Site) -> list[tuple[str, str]]:
    routes = [
        (method, site.app.url_map.bind("x").build(rule.endpoint, dict.fromkeys(rule.arguments, 1)))
        for rule in site.app.url_map.iter_rules()
        for method in (rule.methods or set()) - {"GET", "HEAD", "OPTIONS"}
    ]
    return [(method, path) for method, path in routes if path not in SIGN_IN_PATHS]


def test_body_sent_by_a_reader_is_rejected_before_it_is_read(wide: Site) -> None:
    reader = wide.token("ann", Role.READER)
    calls = _mutating_routes(wide)
    assert ("POST", "/api/v1/tasks") in calls
    assert len(calls) > 20
    for method, path in calls:
        body = CountingBody(b"x" * (1 << 20))
        status, _, bytes_read = send_request(wide, method, path, reader, body)
        assert (status, bytes_read) == (403, 0), path
        assert body.bytes_read == 1 << 20, (
            "a client that is still sending could not read the response"
        )


def test_oversized_document_is_413_and_points_to_blobs(wide: Site) -> None:
    ann = wide.token("ann", Role.SUBMITTER)
    skeleton = json.dumps({"language": "python", "source": ""}).encode()
    for size, expected in ((MAX_DOCUMENT_BYTES, 201), (MAX_DOCUMENT_BYTES + 1, 413)):
        body = CountingBody(skeleton.replace(b'""', b'"%s"' % (b"#" * (size - len(skeleton)))))
        status, content, bytes_read = send_request(wide, "POST", "/api/v1/tasks", ann, body)
        assert status == expected, content[:200]
        if expected == 413:
            assert bytes_read == 0
            assert b"/api/v1/blobs/" in content


def test_document_uploaded_as_a_file_has_the_same_size_limit(wide: Site) -> None:
    ann = wide.token("ann", Role.SUBMITTER)
    for size, expected in ((MAX_DOCUMENT_BYTES, 201), (MAX_DOCUMENT_BYTES + 1, 413)):
        document = b'{"execute": {"command": "true"}}'.ljust(size)
        head = b'--x\r\nContent-Disposition: form-data; name="task"; filename="t.json"\r\n\r\n'
        kind = "multipart/form-data; boundary=x"
        body = head + document + b"\r\n--x--\r\n"
        response = wide.post("/api/v1/tasks", data=body, content_type=kind, token=ann)
        assert response.status_code == expected, response.text


@pytest.mark.parametrize(
    ("path", "kind", "size", "wanted"),
    [
        ("/api/v1/tasks", "application/json", 1 << 20, True),
        ("/api/v1/tasks", "application/json", 100, False),
        ("/api/v1/tasks", "multipart/form-data; boundary=x", 1 << 20, True),
        ("/api/v1/batches", "application/x-ndjson", 1 << 20, False),
        ("/api/v1/blobs/1", "multipart/form-data; boundary=x", 1 << 20, False),
    ],
)
def test_bodies_buffered_in_memory_count_as_large(
    path: str, kind: str, size: int, wanted: bool
) -> None:
    environ = EnvironBuilder(path, method="PUT" if "/blobs/" in path else "POST").get_environ()
    environ |= {"CONTENT_TYPE": kind, "CONTENT_LENGTH": str(size)}
    RequestMiddleware(lambda *_: [], None, 64 << 20, FakeClock())(environ, print)
    request = Request(environ)
    assert (has_long_body(request) and not is_body_streamed(request)) is wanted


def test_csv_line_with_too_many_values_is_rejected_early() -> None:
    with (
        pytest.raises(Invalid, match="line 2: it has over 1,048,576 characters"),
        open_table(io.BytesIO(b"n\n" + b"," * (3 << 20))),
    ):
        pass
    words = b'"' + b"a " * 30_000 + b'"'
    with open_table(io.BytesIO(b"n\n" + words)) as table:
        assert table.row_count == 1


@pytest.mark.parametrize("chunk", ["[],", "{},", '"a",', "1,", '{"a":0},'])
def test_a_document_of_too_many_values_is_refused(chunk: str) -> None:
    with pytest.raises(BadRequest, match="250,000 values"):
        parse_json(b"[" + chunk.encode() * 260_000 + b"0]")


def test_json_syntax_inside_a_string_does_not_count_as_values() -> None:
    text = '[1, "\\",{' * 100_000 + "\\"
    assert parse_json(json.dumps([text]).encode()) == [text]


@pytest.mark.parametrize(
    ("task", "field"),
    [
        ({"source": {"files": dict.fromkeys(map(str, range(9999)), 0)}}, "source.files"),
        ({"cases": [{"stdin": 0}] * 10_001}, "cases"),
        ({"args": ["\0"] * 99_999}, "execute"),
    ],
)
def test_too_many_items_are_rejected_before_each_is_validated(
    wide: Site, task: dict[str, Any], field: str
) -> None:
    response = wide.post("/api/v1/tasks", json=TASK | task, token=wide.token("ann", Role.SUBMITTER))
    assert (response.status_code, (response.json or {})["field"]) == (422, field)


def test_archive_with_too_many_entries_is_rejected_by_its_end_record() -> None:
    end = b"PK\x05\x06" + bytes(4) + b"\xfe\xff" * 2 + (4 << 20).to_bytes(4, "little") + bytes(6)
    archive = CountingBody(bytes(4 << 20) + end)
    with pytest.raises(Invalid, match="65534 entries; 100 are allowed"):
        check_zip(archive, SandboxSettings(max_archive_entries=100), "source")
    assert archive.bytes_read < 1 << 17


def test_waiting_for_large_programs_does_not_block_further_uploads(auth_site: Site) -> None:
    ann, code = auth_site.token("ann", Role.SUBMITTER), b"#" * 100_000

    def run(wait: int) -> int:
        client, headers = auth_site.app.test_client(), {"Authorization": f"Bearer {ann}"}
        path = f"/execute?wait={wait}"
        return client.post(
            path, BASE_URL, data=code, content_type="text/plain", headers=headers
        ).status_code

    assert run(0) == 202  # msgspec must not meet a type for the first time on two threads at once
    auth_site.executor.finish(auth_site.executor.take(), make_result())
    with ThreadPoolExecutor() as pool:
        waiting = [pool.submit(run, 300) for _ in range(5)]
        jobs = [auth_site.executor.take() for _ in waiting]
        assert run(0) == 202
        for job in [*jobs, auth_site.executor.take()]:
            auth_site.executor.finish(job, make_result())
        assert [future.result() for future in waiting] == [200] * 5


def test_large_csv_is_uploaded_as_a_blob_first(wide: Site) -> None:
    ann, bob = (wide.token(user, Role.SUBMITTER) for user in ("ann", "bob"))
    table = b"n\n" + b"".join(b"%d\n" % number for number in range(200_000))
    digest = hashlib.sha256(table).hexdigest()
    assert wide.call("PUT", f"/api/v1/blobs/{digest}", data=table, token=ann).status_code == 201
    document = {"template": {"execute": {"command": "echo {n}"}}, "csv": {"sha256": digest}}
    response = wide.post("/api/v1/batches", json=document, token=ann)
    assert (response.status_code, (response.json or {})["total"]) == (201, 200_000)
    assert wide.post("/api/v1/batches", json=document, token=bob).status_code == 404
