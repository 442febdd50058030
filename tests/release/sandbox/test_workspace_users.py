"""Workspaces and autograders on the executor of an ordinary user, with a range of uids and without one."""

from __future__ import annotations

import contextlib
import os

import pytest

from accord.client import AccordClientError, Client
from accord.client.workspaces import WorkspaceClient
from tests.e2e.apps.workspaces.test_workspaces import Workspace
from tests.support.command_line import accord
from tests.support.images import build_image, entry
from tests.support.other_user import public_directory
from tests.support.pod import POD_UID, enter_pod
from tests.support.running_server import RunningServer
from tests.support.unprivileged import UID, find_python, install_server
from tests.support.waiting import poll_until

# Each test links and deletes every installed package, which takes minutes on a busy machine.
pytestmark = pytest.mark.timeout(420)

AUTOGRADER = """#!/bin/sh
nslookup localhost
dd if=/dev/zero of=/dev/null bs=99M
chown 7 submission/answer
echo '{"score":' $(stat -c %u submission/answer) '}' > results/results.json
"""


@pytest.mark.requires("root")
@pytest.mark.parametrize("mode", ["single user", "neither"])
def test_the_single_user_mode_must_be_chosen_and_refuses_other_users(mode, tmp_path):
    check_ordinary_user(mode, tmp_path)


@pytest.mark.requires("root", "newuidmap")
def test_the_executor_of_an_ordinary_user_has_real_users(tmp_path):
    check_ordinary_user("range", tmp_path)


@pytest.mark.requires("root", "newuidmap")
@pytest.mark.parametrize(
    ("mode", "options"), [("range", []), ("single user", ["--no-new-privs"])], ids=str
)
def test_a_pod_that_is_not_root_runs_workspaces_and_autograders(mode, options, tmp_path):
    check_ordinary_user(mode, tmp_path, options)


def check_ordinary_user(mode, tmp_path, pod_options=None):
    """Use a server without root or cgroups. The mode is "range", "single user" or "neither"."""
    uid = UID if pod_options is None else POD_UID
    with public_directory() as directory, contextlib.ExitStack() as stack:
        os.chown(directory, uid, uid)
        (directory / "subids").write_text(f"{UID}:3000000:65536\n" if mode == "range" else "")
        server = RunningServer(
            directory / "data",
            HOME=str(directory),
            ACCORD_WORKSPACES_SINGLE_USER=str(mode == "single user").lower(),
            ACCORD_WORKSPACES_IDLE_SECONDS="1",
            ACCORD_SANDBOX_ALLOWED_HOSTS="localhost,127.0.0.1",
            **install_server(directory),
        )

        script = (
            f'for f in /etc/sub[ug]id; do mount --bind {directory}/subids $f; done; cd /; exec "$@"'
        )
        server.python = [
            *("unshare", "-m", "sh", "-c", script, "-"),
            *("setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups"),
            find_python(),
        ]
        if pod_options is not None:
            server.python = [*enter_pod(directory, *pod_options), find_python()]

        server.start()
        stack.callback(server.stop)
        api = WorkspaceClient(stack.enter_context(Client(server.url)))

        if mode == "neither":
            with pytest.raises(AccordClientError, match=r"/etc/subuid.*--workspaces-single-user"):
                api.create()
            return

        image = build_image(
            tmp_path,
            [
                entry("secret/", uid=5, mode=0o700),
                entry("secret/key", uid=5),
                entry("autograder/run_autograder", AUTOGRADER, mode=0o755),
            ],
        )
        assert accord(server, "env", "create", "box", "--image", image).returncode == 0
        workspace = Workspace(api, api.create("box", memory=32 << 20).id)
        workspace.run("touch /own; chown 7 /own")

        _, end = workspace.wait(api.start(workspace.id, "dd if=/dev/zero of=/dev/null bs=99M"))
        assert end.out_of_memory

        poll_until(lambda: api.get(workspace.id).state == "idle")
        poll_until(lambda: not any((server.data / "executor/workspaces/sandboxes").iterdir()))
        assert api.get(workspace.id).single_user == (mode == "single user")
        if mode == "range":
            assert workspace.run("stat -c %u /secret/key /own") == "5\n7\n"
            assert "denied" in workspace.wait(api.start(workspace.id, "ls /secret", user="7"))[0]
        else:
            with pytest.raises(AccordClientError, match="only the user root"):
                api.start(workspace.id, "true", user="7")

        check_autograder(stack.enter_context(Client(server.url)), mode)
        if mode == "range" and pod_options is not None:
            check_missing_ids(server, api, workspace, tmp_path)


def check_missing_ids(server, api, workspace, tmp_path):
    workspace.run("chown 65534:65534 /own; ! chown 50000 /own; ! chgrp 50000 /own")
    assert workspace.run("stat -c %u:%g /own") == "65534:65534\n"
    for user in ("50000", "7:50000"):
        with pytest.raises(AccordClientError, match="0 to 46995 and 57000 to 65535"):
            api.start(workspace.id, "true", user=user)
    image = build_image(tmp_path, [entry("airflow", uid=50_000)])
    assert accord(server, "env", "create", "gap", "--image", image).returncode == 0
    with pytest.raises(AccordClientError, match=r"airflow.* belongs to 50000:0"):
        api.start(api.create("gap", memory=32 << 20).id, "true")


def check_autograder(client, mode):
    problem = {"environment": "box", "points": 1, "network": True, "limits": {"memory": 32 << 20}}
    if mode == "single user":
        client.put_autograder("strict", problem)
        task = client.submit_to("strict", {"answer": ""})
        assert "--allow-single-user" in client.explain(task.id)
        problem["requires"] = {"allow_single_user": True}
    with pytest.raises(AccordClientError, match="No executor uses cgroups"):
        client.put_autograder("exam", {**problem, "exam": True})
    client.put_autograder("homework", problem)
    task = client.wait(client.submit_to("homework", {"answer": ""}).id)
    assert task.score == (7 if mode == "range" else 0)
    log = client.autograder_report(task.id)["stdout"]
    assert "198.18.0.1" in log
    assert "stopped at the memory limit" in log
