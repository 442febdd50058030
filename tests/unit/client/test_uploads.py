"""An upload waits for storage only if the server says that waiting helps."""

import io
from functools import partial

import pytest

from accord.client import StorageFull
from accord.client.transport import Response, Transport


@pytest.mark.filterwarnings("ignore:An upload is waiting")
@pytest.mark.parametrize(("document", "seconds"), [({}, 0), ({"retry_after": 3}, 360)])
@pytest.mark.parametrize("is_inline", [False, True])
def test_an_upload_outwaits_the_deletion_of_files_but_not_a_full_quota(
    monkeypatch, document, seconds, is_inline
):
    def refuse(method, *_arguments):
        if method == "HEAD":
            return Response(404, {}, b"")
        raise StorageFull("There is no room.", document=document)

    pauses: list[float] = []
    transport = Transport("http://accord", None, 1)
    monkeypatch.setattr(transport, "_request_once", refuse)
    monkeypatch.setattr(transport, "sleep", pauses.append)
    upload = partial(transport.upload, io.BytesIO(b"x"))
    submit = partial(transport.request, "POST", "/api/v1/tasks", idempotent=True)
    send = submit if is_inline else upload
    with pytest.raises(StorageFull):
        send()
    assert sum(pauses) == seconds
