"""The files in ``deploy/`` are valid and use only options and settings that Accord has. No container
engine is needed: they are checked against the published Compose schema, against systemd if it is
installed, and against Accord's own CLI and settings. The Helm chart has its own tests.
"""

import contextlib
import importlib.resources
import io
import json
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import jsonschema
import pytest
import yaml

from accord.boot.services import SERVICES_BY_ROLE
from accord.cli.settings import iter_settings
from accord.config import Settings, debug_service_settings, is_loopback, load
from accord.entrypoints.cli import build_app
from tests.release.published import APIS
from tests.support.paths import ROOT
from tests.support.requirements import require

DEPLOY = ROOT / "deploy"
SCALING = DEPLOY.parent / "docs" / "howto" / "administration" / "autoscaling.md"
DOCKERFILE = (DEPLOY / "Dockerfile").read_text(encoding="utf-8")
COMPOSE = yaml.safe_load((ROOT / "compose.yaml").read_text(encoding="utf-8"))
STACK = yaml.safe_load((DEPLOY / "docker-stack.yml").read_text(encoding="utf-8"))
UNITS = sorted((DEPLOY / "systemd").iterdir())
VARIABLES = {one.env_var for one in iter_settings()}
DATA = "/var/lib/accord"
UID = 10001
SHUTDOWN_MARGIN_SECONDS = 45.0
"""How long a node's other services take to stop after its executor."""


def commands() -> list[tuple[str, list[str], dict[str, str]]]:
    """Return every deployed command: its location, the arguments of ``accord`` and its environment."""
    entries = []
    for file, content in (("compose", COMPOSE), ("stack", STACK)):
        for name, service in content["services"].items():
            if "entrypoint" in service:  # another program of the image
                continue
            env = {key: str(value) for key, value in service.get("environment", {}).items()}
            entries.append((f"{file}: {name}", shlex.split(service["command"]), env))
    for path in UNITS:
        for argv in re.findall(r"^ExecStart=\S+/accord (.+)", path.read_text("utf-8"), re.M):
            entries.append((path.name, shlex.split(argv), {}))
    for argv in re.findall(r" YOUR-IMAGE (.+)$", SCALING.read_text("utf-8"), re.M):
        entries.append((SCALING.name, shlex.split(argv), {}))
    return entries


@pytest.mark.parametrize("content", [COMPOSE, STACK], ids=["compose", "stack"])
def test_files_for_docker_fit_the_schema_of_compose(content):
    schemas = importlib.resources.files("check_jsonschema") / "builtin_schemas" / "vendor"
    schema = json.loads((schemas / "compose-spec.json").read_text(encoding="utf-8"))
    jsonschema.validate(content, schema)


@pytest.mark.parametrize(("location", "arguments", "env"), commands(), ids=lambda v: str(v)[:40])
def test_every_command_and_variable_is_known_to_accord(location, arguments, env):
    with contextlib.redirect_stdout(io.StringIO()) as output:
        build_app()([*arguments, "--help"], prog_name="accord", standalone_mode=False)
    assert "Usage" in output.getvalue()
    assert set(env) <= VARIABLES, f"{location} sets what is no setting"
    load(None, env, {})


def test_an_unknown_option_would_be_noticed():
    with pytest.raises(Exception, match="No such option"):
        build_app()(["node", "run", "judicator", "--etcd-membres", "--help"], standalone_mode=False)


def test_compose_starts_the_documented_services_and_ports():
    roles = [s["command"].split()[2] for s in COMPOSE["services"].values() if "entrypoint" not in s]
    counts = {role: roles.count(role) for role in SERVICES_BY_ROLE}
    assert counts == {"judicator": 3, "executor": 1, "gateway": 1}
    assert COMPOSE["services"]["executor"]["deploy"]["replicas"] == 2
    gateway = COMPOSE["services"]["gateway"]
    site = load(None, gateway["environment"], {}).gateway
    debug = debug_service_settings(site)
    assert debug
    assert not is_loopback(site.host)
    assert not is_loopback(debug.host)
    assert dict(port.rsplit(":", 1) for port in gateway["ports"]) == {
        "127.0.0.1:${ACCORD_HTTP_PORT:-5000}": str(site.port),
        "127.0.0.1:${ACCORD_DEBUG_PORT:-5001}": str(debug.port),
    }


@pytest.mark.requires("git")
def test_a_checkout_on_windows_has_unix_line_endings(tmp_path):
    checkout = [
        "git",
        "-c",
        "core.autocrlf=true",
        "checkout-index",
        "--all",
        f"--prefix={tmp_path}/",
    ]
    subprocess.run(checkout, cwd=ROOT, check=True)
    scripts = list(tmp_path.glob("src/**/*.sh"))
    assert scripts
    assert not any(b"\r" in script.read_bytes() for script in scripts)


def test_the_first_judicators_of_compose_name_each_other():
    for name, service in COMPOSE["services"].items():
        if name.startswith("judicator"):
            members = load(None, service["environment"], {}).etcd.members
            assert service["hostname"] == name
            assert f"{name}={name}:{Settings().etcd.peer_port}" in members
            assert len(members) == 3
            assert service["volumes"] == [f"{name}:{DATA}", "authority:/srv/authority:ro"]


def test_every_node_gets_its_join_credentials():
    init_argv = COMPOSE["services"]["authority"]["command"].split()
    directory, tokens = (
        init_argv[init_argv.index(option) + 1] for option in ("--data", "--tokens")
    )
    assert f"{directory} {tokens}" in DOCKERFILE  # so that the image's user may write there
    *_, source, copy = COMPOSE["services"]["executors-token"]["entrypoint"]
    assert source == f"{tokens}/executor"
    assert copy.rpartition("/")[0] in DOCKERFILE
    for location, arguments, env in commands():
        node = load(None, env, {}).node
        if arguments[:3] == ["node", "run", "judicator"] and env:
            assert node.authority.startswith(directory), location
        elif arguments[0] == "node" and env:
            own = copy if location == "compose: executor" else f"{tokens}/{arguments[2]}"
            assert node.join == own, location
            assert node.judicators, location


def test_executors_see_no_other_token_than_theirs():
    mounted = COMPOSE["services"]["executor"]["volumes"]
    assert [item.split(":")[0] for item in mounted if ":" in item] == ["executor"]
    assert [item["source"] for item in STACK["services"]["executor"]["secrets"]] == ["executor"]


def test_swarm_may_list_judicators_before_they_work_and_kills_no_executor():
    for name in ("judicator", "executor"):
        assert STACK["services"][name]["healthcheck"] == {"disable": True}


def test_containers_have_no_more_rights_than_they_need():
    for file in (COMPOSE, STACK):
        assert all(service["cap_drop"] == ["ALL"] for service in file["services"].values())
    published = APIS / "github.com/docker/docker/profiles/seccomp/default.json"
    require(published)
    first, *others = _seccomp_rules(DEPLOY / "seccomp.json")
    added = {"clone", "mount", "pivot_root", "sethostname", "umount2", "unshare"}
    added |= {"chroot", "mount_setattr", "setns"}  # for containers, and for sandbox.allowed_hosts
    assert first == (added, ["SCMP_ACT_ALLOW"])
    usual = [
        ({name for name in names if not name.startswith("io_uring_")}, conditions)
        for names, conditions in _seccomp_rules(published)
    ]
    assert others == usual
    assert "seccomp=deploy/seccomp.json" in COMPOSE["services"]["executor"]["security_opt"]


def _seccomp_rules(path: Path) -> list[tuple[set[str], list[Any]]]:
    """The system calls of each rule, and what it depends on."""
    rules = json.loads(path.read_text(encoding="utf-8"))["syscalls"]
    others = ("action", "errnoRet", "args", "includes", "excludes")
    return [(set(rule["names"]), [rule[key] for key in others if rule.get(key)]) for rule in rules]


def test_the_ports_are_those_that_accord_uses():
    used = Settings()
    debug = debug_service_settings(used.gateway)
    assert debug
    ports = {used.judicator.port, used.etcd.client_port, used.etcd.peer_port, used.mongodb.port}
    exposed = re.search(r"^EXPOSE (.+)", DOCKERFILE, re.M)
    assert exposed
    assert set(map(int, exposed[1].split())) == {used.gateway.port, debug.port, *ports}


def test_the_health_check_is_an_existing_command():
    healthcheck = re.search(r"^HEALTHCHECK .*CMD (\[.+\])", DOCKERFILE, re.M)
    assert healthcheck
    assert json.loads(healthcheck[1]) == ["accord", "node", "status", "--local"]
    with contextlib.redirect_stdout(io.StringIO()):
        build_app()(["node", "status", "--local", "--help"], standalone_mode=False)


def test_stop_grace_periods_cover_a_drain():
    needed = Settings().executor.drain + SHUTDOWN_MARGIN_SECONDS
    graces = [_seconds(s["stop_grace_period"]) for f in (COMPOSE, STACK) for s in _services(f)]
    graces += [
        int(seconds)
        for path in UNITS
        for seconds in re.findall(r"^TimeoutStopSec=(\d+)$", path.read_text("utf-8"), re.M)
    ]
    assert len(graces) == 8 + 3 + 4
    assert min(graces) > needed

    gateway_graces = [
        _seconds(f["services"]["gateway"]["stop_grace_period"]) for f in (COMPOSE, STACK)
    ]
    assert min(gateway_graces) > Settings().gateway.drain + SHUTDOWN_MARGIN_SECONDS


def _services(content: dict[str, Any]) -> list[dict[str, Any]]:
    return [*content["services"].values()]


def _seconds(text: str) -> int:
    return int(text.removesuffix("m")) * 60


def test_the_image_holds_what_the_build_needs_and_one_user_owns_the_data():
    root = DEPLOY.parent
    lines = (root / ".dockerignore").read_text(encoding="utf-8").splitlines()
    sent = {line[1:] for line in lines if line.startswith("!")}
    assert all((root / name).exists() for name in sent)
    copied = re.findall(r"^COPY (?!--from)(.+) \S+$", DOCKERFILE, re.M)
    assert set(" ".join(copied).split()) == sent, "what else lies there may be a key"
    project = (root / "pyproject.toml").read_text(encoding="utf-8")
    editor = {"editor/editor.js", "editor/package.json", "editor/package-lock.json"}
    versions = {".python-version", "constraints.txt"}
    assert {"pyproject.toml", "src", "README.md", "LICENSE", *editor, *versions} == sent
    assert 'readme = "README.md"' in project
    assert f"--uid {UID} --home-dir {DATA}" in DOCKERFILE
    assert f"USER {UID}:{UID}" in DOCKERFILE
    assert f"ACCORD_DATA={DATA}" in DOCKERFILE


@pytest.mark.requires("systemd-analyze")
def test_systemd_takes_the_units(tmp_path):
    program = tmp_path / "accord"
    program.symlink_to(sys.executable)
    for path in UNITS:
        text = path.read_text(encoding="utf-8").replace("/opt/accord/bin/accord", str(program))
        (tmp_path / path.name).write_text(text, encoding="utf-8")
    result = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", *(str(tmp_path / p.name) for p in UNITS)],
        capture_output=True,
        text=True,
        check=False,
    )
    ours = [line for line in result.stderr.splitlines() if "accord" in line]
    assert (result.returncode, ours) == (0, [])


def test_executors_may_create_cgroups():
    for path in UNITS:
        text = path.read_text(encoding="utf-8")
        runs_programs = path.name in {"accord.service", "accord-executor.service"}
        assert ("\nDelegate=yes\n" in text) == runs_programs
        assert not (runs_programs and re.search(r"^(NoNew|Private|Protect)", text, re.M))


def test_gateway_unit_shares_no_user_or_directory_with_a_judicator():
    gateway, judicator = (
        set(re.findall(r"^(?:User|StateDirectory)=.+", path.read_text(encoding="utf-8"), re.M))
        for path in (
            DEPLOY / "systemd" / f"accord-{role}.service" for role in ("gateway", "judicator")
        )
    )
    assert len(gateway - judicator) == 2
