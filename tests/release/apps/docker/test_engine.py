"""``accord docker`` behaves like Docker: each test runs against both, and expects the same."""

from __future__ import annotations

import gc
import gzip
import io
import os
import socket
import tarfile
from contextlib import ExitStack, closing
from typing import NamedTuple

import docker
import httpx
import pytest
import requests

from tests.release.docker_engine import open_engine
from tests.support.accord_docker import open_daemon, run_script
from tests.support.chaos.network import Network
from tests.support.images import (
    build_image,
    entry,
    hard_link,
    make_tar,
    push_image,
    run_registry,
    symlink,
)
from tests.support.requirements import require
from tests.support.running_server import RunningServer, clean_env
from tests.support.waiting import poll_until

# docker-py leaves the sockets of streams to the garbage collector.
pytestmark = [pytest.mark.timeout(300), pytest.mark.filterwarnings("ignore::ResourceWarning")]

FILES = [
    entry("etc/passwd", "root:x:0:0::/root:/bin/sh\nann:x:1000:1001::/home/ann:/bin/sh\n"),
    entry("etc/group", "root:x:0:\nstaff:x:1001:\nextra:x:50:ann\n"),
    entry("tmp/", mode=0o1777),
    entry("opt/tool", '#!/bin/sh\necho "$(id -un) $PWD [$*]"\n', mode=0o755),
]
BOX = "docker run -d --name box $PLAIN sleep 600 > /dev/null; "
SCRIPTS = {
    "exit codes and separate streams": (
        "docker run --rm $PLAIN sh -c 'echo a; echo b >&2; exit 7' > out 2> err; echo $? $(cat err out); "
        "docker ps -aq",
        "7 b a",
    ),
    "a missing program": (
        "for c in nope /nope /etc/passwd; do docker run --rm $PLAIN $c 2> err; echo $?; done; docker ps -aq",
        "127\n127\n126",
    ),
    "the image's entry point, user, directory and PATH": (
        "docker run $CONFIGURED; docker run $CONFIGURED x 'y z'; docker run --entrypoint tool $CONFIGURED; "
        "docker run --entrypoint '' -u 0 -w /new/dir --platform linux $CONFIGURED tool",
        "ann /opt [first default]\nann /opt [first x y z]\nann /opt []\nroot /new/dir []",
    ),
    "exactly the image's and the request's variables": (
        "docker run --entrypoint env -e A=b=c -e EMPTY= $CONFIGURED | sed 's/HOSTNAME=.*/HOSTNAME/' | sort",
        "A=b=c\nEMPTY=\nHOME=/home/ann\nHOSTNAME\nPATH=/opt:/bin",
    ),
    "an exec's options": (
        BOX + "docker exec -u ann -w /tmp -e A=1 box sh -c 'echo $(id -G) $PWD $A $HOME $(umask)'; "
        "docker exec -u 7:8 box id; docker exec box pwd",
        "1001 50 /tmp 1 /home/ann 0022\nuid=7 gid=8 groups=8\n/",
    ),
    "an exec's exit codes": (
        BOX
        + "for c in 'exit 3' 'kill -9 $$' 'kill $$'; do docker exec box sh -c \"$c\"; echo $?; done; "
        "for c in 'box nope' '-w /nope box true' '-u nope box true'; do docker exec $c &> out; echo $?; done",
        "3\n137\n143\n126\n126\n126",
    ),
    "binary input and output": (
        BOX + "head -c 5000000 /dev/urandom > data; docker exec -i box cat < data | cmp - data; "
        "docker run -i $PLAIN sh -c 'cat >&2' < data 2>&1 > out | cmp - data; docker exec box cat < data",
        "",
    ),
    "input for a slow reader": (
        BOX + "head -c 1000000 /dev/zero | docker exec -i box sh -c 'sleep 4; wc -c'",
        "1000000",
    ),
    "a detached exec": (
        BOX + "docker exec box mkfifo /f; docker exec -d box sh -c 'seq 300000; echo done > /f'; "
        "docker exec box cat /f",
        "done",
    ),
    "a command outlives its client's timeout": (
        BOX
        + "docker exec box mkfifo /f; timeout 3 docker exec box sh -c 'echo a; echo b > /f' 2> err; "
        "echo $?; docker exec box cat /f",
        "a\n124\nb",
    ),
    "a terminal": (
        BOX
        + "docker exec -t box sh -c '[ -t 1 ] && echo $TERM >&2' 2> err; docker run -t $PLAIN tty",
        "xterm\n/dev/pts/0",
    ),
    "logs": (
        "docker run -d --name box $PLAIN sh -c 'seq 3; printf 4; exit 5' > id; docker logs -f box; echo; "
        "docker wait box; docker logs --tail 2 box",
        "1\n2\n3\n4\n5\n3\n4",
    ),
    "stop, and start again with the files but no processes": (
        BOX
        + "docker exec box sh -c 'echo kept > /f; sleep 77 &> /dev/null &'; docker stop -t 1 box; "
        "docker inspect -f '{{.State.Status}} {{.State.ExitCode}}' box; docker exec box true 2> err; "
        "echo $?; docker start box; docker exec box cat /f; docker exec box ps | grep -c 'sleep 77'",
        "box\nexited 137\n1\nbox\nkept\n0",
    ),
    "a stop signal that is handled or ignored": (
        "for action in 'exit 4' ''; do docker run -d $PLAIN sh -c "
        "\"trap '$action' TERM; touch /ready; while :; do sleep 0.1; done\" > id; "
        "docker exec $(cat id) sh -c 'until [ -e /ready ]; do :; done'; docker stop -t 3 $(cat id) > out; "
        "docker wait $(cat id); done",
        "4\n137",
    ),
    "an agent cannot kill the command that keeps its container alive": (
        BOX + "docker exec box killall -9 sleep; docker exec box sh -c 'sleep 1; echo alive'",
        "alive",
    ),
    "nor the shell that does": (
        "docker run -dit --name box $PLAIN sh -l > id; docker exec box sh -c 'kill -9 -1 2> /dev/null'; "
        "docker exec box sh -c 'sleep 1; echo alive'",
        "alive",
    ),
    "names, lists and removal": (
        BOX
        + "docker create --name other -l a=b $PLAIN true > id; docker ps --format '{{.Names}}'; "
        "docker ps -a -f label=a=b --format '{{.Names}} {{.State}}'; "
        "for c in \"create --name box $PLAIN true\" 'rm box' 'kill other' 'inspect nope'; do "
        "docker $c &> out; echo $?; done; docker kill box; docker rm box other",
        "box\nother created\n1\n1\n1\n1\nbox\nbox\nother",
    ),
    "copying by the rules of docker cp": (
        BOX
        + "mkdir -p d/e; echo 1 > d/e/f; chmod 750 d/e/f; ln -s e/f d/link; docker cp d box:/new; "
        "docker cp d box:/tmp; docker cp d/. box:/tmp; docker cp d/e/f box:/renamed; docker cp box:/tmp a; "
        "docker cp box:/new/. b; docker cp -L box:/new/link c; docker cp box:/renamed .; "
        "docker cp box:/nope . 2> err; echo $? $(cat a/d/link a/link b/link) $(stat -c %a c renamed)",
        "1 1 1 1 750 750",
    ),
    "copying before the start and after the end": (
        "docker create --name box $PLAIN cp /in /out > id; echo 1 > in; docker cp in box:/; "
        "docker start -a box; docker cp box:/out - | tar -xO",
        "1",
    ),
    "a memory limit": (
        "docker run --name box -m 64m --memory-swap 64m $PLAIN tail /dev/zero 2> err; echo $?; "
        "docker inspect -f '{{.State.OOMKilled}}' box",
        "137\ntrue",
    ),
    "limits on CPUs and processes": (
        "docker run --cpus 0.5 $PLAIN sh -c 'cd /sys/fs/cgroup; cat cpu.max cpu/cpu.cfs_quota_us' 2> err "
        "| cut -d ' ' -f 1; docker run --pids-limit 20 $PLAIN sh -c "
        "'for i in $(seq 30); do sleep 9 & done; echo all' 2>&1 | grep -o -e all -e fork",
        "50000\nfork",
    ),
    "no network": (
        "for n in bridge none; do docker run --network $n $PLAIN ip route | grep -c default; done",
        "1\n0",
    ),
}


class Target(NamedTuple):
    """An engine's socket, and the address of its published ports."""

    host: str
    address: str


@pytest.fixture(scope="module")
def images(tmp_path_factory):
    directory = tmp_path_factory.mktemp("images")
    layouts = {
        "PLAIN": build_image(directory, FILES),
        "SPARE": build_image(directory),
        "CONFIGURED": build_image(
            directory,
            FILES,
            env={"PATH": "/opt:/bin"},
            user="ann",
            working_dir="/opt",
            entrypoint=["tool", "first"],
            cmd=["default"],
        ),
    }
    with run_registry(directory) as registry:
        yield {
            name: push_image(layout, registry, f"{name.lower()}:1")
            for name, layout in layouts.items()
        }


def pull_images(host, images):
    with closing(docker.DockerClient(host)) as client:
        assert [client.images.pull(name).tags for name in images.values()] == [
            [n] for n in images.values()
        ]
        with pytest.raises(docker.errors.NotFound):
            client.images.pull(images["PLAIN"] + "0")


@pytest.fixture(scope="module", params=["docker", "accord"])
def target(request, images, tmp_path_factory):
    require("docker", "uid range")
    with ExitStack() as stack:
        if request.param == "docker":
            network = Network()
            stack.callback(network.remove)
            engine = stack.enter_context(open_engine())
            pull_images(engine.env["DOCKER_HOST"], images)
            engine.isolate(network)
            yield Target(engine.env["DOCKER_HOST"], engine.host)
            return

        server = RunningServer(
            tmp_path_factory.mktemp("server") / "data",
            ACCORD_WORKSPACES_REGISTRIES=images["PLAIN"].partition("/")[0],
            ACCORD_SANDBOX_ALLOWED_HOSTS="packages.example",
        )
        server.start()
        stack.callback(server.stop)

        daemon = stack.enter_context(open_daemon(server.url, "--memory", "512M"))
        pull_images(daemon.host, images)
        yield Target(daemon.host, "127.0.0.1")
        assert daemon.finish() == (0, "")


@pytest.fixture
def client(target):
    with closing(docker.DockerClient(target.host)) as opened:
        yield opened
        for container in opened.containers.list(all=True):
            container.remove(force=True)
    gc.collect()  # while the warning is filtered


@pytest.fixture
def box(client, images):
    return client.containers.run(images["PLAIN"], "tail -f /dev/null", detach=True)


@pytest.mark.usefixtures("client")
@pytest.mark.parametrize("name", SCRIPTS)
def test_the_docker_command(name, target, images, tmp_path):
    script, expected = SCRIPTS[name]
    assert run_script(script, clean_env(DOCKER_HOST=target.host, **images), tmp_path) == expected


def test_an_image_can_be_listed_inspected_and_removed(client, images):
    config = client.images.get(images["CONFIGURED"]).attrs["Config"]
    assert (config["Entrypoint"], config["Cmd"], config["User"]) == (
        ["tool", "first"],
        ["default"],
        "ann",
    )
    (image,) = client.images.list(images["SPARE"])
    container = client.containers.create(image.id, "true")
    assert container.image == image
    with pytest.raises(docker.errors.APIError, match="409"):
        image.remove()
    container.remove()
    image.remove()
    with pytest.raises(docker.errors.ImageNotFound):
        client.images.get(images["SPARE"])


def test_run_returns_the_output_or_raises(client, images):
    assert client.containers.run(images["PLAIN"], "echo a", remove=True, network="none") == b"a\n"
    with pytest.raises(docker.errors.ContainerError) as raised:
        client.containers.run(images["PLAIN"], ["sh", "-c", "echo b >&2; exit 9"])
    assert (raised.value.exit_status, raised.value.stderr) == (9, b"b\n")


def test_an_exec_has_separate_binary_streams(box):
    result = box.exec_run(["sh", "-c", r"printf '\377\0'; printf '\200' >&2; exit 2"], demux=True)
    assert result == (2, (b"\xff\0", b"\x80"))


def test_an_exec_streams_until_its_container_is_killed(client, box):
    exec_id = client.api.exec_create(box.id, ["sh", "-c", "echo a; sleep 600"])
    chunks = client.api.exec_start(exec_id, stream=True)
    assert next(chunks) == b"a\n"
    assert client.api.exec_inspect(exec_id)["Running"]
    with pytest.raises(requests.RequestException):
        box.wait(timeout=0.5)
    box.kill()
    assert list(chunks) == []
    assert client.api.exec_inspect(exec_id)["ExitCode"] == box.wait()["StatusCode"] == 137


def test_copied_files_keep_their_owners_modes_and_links(box):
    content = os.urandom(3 << 20)
    entries = [
        entry("d/", mode=0o1750, uid=5, gid=6),
        entry("d/a", content, mode=0o711, uid=1000, gid=50, uname="root", mtime=1234),
        hard_link("d/b", "d/a"),
        symlink("d/c", "/etc"),
        entry(f"d/é{'x' * 120}", mode=0o4500),
    ]
    for field in ("mode", "uid", "gid", "mtime"):
        setattr(entries[2][0], field, getattr(entries[1][0], field))
    entries[3][0].mode = 0o777
    assert box.put_archive("/tmp", gzip.compress(make_tar(entries)))
    chunks, status = box.get_archive("/tmp/d")

    def describe(info):
        return info.name.rstrip("/"), info.type, info.mode & 0o7777, info.uid, info.gid, info.mtime

    with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as tar:
        assert [describe(info) for info in tar] == [describe(info) for info, _ in entries]
    assert box.exec_run("cat /tmp/d/b").output == content
    assert (status["name"], status["mode"]) == ("d", 1 << 31 | 1 << 20 | 0o750)


@pytest.mark.parametrize(
    ("path", "archive"),
    [
        ("/nope", make_tar([entry("a")])),
        ("/etc/passwd", make_tar([entry("a")])),
        ("/tmp", make_tar([entry("../a")])),
        ("/tmp", make_tar([entry("a", bytes(9000))])[:5000]),
    ],
    ids=["missing", "file", "outside", "truncated"],
)
def test_a_bad_copy_is_an_error(box, path, archive):
    with pytest.raises(docker.errors.APIError):
        box.put_archive(path, archive)


def test_a_published_port_serves_http(client, images, target):
    container = client.containers.run(
        images["PLAIN"], "httpd -f -p 80 -h /tmp", detach=True, ports={80: None}
    )
    script = "#!/bin/sh\nhead -c $CONTENT_LENGTH > /body; printf 'Content-Type: a/b\\r\\n\\r\\n'; cat /body"
    container.put_archive("/tmp", make_tar([entry("cgi-bin/echo", script, mode=0o755)]))
    poll_until(lambda: b":80 " in container.exec_run("netstat -ltn").output)
    container.reload()
    port = int(container.ports["80/tcp"][0]["HostPort"])
    for body in (b"small", os.urandom(2 << 20)):
        url = f"http://{target.address}:{port}/cgi-bin/echo"
        assert httpx.post(url, content=body, timeout=60, trust_env=False).content == body
    container.remove(force=True)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((target.address, port))
