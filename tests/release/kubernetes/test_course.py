"""A course with a pool of its own, whose pods are not root but give their sandboxes several users."""

from __future__ import annotations

import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from accord.client import Client
from accord.client.workspaces import WorkspaceClient
from tests.e2e.apps.workspaces.test_workspaces import Workspace
from tests.release.kubernetes.installation import SETTLE_TIMEOUT_SECONDS, Installation
from tests.support.debian import bootstrap_debian
from tests.support.images import build_image

pytestmark = [pytest.mark.timeout(3600), pytest.mark.requires("mmdebstrap")]

AUTOGRADER = {
    "setup.sh": "useradd student\necho 42 | install -m 600 /dev/stdin /expected\n",
    "run_autograder": """#!/bin/bash
answer=$(runuser -u student -- bash < /autograder/submission/answer.sh)
[ "$answer" = "$(cat /expected)" ] && score=1 || score=0
echo '{"score":' $score '}' > /autograder/results/results.json
""",
}
SCORES_BY_SOURCE = {"echo $((6 * 7))": 1, "echo 41": 0, "cat /expected": 0}


def test_an_autograder_hides_its_files_in_the_pool_of_its_course(installation: Installation):
    installation.values["pools"] = {"exam": {"replicas": 0}}
    installation.install()
    installation.sign_in()
    run_accord(installation, "executor pool assign exam --course cs1 --force")
    installation.upgrade(pools={"exam": {"replicas": 1}})
    push_autograder(installation)

    with installation.connect() as admin:
        (student,) = admin.add_students("cs1", ["ada"])
        other_work = admin.run("print(6 * 7)", language="python")
        assert other_work.replicas[0].executor.startswith("executor-default-")
        for source, score in SCORES_BY_SOURCE.items():
            with Client(installation.find_url(), student["token"]) as ada:
                submission = ada.submit_to("cs1/answer", {"answer.sh": source})
            task = admin.wait(submission.id, SETTLE_TIMEOUT_SECONDS)
            assert task.score == score, source
            assert task.replicas[0].executor.startswith("executor-exam-")
        check_workspace_users(WorkspaceClient(admin))


def run_accord(installation: Installation, arguments: str) -> None:
    url = installation.find_url()
    installation.run_script(f"ACCORD_URL={url} {sys.executable} -m accord {arguments}")


def push_autograder(installation: Installation) -> None:
    image = build_debian_image(installation.directory)
    run_accord(installation, f"env create autograder-base --image {image}")
    with zipfile.ZipFile(installation.directory / "autograder.zip", "w") as archive:
        for name, text in AUTOGRADER.items():
            archive.writestr(name, text)
    run_accord(installation, "problem push autograder.zip --name answer --points 1 --course cs1")


def build_debian_image(directory: Path) -> str:
    """Return the reference of an image that has ``runuser``, which busybox lacks."""
    bootstrap_debian("bookworm", directory / "debian.tar", [], "--skip=output/dev")
    layer = []
    with tarfile.open(directory / "debian.tar") as archive:
        for member in archive:
            file = archive.extractfile(member) if member.isfile() else None
            layer.append((member, file.read() if file else b""))
    return build_image(directory, layer)


def check_workspace_users(api: WorkspaceClient) -> None:
    workspace = Workspace(api, api.create("autograder-base").id)
    workspace.run("useradd ada && install -m 600 -o nobody /dev/null /secret")
    assert workspace.run("runuser -u ada -- id -un; stat -c %u /secret") == "ada\n65534\n"
    workspace.run("! runuser -u ada -- cat /secret")
