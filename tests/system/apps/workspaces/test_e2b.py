"""E2B's own clients, unmodified, against a server that needs tokens."""

from __future__ import annotations

import gzip
import io
import json
import os
import select
import socket
import socketserver
import subprocess
import sys
import threading
import zipfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import e2b
import httpx
import pytest
from e2b_code_interpreter import Sandbox
from playwright.sync_api import Browser, expect

from accord.client import Client
from tests.support.browser import launch_browser, open_page, sign_in
from tests.support.command_line import accord
from tests.support.images import MARKER, MARKER_PATH, build_image, entry, push_image, run_registry
from tests.support.requirements import NODE_MODULES, require
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

DOMAIN = "boxes.test"
BASH = entry("usr/bin/bash", '#!/bin/sh\n[ $1 = -l ] && shift\nexec /bin/sh "$@"\n', mode=0o755)
JAVASCRIPT = """
const { Sandbox } = require('@e2b/code-interpreter');
(async () => {
  const box = await Sandbox.create();
  const events = [];
  await box.files.makeDir('dir');
  const seen = new Promise(resolve => events.push(resolve));
  const watch = await box.files.watchDir('dir', events[0]);
  await box.files.write('dir/n', '21');
  const { name } = await seen;
  await watch.stop();
  const { stdout } = await box.commands.run('echo $(( 2 * $(cat dir/n) ))');
  await box.runCode('x = 6');
  const { text } = await box.runCode('x * 7');
  console.log(JSON.stringify([name, stdout, text, await box.kill(), await box.isRunning()]));
})();
"""
COOKIE_SERVER = """python3 -c '
from wsgiref.simple_server import make_server
make_server("", 8000, lambda _, start: start("200 OK", [("Set-Cookie", "a=b")]) and []).serve_forever()'
"""
ECHO_SERVER = """python3 -c '
import http.server as h
class Echo(h.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\n\\r\\n" + bytes(self.headers))
    def do_PUT(self):
        self.wfile.write(self.rfile.read(int(self.headers["Content-Length"])))
h.ThreadingHTTPServer(("", 8000), Echo).serve_forever()' >/dev/null 2>&1 &
until curl -s localhost:8000; do :; done
"""
OVER_TLS = """
import httpx, os
from e2b_code_interpreter import Sandbox
box = Sandbox.create(proxy=os.environ["HTTPS_PROXY"])
box.files.write("index.html", "served")
box.commands.run("python3 -m http.server 8000 >/dev/null 2>&1 & until curl -s localhost:8000; do :; done")
print(httpx.get(f"https://{box.get_host(8000)}/").text, httpx.get(box.download_url("index.html")).text)
print(box.run_code("6 * 7").text, box.kill())
"""


def create_token(server: RunningServer, user: str, role: str) -> str:
    options = ("--user", user, "--role", role, "--data", str(server.data))
    return accord(None, "token", "create", *options).stdout.decode().strip()


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with run_registry(tmp_path_factory.mktemp("registry")) as address:
        yield address


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, registry: str) -> Iterator[RunningServer]:
    require("uid range")
    running = RunningServer(
        tmp_path_factory.mktemp("e2b"),
        ["--compat", "--tls", "--gateway-tokens"],
        ACCORD_WORKSPACES_DOMAIN=DOMAIN,
        ACCORD_SANDBOX_ALLOWED_HOSTS=f"localhost:{registry.partition(':')[2]},127.0.0.1",
        ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry}",
    )
    create_token(running, "admin", "admin")
    running.start()
    yield running
    running.stop()


@pytest.fixture(autouse=True)
def token(
    server: RunningServer, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> str:
    """Point the clients at the server, as a new user."""
    secret = create_token(server, request.node.name[5:25].replace("_", "-").strip("-"), "submitter")
    for name, value in {
        "API_URL": server.url,
        "SANDBOX_URL": server.url,
        "API_KEY": secret,
    }.items():
        monkeypatch.setenv(f"E2B_{name}", value)
    return secret


@pytest.fixture
def browser() -> Iterator[Browser]:
    yield from launch_browser()


def test_the_page_and_the_command_say_what_runs_now(server, token, browser):
    cell = "import os, time\nwhile not os.path.exists('go'): time.sleep(0.05)\n1 / 0"
    with (
        ThreadPoolExecutor() as threads,
        Sandbox.create(metadata={"rollout": "16"}),
        Sandbox.create(metadata={"rollout": "17"}) as box,
    ):
        command = box.commands.run("cat # waits", background=True, stdin=True)
        execution = threads.submit(box.run_code, cell)

        for page in open_page(browser, server):
            sign_in(page, token)
            page.goto("/workspaces")
            page.get_by_label("Metadata").fill("rollout:17")
            page.get_by_role("button", name="Filter").click()
            expect(page.locator("#workspaces tbody tr")).to_have_count(1)
            page.get_by_role("link", name=box.sandbox_id).click()
            expect(page.locator("#running pre")).to_have_text(["cat # waits", cell])

            shown = accord(server, "workspace", "show", box.sandbox_id, ACCORD_TOKEN=token)
            assert b"running    cat # waits  (since 20" in shown.stdout
            assert b"running    cell: import os, time" in shown.stdout
            assert b"metadata   rollout:17" in shown.stdout

            command.kill()
            box.files.write("go", "")
            assert execution.result().error.name == "ZeroDivisionError"
            expect(page.locator("#running")).to_contain_text("No command or cell is running")
            expect(page.locator("#commands")).to_contain_text("raised ZeroDivisionError")

            box.kill()
            expect(page.locator("#workspace .status")).to_have_text("deleted")
            expect(page.get_by_text("Delete…")).to_be_hidden()


def test_commands_files_terminals_and_code_work():
    with Sandbox.create(envs={"N": "21"}, metadata={"job": "a b"}) as box:
        assert box.commands.run("echo $((2 * N))").stdout == "42\n"
        with pytest.raises(e2b.CommandExitException) as raised:
            box.commands.run("echo no >&2; exit 3")
        assert (raised.value.exit_code, raised.value.stderr) == (3, "no\n")

        reader = box.commands.run("cat", background=True, stdin=True)
        assert [process.args[-1] for process in box.commands.list()] == ["cat"]
        box.commands.send_stdin(reader.pid, "typed")
        box.commands.close_stdin(reader.pid)
        assert reader.wait().stdout == "typed"

        box.files.write("dir/data", data := os.urandom(1 << 20))
        assert box.files.read("dir/data", format="bytes") == data
        assert [entry.name for entry in box.files.list("dir")] == ["data"]
        box.files.write_files([{"path": "a", "data": ""}, {"path": "b", "data": "\r\n--\r"}])
        assert [box.files.read(name, format="bytes") for name in "ab"] == [b"", b"\r\n--\r"]

        terminal, screen = box.pty.create(e2b.PtySize(rows=30, cols=99)), bytearray()
        box.pty.send_stdin(terminal.pid, b"stty size; exit\n")
        terminal.wait(on_pty=screen.extend)
        assert b"30 99" in screen

        box.run_code("x = 6")
        assert box.run_code("x * 7").text == "42"
        assert getattr(box.run_code("1 / 0").error, "name", "") == "ZeroDivisionError"

        assert [info.metadata for info in Sandbox.list().next_items()] == [{"job": "a b"}]


def test_a_named_user_has_only_its_own_permissions():
    with Sandbox.create() as box:
        box.files.write("/root/key", "answer", user="root")
        box.files.write("/srv/own", "")
        assert [box.files.get_info(path).owner for path in ("/root/key", "/srv/own")] == [
            "root",
            "user",
        ]
        with pytest.raises(e2b.SandboxException, match="Permission denied"):
            box.files.read("/root/key", user="user")
        with pytest.raises(e2b.CommandExitException, match="Permission denied"):
            box.commands.run("cat /root/key")


@pytest.mark.requires("root")  # for a freezer
def test_memory_is_kept_or_the_request_is_refused():
    with Sandbox.create() as box:
        box.run_code("x = 42")
        box.pause()
        assert box.connect().run_code("x").text == "42"
        with pytest.raises(e2b.SandboxException, match="Only files can be copied"):
            box.create_snapshot()


def test_templates_are_built_on_an_image_from_a_registry(registry, tmp_path):
    push_image(build_image(tmp_path, [BASH]), registry, "library/box:1")
    (tmp_path / "numbers").write_text("42\n")
    dockerfile = "FROM box:1\nWORKDIR /app\nCOPY numbers .\nENV A=b\nRUN echo $A > /etc/mark\n"
    e2b.Template.build(
        e2b.Template(file_context_path=tmp_path).from_dockerfile(dockerfile), "built"
    )
    with Sandbox.create("built") as box:
        assert box.commands.run(f"cat numbers /etc/mark {MARKER_PATH}").stdout == f"42\nb\n{MARKER}"
    with pytest.raises(e2b.BuildException, match="pulls no images"):
        e2b.Template.build(e2b.Template().from_image("localhost:1/box"), "refused")


def test_commands_run_as_the_user_of_the_image(server, token, registry, tmp_path):
    image = build_image(tmp_path, [BASH], user="7:8", working_dir="/not/in/layers")
    describe = "echo $(id -u):$(id -g) $PWD"
    created = accord(server, "env", "create", "own", "--image", image, "--token", token)
    assert created.returncode == 0, created.stderr
    with Sandbox.create("own") as box:
        assert box.commands.run(describe).stdout == "7:8 /not/in/layers\n"
        assert box.commands.run(describe, user="root").stdout == "0:0 /not/in/layers\n"
    push_image(image, registry, "library/unprivileged:1")
    steps = e2b.Template().from_image("unprivileged:1").run_cmd("[ $(id -u) = 7 ]")
    e2b.Template.build(steps, "built")
    with Sandbox.create("built") as box:
        assert box.commands.run(describe).stdout == "7:8 /\n"


def test_a_snapshot_with_memory_is_refused_if_it_would_lack_shared_memory():
    with Sandbox.create() as box:
        box.commands.run("echo 42 > /dev/shm/answer")
        with pytest.raises(e2b.SandboxException, match="Only files can be copied"):
            box.create_snapshot()


def test_a_server_can_copy_only_files_by_default_and_the_copy_says_so(tmp_path, monkeypatch):
    with ExitStack() as stack:
        own = RunningServer(tmp_path, ["--compat", "--workspaces-copy-files-only"])
        own.start()
        stack.callback(own.stop)
        monkeypatch.setenv("E2B_API_URL", own.url)
        monkeypatch.setenv("E2B_SANDBOX_URL", own.url)
        monkeypatch.setenv("E2B_API_KEY", "none")
        box = stack.enter_context(Sandbox.create())
        with Sandbox.create(box.create_snapshot().snapshot_id) as complete:
            assert complete.get_info().metadata == {}
        box.commands.run("echo kept > file; sleep 600 >/dev/null 2>&1 &")
        with Sandbox.create(box.create_snapshot().snapshot_id) as copy:
            assert copy.files.read("file") == "kept\n"
            assert copy.get_info().metadata == {"accord.memory": "not copied"}
        with pytest.raises(e2b.SandboxException, match="Only files can be copied"):
            box.create_snapshot(mode="full")


def test_a_kill_for_memory_is_a_result_only_if_the_build_chose_the_limit():
    hog = "python3 -c 'import time; data = b\"x\" * (600 << 20); time.sleep(600)'; echo 0"
    e2b.Template.build(e2b.Template().from_template("base"), "chosen", memory_mb=128)
    with Sandbox.create("chosen") as box:
        assert "out of memory" in str(box.commands.run(hog).error)
    e2b.Template.build(e2b.Template().from_template("base"), "unlimited")
    with Sandbox.create("unlimited") as box:
        with pytest.raises(
            e2b.SandboxException, match=r"default memory limit.*memory_mb.*caused_by=workspace"
        ):
            box.commands.run(hog)
        listed = {info.sandbox_id: info for info in Sandbox.list().next_items()}
        assert listed[box.sandbox_id].metadata["accord.caused_by"] == "workspace"


def test_a_build_copies_files_as_a_dockerfile_does(tmp_path):
    (tmp_path / "link").mkdir()
    for name in (".a.txt", "-b.txt", "link/c"):
        (tmp_path / name).touch()
    template = e2b.Template(file_context_path=tmp_path).from_template("base")
    steps = template.set_envs({"APP": "/app"}).set_workdir("$APP")
    steps.run_cmd("mkdir real; ln -s real link").copy(".", ".").copy("*.txt", "${APP}/texts/")
    e2b.Template.build(steps, "copied")
    with Sandbox.create("copied") as box:
        assert sorted(box.commands.run("find /app /tmp -type f").stdout.split()) == [
            f"/app/{name}"
            for name in ("-b.txt", ".a.txt", "real/c", "texts/-b.txt", "texts/.a.txt")
        ]


def test_build_steps_are_cached_for_each_user(server):
    def build(last_step: str, *, skip_cache: bool = False, api_key: str | None = None) -> list[str]:
        stamp = "cat /proc/sys/kernel/random/uuid >> /tmp/stamps"
        steps = (
            e2b.Template().from_template("base").run_cmd(stamp).run_cmd(f"{stamp} # {last_step}")
        )
        e2b.Template.build(steps, "stamped", skip_cache=skip_cache, api_key=api_key)
        with Sandbox.create("stamped", api_key=api_key) as box:
            return str(box.files.read("/tmp/stamps")).split()

    first = build("a")
    assert build("a") == first
    assert [stamp in first for stamp in build("b")] == [True, False]
    assert not {*build("a", api_key=create_token(server, "other", "submitter"))} & {*first}
    rebuilt = build("a", skip_cache=True)
    assert not {*rebuilt} & {*first}
    assert build("b")[0] == rebuilt[0]


def test_concurrent_builds_share_layers_with_deletions(server, token, tmp_path):
    image = build_image(tmp_path, [BASH])
    assert not accord(server, "env", "create", "own", "--image", image, "--token", token).returncode
    fill = "head -c 1100000 /dev/urandom >"

    def build(name: str) -> str:
        steps = e2b.Template().from_template("own")
        for command in (
            f"mkdir -p /a/dir; touch /a/dir/old /a/gone /a/x /a/y; {fill} /a/first",
            "rm -r /a/dir /a/gone; mkdir /a/dir; touch /a/dir/new",
            f"rm /a/first; {fill} /a/second",
            f"rm /a/{name}",
        ):
            steps = steps.run_cmd(command)
        e2b.Template.build(steps, name, memory_mb=128)
        with Sandbox.create(name) as box:
            files = box.commands.run("cd /a; find * -type f").stdout.split()
            assert {*files} == {"dir/new", "second", "x", "y"} - {name}
            return str(box.commands.run("stat -c %i /a/second; md5sum /a/second").stdout)

    with ThreadPoolExecutor() as pool:
        assert len({*pool.map(build, "xy")}) == 1


def test_a_refused_connection_is_reported():
    with Sandbox.create() as box:
        assert "sandbox.allowed_hosts" in box.commands.run("! getent ahostsv4 other.test").stderr
        assert box.get_info().metadata["accord.refused_hosts"] == "other.test"


def test_a_running_sandbox_can_narrow_its_network(registry):
    with Sandbox.create(allow_internet_access=False) as box:
        # Without this entry, localhost is the executor's machine.
        box.commands.run(": > /etc/hosts", user="root")

        def is_reachable() -> bool:
            address = "$(getent ahostsv4 localhost | awk '{print $1; exit}')"
            command = f"curl -s http://{address}:{registry.partition(':')[2]}/v2/ || echo failed"
            return {"{}": True, "failed": False}[box.commands.run(command).stdout.strip()]

        assert not is_reachable()
        box.update_network({})
        assert is_reachable()
        box.update_network({"allow_out": ["example.org"], "deny_out": ["0.0.0.0/0"]})
        assert not is_reachable()
        box.update_network({"allow_out": ["127.0.0.0/8"], "deny_out": ["0.0.0.0/0"]})
        assert is_reachable()
        box.update_network({"allow_internet_access": False})
        box.pause(keep_memory=False)
        box.connect()
        assert not is_reachable()


def test_ports_are_private_in_accords_own_api_and_get_no_token(server, token):
    bearer = {"Authorization": f"Bearer {token}"}
    with httpx.Client(base_url=server.url, trust_env=False, timeout=60) as http:
        created = http.post("/api/v1/workspaces", json={}, headers=bearer).json()
        with Sandbox.connect(created["id"]) as box:
            box.commands.run(ECHO_SERVER)
            http.headers.update({"E2b-Sandbox-Id": box.sandbox_id, "E2b-Sandbox-Port": "8000"})
            assert http.get("/").status_code == 401
            http.headers["E2B-Traffic-Access-Token"] = box.traffic_access_token or ""
            assert (
                "Bearer its-own" in http.get("/", headers={"Authorization": "Bearer its-own"}).text
            )
            for name in ("X-API-Key", "X-RapidAPI-Key"):
                assert token not in http.get("/", headers={**bearer, name: token}).text
            assert "Basic" not in http.get("/", auth=("ann", token)).text


def test_a_response_that_a_port_cuts_off_is_an_error(server):
    start = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n"
    with Sandbox.create() as box, httpx.Client(trust_env=False, timeout=60) as http:
        box.commands.run(ECHO_SERVER)
        http.headers.update({"E2b-Sandbox-Id": box.sandbox_id, "E2b-Sandbox-Port": "8000"})
        assert http.put(server.url, content=start + b"0\r\n\r\n").text == "ab"
        with pytest.raises(httpx.RemoteProtocolError):
            http.put(server.url, content=start)


def test_a_build_expands_variables_whole_and_without_the_shells_warnings():
    steps = e2b.Template().from_template("base").set_envs({"LC_ALL": "xx_XX", "A": "a" * 5000})
    e2b.Template.build(steps.set_envs({"A": "$A:b"}).set_workdir("/srv"), "expanded")
    with Sandbox.create("expanded") as box:
        assert box.commands.run("echo $PWD $A").stdout == f"/srv {'a' * 5000}:b\n"


def test_visitors_cannot_lock_the_owner_out(server):
    with Sandbox.create() as box, ExitStack() as stack:
        box.commands.run(ECHO_SERVER)
        headers = {"E2b-Sandbox-Id": box.sandbox_id, "E2b-Sandbox-Port": "8000"}
        lines = [
            "POST / HTTP/1.1",
            "Host: a",
            "Content-Length: 9",
            *map(": ".join, headers.items()),
        ]
        address = ("localhost", int(server.url.rpartition(":")[2]))
        visitors = [stack.enter_context(socket.create_connection(address)) for _ in range(33)]
        for visitor in visitors:
            visitor.sendall("\r\n".join([*lines, "", ""]).encode())
        assert b" 429 " in select.select(visitors, [], [], 60)[0][0].recv(100)
        assert box.commands.run("echo mine").stdout == "mine\n"


def test_pip_installs_on_the_default_template():
    wheel = io.BytesIO()
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr("answer.py", "def main(): print(42)")
        for name, text in {
            "METADATA": "Metadata-Version: 2.1\nName: answer\nVersion: 1\n",
            "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n",
            "entry_points.txt": "[console_scripts]\nanswer = answer:main\n",
            "RECORD": "",
        }.items():
            archive.writestr(f"answer-1.dist-info/{name}", text)
    with Sandbox.create() as box:
        box.files.write("answer-1-py3-none-any.whl", wheel.getvalue())
        assert box.run_code("!pip install --no-index *.whl\nimport answer").error is None
        assert box.commands.run("answer").stdout == "42\n"


def test_a_command_that_is_too_long_for_linux_is_refused():
    longest = "echo ran".ljust((128 << 10) - 1)
    with Sandbox.create() as box:
        assert box.commands.run(longest).stdout == "ran\n"
        with pytest.raises(e2b.InvalidArgumentException, match="Write it to a file"):
            box.commands.run(f"{longest} ")


def test_a_printed_line_arrives_in_one_piece():
    with Sandbox.create() as box:
        box.run_code("import os\nclass Slow:\n    def __str__(self): return str(os.system('true'))")
        assert box.run_code("print('status', Slow())").logs.stdout == ["status 0\n"]


def test_a_file_named_like_a_standard_module_does_not_break_code():
    with Sandbox.create() as box:
        box.commands.run("echo 'n = 42' | tee ast.py token.py own.py")
        assert box.run_code("import own; own.n").text == "42"


def test_others_cannot_use_a_sandbox(server):
    with Sandbox.create() as box:
        with pytest.raises(e2b.NotFoundException):
            Sandbox.connect(box.sandbox_id, api_key=create_token(server, "mallory", "submitter"))
        with pytest.raises(e2b.AuthenticationException):
            Sandbox.create(api_key="guessed")
        headers = {"E2b-Sandbox-Id": box.sandbox_id, "X-Access-Token": "guessed"}
        url = f"{server.url}/files?path=/etc/passwd"
        assert httpx.get(url, headers=headers, trust_env=False).status_code == 401
        headers["E2B-Traffic-Access-Token"] = box.traffic_access_token or ""
        assert httpx.get(url, headers=headers, trust_env=False).status_code == 401
        assert box.list_code_contexts()


def test_file_transfers_that_cannot_complete_are_refused():
    with Sandbox.create() as box:
        body, headers = 2 * gzip.compress(b"a"), {"Content-Encoding": "gzip"}
        response = httpx.post(box.upload_url("f"), content=body, headers=headers, trust_env=False)
        assert response.status_code == 400
        box.commands.run("mkfifo pipe")
        with pytest.raises(e2b.SandboxException, match="named pipe"):
            box.files.read("pipe")


def test_a_port_never_shares_the_origin_of_the_website(server):
    with Sandbox.create() as box:
        box.commands.run(COOKIE_SERVER, background=True)
        headers = {"E2b-Sandbox-Id": box.sandbox_id, "E2b-Sandbox-Port": "8000"}

        def fetch() -> httpx.Response | None:
            response = httpx.get(f"{server.url}/", headers=headers, trust_env=False)
            return response if response.is_success else None

        response = poll_until(fetch)
    assert response is not None
    assert response.headers["Content-Security-Policy"] == "sandbox"
    assert response.headers["Cache-Control"] == "no-store"
    assert "Set-Cookie" not in response.headers


def test_hidden_test_cases_never_run_beside_a_process_of_their_user(server, token):
    with Client(server.url, create_token(server, "teacher", "admin")) as teacher:
        groups = [{"cases": [{"expected": "1\n"}]}]
        teacher.put_problem("secret", {"audience": {"everyone": True}, "groups": groups})

    with Sandbox.create() as box, Client(server.url, token) as student:
        box.commands.run("echo kept > file; sleep 600 >/dev/null 2>&1 &")
        assert (
            student.wait(student.submit_to("secret", "echo 1", language="bash").id).verdict == "ok"
        )

        for call in (
            lambda: box.commands.run("true"),
            lambda: box.files.exists("file"),
            lambda: box.files.read("file"),
            lambda: box.run_code("1"),
            box.connect,
            box.get_info,
        ):
            with pytest.raises(
                e2b.SandboxException, match="Hidden test cases had to run"
            ) as raised:
                call()
            assert raised.type is e2b.SandboxException, "a subclass would blame the command"
        assert not box.is_running()

        assert (
            accord(server, "workspace", "restore", box.sandbox_id, "--token", token).returncode == 0
        )
        assert box.commands.run("cat file; pgrep -c sleep || true").stdout == "kept\n0\n"
        assert box.get_info().metadata == {"accord.restarts": "1"}


@pytest.mark.requires("node", NODE_MODULES / "e2b")
def test_javascript_clients_work():
    env = {**os.environ, "NODE_PATH": str(NODE_MODULES)}
    result = subprocess.run(["node", "-e", JAVASCRIPT], capture_output=True, env=env, check=False)
    assert result.returncode == 0, result.stderr.decode()
    assert json.loads(result.stdout) == ["n", "42\n", "42", True, False]


class LoopbackTunnel(socketserver.StreamRequestHandler):
    """Stands in for a wildcard name in the DNS: an HTTPS proxy to which every name is this machine."""

    def handle(self) -> None:
        port = int(self.rfile.readline().split()[1].rpartition(b":")[2])
        for _ in iter(self.rfile.readline, b"\r\n"):
            continue
        with socket.create_connection(("127.0.0.1", port)) as upstream, suppress(ConnectionError):
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            peers = {self.connection: upstream, upstream: self.connection}
            while data := (source := select.select([*peers], [], [])[0][0]).recv(1 << 16):
                peers[source].sendall(data)


def test_wildcard_names_work_over_tls(server, token):
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), LoopbackTunnel) as tunnel:
        threading.Thread(target=tunnel.serve_forever).start()
        env = {
            "E2B_API_KEY": token,
            "E2B_DOMAIN": f"{DOMAIN}:{server.url.rpartition(':')[2]}",
            "SSL_CERT_FILE": str(server.data / "website.pem"),
            "HTTPS_PROXY": f"http://127.0.0.1:{tunnel.server_address[1]}",
        }
        result = subprocess.run(
            [sys.executable, "-c", OVER_TLS], capture_output=True, env=env, check=False
        )
        tunnel.shutdown()
    assert result.stdout == b"served served\n42 True\n", result.stderr.decode()
