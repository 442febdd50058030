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
from accord.client.workspaces import WorkspaceClient
from tests.support.browser import open_page
from tests.support.command_line import accord
from tests.support.images import MARKER, MARKER_PATH, build_image, entry
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

LIST_TREE = (
    "find /data /home -exec stat -c '%N %F %a %h' {} + | sort; "
    "find /data -type f -exec md5sum {} + | sort; stat -c %Y /data/old"
)
MOVE_FOREVER = """
import itertools, os, sys, time
for n in itertools.count():
    os.rename("ab"[n % 2] + f"/{n}", "ba"[n % 2] + f"/{n + 1}")
    open("moving", "a").close()
    time.sleep(float(sys.argv[1]))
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

    def call(self, method: str, *parts: str, **fields: Any) -> Any:
        return self.api.call(method, "workspaces", self.id, *parts, **fields)

    def wait(self, process: str) -> tuple[str, Any]:
        output = bytearray()
        end = self.api.wait(self.id, process, lambda _, data: output.extend(data))
        return output.decode(), end

    def run(self, command: str) -> str:
        output, end = self.wait(self.api.start(self.id, command))
        assert end["exit_code"] == 0, output
        return output


@pytest.fixture
def create(client: Client) -> Iterator[Any]:
    api = WorkspaceClient(client)

    def create_workspace(**fields: Any) -> Workspace:
        return Workspace(
            api, api.call("POST", "workspaces", **{"memory": 64 << 20, **fields})["id"]
        )

    yield create_workspace
    for item in api.call("GET", "workspaces")["items"]:
        api.call("DELETE", "workspaces", item["id"])


def test_acknowledged_files_survive_the_executor_and_the_running_command_fails(server, create):
    workspace = create()
    workspace.run("echo acknowledged > log")
    process = workspace.api.start(workspace.id, "echo running >> log; echo started; sleep 600")
    poll_until(lambda: workspace.call("GET", "processes", process)["chunks"])
    server.kill("executor")
    with pytest.raises(Unavailable, match="restarted") as raised:
        workspace.wait(process)
    assert raised.value.document["restarts"] == 1
    assert workspace.run("cat log; echo $ACCORD_RESTARTS") == "acknowledged\n1\n"
    assert [restart["reason"] for restart in workspace.call("GET")["restarts"]] == [
        "Its executor was lost."
    ]
    server.restore()


def test_every_kind_of_change_to_an_image_survives_pauses_forks_and_merges(
    server, create, tmp_path
):
    names = ("gone", "replaced/inner", "emptied/inner", "moved/inner", "edited", "old")
    image = build_image(tmp_path, [entry(f"data/{name}", name) for name in names])
    assert accord(server, "env", "create", "box", "--image", image).returncode == 0
    workspace = create(template="box")
    assert workspace.run(f"cat {MARKER_PATH}; id -u") == f"{MARKER}0\n"
    changes = (
        "rm gone; rm -r replaced emptied; echo file > replaced; mkdir emptied; mv moved elsewhere",
        "echo more >> edited; ln edited twin; ln -s /nowhere link; mkfifo pipe; touch -t 200101010000 old",
        "mkdir -p locked/deep; echo x > locked/deep/.wh.real; chmod 0 locked/deep/.wh.real; chmod 500 locked",
        "head -c 20000 /dev/urandom > too-large-for-the-document",
        "rm replaced; mkdir replaced; echo y > 'replaced/a\nb'; echo z >> twin; rm -r elsewhere",
    )
    for change in changes:
        workspace.run(f"set -e; cd /data; {change}")
        tree = workspace.run(LIST_TREE)
        assert workspace.call("POST", "pause")["state"] == "paused"
        workspace.call("POST", "resume")
        assert workspace.run(LIST_TREE) == tree
    for number in range(34):  # more than a workspace keeps as separate layers
        workspace.run(f"cd /data; rm -f file-{number - 2}; echo {number} > file-{number}")
    tree = workspace.run(LIST_TREE)
    fork = Workspace(workspace.api, workspace.call("POST", "fork")["id"])
    workspace.call("POST", "snapshots", name="changed")
    workspace.run("rm -r /data")
    assert fork.run(LIST_TREE) == create(template="changed").run(LIST_TREE) == tree
    assert workspace.call("GET")["restart_count"] == 0


def test_hard_links_exact_times_and_the_removal_of_a_deep_tree_survive_a_pause(create):
    workspace = create()
    workspace.run("mkdir -p d e $(printf 'a/%.0s' $(seq 1100)); echo x > d/f; ln d/f twin; : > e/f")
    workspace.run("mv d moved; echo more >> e/f; rm -r a")
    describe = "ls; stat -c '%n %h %y' twin moved/f e e/f"
    before = workspace.run(describe)
    workspace.call("POST", "pause")
    workspace.call("POST", "resume")
    assert workspace.run(describe) == before


@pytest.mark.parametrize("seconds", [0, 0.002], ids=["busy", "mostly asleep"])
def test_a_fork_has_all_files_while_a_process_moves_them(create, seconds):
    workspace = create()
    workspace.run("mkdir -p a/0 b; touch a/0/moved {a,b}/slow-to-scan-{1..200}")
    workspace.api.start(workspace.id, f"python3 -c '{MOVE_FOREVER}' {seconds}")
    workspace.run("until [ -e moving ]; do :; done")
    for _ in range(4):
        fork = Workspace(workspace.api, workspace.call("POST", "fork")["id"])
        assert fork.run("find -name moved | wc -l") == "1\n"


def test_commits_disturb_neither_job_control_nor_stopped_processes(create):
    workspace = create()
    # A process that waits for a child of vfork cannot be stopped.
    spawn = "os.posix_spawn('/bin/true', ['true'], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 0, 'pipe', 0, 0)])"
    script = f"""
        set -m; mkfifo pipe; python3 -c "import os; {spawn}" &
        sleep 600 & kill -STOP $!; stopped=$!
        sh -c 'until [ -e done ]; do : > busy; done'
        echo $? $(grep State /proc/$stopped/status)
    """
    process = workspace.api.start(workspace.id, f"{{ {script} }} 2> /dev/null")
    workspace.run("until [ -e busy ] && grep -q 'State:.D' /proc/*/status; do :; done 2> /dev/null")
    for number in range(5):
        workspace.run(f"echo {number} > file")
    workspace.run("touch done")
    assert workspace.wait(process)[0] == "0 State: T (stopped)\n"


@pytest.mark.parametrize("work", [":", ": > changing"], ids=["computes", "changes files"])
def test_commits_do_not_cut_a_blocked_write_short_while_another_process(create, work):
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
    workspace.run("echo > /dev/shm/go; until [ -e /dev/shm/done ]; do :; done")
    fork = Workspace(workspace.api, workspace.call("POST", "fork")["id"])
    assert fork.run("cat [fg]") == "new"


def test_a_process_cannot_make_its_agent_the_first_to_be_killed_for_memory(create):
    for directory in ("/proc/1", "/proc/1/task/1"):
        assert "Read-only" in create().run(f"! echo 1000 > {directory}/oom_score_adj")


def test_the_calls_of_package_managers_and_su_seem_to_succeed(create):
    calls = "os.chown('.', 5, 5); os.setpriority(0, 0, 5); os.setuid(5); print(os.getuid())"
    assert create().run(f'python3 -c "import os; {calls}"') == "0\n"


def test_a_command_that_cannot_exist_is_refused_instead_of_given_an_exit_code(create):
    workspace = create()
    with pytest.raises(AccordClientError, match="NUL"):
        workspace.call("POST", "processes", command="echo \0")
    with pytest.raises(AccordClientError, match="without '='"):
        workspace.call("POST", "processes", command="true", env={"A=B": "c"})


def test_limits_bound_a_workspace(create):
    workspace = create()
    _, end = workspace.wait(workspace.api.start(workspace.id, "sleep 600", timeout=0.1))
    assert end["timed_out"]
    hog = "python3 -c 'import time; data = b\"x\" * (200 << 20); time.sleep(600)'"
    assert workspace.wait(workspace.api.start(workspace.id, hog))[1]["signal"] == 9
    workspace.run("echo kept > small")
    with pytest.raises(Unavailable, match="exceeded the limit of 20"):
        workspace.run("for n in 1 2 3; do head -c 10M /dev/zero > $n; done")
    assert workspace.run("ls") == "small\n"
    workspace.call("POST", "resume", timeout=0)
    with pytest.raises(NotFound):
        workspace.run("true")
    with pytest.raises(AccordClientError, match="Ask for less"):
        create(memory=1 << 45)


@pytest.mark.requires("curl")
def test_only_allowed_hosts_are_reached_and_only_on_request(client, create, mirror_port):
    def get(host: str) -> str:
        return f"curl -s --noproxy '' http://{host}:{mirror_port}/ || echo unreachable"

    assert create().run(get("localhost")) == "unreachable\n"
    workspace = create(network=True)
    assert workspace.run(get("localhost")) == "a package"
    assert "is not allowed" in workspace.run(get("example.org"))
    assert "private address" in workspace.run(get("127.0.0.2"))
    assert workspace.run(f"unset http_proxy HTTP_PROXY; {get('localhost')}") == "unreachable\n"
    assert client.run(execute=get("localhost"), network=True).stdout == "a package"
    assert client.run(execute=get("localhost")).stdout == "unreachable\n"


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
