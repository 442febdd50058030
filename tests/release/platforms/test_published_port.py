"""The guide's recipe for ``docker run -p``, as it is printed, in a real default container."""

import re
import subprocess

import pytest

from tests.release.bare_machine import (
    check_make_run,
    clone_checkout,
    run_script,
    select_network_variables,
)
from tests.release.docker_engine import START_TIMEOUT_SECONDS, Engine, open_engine
from tests.support.paths import ROOT
from tests.support.waiting import poll_until

pytestmark = [pytest.mark.timeout(3600), pytest.mark.requires("landlock", "mounts", "ip", "curl")]

IMAGE = "debian:trixie"


@pytest.fixture
def network_namespace():
    """The path of a network namespace that has only loopback."""
    argv = ["unshare", "--net", "sh", "-ec", "ip link set lo up; echo; exec cat"]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout
        assert holder.stdout.readline()
        yield f"/proc/{holder.pid}/ns/net"


@pytest.fixture
def engine(tmp_path, monkeypatch, network_namespace):
    """An engine with ports of its own. It is offline, so the current directory is an installed clone."""
    checkout = tmp_path / "accord"
    clone_checkout(checkout)
    monkeypatch.chdir(checkout)
    (checkout / ".venv/website").mkdir(parents=True)
    (checkout / ".venv/website/.tried").touch()  # skips the slow build of the editor and the docs
    with open_engine() as engine:
        engine.import_debian(IMAGE, "trixie", ["make", "python3-venv"])
        env = [f"--env={name}={value}" for name, value in select_network_variables().items()]
        options = ["--network=host", f"--volume={checkout}:/root/accord", "--workdir=/root/accord"]
        argv = ["docker", "run", "--name=setup", *options, *env, IMAGE, "make", "setup"]
        run_script(argv, engine.env)
        engine.docker("commit", "setup", IMAGE)  # with the bubblewrap that it has downloaded
        engine.restart_in(network_namespace)
        yield engine


def fetch(engine: Engine, path: str, token: str) -> str:
    """Return a page as the engine's machine gets it, or an empty string after any error."""
    curl = ["curl", "--fail", "--noproxy", "*", "--oauth2-bearer", token]
    argv = [*engine.enter_network, *curl, f"http://localhost:7000{path}"]
    return subprocess.run(argv, capture_output=True, text=True).stdout


def test_the_website_and_make_run_both_work(engine):
    guide = (ROOT / "docs/howto/administration/containers.md").read_text()
    section = guide.partition("## A checkout in one container")[2]
    docker_run, inside = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[:2]
    setup, create_token, serve = inside.splitlines()
    detached = docker_run.replace("IMAGE", f"--detach --name=recipe {IMAGE}")
    run_script(["sh", "-c", detached], engine.env)
    shell = ["docker", "exec", "recipe", "bash", "-ec"]

    def run(script):
        return run_script([*shell, script], engine.env)

    def serve_and_fetch(path):
        argv = [*shell, f"echo $$ > /run/server; exec {serve}"]
        with subprocess.Popen(argv, env=engine.env):
            try:
                poll_until(lambda: fetch(engine, "/", token), START_TIMEOUT_SECONDS, "it answers")
                return fetch(engine, path, token)
            finally:
                run("kill -INT $(cat /run/server)")

    run(setup)
    token = engine.docker(*shell[1:], create_token)
    assert serve_and_fetch("/execute?code=print(6*7)") == "42\n"
    check_make_run(run("make run"), "landlock")
    assert "fewcoins" in serve_and_fetch("/problems")

    unset = "unset ACCORD_JUDICATOR_MIN_ISOLATION"
    refusal = run(f"{unset}; ! make run")
    assert "because it has a token" in refusal
    (advice,) = re.findall(r"Or accept Landlock: (.*)", refusal)
    check_make_run(run(f"{unset}; {advice}"), "landlock")
