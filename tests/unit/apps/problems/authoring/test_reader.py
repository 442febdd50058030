"""What the sandbox returns for an uploaded package cannot name or overwrite the server's files."""

from __future__ import annotations

import io
import json
import stat
import zipfile
from pathlib import Path

import pytest

from accord.apps.problems.authoring.reader import load_result
from accord.config import SandboxSettings, Settings
from accord.core.model.errors import AccordError
from accord.core.model.user import Role
from tests.support.site import Site

LINK = zipfile.ZipInfo("files/link")
LINK.create_system, LINK.external_attr = 3, (stat.S_IFLNK | 0o777) << 16


@pytest.mark.parametrize(
    ("document", "entry", "content"),
    [
        ({"problem": {"statement": {"$path": "/etc/passwd"}}}, "a", ""),
        ({"problem": {"statement": {"$path": "../outside"}}}, "a", ""),
        ({"problem": {}, "programs": [{"name": "a", "path": "/etc"}]}, "a", ""),
        ({"problem": {}}, "../outside", ""),
        ({"problem": {}}, LINK, "/etc/passwd"),
        ({"problem": {}}, "bomb", "0" * 20_000),
    ],
    ids=["absolute path", "relative path", "path as text", "traversal", "link", "bomb"],
)
def test_forged_result_is_refused(tmp_path: Path, document, entry, content) -> None:
    result = io.BytesIO()
    with zipfile.ZipFile(result, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("package.json", json.dumps(document))
        archive.writestr(entry, content)
    with pytest.raises(AccordError):
        load_result(
            result, tmp_path / "in", Settings(sandbox=SandboxSettings(max_archive_bytes=10_000))
        )
    assert not (tmp_path / "outside").exists()


def test_only_teachers_upload_and_only_to_their_courses(auth_site: Site) -> None:
    auth_site.token("sam", Role.SUBMITTER, course="algo")
    for role, name, course, status in (
        (Role.SUBMITTER, "a.zip", "", 403),
        (Role.TEACHER, "a.zip", "algo", 404),
        (Role.TEACHER, "a b.zip", "", 422),
    ):
        form = {"packages": (io.BytesIO(b"x"), name), "course": course}
        response = auth_site.post("/upload-problem", data=form, token=auth_site.token("tom", role))
        assert response.status_code == status
