"""Published clients of other code execution services work unchanged, given only Accord's URL."""

from __future__ import annotations

import asyncio
import json
import resource
import socket
import subprocess
import sys
from contextlib import ExitStack
from typing import Literal

import httpx
import pytest

from accord.config import GatewaySettings
from accord.gateway.proxy.server import count_slow_clients
from tests.support.requirements import NODE_MODULES
from tests.support.waiting import poll_until
from tests.system.apps.compat.rewards import correct_completion, load_verl_reward


def test_thousands_of_idle_connections_do_not_block_others(server):
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    max_count = count_slow_clients(GatewaySettings(), hard_limit)
    address = ("127.0.0.1", int(server.url.rpartition(":")[2]))
    with ExitStack() as opened:

        def connect(host):
            return opened.enter_context(socket.create_connection(address, 60, (host, 0)))

        first = connect("127.0.0.1")
        silent = [connect("127.0.0.2") for _ in range(max_count + 50)]
        assert silent[0].recv(1) == b""
        # It is older than all of them, so it would be gone if they had only run out of time.
        first.sendall(b"GET /api/v1/health HTTP/1.1\r\nHost: localhost:%d\r\n\r\n" % address[1])
        assert first.recv(12) == b"HTTP/1.1 200"
        assert server.get("/api/v1/health")[0] == 200


# -- SandboxFusion ---------------------------------------------------------------------------


@pytest.mark.filterwarnings("ignore:.asyncio.iscoroutinefunction")  # the client calls it
def test_the_client_of_sandbox_fusion_runs_programs(server):
    from sandbox_fusion import RunCodeRequest, RunStatus, run_code

    request = RunCodeRequest(
        code="import sys\nprint(input() + open('a.txt').read())\nopen('b.txt', 'w').write('made')",
        language="python",
        stdin="hello ",
        files={"a.txt": "d29ybGQ="},
        fetch_files=["b.txt"],
    )
    result = run_code(request, endpoint=server.url)
    assert result.status is RunStatus.Success
    assert (result.run_result.stdout, result.run_result.return_code) == ("hello world\n", 0)
    assert result.files == {"b.txt": "bWFkZQ=="}

    wrong = run_code(RunCodeRequest(code="int main(", language="cpp"), endpoint=server.url)
    assert wrong.status is RunStatus.Failed
    assert wrong.compile_result.return_code != 0
    assert "error" in wrong.compile_result.stderr
    assert wrong.run_result is None

    slow = RunCodeRequest(code="while True: pass", language="python", run_timeout=1)
    assert run_code(slow, endpoint=server.url).run_result.status == "TimeLimitExceeded"


def test_verl_rewards_programs_by_what_they_print(server):
    score = load_verl_reward()
    url = f"{server.url}/run_code"
    completion, cases = correct_completion(1)
    assert score(url, None, 256, completion, cases, timeout=10)[0] == 1.0
    _, others = correct_completion(2)
    assert score(url, None, 256, completion, others, timeout=10)[0] == 0.0


# -- Piston ----------------------------------------------------------------------------------


def test_the_client_of_piston_runs_programs(server):
    from ultra_piston import File, PistonClient
    from ultra_piston.errors import BadRequestError

    client = PistonClient(base_url=f"{server.url}/api/v2/")
    versions = {item.language: item.version for item in client.get_runtimes()}
    assert versions["python"].startswith("3.")
    program = File(name="my.py", content="import sys\nprint(input(), sys.argv[1:])\nsys.exit(3)")
    result = client.post_execute("python", "3.x", program, stdin="in", args=["a"])
    assert (result.run.stdout, result.run.code, result.run.signal) == ("in ['a']\n", 3, None)
    broken = client.post_execute("c++", "*", File(content="int main("))
    assert broken.compile.code != 0
    with pytest.raises(BadRequestError):
        client.post_execute("python", "2.7", program)


@pytest.mark.requires("node", NODE_MODULES / "piston-client")
def test_the_client_of_piston_for_node_runs_programs(server, tmp_path):
    script = tmp_path / "run.mjs"
    script.write_text(
        f"import piston from '{NODE_MODULES}/piston-client/index.js';\n"
        f"const client = piston({{server: '{server.url}'}});\n"
        "console.log(JSON.stringify(await client.execute('python', 'print(6 * 7)')));\n"
    )
    result = subprocess.run(["node", script], capture_output=True, text=True, check=True)
    assert json.loads(result.stdout)["run"]["stdout"] == "42\n"


# -- Judge0 ----------------------------------------------------------------------------------


def test_the_client_of_judge0_runs_programs(server):
    import judge0

    client = judge0.Client(endpoint=server.url, headers={})
    program = "name = input()\nprint('Hello', name)"
    cases = [judge0.TestCase("Ann", "Hello Ann"), judge0.TestCase("Bob", "Hello Ann")]
    result = judge0.run(
        client=client, source_code=program, language=judge0.PYTHON, test_cases=cases
    )
    assert [item.status for item in result] == [judge0.Status.ACCEPTED, judge0.Status.WRONG_ANSWER]
    assert result[0].stdout == "Hello Ann\n"
    broken = judge0.run(client=client, source_code="int main(", language=judge0.CPP)
    assert broken.status == judge0.Status.COMPILATION_ERROR
    assert "error" in broken.compile_output


@pytest.mark.parametrize("paths", [{"CE": "/judge0"}, {"CE": "", "EXTRA_CE": "/extra"}])
def test_the_client_of_judge0_finds_its_default_language(server, monkeypatch, paths):
    import judge0

    monkeypatch.delattr(judge0, "_get_preview_client")  # the public cloud
    for flavor, path in paths.items():
        monkeypatch.setenv(f"JUDGE0_{flavor}_ENDPOINT", f"{server.url}{path}")
        monkeypatch.setenv(f"JUDGE0_{flavor}_AUTH_HEADERS", "{}")
        monkeypatch.setattr(judge0, f"JUDGE0_IMPLICIT_{flavor}_CLIENT", None)
    assert judge0.run(source_code="print(42)").stdout == "42\n"


def test_one_address_keeps_all_code_from_the_cloud_of_judge0(server):
    import judge0
    from judge0.data import LANGUAGE_TO_LANGUAGE_ID

    client = judge0.Client(endpoint=f"{server.url}/judge0", headers={})
    in_the_cloud = LANGUAGE_TO_LANGUAGE_ID["1.14.0-extra"]
    assert [alias for alias in in_the_cloud if not client.is_language_supported(alias)] == []


def test_the_other_client_of_judge0_runs_programs_of_several_files(server):
    from judge0_client import Judge0Client, MultiFileSubmission, SubmissionStatusId

    async def run():
        async with Judge0Client(server.url) as client:
            files = {"run": "cat a.txt; exit 2", "a.txt": "made"}
            submission = await client.create_submission(MultiFileSubmission(additional_files=files))
            while True:
                result = await client.get_submission(submission.token)
                if result.status.id > SubmissionStatusId.PROCESSING:
                    return result

    result = asyncio.run(run())
    assert result.status.id == SubmissionStatusId.RUNTIME_ERROR_NZEC
    assert (result.stdout, result.message) == ("made", "Exited with error status 2")


# -- MCP -------------------------------------------------------------------------------------


def mcp_client(server, over, **options):
    """Return the official client."""
    from mcp import Client, StdioServerParameters

    arguments = ["-m", "accord", "mcp", "--url", server.url]
    stdio = StdioServerParameters(command=sys.executable, args=arguments)
    return Client(f"{server.url}/mcp" if over == "http" else stdio, **options)


@pytest.mark.parametrize("mode", ["2026-07-28", "legacy"])
@pytest.mark.parametrize("over", ["http", "stdio"])
def test_mcp_client_can_use_the_tools(server, mode, over):
    async def use():
        async with mcp_client(server, over, mode=mode) as client:

            async def call(name, **arguments):
                result = await client.call_tool(name, arguments)
                return result.content[0].model_dump()["text"], result

            tools = {tool.name for tool in (await client.list_tools()).tools}
            assert {"run_code", "judge", "read_file", "explain"} <= tools
            code = "print(input())\nopen('made.txt', 'w').write('content')"
            output, result = await call("run_code", code=code, stdin="hello")
            assert "hello" in output
            task = result.structured_content["id"]
            assert (await call("read_file", task=task, path="made.txt"))[0] == "content"
            assert "0" in (await call("explain", task=task))[0]
            tests = [{"input": "1", "expected": "1"}, {"input": "2", "expected": "3"}]
            output, _ = await call("judge", code="print(input())", tests=tests)
            assert "1 of 2 tests are right" in output
            assert (await call("explain", task="nothing"))[1].is_error

    asyncio.run(use())


def tasks_extension(meanwhile):
    """Return what the official client needs to follow a task. ``meanwhile`` is awaited when it has one."""
    from mcp import Method
    from mcp.client.extension import ClientExtension, ResultClaim
    from mcp_types import CallToolResult, RequestParams, Result

    class Named(RequestParams):
        task_id: str

    class Handle(Result):
        result_type: Literal["task"]
        task_id: str

    class State(Result):
        status: str
        result: CallToolResult | None = None

    async def follow(handle, context):
        await meanwhile()
        get = Method("tasks/get", Named, State, name_param="taskId")
        state = State(status="working")
        while state.status == "working":
            state = await context.session.request(get, Named(task_id=handle.task_id))
        return state.result

    class Tasks(ClientExtension):
        identifier = "io.modelcontextprotocol/tasks"

        def claims(self):
            return [ResultClaim(result_type="task", model=Handle, resolve=follow)]

    return Tasks()


def test_long_mcp_calls_survive_gateway_restart_and_run_once(dedicated_server):
    server = dedicated_server

    def items(path):
        return server.get(f"/api/v1/{path}")[1]["items"]

    def control_executor(verb):
        name = poll_until(lambda: items("executors"), description="an executor")[0]["name"]
        httpx.post(f"{server.url}/api/v1/executors/{name}/{verb}", timeout=60).raise_for_status()

    def kill():
        poll_until(
            lambda: len(items("tasks?status=pending")) == 2, 100, description="both programs wait"
        )
        server.wait_replaced("gateway", server.kill("gateway"))
        server.wait_healthy()
        control_executor("release")

    async def run(over, **options):
        async with mcp_client(server, over, **options) as client:
            result = await client.call_tool("run_code", {"code": "print(42)"})
            while not result.structured_content:
                result = await client.call_tool("wait", {"task": result.content[0].text.split()[1]})
            return result.structured_content

    async def both():
        tasks = tasks_extension(lambda: asyncio.to_thread(kill))
        return await asyncio.gather(run("http", extensions=[tasks]), run("stdio", mode="legacy"))

    before = {task["id"] for task in items("tasks")}
    control_executor("drain")
    try:
        results = asyncio.run(both())
    finally:
        control_executor("release")
    assert [item["stdout"] for item in results] == ["42\n"] * 2
    assert len({task["id"] for task in items("tasks")} - before) == 2


ENDLESS_CALL = {"name": "run_code", "arguments": {"code": "import signal; signal.pause()"}}


def send_mcp_message(bridge, **message):
    print(json.dumps({"jsonrpc": "2.0", **message}), file=bridge.stdin, flush=True)


@pytest.fixture
def bridge(server):
    """A running ``accord mcp``."""
    argv = [sys.executable, "-m", "accord", "mcp", "--url", server.url]
    with subprocess.Popen(
        argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        yield process


@pytest.mark.parametrize("how", ["notification", "closed stdin", "SIGTERM"])
def test_abandoned_call_of_the_mcp_bridge_is_cancelled(server, bridge, how):
    send_mcp_message(bridge, id=1, method="tools/call", params=ENDLESS_CALL)
    running = "/api/v1/tasks?status=running&label=compat_api:mcp"
    (task,) = poll_until(lambda: server.get(running)[1]["items"], 60, "the program runs")
    if how == "notification":
        send_mcp_message(bridge, method="notifications/cancelled", params={"requestId": 1})
        send_mcp_message(bridge, id=2, method="ping")
        assert json.loads(bridge.stdout.readline())["id"] == 2
    elif how == "closed stdin":
        bridge.stdin.close()
        assert "stdin was closed" in bridge.stdout.read()
    else:
        bridge.terminate()
        assert bridge.wait() == 130
    assert server.get(f"/api/v1/tasks/{task['id']}?wait=15")[1]["status"] == "cancelled"


@pytest.mark.requires("uid range")
def test_cancelled_mcp_command_in_a_workspace_is_killed(server, bridge):
    send_mcp_message(bridge, id=1, method="tools/call", params={"name": "create_workspace"})
    workspace = json.loads(bridge.stdout.readline())["result"]["content"][0]["text"]
    arguments = {"workspace": workspace, "command": "sleep infinity", "timeout": 600}
    call = {"name": "run_in_workspace", "arguments": arguments}
    send_mcp_message(bridge, id=2, method="tools/call", params=call)

    def is_running():
        probe = {"workspace": workspace, "command": "cat /proc/*/comm"}
        send_mcp_message(bridge, id=3, method="tools/call", params={**call, "arguments": probe})
        return "sleep" in bridge.stdout.readline()

    poll_until(is_running, 60, "the command runs")
    send_mcp_message(bridge, method="notifications/cancelled", params={"requestId": 2})
    poll_until(lambda: not is_running(), 30, "the command has ended")
    httpx.delete(f"{server.url}/api/v1/workspaces/{workspace}", timeout=60).raise_for_status()
