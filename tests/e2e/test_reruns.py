"""The commands and the grader say that tasks ran again after their executor was killed."""

from __future__ import annotations

import json
import re
from concurrent.futures import ThreadPoolExecutor

from accord.apps.evaluation.summaries import LABEL_FILTERS
from accord.client import Client
from accord.grader import Grader
from tests.support.command_line import run_accord, start_accord
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

PROBLEM = {
    "task_id": "one",
    "prompt": "def one():\n",
    "entry_point": "one",
    "test": "def check(candidate):\n    assert candidate() == 1\n",
}
SLOW_BODY = "    import time\n    time.sleep(5)\n    return 1\n"
SENTENCE = r"1 task ran again after a machine was lost: http://\S+&ran_again=true"


def test_a_batch_an_evaluation_and_a_call_say_what_they_survived(tmp_path, caplog):
    problems, samples = tmp_path / "problems.jsonl", tmp_path / "samples.jsonl"
    problems.write_text(json.dumps(PROBLEM))
    samples.write_text(json.dumps({"task_id": "one", "completion": SLOW_BODY}))
    server = RunningServer(tmp_path / "data", ["--slots", "3"])
    server.start()
    try:
        with Client(server.url) as client, ThreadPoolExecutor() as threads:
            # Both check the problem first. That must be over before the first slow program starts.
            grader = Grader(server.url, limits={"wall": 60})
            grader.grade(PROBLEM, "def one():\n    return 1\n")
            evaluation = start_accord(server, "eval", str(problems), str(samples), "--wall", "60")
            poll_until(lambda: count_running(client, LABEL_FILTERS), description="the sample runs")
            replies = [f"def one():\n{SLOW_BODY}"] * 2
            call = threads.submit(grader.grade_batch, [PROBLEM] * 2, replies)
            batch = client.create_batch(tasks=[{"execute": {"command": "sleep 5"}}])
            poll_until(lambda: count_running(client) == 3, description="all three run")

            server.kill("executor")

            shown = run_accord(server, "batch", "show", batch.id, "--wait")
            _, evaluation_stderr = evaluation.communicate(timeout=100)
            assert [reward.value for reward in call.result()] == [1.0, 1.0]
    finally:
        server.stop()

    assert (shown.returncode, evaluation.returncode) == (0, 0)
    for text in (shown.stdout.decode(), evaluation_stderr.decode(), caplog.text):
        assert re.search(SENTENCE, text), text


def count_running(client: Client, label: list[str] | None = None) -> int:
    return sum(batch.counts.get("running", 0) for batch in client.batches(label=label))
