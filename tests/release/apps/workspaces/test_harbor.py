"""Harbor, unmodified, on a Debian image: users and daemons work, and a lost sandbox gives no reward."""

from __future__ import annotations

import json
import os
import subprocess

import pytest

from tests.support.conda_programs import install_for_tests
from tests.support.images import push_image, run_registry
from tests.support.requirements import require
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until
from tests.system.debian import bootstrap_debian

pytestmark = pytest.mark.timeout(900)

HARBOR_PACKAGES = ("harbor[e2b]==0.26.0", "e2b==2.68.0")
DOCKERFILE = """FROM debian:test
WORKDIR /app
RUN useradd -m -u 1000 agent && echo 42 > /etc/key && chmod 600 /etc/key
RUN echo 'agent ALL=NOPASSWD: /usr/sbin/nginx' > /etc/sudoers.d/agent
"""
SOLUTION = "cat /etc/key > /tmp/stolen; sudo nginx"
VERIFIER = (
    "! grep 42 /tmp/stolen && [ $(stat -c %U /tmp/stolen) = agent ] && : < /dev/tcp/127.0.0.1/80"
)
THINKING_AGENT = f"""
from harbor.agents.nop import NopAgent

class Agent(NopAgent):
    async def run(self, instruction, environment, context):
        await environment.exec({SOLUTION!r})
        open("thinking", "w").close()
        input()
"""


@pytest.fixture(scope="module")
def harbor(tmp_path_factory):
    """The command, in an environment of its own, because it needs a newer Python than Accord does."""
    directory = tmp_path_factory.mktemp("harbor")
    programs = install_for_tests("harbor-python", "python 3.12.*", "uv")
    subprocess.run([programs / "uv", "venv", "-p", programs / "python3", directory], check=True)
    subprocess.run(
        [programs / "uv", "pip", "install", "-p", directory, *HARBOR_PACKAGES], check=True
    )
    return directory / "bin/harbor"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    require("mounts", "mmdebstrap", "umoci")
    directory = tmp_path_factory.mktemp("server")
    bootstrap_debian("bookworm", directory / "root.tar", ["sudo", "nginx-light"])
    for arguments in (
        "init --layout oci",
        "new --image oci:1",
        "raw add-layer --image oci:1 root.tar",
    ):
        subprocess.run(["umoci", *arguments.split()], cwd=directory, check=True)
    with run_registry(tmp_path_factory.mktemp("registry")) as registry:
        push_image(f"oci:{directory}/oci:1", registry, "library/debian:test")
        running = RunningServer(
            directory / "data", ["--compat"], ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry}"
        )
        running.start()
        yield running
        running.stop()


def start_trial(harbor, server, directory, agent):
    files = {
        "thinking_agent.py": THINKING_AGENT,
        "task/task.toml": 'version = "1.0"\n[agent]\nuser = "agent"\n[verifier]\nuser = "root"\n',
        "task/instruction.md": "Start the web server.",
        "task/environment/Dockerfile": DOCKERFILE,
        "task/solution/solve.sh": f"#!/bin/bash\n{SOLUTION}\n",
        "task/tests/test.sh": f"#!/bin/bash\n{VERIFIER}\necho $((! $?)) > /logs/verifier/reward.txt\n",
    }
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    env = {
        **os.environ,
        "E2B_API_URL": server.url,
        "E2B_SANDBOX_URL": server.url,
        "E2B_API_KEY": "none",
        "HARBOR_TELEMETRY": "0",
        "PYTHONPATH": str(directory),
    }
    argv = [harbor, "run", "-p", "task", "-e", "e2b", "-a", agent, "-o", "jobs"]
    return subprocess.Popen(argv, cwd=directory, env=env, stdin=subprocess.PIPE)


def read_result(directory):
    (path,) = directory.glob("jobs/*/*/result.json")
    return json.loads(path.read_text())


def test_a_task_with_users_and_a_daemon_gets_its_reward(harbor, server, tmp_path):
    start_trial(harbor, server, tmp_path, "oracle").communicate()
    result = read_result(tmp_path)
    assert result["exception_info"] is None
    assert result["verifier_result"]["rewards"] == {"reward": 1}


def test_a_sandbox_that_is_lost_between_commands_gives_an_exception(harbor, server, tmp_path):
    with start_trial(harbor, server, tmp_path, "thinking_agent:Agent") as trial:
        poll_until((tmp_path / "thinking").exists, 300)
        server.wait_replaced("executor", server.kill("executor"))
        trial.communicate(b"\n")
    result = read_result(tmp_path)
    assert result["verifier_result"] is None
    assert "The workspace was lost" in result["exception_info"]["exception_traceback"]
