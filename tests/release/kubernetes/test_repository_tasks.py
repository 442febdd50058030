"""Harbor on an image of 2 GB, which an executor's pod pulls from a private registry."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.client.workspaces import WorkspaceClient
from accord.sandbox.guest.unpack_layer import SPARE_ID
from tests.e2e.apps.workspaces.test_workspaces import Workspace
from tests.release.kubernetes.cluster import MACHINE_ADDRESS
from tests.release.kubernetes.installation import Installation, find_commands
from tests.support.harbor import make_repository_task, run_trial
from tests.support.images import HTPASSWD, LOGIN, push_image, run_registry
from tests.support.repository_images import INSTANCES, build_images

pytestmark = pytest.mark.timeout(3600)

INSTANCE = INSTANCES[0]
SECRET_PATH = "/srv/pull-secret/config.json"


@pytest.fixture
def registry(installation: Installation) -> Iterator[str]:
    """Its credentials are in the Secret ``registry``, and its certificate in the ConfigMap ``ca``."""
    build_images()
    directory = installation.directory
    with run_registry(directory, HTPASSWD, MACHINE_ADDRESS) as address:
        push_image(INSTANCE.source, address, INSTANCE.name, "--dest-creds", LOGIN)
        config = {"auths": {address: {"auth": base64.b64encode(LOGIN.encode()).decode()}}}
        (directory / "config.json").write_text(json.dumps(config))
        installation.kubectl("create", "namespace", "accord")
        installation.run_script(find_commands("create secret"))
        installation.kubectl("create", "configmap", "ca", f"--from-file={directory}/ca.crt")
        yield address


def test_the_gold_patch_gets_1_and_the_empty_patch_0(
    installation: Installation, registry: str, tmp_path: Path
):
    installation.values["executors"] = {
        "registries": {
            "allowed": [f"docker.io={registry}"],
            "pullSecret": "registry",
            "caConfigMap": "ca",
        },
        "egress": [{"to": [{"ipBlock": {"cidr": f"{MACHINE_ADDRESS}/32"}}]}],
        "storage": "50Gi",
        "resources": {"limits": {"memory": "6Gi"}},
    }
    installation.install()
    installation.sign_in()
    task = make_repository_task(INSTANCE)
    url = installation.find_url()
    assert run_trial(tmp_path / "gold", task, "oracle", url, installation.token) == 1
    assert run_trial(tmp_path / "empty", task, "nop", url, installation.token) == 0

    installation.kubectl("exec", "deployment/executor-default", "--", "test", "-r", SECRET_PATH)
    with installation.connect() as client:
        assert client.run(execute=f"test -e {SECRET_PATH} || echo hidden").stdout == "hidden\n"
        api = WorkspaceClient(client)
        workspace = Workspace(api, api.create(INSTANCE.name).id)
        workspace.run(f"test ! -e {SECRET_PATH}")
        assert workspace.run("stat -c %u /testbed/docs") == f"{SPARE_ID}\n"
        api.delete(workspace.id)  # or the executor drains for five minutes
