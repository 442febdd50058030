"""A hostile registry cannot choose which file of the user's machine is read or written."""

from __future__ import annotations

from pathlib import Path

import pytest

from accord.client.images import _blob_path


@pytest.mark.parametrize("digest", ["sha256:../../key", "..:key", "sha256:/etc/passwd", "a:b:c"])
def test_a_digest_cannot_leave_the_layout(digest: str) -> None:
    assert _blob_path(Path("oci"), {"digest": "sha256:ab"}) == Path("oci/blobs/sha256/ab")
    with pytest.raises(ValueError, match="invalid digest"):
        _blob_path(Path("oci"), {"digest": digest})
