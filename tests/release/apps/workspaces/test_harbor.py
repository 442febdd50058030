"""Harbor, unmodified, on a Debian image: users and daemons work, and a lost sandbox gives no reward."""

from __future__ import annotations

import subprocess

import pytest

from tests.support.debian import bootstrap_debian
from tests.support.harbor import read_result, run_trial, start_trial
from tests.support.images import push_image, run_registry
from tests.support.requirements import require
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(900)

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
FILES = {
    "thinking_agent.py": THINKING_AGENT,
    "task/task.toml": 'version = "1.0"\n[agent]\nuser = "agent"\n[verifier]\nuser = "root"\n',
    "task/instruction.md": "Start the web server.",
    "task/environment/Dockerfile": DOCKERFILE,
    "task/solution/solve.sh": f"#!/bin/bash\n{SOLUTION}\n",
    "task/tests/test.sh": f"#!/bin/bash\n{VERIFIER}\necho $((! $?)) > /logs/verifier/reward.txt\n",
}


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


def test_a_task_with_users_and_a_daemon_gets_its_reward(server, tmp_path):
    assert run_trial(tmp_path, FILES, "oracle", server.url) == 1


def test_a_sandbox_that_is_lost_between_commands_gives_an_exception(server, tmp_path):
    with start_trial(tmp_path, FILES, "thinking_agent:Agent", server.url) as trial:
        poll_until((tmp_path / "thinking").exists, 300)
        server.wait_replaced("executor", server.kill("executor"))
        trial.communicate(b"\n")
    result = read_result(tmp_path)
    assert result["verifier_result"] is None
    assert "The workspace was lost" in result["exception_info"]["exception_traceback"]
    assert "[caused_by=infrastructure]" in result["exception_info"]["exception_traceback"]
