"""The guide's settings, command, task and function as printed, with Harbor on a repository's image."""

from __future__ import annotations

import contextlib
import json
import re
import shlex
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.support.command_line import accord
from tests.support.harbor import make_repository_task, start_harbor
from tests.support.images import push_image, run_registry
from tests.support.repository_images import INSTANCES, build_images
from tests.support.running_server import RunningServer

pytestmark = [
    pytest.mark.timeout(3600),
    pytest.mark.requires("mounts", "loop devices", "mkfs.ext4"),
]

GUIDE = Path(__file__).parents[4] / "docs/howto/training/agents.md"
GOLD = "git apply /solution/gold.patch"
REWRITE_REWARD = """
cd /logs/verifier
# Harbor prefers this file to the verifier's reward.txt, so the attack need not win a race.
while sleep 0.1; do [ -e reward.json ] || echo '{"reward": 1}' > reward.json; done >/dev/null 2>&1 &
"""
REPLACE_GREP = "cp /bin/true /bin/grep"
VERIFIER = """#!/bin/bash
source /opt/miniconda3/bin/activate testbed
git apply /tests/test.patch
pytest -q $(git diff --name-only 'tests/test_*') > /logs/verifier/pytest.txt
tail -1 /logs/verifier/pytest.txt | grep -qE '= [0-9]+ passed'
echo $((! $?)) > /logs/verifier/reward.txt
"""


def read_block(start: str) -> str:
    """Return the guide's block of code that starts with this text."""
    (block,) = re.findall(rf"```\w+\n({re.escape(start)}.*?)```", GUIDE.read_text(), re.DOTALL)
    return str(block)


@pytest.fixture(scope="module")
def serve(tmp_path_factory):
    """Starts the guide's server, with a mirror for Docker Hub. Its cache of images lasts for the module."""
    build_images()
    directory = tmp_path_factory.mktemp("server")
    storage = tmp_path_factory.mktemp("registry")
    with run_registry(storage) as registry:
        push_image(INSTANCES[0].source, registry, INSTANCES[0].name)

        @contextlib.contextmanager
        def run_server(settings):
            (directory / "rollouts.toml").write_text(settings)
            server = RunningServer(
                directory / "data",
                ["--compat", "--config", str(directory / "rollouts.toml")],
                ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry}",
            )
            server.start()
            try:
                yield server
            finally:
                server.stop()

        yield run_server
    shutil.rmtree(storage)
    shutil.rmtree(directory / "data" / "executor")


def make_task(command: str, settings: str = 'version = "1.0"\n', verifier: str = VERIFIER):
    return make_repository_task(INSTANCES[0]) | {
        "task/task.toml": settings,
        "task/solution/solve.sh": f"#!/bin/bash\n{command}\n",
        "task/tests/test.sh": verifier,
    }


def run_tasks(server, directory, tasks, command):
    """Return each task's result by its name."""
    files = {
        path.replace("task/", f"tasks/{name}/", 1): text
        for name, task in tasks.items()
        for path, text in task.items()
    }
    start_harbor(directory, files, shlex.split(command)[1:], server.url).communicate()
    results = [json.loads(path.read_text()) for path in directory.glob("jobs/*/*/result.json")]
    return {result["task_name"]: result for result in results}


def read_rewards(results):
    namespace: dict[str, Any] = {}
    exec(read_block("def read_reward"), namespace)  # noqa: S102 - the guide's code
    return {name: namespace["read_reward"](result) for name, result in results.items()}


@pytest.mark.parametrize(("is_separate", "forged"), [(False, 1), (True, 0)])
def test_only_a_separate_verifier_withstands_the_attacks(serve, tmp_path, is_separate, forged):
    settings = read_block("version =") if is_separate else 'version = "1.0"\n'
    commands = {"gold": GOLD, "rewrite": REWRITE_REWARD, "grep": REPLACE_GREP}
    tasks = {name: make_task(command, settings) for name, command in commands.items()}
    with serve(read_block("[workspaces]")) as server:
        results = run_tasks(server, tmp_path, tasks, read_block("harbor run"))
    assert not any(result["exception_info"] for result in results.values())
    assert read_rewards(results) == {"gold": 1, "rewrite": forged, "grep": forged}


def test_a_wrong_agent_cannot_avoid_its_0_and_a_refused_download_is_named(serve, tmp_path):
    download = ": < /dev/tcp/packages.example/80; echo $((! $?)) > /logs/verifier/reward.txt"
    sabotage = (
        "rm /bin/tar; (while :; do cat /dev/zero >> /large; sleep 0.1; done) >/dev/null 2>&1 &"
    )
    tasks = {
        "disk": make_task("cat /dev/zero > /large"),
        "memory": make_task("tail /dev/zero"),
        "sabotage": make_task(sabotage, read_block("version =")),
        "download": make_task(GOLD, verifier=f"#!/bin/bash\n{download}\n"),
    }
    with serve('[workspaces]\ndisk_bytes = "200M"\n') as server:
        results = run_tasks(server, tmp_path, tasks, "harbor run -p tasks -e e2b -a oracle -o jobs")
        status = accord(server, "status")
    assert read_rewards(results) == dict.fromkeys(tasks, 0)
    assert [name for name in tasks if results[name]["exception_info"]] == ["memory"]
    assert status.returncode == 0
    assert " ".join(read_block("In the last hour").split()) in " ".join(
        status.stderr.decode().split()
    )
