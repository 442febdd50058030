"""What users send costs a bounded time, and others go on meanwhile."""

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
from accord.core.grading import diff
from accord.core.model.errors import Invalid
from accord.core.model.user import Role
from accord.gateway.api.intake.batch import read_table
from accord.gateway.api.intake.uploads import check_zip
from accord.gateway.http.parsing import LARGEST_DOCUMENT, Request, is_large, parse_json
from accord.gateway.web.widgets.diff import compare
from tests.support.builders import a_result
from tests.support.site import BASE, Site, a_site

RUN = {"execute": {"command": "true"}}
SIGNING_IN = {"/sign-in", "/sign-out"}


class Body(io.BytesIO):
    """A request's body that counts what is read of it."""

    def __init__(self, data: bytes) -> None:
        super().__init__(data)
        self.taken = 0

    def read(self, size: int | None = -1) -> bytes:
        piece = super().read(size)
        self.taken += len(piece)
        return piece


@pytest.fixture(scope="module")
def wide(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """A gateway that wants tokens and takes requests as large as usual."""
    with a_site(tmp_path_factory.mktemp("wide"), tokens=True, largest_body=64 << 20) as found:
        yield found


def sent(site: Site, method: str, path: str, token: str, body: Body) -> tuple[int, bytes, int]:
    """The status, the answer, and how much of the body was read until then."""
    headers = [("Authorization", f"Bearer {token}")]
    builder = EnvironBuilder(path, BASE, method=method, headers=headers, input_stream=body)
    builder.content_type = "application/json"
    builder.content_length = len(body.getvalue())
    status: list[str] = []
    answer = site.app(builder.get_environ(), lambda line, *_: status.append(line))  # type: ignore[arg-type]  # nobody writes by it
    said, taken = b"".join(answer), body.taken
    answer.close()  # type: ignore[attr-defined]  # as servers do where there is one
    return int(status[0].split()[0]), said, taken


def _changing(site: Site) -> list[tuple[str, str]]:
    found = [
        (method, site.app.url_map.bind("x").build(rule.endpoint, dict.fromkeys(rule.arguments, 1)))
        for rule in site.app.url_map.iter_rules()
        for method in (rule.methods or set()) - {"GET", "HEAD", "OPTIONS"}
    ]
    return [(method, path) for method, path in found if path not in SIGNING_IN]


def test_nothing_is_read_of_what_a_reader_sends(wide: Site) -> None:
    reader = wide.token("ann", Role.READER)
    calls = _changing(wide)
    assert ("POST", "/api/v1/tasks") in calls
    assert len(calls) > 20
    for method, path in calls:
        body = Body(b"x" * (1 << 20))
        status, _, taken = sent(wide, method, path, reader, body)
        assert (status, taken) == (403, 0), path
        assert body.taken == 1 << 20, "a client that is still sending could not read the answer"


def test_a_document_has_a_small_bound_that_says_where_large_files_go(wide: Site) -> None:
    ann = wide.token("ann", Role.SUBMITTER)
    fitting = json.dumps({"language": "python", "source": ""}).encode()
    for size, wanted in ((LARGEST_DOCUMENT, 201), (LARGEST_DOCUMENT + 1, 413)):
        body = Body(fitting.replace(b'""', b'"%s"' % (b"#" * (size - len(fitting)))))
        status, said, taken = sent(wide, "POST", "/api/v1/tasks", ann, body)
        assert status == wanted, said[:200]
        if wanted == 413:
            assert taken == 0
            assert b"/api/v1/blobs/" in said


def test_a_document_that_comes_as_a_file_has_the_same_bound(wide: Site) -> None:
    ann = wide.token("ann", Role.SUBMITTER)
    for size, wanted in ((LARGEST_DOCUMENT, 201), (LARGEST_DOCUMENT + 1, 413)):
        document = b'{"execute": {"command": "true"}}'.ljust(size)
        head = b'--x\r\nContent-Disposition: form-data; name="task"; filename="t.json"\r\n\r\n'
        kind = "multipart/form-data; boundary=x"
        body = head + document + b"\r\n--x--\r\n"
        answer = wide.post("/api/v1/tasks", data=body, content_type=kind, token=ann)
        assert answer.status_code == wanted, answer.text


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
def test_what_lies_in_memory_is_read_in_turns(
    path: str, kind: str, size: int, wanted: bool
) -> None:
    environ = EnvironBuilder(path, method="POST").get_environ()
    environ |= {"CONTENT_TYPE": kind, "CONTENT_LENGTH": str(size)}
    assert is_large(Request(environ)) is wanted


def test_a_line_of_too_many_values_is_not_read_whole() -> None:
    with (
        pytest.raises(Invalid, match="Line 2 of the csv has 1048577 values"),
        read_table(io.BytesIO(b"n\n" + b"," * (3 << 20))),
    ):
        pass
    words = b'"' + b"a " * 30_000 + b'"'
    with read_table(io.BytesIO(b"n\n" + words)) as table:
        assert table.size == 1


@pytest.mark.parametrize("piece", ["[],", "{},", '"a",', "1,", '{"a":0},'])
def test_a_document_of_too_many_values_is_refused(piece: str) -> None:
    with pytest.raises(BadRequest, match="250,000 values"):
        parse_json(b"[" + piece.encode() * 260_000 + b"0]")


def test_a_text_may_hold_whatever_looks_like_values() -> None:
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
def test_too_many_parts_are_refused_before_each_of_them_is_looked_at(
    wide: Site, task: dict[str, Any], field: str
) -> None:
    answer = wide.post("/api/v1/tasks", json=RUN | task, token=wide.token("ann", Role.SUBMITTER))
    assert (answer.status_code, (answer.json or {})["field"]) == (422, field)


def test_of_an_archive_with_too_many_names_only_the_end_is_read() -> None:
    end = b"PK\x05\x06" + bytes(4) + b"\xfe\xff" * 2 + (4 << 20).to_bytes(4, "little") + bytes(6)
    archive = Body(bytes(4 << 20) + end)
    with pytest.raises(Invalid, match="65534 entries; 100 are allowed"):
        check_zip(archive, SandboxSettings(archive_entries=100), "source")
    assert archive.taken < 1 << 17


def test_whoever_waits_for_large_programs_can_send_more(guarded: Site) -> None:
    ann, code = guarded.token("ann", Role.SUBMITTER), b"#" * 100_000

    def run(wait: int) -> int:
        client, headers = guarded.app.test_client(), {"Authorization": f"Bearer {ann}"}
        path = f"/execute?wait={wait}"
        return client.post(
            path, BASE, data=code, content_type="text/plain", headers=headers
        ).status_code

    assert run(0) == 202  # msgspec must not meet a type for the first time on two threads at once
    guarded.executor.finish(guarded.executor.take(), a_result())
    with ThreadPoolExecutor() as pool:
        waiting = [pool.submit(run, 300) for _ in range(5)]
        jobs = [guarded.executor.take() for _ in waiting]
        assert run(0) == 202
        for job in [*jobs, guarded.executor.take()]:
            guarded.executor.finish(job, a_result())
        assert [one.result() for one in waiting] == [200] * 5


def test_a_large_table_is_uploaded_first(wide: Site) -> None:
    ann, bob = (wide.token(user, Role.SUBMITTER) for user in ("ann", "bob"))
    table = b"n\n" + b"".join(b"%d\n" % number for number in range(200_000))
    digest = hashlib.sha256(table).hexdigest()
    assert wide.call("PUT", f"/api/v1/blobs/{digest}", data=table, token=ann).status_code == 201
    document = {"template": {"execute": {"command": "echo {n}"}}, "csv": {"sha256": digest}}
    made = wide.post("/api/v1/batches", json=document, token=ann)
    assert (made.status_code, (made.json or {})["total"]) == (201, 200_000)
    assert wide.post("/api/v1/batches", json=document, token=bob).status_code == 404


def test_lines_that_are_not_shown_are_not_compared(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[bytes] = []

    def differ(_type: str, _options: object, one: bytes, _other: bytes) -> str:
        asked.append(one)
        return "it differs"

    monkeypatch.setattr(diff, "difference", differ)
    found = compare("1\n" * 5000, "2\n" * 5000, "numbers")
    assert found is not None
    assert (len(found.rows), found.more) == (25, True)
    assert len(asked) < 50
