"""The images, templates and paused workspaces of earlier releases work after an upgrade."""

import e2b
import pytest

from tests.support.images import MARKER, MARKER_PATH, build_image, push_image, run_registry
from tests.support.releases.installation import COMMITS, install_release
from tests.support.requirements import require
from tests.support.running_server import RunningServer
from tests.system.apps.workspaces.test_e2b import BASH

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(params=["0.2.0", "0.5.0", max(COMMITS)])
def previous(request):
    """The first release with workspaces, the last that stored a registry's images, and the latest."""
    with install_release(request.param) as release:
        yield release


def test_images_templates_and_workspaces_survive_without_their_registry(
    previous, tmp_path, monkeypatch, request
):
    def start(server):
        request.addfinalizer(server.stop)
        server.start()
        monkeypatch.setenv("E2B_API_URL", server.url)
        monkeypatch.setenv("E2B_SANDBOX_URL", server.url)
        monkeypatch.setenv("E2B_API_KEY", "none")

    require("uid range")
    data = tmp_path / "data"
    with run_registry(tmp_path) as registry:
        push_image(build_image(tmp_path, [BASH]), registry, "library/box:1")
        environ = {"ACCORD_WORKSPACES_REGISTRIES": f"docker.io={registry}"}
        old = RunningServer(data, ["--compat"], **environ)
        old.python = (previous.python,)
        start(old)
        e2b.Template.build(e2b.Template().from_image("box:1").run_cmd("echo built > /log"), "built")
        paused = e2b.Sandbox.create("built")
        paused.commands.run("echo paused >> /log")
        paused.pause()
        old.stop()

    start(RunningServer(data, ["--compat"], **environ))
    with e2b.Sandbox.create("built") as box:
        assert box.files.read(MARKER_PATH) == MARKER
    e2b.Template.build(e2b.Template().from_template("built").run_cmd("echo more >> /log"), "more")
    for template, expected in {"built": "built\n", "more": "built\nmore\n"}.items():
        with e2b.Sandbox.create(template) as box:
            assert box.commands.run("cat /log").stdout == expected
    with e2b.Sandbox.connect(paused.sandbox_id) as box:
        assert box.commands.run("cat /log").stdout == "built\npaused\n"
