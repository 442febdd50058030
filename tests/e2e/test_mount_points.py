"""The server works whatever the machine's other mount points are called."""

from __future__ import annotations

import os

import pytest

from tests.support.running_server import RunningServer


@pytest.mark.requires("root", "mounts")
@pytest.mark.parametrize(
    "backend", ["auto", pytest.param("landlock", marks=pytest.mark.requires("landlock"))]
)
def test_a_mount_point_may_have_any_name(backend, tmp_path):
    """Any user can choose such a name, with FUSE."""
    mount_point = tmp_path / os.fsdecode("Latin-1 café\r\fshare".encode("latin-1"))
    mount_point.mkdir()
    server = RunningServer(tmp_path / "data", ACCORD_SANDBOX_BACKEND=backend)
    script = 'mount -t tmpfs share "$0" && exec "$@"'
    server.python = ("unshare", "--mount", "sh", "-c", script, str(mount_point), *server.python)

    server.start()
    try:
        task = server.wait_done(server.submit(language="python", source="print(42)"))
    finally:
        server.stop()

    assert (task["verdict"], task["stdout"]) == ("ok", "42\n")
