"""Workspaces through Accord's own API, commands and pages."""

from __future__ import annotations

import http.server
import os
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from playwright.sync_api import expect

from accord.client import AccordClientError, Client, NotFound, Unavailable
from accord.client.workspace_model import End, Process, WorkspaceLost
from accord.client.workspaces import WorkspaceClient
from tests.support.browser import open_page
from tests.support.command_line import accord
from tests.support.images import MARKER, MARKER_PATH, build_image, entry
from tests.support.requirements import require
from tests.support.running_server import RunningServer

LIST_TREE = (
    "find /data -exec stat -c '%N %F %a %h %u' {} + | sort; "
    "find /data -type f -exec md5sum {} + | sort; stat -c %Y /data/old"
)
MOVE_FOREVER = """
import itertools, os, sys, time
for n in itertools.count():
    os.rename("ab"[n % 2] + f"/{n}", "ba"[n % 2] + f"/{n + 1}")
    open("moving", "a").close()
    time.sleep(float(sys.argv[1]))
"""
HIDE_FILES = """
import signal, socket, tempfile
sender, receiver = socket.socketpair()
for _ in range(30):
    with tempfile.TemporaryFile() as file:
        file.write(bytes(1 << 20))
        socket.send_fds(sender, [b"x"], [file.fileno()])
signal.pause()
"""
FILL_SHARED_MEMORY = """
import ctypes
libc = ctypes.CDLL(None)
libc.shmat.restype = ctypes.c_void_p
while True:
    address = ctypes.c_void_p(libc.shmat(libc.shmget(0, 1 << 20, 0o600), None, 0))
    ctypes.memset(address, 1, 1 << 20)
    libc.shmdt(address)
"""


class Mirror(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"a package")

    def log_message(self, *_: Any) -> None:
        """Stay silent."""


@pytest.fixture(scope="module")
def mirror_port() -> Iterator[int]:
    with http.server.HTTPServer(("127.0.0.1", 0), Mirror) as mirror:
        thread = threading.Thread(target=mirror.serve_forever)
        thread.start()
        yield mirror.server_port
        mirror.shutdown()
        thread.join()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, mirror_port: int) -> Iterator[RunningServer]:
    """Its own, because a test kills the executor."""
    require("uid range")
    running = RunningServer(
        tmp_path_factory.mktemp("workspaces") / "data",
        ACCORD_WORKSPACES_DISK_BYTES=str(20 << 20),
        ACCORD_SANDBOX_ALLOWED_HOSTS=f"localhost:{mirror_port},127.0.0.2:{mirror_port},127.0.0.1",
    )
    running.start()
    running.restore()
    yield running
    running.stop()


class Workspace:
    def __init__(self, api: WorkspaceClient, workspace_id: str) -> None:
        self.api, self.id = api, workspace_id

    def fork(self) -> Workspace:
        return Workspace(self.api, self.api.fork(self.id).id)

    def wait(self, process: Process) -> tuple[str, End]:
        output = bytearray()
        end = self.api.wait(process, lambda _, data: output.extend(data))
        return output.decode(), end

    def run(self, command: str) -> str:
        output, end = self.wait(self.api.start(self.id, command))
        assert end.exit_code == 0, output
        return output


@pytest.fixture
def create(client: Client) -> Iterator[Any]:
    api = WorkspaceClient(client)

    def create_workspace(**fields: Any) -> Workspace:
        return Workspace(api, api.create(**{"memory": 64 << 20, **fields}).id)

    yield create_workspace
    for item in api.list_all():
        api.delete(item.id)


def test_after_the_loss_of_its_executor_a_workspace_continues_exactly_or_fails(
    server, create, browser
):
    saved = create()
    unsaved = create()
    for workspace in (saved, unsaved):
        workspace.run("echo stored > log")
        workspace.api.create_snapshot(workspace.id, "checkpoint")
    process = unsaved.api.start(unsaved.id, "echo later >> log; sleep 600")

    server.kill("executor")
    assert saved.run("cat log") == "stored\n"
    with pytest.raises(Unavailable, match="Its executor was lost"):
        unsaved.wait(process)

    api = unsaved.api
    for call, *arguments in (
        (api.start, "true"),
        (api.pause,),
        (api.resume,),
        (api.fork,),
        (api.create_snapshot, "a"),
    ):
        with pytest.raises(WorkspaceLost, match="workspace restore") as raised:
            call(unsaved.id, *arguments)
        assert raised.value.caused_by == "infrastructure"

    for page in open_page(browser, server):
        page.goto(f"/workspaces/{unsaved.id}")
        page.get_by_role("button", name="Restore the checkpoint").click()
        expect(page.get_by_role("button", name="Restore the checkpoint")).to_be_hidden()
    assert unsaved.run("cat log") == "stored\n"
    server.restore()


def assert_shared_snapshot_is_exact(original: Workspace, create: Any) -> None:
    original.run("dd if=/dev/zero of=/large bs=1M count=17 && echo 10.0.0.1 own >> /etc/hosts")
    original.api.create_snapshot(original.id, "large")
    copy = create(template="large")
    # overlayfs reports one link for a directory that is in several layers.
    list_tree = f"({LIST_TREE}) | sed -E 's/(directory [0-9]+) [0-9]+/\\1/'"
    assert copy.run(list_tree) == original.run(list_tree)
    # This exceeds the disk limit unless the snapshot is shared.
    copy.run("cp /large /copy && rm -r /data/locked && echo again >> /data/edited")
    tree = copy.run(list_tree)
    copy.api.pause(copy.id)
    copy.api.resume(copy.id)
    assert copy.run(f"cmp /large /copy && grep -q own /etc/hosts && {list_tree}") == tree


def test_every_kind_of_change_to_an_image_survives_pauses_and_forks(server, create, tmp_path):
    names = ("gone", "replaced/inner", "emptied/inner", "moved/inner", "edited", "old")
    image = build_image(
        tmp_path,
        [entry(f"data/{name}", name) for name in names]
        + [entry("data/owned/", uid=5, gid=6, mode=0o2770)],
        [entry("data/owned/tool", uid=7, mode=0o4711)],
    )

    assert accord(server, "env", "create", "box", "--image", image).returncode == 0
    workspace = create(template="box")

    assert workspace.run(f"cat {MARKER_PATH}; id -u") == f"{MARKER}0\n"
    assert (
        workspace.run("stat -c '%u %g %a' /data/owned /data/owned/tool") == "5 6 2770\n7 0 4711\n"
    )
    assert workspace.run("touch /new; stat -c %d / /new /data/old | uniq | wc -l") == "1\n"

    changes = (
        "rm gone; rm -r replaced emptied; echo file > replaced; mkdir emptied; mv moved elsewhere",
        "echo more >> edited; ln edited twin; ln -s /nowhere link; mkfifo pipe; touch -t 200101010000 old",
        "mkdir -p locked/deep; echo x > locked/deep/.wh.real; chmod 0 locked/deep/.wh.real; chmod 500 locked",
        "chown -R 9 owned",
        "rm replaced; mkdir replaced; echo y > 'replaced/a\nb'; echo z >> twin; rm -r elsewhere",
    )
    for change in changes:
        workspace.run(f"set -e; cd /data; {change}")
        tree = workspace.run(LIST_TREE)
        assert workspace.api.pause(workspace.id).state == "paused"
        workspace.api.resume(workspace.id)
        assert workspace.run(LIST_TREE) == tree

    tree = workspace.run(LIST_TREE)
    fork = workspace.fork()
    workspace.api.create_snapshot(workspace.id, "changed")
    assert_shared_snapshot_is_exact(workspace, create)

    workspace.run("rm -r /data")
    assert fork.run(LIST_TREE) == create(template="changed").run(LIST_TREE) == tree
    assert workspace.api.get(workspace.id).restart_count == 0


@pytest.mark.requires("root")  # for a freezer
@pytest.mark.parametrize("seconds", [0, 0.002], ids=["busy", "mostly asleep"])
def test_a_fork_has_all_files_while_a_process_moves_them(create, seconds):
    workspace = create()
    workspace.run("mkdir -p a/0 b; touch a/0/moved {a,b}/slow-to-scan-{1..200}")
    workspace.api.start(workspace.id, f"python3 -c '{MOVE_FOREVER}' {seconds}")
    workspace.run("until [ -e moving ]; do :; done")
    for _ in range(4):
        fork = workspace.fork()
        assert fork.run("find -name moved | wc -l") == "1\n"


@pytest.mark.parametrize("work", [":", ": > changing"], ids=["computes", "changes files"])
def test_commands_do_not_cut_a_blocked_write_short_while_another_process(create, work):
    workspace = create()
    writer = "(echo $BASHPID > pid; exec python3 -c 'import os; os.write(1, bytes(1_000_000))')"
    reader = "(head -c1; : > /dev/shm/started; read < /dev/shm/go; cat)"
    process = workspace.api.start(workspace.id, f"mkfifo /dev/shm/go; {writer} | {reader} | wc -c")
    workspace.run(
        "until [ -e /dev/shm/started ] && grep -q State:.S /proc/$(< pid)/status; do :; done"
    )
    workspace.api.start(workspace.id, f"until [ -e done ]; do {work}; done")
    for number in range(5):
        workspace.run(f"echo {number} > file")
    workspace.run("touch done; echo > /dev/shm/go")
    assert workspace.wait(process)[0] == "1000000\n"


@pytest.mark.parametrize(
    "preparation",
    ["os.link('f', 'g'); os.unlink('f')", "end = ctypes.CDLL(None).pthread_exit"],
    ids=["under another name", "after the main thread has ended"],
)
def test_a_write_to_a_mapped_file_is_stored(create, preparation):
    workspace = create()
    script = f"""
import ctypes, mmap, os, signal, threading
file, end = open('f', 'w+b'), int
file.truncate(3); memory = mmap.mmap(file.fileno(), 3); memory[:] = b'old'; {preparation}
def write():
    open('/dev/shm/go').read(); memory[:] = b'new'; open('/dev/shm/done', 'w'); signal.pause()
os.mkfifo('/dev/shm/go'); threading.Thread(target=write).start(); end(0)
"""
    workspace.api.start(workspace.id, f'python3 -c "{script}"')
    workspace.run("until [ -e /dev/shm/go ]; do :; done")
    workspace.api.create_snapshot(workspace.id, "earlier")
    workspace.run("echo > /dev/shm/go; until [ -e /dev/shm/done ]; do :; done")
    fork = workspace.fork()
    assert fork.run("cat [fg]") == "new"


def test_a_command_that_cannot_exist_is_refused_instead_of_given_an_exit_code(create):
    workspace = create()
    with pytest.raises(AccordClientError, match="NUL"):
        workspace.api.start(workspace.id, "echo \0")
    with pytest.raises(AccordClientError, match="without '='"):
        workspace.api.start(workspace.id, "true", env={"A=B": "c"})


def test_limits_bound_a_workspace(create):
    workspace = create()
    _, end = workspace.wait(workspace.api.start(workspace.id, "sleep 600", timeout=0.1))
    assert end.timed_out
    hog = "python3 -c 'import time; data = b\"x\" * (200 << 20); time.sleep(600)'"
    _, end = workspace.wait(workspace.api.start(workspace.id, hog))
    assert (end.signal, end.out_of_memory) == (9, True)
    workspace.api.resume(workspace.id, timeout=0)
    with pytest.raises(NotFound):
        workspace.run("true")
    with pytest.raises(AccordClientError, match="Ask for less"):
        create(memory=1 << 45)


@pytest.mark.requires("root")
def test_a_workspace_that_gets_its_own_sandbox_killed_is_named_as_the_cause(create):
    workspace = create()
    with pytest.raises(WorkspaceLost, match=r"memory limit\. \[caused_by=workspace\]") as raised:
        workspace.run(
            f"echo 0 > /proc/$$/oom_score_adj; while :; do python3 -c '{FILL_SHARED_MEMORY}'; done"
        )
    assert raised.value.caused_by == "workspace"
    assert workspace.api.get(workspace.id).restarts[0].caused_by == "workspace"


@pytest.mark.requires("loop devices", "mkfs.ext4")
def test_hidden_files_cost_only_the_workspace_that_holds_them(create):
    offender = create()
    honest = create()
    honest.run("head -c 15M /dev/zero > large; sleep 600 >/dev/null 2>&1 & echo $! > pid")
    assert "No space left" in offender.run(f"! timeout 20 python3 -c '{HIDE_FILES}'")
    honest.run("kill $(cat pid)")


@pytest.mark.requires("loop devices", "mkfs.ext4")
def test_a_workspace_with_a_full_disk_goes_on_and_has_room_for_its_tests(client, create):
    workspace = create()
    fill = "! sudo sh -c 'cat /dev/zero >> large'"
    assert "No space left" in workspace.run(fill)
    assert 19 << 20 < int(workspace.run("stat -c %s large")) <= 20 << 20
    url = f"/api/v1/workspaces/{workspace.id}/files?path=test.sh"
    client._http.request("PUT", url, content=b"echo 0 > reward" + b"\n" * 100_000, idempotent=True)
    workspace.run(f"sh test.sh && {fill}")
    workspace.api.pause(workspace.id)
    workspace.api.resume(workspace.id)
    assert workspace.run("rm -f large && head -c 15M /dev/zero > new && cat reward") == "0\n"


def test_a_file_may_be_larger_than_any_other_request(client, create):
    workspace = create()
    data = bytes(range(256)) * (5 << 12)
    url = f"/api/v1/workspaces/{workspace.id}/files?path=large"
    client._http.request("PUT", url, content=data, idempotent=True)
    assert client._http.request("GET", url, idempotent=True).content == data

    process = workspace.api.start(workspace.id, ["cat"], stdin=True)
    with pytest.raises(AccordClientError, match=r"4 MiB.*several requests"):
        workspace.api.write(process, data)


def test_a_command_runs_if_linux_takes_it_and_otherwise_fails_alone(create):
    workspace = create()
    word = "x" * 65536

    def start(argument_count: int, variable_count: int):
        command = ["/bin/sh", "-c", "echo $# ${#V0}", "sh", *[word] * argument_count]
        env = {f"V{number}": word for number in range(variable_count)}
        return workspace.api.start(workspace.id, command, env=env)

    # The last request exceeds the gateway's limit on a body too.
    for counts in ((32, 0), (0, 32), (70, 0)):
        with pytest.raises(AccordClientError, match="to a file") as raised:
            start(*counts)
        assert raised.value.code == "invalid"
    assert workspace.wait(start(16, 15))[0] == "16 65536\n"


@pytest.mark.offline
@pytest.mark.requires("curl")
def test_only_allowed_hosts_are_reached_and_only_on_request(client, create, mirror_port):
    def get(host: str) -> str:
        return f"curl -s http://{host}:{mirror_port}/ || echo unreachable"

    # Without its entry in /etc/hosts, localhost is the executor's machine.
    url = f"http://localhost:{mirror_port}/"
    code = f"import urllib.request as r; print(r.urlopen({url!r}).read().decode())"
    fetch = f"""sudo sh -c ': > /etc/hosts'; sudo env -i python3 -c "{code}" 2>/dev/null || echo failed"""
    assert create().run(fetch) == "failed\n"
    workspace = create(network=True)
    assert workspace.run(fetch) == "a package\n"
    output, end = workspace.wait(workspace.api.start(workspace.id, get("example.org")))
    assert output.startswith("unreachable\nAccord: a connection was refused. example.org is not")
    assert end.refused_hosts == workspace.api.get(workspace.id).refused_hosts == ["example.org"]
    task = client.run(execute=get("example.org"), network=True)
    assert (task.stdout, "example.org is not allowed" in task.stderr) == ("unreachable\n", True)


@pytest.mark.usefixtures("create")
def test_the_commands_and_pages(server, browser):
    workspace = accord(server, "workspace", "create").stdout.decode().strip()
    data = os.urandom(700_000)
    copied = accord(server, "workspace", "exec", workspace, "tee copy; exit 3", stdin=data)
    assert (copied.returncode, copied.stdout) == (3, data)
    assert accord(server, "workspace", "pause", workspace).returncode == 0
    assert b"Resume it first" in accord(server, "workspace", "exec", workspace, "true").stderr
    for page in open_page(browser, server):
        page.goto("/workspaces")
        page.get_by_role("link", name=workspace).click()
        expect(page.get_by_role("row").filter(has_text="tee copy")).to_contain_text("exit code 3")
        page.get_by_text("Delete…").click()
        page.get_by_role("button", name="Delete with its files").click()
        expect(page.get_by_text("There are no workspaces")).to_be_visible()
