"""``accord.client`` against a real server: what user code can rely on."""

from __future__ import annotations

import copy
import multiprocessing
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import httpx
import pytest

from accord.client import Client, Conflict, Invalid, NotFound, Unreachable
from tests.support.command_line import accord


def test_a_program_runs_and_its_result_is_typed(client):
    task = client.run("print(6 * 7)", language="python")
    assert (task.status, task.verdict, task.exit_code, task.stdout) == ("success", "ok", 0, "42\n")
    assert task.ok
    assert task.done
    assert isinstance(task.wall_time, float)
    assert isinstance(task.peak_memory, int)


def test_a_used_client_and_its_results_and_errors_travel_between_processes(client):
    task = client.run(execute="echo 1")
    with copy.deepcopy(client) as duplicate:
        assert duplicate.get(task.id) == task
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        assert pool.submit(client.get, task.id).result() == task
        error = pool.submit(client.run, "x", language="nothing").exception()
    assert isinstance(error, Invalid)
    assert (error.code, error.field) == ("invalid", "language")


def test_a_lone_surrogate_in_any_content_gets_a_verdict(client):
    text = "a\ud800"
    assert client.run(f"print('{text}')", language="python").verdict == "runtime_error"
    assert client.run({"a": text}, execute="cmp a - && cat a", stdin=text, expected=text).ok
    cases = [{"stdin": text, "expected": text}, {"stdin": "a", "expected": text}]
    assert client.run(execute="cat", cases=cases).score == 1
    batch = client.stream_batch([{"execute": {"command": "cat"}, "stdin": text, "expected": text}])
    assert client.wait_batch(batch.id).ok


def test_a_path_is_read_where_content_belongs_and_is_text_elsewhere(client, tmp_path):
    file = tmp_path / "input"
    file.write_text("42")
    task = client.run({"a": file}, execute=["cat", Path("a"), "-"], stdin=file)
    assert task.stdout == "4242"


KILLED_WHILE_WAITING = """
import os, sys, urllib3
from accord.client import Client

def die_after_second_request(connection):
    urllib3.connection.HTTPConnection.getresponse = lambda _: os.kill(os.getpid(), 9)
    return getresponse(connection)

client = Client(sys.argv[1])
assert client.run(execute="echo 42", cancel_on_disconnect=True).stdout == "42\\n"
getresponse = urllib3.connection.HTTPConnection.getresponse
urllib3.connection.HTTPConnection.getresponse = die_after_second_request
client.run(execute="sleep 60", limits={"wall": 60}, cancel_on_disconnect=True)
"""


def test_task_of_a_killed_client_is_cancelled_if_it_asked_for_that(server, client):
    assert subprocess.run([sys.executable, "-c", KILLED_WHILE_WAITING, server.url]).returncode == -9
    assert client.wait("last").status == "cancelled"


def test_run_accepts_all_task_options(client):
    files = {"main.sh": "cat part; read line; echo $line $1 $NAME", "part": b"\xff\x00"}
    task = client.run(
        files, language="bash", stdin="typed\n", args=["arg"], env={"NAME": "env"}, name="all",
        labels={"a": "b"}, priority=3, limits={"wall": 5},
    )  # fmt: skip
    assert client.file(task.id, "stdout") == b"\xff\x00typed arg env\n"
    assert (task.name, task.labels, task.priority) == ("all", {"a": "b"}, 3)
    assert client.run(execute=["/bin/echo", "$HOME"]).stdout == "$HOME\n"
    assert client.run(execute="echo $((1+1))").stdout == "2\n"


def test_binary_input_and_output_round_trip(client):
    data = bytes(range(256)) * 500
    script = "cat; echo kept > out.txt; ln -s out.txt link.txt"
    task = client.run(execute=script, stdin=data, outputs=["*.txt"])
    assert client.file(task.id, "stdout") == data
    assert client.file(task.id, "stdout", start=len(data) - 3) == data[-3:]
    assert client.file(task.id, "stdout", start=len(data)) == b""
    assert client.file(task.id, task.outputs[0]["name"]) == b"kept\n"
    assert (len(task.outputs), task.outputs_dropped) == (1, ["link.txt"])
    assert task.verdict == "output_limit"


def test_events_report_status_and_output_and_can_be_resumed(client):
    source = "for n in 1 2 3; do echo $n; sleep 0.3; done"
    task = client.submit(source, language="bash")
    events, cursor = [], ""
    for event in client.events(task.id):
        events.append(event)
        cursor = event.id or cursor
        if cursor and any(e.kind == "output" for e in events):
            break
    rest = list(client.events(task.id, after=cursor))
    assert rest[-1].kind == "done"
    output: dict[int, bytes] = {e.offset: e.data for e in [*events, *rest] if e.stream == "stdout"}
    assert b"".join(output[at] for at in sorted(output)) == b"1\n2\n3\n"
    states = [e.task.status for e in rest if e.task]
    assert states[-1] == "success"


def test_a_repeated_submission_with_its_key_is_the_same_task(client):
    first = client.submit("print(1)", language="python", key="once")
    assert client.submit("print(1)", language="python", key="once").id == first.id
    with pytest.raises(Conflict) as refused:
        client.submit("print(2)", language="python", key="once")
    assert refused.value.code == "key_reused"


def test_cancel_stops_open_task_and_conflicts_on_finished_one(client):
    task = client.submit(execute="sleep 300")
    client.cancel(task.id)
    assert client.wait(task.id, 20).status == "cancelled"
    finished = client.run(execute="true")
    with pytest.raises(Conflict):
        client.cancel(finished.id)


def test_wait_raises_timeout_error(client):
    task = client.submit(execute="sleep 300")
    with pytest.raises(TimeoutError, match=task.id):
        client.wait(task.id, 0.2)
    client.cancel(task.id)


def test_list_supports_filter_order_and_limit(client):
    ids = [client.submit(execute=f"echo {n}", labels={"set": "paged"}).id for n in range(5)]
    assert [t.id for t in client.list(label="set:paged")] == ids[::-1]
    assert [t.id for t in client.list(label="set:paged", order="oldest", limit=2)] == ids[:2]
    for task_id in ids:
        client.wait(task_id)
    client.purge(ids[0])
    assert len(list(client.list(label="set:paged"))) == 4


def test_errors_have_distinct_classes_and_name_the_field(client):
    with pytest.raises(Invalid) as refused:
        client.submit("x", language="cobol")
    assert refused.value.field == "language"
    with pytest.raises(Invalid, match="not allowed"):
        client.submit("x", language="python", on_finish="https://localhost:1")
    with pytest.raises(Invalid, match="may not use the network") as refused:
        client.submit("x", language="python", network=True)
    assert refused.value.field == "network"
    with pytest.raises(NotFound):
        client.get("01ARZ3NDEKTSV4RRFFQ69G5FAV")
    with pytest.raises(Unreachable):
        Client("http://127.0.0.1:9").health()


def test_explain_and_retry_a_failed_task(client):
    task = client.run(execute="exit 3")
    assert "3" in client.explain(task.id)
    assert client.retry(task.id).raw["retry_of"] == task.id


def test_importing_it_loads_neither_http_nor_the_rest_of_accord():
    code = "import sys, accord.client; print(*sys.modules)"
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    )
    loaded = set(result.stdout.split())
    assert "http.client" not in loaded
    ours = {name for name in loaded if name.startswith("accord.")}
    assert all(name.startswith("accord.client") for name in ours)


def test_a_task_waits_for_another_and_finds_its_files(server, client):
    first = client.submit("cat > a.txt", language="bash", outputs=["*.txt"], live_input=True)
    second = client.submit("echo $(($(cat in/a.txt) * 7))", language="bash", after=[
        {"id": first.id, "directory": "in"}
    ])  # fmt: skip
    third = client.submit("exit 1", language="bash", after=second.id)
    last = client.submit("echo never", language="bash", after=third.id)
    assert first.id in client.explain(second.id)
    httpx.post(f"{server.url}/api/v1/tasks/{first.id}/stdin?close=true", content=b"6")
    assert client.wait(second.id).stdout == "42\n"
    assert client.wait(last.id).reason == "dependency_failed"
    assert f"{third.id} ended as runtime error" in client.explain(last.id)


def test_a_list_of_tasks_may_be_larger_than_a_request(client):
    task = {"execute": {"command": ["true"]}, "cases": [{"stdin": "7 " * 10_000}] * 10}
    batch = client.create_batch(tasks=[task] * 25, name="large")
    assert (batch.name, client.wait_batch(batch.id).counts["success"]) == ("large", 25)


BINARY_WRITER = r"""
import os, sys, time
out = b"\xff\xfe" + "ünï→".encode() * 5000 + bytes(range(256)) * 100
for at in range(0, len(out), 7001):  # cuts characters in two
    os.write(1, out[at:at + 7001])
    os.write(2, b"\x80%d\n" % at)
    time.sleep(0.01)
"""


EXPECTED_STDOUT = b"\xff\xfe" + "ünï→".encode() * 5000 + bytes(range(256)) * 100


EXPECTED_STDERR = b"".join(b"\x80%d\n" % at for at in range(0, len(EXPECTED_STDOUT), 7001))


def test_events_bring_every_byte_in_order_while_the_program_runs(server, client):
    task_id = server.submit(
        language="python", source=BINARY_WRITER + "sys.stdin.read()", live_input=True
    )
    streams = {"stdout": b"", "stderr": b""}
    for event in client.events(task_id):
        if event.kind == "output":
            assert event.offset == len(streams[event.stream])
            streams[event.stream] += event.data
            if streams == {
                "stdout": EXPECTED_STDOUT,
                "stderr": EXPECTED_STDERR,
            }:  # it cannot end before this
                httpx.post(f"{server.url}/api/v1/tasks/{task_id}/stdin?close=true")
    assert client.get(task_id).status == "success"
    assert client.file(task_id, "stdout") == EXPECTED_STDOUT


def test_logs_followed_are_byte_exact(server):
    followed = accord(server, "logs", "-f", server.submit(language="python", source=BINARY_WRITER))
    assert (followed.stdout, followed.stderr) == (EXPECTED_STDOUT, EXPECTED_STDERR)


def test_run_cancels_the_task_that_it_no_longer_waits_for(client: Client) -> None:
    with pytest.raises(TimeoutError):
        client.run(execute="sleep infinity", name="given up", timeout=0)
    assert client.wait(next(client.list(search="given up")).id, 20).status == "cancelled"


@pytest.mark.parametrize(
    ("program", "options"),
    [
        ({"main.py": "import os; os.system('ls data | wc -l; data/0')"}, {"language": "python"}),
        ({}, {"execute": "ls data | wc -l; data/0"}),
    ],
)
def test_many_files_arrive_as_few_do(client, program, options):
    files = {f"data/{number}": b"\xff" for number in range(300)} | {"data/0": "#!/bin/sh\necho ran"}
    assert client.run(files | program, **options).stdout == "300\nran\n"
