"""An upload waits for storage only if the server says that waiting helps."""

import io

import pytest

from accord.client import StorageFull
from accord.client.transport import Response, Transport


@pytest.mark.filterwarnings("ignore:An upload is waiting")
@pytest.mark.parametrize(("document", "seconds"), [({}, 0), ({"retry_after": 3}, 360)])
def test_an_upload_outwaits_the_deletion_of_files_but_not_a_full_quota(
    monkeypatch, document, seconds
):
    def refuse(method, _path, **_options):
        if method == "HEAD":
            return Response(404, {}, b"")
        raise StorageFull("There is no room.", document=document)

    pauses: list[float] = []
    transport = Transport("http://accord", None, 1)
    monkeypatch.setattr(transport, "request", refuse)
    monkeypatch.setattr(transport, "sleep", pauses.append)
    with pytest.raises(StorageFull):
        transport.upload(io.BytesIO(b"x"))
    assert sum(pauses) == seconds
