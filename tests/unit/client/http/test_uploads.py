"""Many files are uploaded with few requests."""

from __future__ import annotations

import base64
import io
import zipfile
from collections.abc import Iterator
from pathlib import Path

import flask
import pytest

from accord.apps.problems.authoring.local_client import make_local_client
from accord.client import Client, Invalid
from accord.client.http.uploads import pack_source
from accord.core.model.ids import Digest
from accord.core.model.languages import strip_top_directory
from tests.support.site import Site, open_site


class Server:
    """A gateway in this process, which records the method of each request."""

    def __init__(self, site: Site) -> None:
        self.blobs = site.judicator.context.blobs
        self.methods: list[str] = []
        site.app.before_request(lambda: self.methods.append(flask.request.method))
        with site.app.test_request_context(base_url="http://localhost:7000"):
            self.client: Client = make_local_client()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with open_site(tmp_path) as site:
        yield Server(site)


def test_small_files_share_requests_and_are_not_sent_again(server: Server) -> None:
    files = [b"%d" % number for number in range(300)]

    references = server.client.upload_all(files)

    assert [b"".join(server.blobs.read(Digest(r["sha256"]))) for r in references] == files
    assert len(server.methods) == 3
    assert server.client.upload_all(files) == references
    assert len(server.methods) == 4


def test_files_of_any_size_arrive(server: Server, tmp_path: Path) -> None:
    sizes = [2 << 20, 500_000, 500_001, 500_002, 0]
    for size in sizes:
        (tmp_path / str(size)).write_bytes(bytes(size))

    references = server.client.upload_all(tmp_path / str(size) for size in sizes)

    assert [server.blobs.size(Digest(r["sha256"])) for r in references] == sizes


def test_a_task_with_too_many_bytes_for_a_request_takes_few(server: Server) -> None:
    cases = [{"stdin": str(number).ljust(10_000)} for number in range(300)]
    server.client.submit("", language="python", cases=cases)
    assert len(server.methods) < 10


def test_small_files_may_exceed_a_request_together(server: Server) -> None:
    files = {f"data/{number}": "x" * 30_000 for number in range(256)}
    assert server.client.submit(files, execute="ls").id


def test_files_that_cannot_be_packed_are_refused_with_advice(server: Server) -> None:
    upload = server.client.upload(io.BytesIO(b"x"))
    with pytest.raises(Invalid, match=r"at most 256\. Send more files as a zip"):
        server.client.submit({str(number): upload for number in range(257)}, execute="ls")


def test_packed_files_keep_their_only_directory() -> None:
    files = {f"src/{number}.c": "" for number in range(257)}
    packed = pack_source({"source": {"files": files}})["source"]["zip"]["base64"]
    with zipfile.ZipFile(io.BytesIO(base64.b64decode(packed))) as archive:
        assert not strip_top_directory(archive.namelist())
