"""OCI images as environments: created with the CLI from archives, and used by tasks."""

from __future__ import annotations

import json
import re
import tarfile
from collections.abc import Callable
from pathlib import Path
from subprocess import CompletedProcess

import httpx
import pytest

from accord.client import Client, Invalid
from tests.support.command_line import accord
from tests.support.images import MARKER, MARKER_PATH, build_image, copy_image, entry, symlink
from tests.support.running_server import RunningServer

Create = Callable[..., CompletedProcess[bytes]]

TOOLCHAIN = [
    entry("opt/bin/python3.9", "#!/bin/sh\necho $GREETING from $0\n", mode=0o755),
    symlink("opt/bin/python3", "python3.9"),
    entry("opt/bin/ruby", mode=0o755),
    entry("opt/bin/su", mode=0o4755),
]
ENV = {"PATH": "/opt/bin:/bin", "GREETING": "hello"}


@pytest.fixture(scope="module")
def create(server: RunningServer, tmp_path_factory: pytest.TempPathFactory) -> Create:
    cache = str(tmp_path_factory.mktemp("cache"))
    return lambda *argv: accord(server, "env", "create", *argv, XDG_CACHE_HOME=cache)


@pytest.fixture(scope="module")
def layout(tmp_path_factory: pytest.TempPathFactory) -> str:
    directory = tmp_path_factory.mktemp("image")
    return build_image(directory, TOOLCHAIN, [entry("opt/bin/.wh.ruby")], env=ENV)


@pytest.fixture(scope="module")
def tools(create: Create, layout: str) -> str:
    """The name of an environment with that image."""
    result = create("tools", "--image", layout)
    assert result.stdout == b"tools\n", result.stderr
    assert b"are removed: '/opt/bin/su'. They run without privileges" in result.stderr
    return "tools"


@pytest.mark.parametrize(
    ("transport", "options"),
    [("docker-archive", ()), ("oci-archive", ("--dest-compress-format", "zstd"))],
)
def test_an_archive_becomes_the_root_of_tasks(
    create: Create,
    client: Client,
    layout: str,
    tmp_path: Path,
    transport: str,
    options: tuple[str, ...],
) -> None:
    result = create(transport, "--image", copy_image(layout, f"{transport}:{tmp_path}/a", *options))
    assert result.returncode == 0, result.stderr
    task = client.run(execute=f"cat {MARKER_PATH}", environment=transport)
    assert task.stdout == MARKER, task.raw


def test_show_lists_the_digest_and_the_languages(
    server: RunningServer, tools: str, layout: str
) -> None:
    index = json.loads(Path(layout.split(":")[1], "index.json").read_text())
    lines = accord(server, "env", "show", tools).stdout.decode().splitlines()
    fields = dict(line.split(None, 1) for line in lines)
    assert fields["digest"] == index["manifests"][0]["digest"]
    assert (fields["languages"], fields["python"]) == ("bash, python", "3.9")


def test_languages_come_from_the_image_with_its_variables(client: Client, tools: str) -> None:
    task = client.run("", language="python", environment=tools)
    assert (task.stdout, task.stderr) == ("hello from /opt/bin/python3\n", "")
    with pytest.raises(Invalid, match=r"has no ruby on its PATH.*Its languages: bash, python"):
        client.submit("", language="ruby", environment=tools)
    with pytest.raises(Invalid, match="decides the language's version"):
        client.submit(
            "", language="python", environment=tools, requires={"language_version": "3.8"}
        )


def test_a_compile_step_that_writes_to_the_image_is_not_cached(client: Client, tools: str) -> None:
    for _ in range(2):
        task = client.run(compile="echo made > /opt/lib", execute="cat /opt/lib", environment=tools)
        assert task.stdout == "made\n"


def test_the_compile_cache_tells_images_of_one_name_apart(
    create: Create, client: Client, tmp_path: Path
) -> None:
    for version in "12":
        create("replaced", "--image", build_image(tmp_path, [entry("version", version)]))
        task = client.run(compile="cp /version .", execute="cat version", environment="replaced")
        assert task.stdout == version


def test_an_image_for_another_architecture_is_refused_or_waits_as_asked(
    create: Create, client: Client, tmp_path: Path
) -> None:
    own = client.executors()[0].raw["image_architecture"]
    other = {"amd64": "arm64", "arm64": "amd64"}[own]
    foreign = build_image(tmp_path, architecture=other)
    refused = create("foreign", "--image", foreign)
    assert f"is for linux/{other}, but linux/{own} is needed" in refused.stderr.decode()
    assert create("foreign", "--image", foreign, "--platform", f"linux/{other}").returncode == 0
    task = client.get(client.submit(execute="true", environment="foreign").id)
    assert task.status == "pending"
    assert f"No executor has support for {other} images" in client.explain(task.id)


def test_a_bad_image_is_refused_before_it_is_uploaded(
    create: Create, client: Client, tmp_path: Path
) -> None:
    damaged = build_image(tmp_path)
    layer = max(Path(damaged.split(":")[1]).glob("blobs/*/*"), key=lambda p: p.stat().st_size)
    layer.write_bytes(layer.read_bytes()[:-1] + b"?")
    for reference, message in {
        damaged: b"Digest did not match",
        build_image(tmp_path, [entry("../escape")]): b"contains '..'",
        build_image(tmp_path, [entry("disk", type=tarfile.BLKTYPE)]): b"is a device node",
        "oci-archive:absent.tar": b"There is no file absent.tar",
    }.items():
        result = create("bad", "--image", reference)
        assert result.returncode != 0
        assert message in result.stderr
    assert "bad" not in [item["name"] for item in client.environments()]


def test_submissions_run_in_the_image_that_the_problem_had(
    create: Create, client: Client, tmp_path: Path
) -> None:
    create("grader", "--image", build_image(tmp_path, [entry("offset", "10")]))
    cases = [{"stdin": f"{number}\n", "expected": f"{number + 10}\n"} for number in range(3)]
    client.put_problem("in-image", {"environment": "grader", "groups": [{"cases": cases}]})
    client.delete_environment("grader")
    program = "read n; echo $((n + $(cat /offset))); echo 99 > /offset"
    assert client.wait(client.submit_to("in-image", program, language="bash").id).score == 3


def test_a_problem_offers_and_tries_the_languages_of_its_image(
    server: RunningServer, tools: str, tmp_path: Path
) -> None:
    for name, text in {
        "problem.yaml": "name: Greeting\n",
        "accord.yaml": f"environment: {tools}\nlimits: {{cpu: 5}}\n",
        "data/secret/1.in": "",
        "data/secret/1.ans": "hello from /opt/bin/python3\n",
        "submissions/accepted/a.py": "#!/usr/bin/env python3\n",
        "submissions/accepted/b.c": "int main() {}\n",
    }.items():
        (tmp_path / "greeting" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "greeting" / name).write_text(text)
    pushed = accord(server, "problem", "push", str(tmp_path / "greeting"))
    output = (pushed.stdout + pushed.stderr).decode()
    assert pushed.returncode == 0, output
    assert re.findall(r"not tried: .*\w", output) == ["not tried: the image tools has no c"]
    page = httpx.get(f"{server.url}/problems/greeting").text
    assert set(re.findall(r'<option value="(\w+)" data-file', page)) == {"python", "bash"}
