"""Redundant execution end to end. There is one executor, so replicas are allowed to share it."""

from __future__ import annotations

import hashlib
import json

from accord.client import Client, Task
from tests.support.command_line import accord
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

QUORUM_OF_TWO = {"min_quorum": 2, "distinct": "none"}
PRINT_REPLICA_NUMBER = "import os\nprint('I am replica', os.environ['ACCORD_REPLICA'])\n"
SUM = """
import os
terms = [1 / n for n in range(1, 20_000)]
if int(os.environ["ACCORD_REPLICA"]) % 2:
    terms.reverse()
total = 0.0
for term in terms:
    total += term
print("sum", repr(total))
"""


def digests(task: Task) -> set[str | None]:
    return {replica.digest for replica in task.replicas}


def test_two_runs_of_one_program_agree(client):
    task = client.run("print(6 * 7)", language="python", redundancy=QUORUM_OF_TWO)
    assert (task.status, task.verdict, task.stdout) == ("success", "ok", "42\n")
    assert (task.quorum, task.agreeing_count, task.result_count) == (2, 2, 2)
    assert digests(task) == {hashlib.sha256(b"42\n").hexdigest()}
    assert [replica.canonical for replica in task.replicas].count(True) == 1


def test_two_runs_that_fail_alike_agree(client):
    task = client.run("raise SystemExit(3)", language="python", redundancy=QUORUM_OF_TWO)
    assert (task.status, task.verdict, task.exit_code) == ("run_failed", "runtime_error", 3)
    assert task.agreeing_count == 2


def test_numbers_agree_within_a_tolerance_and_not_without(client):
    tolerant = {"type": "numbers", "rel": 1e-9}
    task = client.run(SUM, language="python", redundancy={**QUORUM_OF_TWO, "comparator": tolerant})
    assert (task.status, task.agreeing_count, len(digests(task))) == ("success", 2, 2)
    exact = {**QUORUM_OF_TWO, "max_success_replicas": 2}
    task = client.run(SUM, language="python", redundancy=exact)
    assert (task.status, task.agreeing_count) == ("success", 2)  # the third is as the first was
    assert len(task.replicas) == 3
    assert [r.validity for r in task.replicas].count("invalid") == 1


def test_nondeterministic_program_has_no_consensus_but_keeps_each_output(client):
    policy = {**QUORUM_OF_TWO, "max_success_replicas": 3, "max_total_replicas": 4}
    task = client.run(PRINT_REPLICA_NUMBER, language="python", redundancy=policy)
    assert (task.status, task.reason, task.verdict) == ("failed", "no_consensus", None)
    assert task.stdout == ""
    for replica in task.replicas:
        printed = f"I am replica {replica.number}\n".encode()
        assert replica.digest == hashlib.sha256(printed).hexdigest()
        assert client.file(task.id, "stdout", replica=replica.number) == printed
    assert len(digests(task)) == len(task.replicas) == 4
    assert "agree" in client.explain(task.id)


LARGE_SUM = """
import os
print(("1.5 " * 5000) + repr(1 + int(os.environ["ACCORD_REPLICA"]) * 1e-12))
"""


def test_large_outputs_are_compared_in_a_sandbox(client):
    tolerant = {"type": "numbers", "rel": 1e-9}
    task = client.run(
        LARGE_SUM, language="python", redundancy={**QUORUM_OF_TWO, "comparator": tolerant}
    )
    assert (task.status, task.agreeing_count, len(digests(task))) == ("success", 2, 2)
    assert task.raw["comparison"]["state"] == "over"
    assert task.raw["comparison"]["executor"] == task.replicas[0].executor
    differing = {**QUORUM_OF_TWO, "comparator": {"type": "numbers"}, "max_success_replicas": 2}
    task = client.run(LARGE_SUM, language="python", redundancy=differing)
    assert (task.status, task.reason) == ("failed", "no_consensus")


COMPARATOR = """
import json, pathlib, sys
groups = {}
for number in sys.argv[2:]:
    folder = pathlib.Path("results") / number
    kept = (folder / "outputs" / "out" / "made.txt").read_text()
    said = (folder / "stdout").read_text()
    groups.setdefault((said.split()[0], kept), []).append(int(number))
print(json.dumps({"groups": [*groups.values()]}))
"""
WRITE_OUTPUT_FILE = """
import os, pathlib
pathlib.Path("out").mkdir()
pathlib.Path("out/made.txt").write_text("kept")
print("alike", os.environ["ACCORD_REPLICA"])
"""


def policy_with_comparator(source, **extra):
    program = {"type": "program", "language": "python", "source": source, **extra}
    return {**QUORUM_OF_TWO, "comparator": program}


def test_custom_comparator_decides_which_results_agree(client):
    policy = policy_with_comparator(COMPARATOR, execute={"args": ["first"]})
    task = client.run(WRITE_OUTPUT_FILE, language="python", outputs=["out/*"], redundancy=policy)
    assert (task.status, task.agreeing_count, len(digests(task))) == ("success", 2, 2)


def test_failing_comparator_ends_in_no_consensus(client):
    policy = {**policy_with_comparator("raise SystemExit(1)"), "max_success_replicas": 2}
    task = client.run(PRINT_REPLICA_NUMBER, language="python", redundancy=policy, timeout=60)
    assert (task.status, task.reason) == ("failed", "no_consensus")
    assert "ended with runtime_error" in task.raw["comparison"]["message"]


def test_batch_and_its_reduce_task_run_twice(client):
    task = {"execute": {"command": "echo {n}"}, "redundancy": QUORUM_OF_TWO}
    batch = client.create_batch(
        template=task,
        parameters={"n": {"range": [0, 2]}},
        reduce={"execute": {"command": "wc -l < data/results.jsonl"}, "redundancy": QUORUM_OF_TWO},
    )
    batch = client.wait_batch(batch.id, 90)
    assert (batch.status, batch.counts) == ("done", {"success": 2})
    reduce = client.get(batch.reduce_task)
    assert (reduce.status, reduce.stdout.strip(), reduce.agreeing_count) == ("success", "2", 2)


def test_replica_that_needs_a_distinct_executor_stays_pending(client, server):
    task = client.submit("print(1)", language="python", redundancy={"min_quorum": 2})
    task = poll_until(
        lambda: current if (current := client.get(task.id)).result_count == 1 else None,
        description="the first replica is over",
    )
    assert task.status == "pending"
    explanation = client.explain(task.id)
    assert explanation
    shown = accord(server, "show", task.id).stdout.decode()
    assert explanation in shown
    client.cancel(task.id)


# -- the command line ------------------------------------------------------------------------

RUN = ("run", "-", "-l", "python", "--quorum", "2", "--set", "redundancy.distinct=none")


def test_run_prints_the_agreed_output_once(server):
    result = accord(server, *RUN, stdin=b"print('once')")
    assert (result.returncode, result.stdout, result.stderr) == (0, b"once\n", b"")
    result = accord(server, *RUN, "--comparator", "lines", stdin=b"raise SystemExit(5)")
    assert result.returncode == 5


def test_run_without_consensus_exits_1_with_the_reason(server):
    source = b"import uuid\nprint(uuid.uuid4())\n"
    result = accord(server, *RUN, stdin=source)
    assert (result.returncode, result.stdout) == (1, b"")
    assert b"agree" in result.stderr
    assert result.stderr.count(b"\n") == 1


def test_show_lists_the_replicas_and_the_agreement(server):
    comparator = json.dumps({"type": "numbers", "rel": 1e-9})
    options = ("--quorum", "2", "--set", "redundancy.distinct=none", "--comparator", comparator)
    submitted = accord(
        server, "submit", "-", "-l", "python", *options, "--wait", stdin=SUM.encode()
    )
    task_id, status = submitted.stdout.decode().split()
    assert status == "success"
    shown = accord(server, "show", task_id).stdout.decode()
    assert "agreement 2 of 2 agree " in " ".join(shown.split())
    rows = [line for line in shown.splitlines() if "agrees" in line]
    assert len(rows) == 2
    assert sum(" * " in row for row in rows) == 1
    task = json.loads(accord(server, "show", task_id, "--json").stdout)
    assert all(replica["digest"][:12] in shown for replica in task["replicas"])


def test_map_and_batches_take_a_quorum(server):
    together = ("--quorum", "2", "--set", "redundancy.distinct=none")
    mapped = accord(server, "map", "-q", *together, "echo {}", "a", "b")
    assert (mapped.returncode, mapped.stdout) == (0, b"a\nb\n")
    submitted = accord(
        server, "batch", "submit", "--template", "echo {n}", "--param", "n=1..2",
        *together, "--wait", "-q",
    )  # fmt: skip
    assert submitted.returncode == 0
    with Client(server.url) as client:
        tasks = [
            client.get(task.id) for task in client.list(batch=submitted.stdout.decode().strip())
        ]
    assert [task.agreeing_count for task in tasks] == [2, 2]


# -- the program that compares ---------------------------------------------------------------


def test_custom_comparator_is_accepted_and_stored(server: RunningServer, tmp_path):
    comparator = {"type": "program", "language": "python", "source": "print('{\"groups\": []}')"}
    file = tmp_path / "judge.json"
    file.write_text(json.dumps(comparator))
    submitted = accord(
        server, "submit", "-", "-l", "bash", "--quorum", "2", "--set", "redundancy.distinct=none",
        "--comparator", str(file), stdin=b"echo same",
    )  # fmt: skip
    with Client(server.url) as client:
        task = client.wait(submitted.stdout.decode().strip(), 60)
    assert (task.status, task.agreeing_count) == (
        "success",
        2,
    )  # the same bytes need no comparison run
    stored = task.raw["spec"]["redundancy"]["comparator"]
    assert (stored["type"], stored["execute"]["command"]) == ("program", ["python3", "main.py"])
