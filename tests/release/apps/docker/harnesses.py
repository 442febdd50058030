"""The unmodified harnesses, a data set in SWE-bench's format for them, and a scripted model."""

from __future__ import annotations

import functools
import json
import shlex
import subprocess
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import msgspec

from tests.support.conda_programs import install_for_tests
from tests.support.repository_images import Instance

SWEREX_VERSION = "1.4.0"
MODEL = "hosted_vllm/scripted"
OFFLINE_ENV = {
    "HF_HUB_OFFLINE": "1",
    "LITELLM_LOCAL_MODEL_COST_MAP": "true",
    "MSWEA_COST_TRACKING": "ignore_errors",
}
_PACKAGES = ("swebench==5.0.2", "mini-swe-agent==3.1.0", f"swe-rex=={SWEREX_VERSION}")
_FIXED_TESTS = {
    2245: "tests/test_schema.py::test_fields_must_be_declared_as_instances",
    2232: "tests/test_validate.py::test_url_absolute_valid[http://:pass@example.com]",
}
_PASSING_TEST = "tests/test_exceptions.py::TestValidationError::test_stores_message_in_list"
_WRONG_PATCH = """\
diff --git a/src/marshmallow/fix.py b/src/marshmallow/fix.py
new file mode 100644
--- /dev/null
+++ b/src/marshmallow/fix.py
@@ -0,0 +1 @@
+FIXED = True
"""
_EVAL_SCRIPT = """\
#!/bin/bash
set -uxo pipefail
source /opt/miniconda3/bin/activate
conda activate testbed
cd /testbed
git config --global --add safe.directory /testbed
git status
git apply -v - <<'EOF_114329324912'
{test_patch}
EOF_114329324912
: '>>>>> Start Test Output'
sleep {extra_seconds}
pytest -rA tests/test_exceptions.py {test_file}
: '>>>>> End Test Output'
git checkout HEAD tests
"""


class Attempt(msgspec.Struct, frozen=True):
    """A row of the data set, and the patch that is submitted for it."""

    instance: Instance
    kind: str
    """``gold``, ``wrong`` or ``empty``."""
    repetition: int = 0

    @property
    def id(self) -> str:
        return f"marshmallow-code__marshmallow-{self.instance.number}-{self.kind}-{self.repetition}"

    def read_patch(self) -> str:
        gold = self.instance.read_patch("gold")
        return {"gold": gold, "wrong": _WRONG_PATCH, "empty": ""}[self.kind]

    def make_row(self, extra_seconds: int = 0) -> dict[str, Any]:
        fixed_test = _FIXED_TESTS[self.instance.number]
        return {
            "instance_id": self.id,
            "repo": "marshmallow-code/marshmallow",
            "version": self.instance.version,
            "problem_statement": f"Fix {self.id}.",
            "image": self.instance.name,
            "image_name": f"docker.io/{self.instance.name}",  # as mini-swe-agent spells it
            "patch": self.instance.read_patch("gold"),
            "FAIL_TO_PASS": [fixed_test],
            "PASS_TO_PASS": [_PASSING_TEST],
            "log_parser": "parse_log_marshmallow",
            "eval_type": "pass_and_fail",
            "eval_script": _EVAL_SCRIPT.format(
                test_patch=self.instance.read_patch("test"),
                test_file=fixed_test.partition("::")[0],
                extra_seconds=extra_seconds,
            ),
        }

    def list_commands(self) -> list[str]:
        """Return what the scripted model asks for. No output depends on the time or the machine."""
        return [
            "pwd; id; umask; which python; echo $HOME $PAGER $PATH; stat -c %a docs; touch docs",
            "python -c 'import marshmallow; marshmallow.missing_name'",
            r"printf 'caf\303\251 \377\n'; seq 100000",
            f"printf %s {shlex.quote(self.read_patch())} | git apply && git add src",
            "echo COMPLETE_TASK_AND_SUBMIT_FINAL_OUTPUT && git diff --cached",
        ]


@functools.cache
def install_harnesses() -> Path:
    """Return the directory of their commands."""
    programs = install_for_tests("swe-harnesses", "python 3.12.*", "uv")
    install = ["pip", "install", "--quiet", f"--python={programs}/python3", *_PACKAGES]
    subprocess.run([programs / "uv", *install], check=True)
    return programs


def write_inputs(directory: Path, attempts: Sequence[Attempt], extra_seconds: int = 0) -> None:
    """Write the data set ``data``, whose tests take ``extra_seconds`` longer, and ``preds.json``."""
    (directory / "data").mkdir(parents=True)
    rows = [json.dumps(attempt.make_row(extra_seconds)) for attempt in attempts]
    (directory / "data/test.jsonl").write_text("\n".join(rows))
    predictions = [
        {"instance_id": each.id, "model_name_or_path": MODEL, "model_patch": each.read_patch()}
        for each in attempts
    ]
    (directory / "preds.json").write_text(json.dumps(predictions))


def read_report(directory: Path) -> Any:
    """Return swebench's summary, with each instance's own report under ``instances``."""
    (summary,) = directory.glob("*.run.json")
    instances = {}
    for path in directory.glob("logs/**/report.json"):
        instances.update(json.loads(path.read_text()))
    return {**json.loads(summary.read_text()), "instances": instances}


class _ModelServer(ThreadingHTTPServer):
    request_queue_size = 1024
    """A hundred agents may connect at once."""


def _make_message(script: Sequence[str], step: int) -> tuple[dict[str, Any], str]:
    """Return the model's message in this step, and its finish reason."""
    if step == len(script):
        return {"role": "assistant", "content": "Done."}, "stop"

    function = {"name": "bash", "arguments": json.dumps({"command": script[step]})}
    call = {"index": 0, "id": f"call-{step}", "type": "function", "function": function}
    return {"role": "assistant", "content": "", "tool_calls": [call]}, "tool_calls"


@contextmanager
def serve_model(
    scripts: Mapping[str, Sequence[str]], think: Callable[[], None] = lambda: None
) -> Iterator[str]:
    """Yield the URL of a chat API. It replies with the next command of the script that the prompt names.

    After the last command, it replies with text. ``think`` is called before each reply.
    """

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            messages = request["messages"]
            (name,) = (name for name in scripts if name in str(messages[1]["content"]))
            step = sum(message["role"] == "assistant" for message in messages)
            message, finish_reason = _make_message(scripts[name], step)

            choice = {"index": 0, "finish_reason": finish_reason}
            if request.get("stream"):
                content_type = "text/event-stream"
                head = {
                    "id": "reply",
                    "object": "chat.completion.chunk",
                    "created": 0,
                    "model": MODEL,
                }
                chunk = json.dumps({**head, "choices": [{**choice, "delta": message}]})
                body = f"data: {chunk}\n\ndata: [DONE]\n\n"
            else:
                content_type = "application/json"
                body = json.dumps({"choices": [{**choice, "message": message}]})

            think()
            with suppress(ConnectionError):  # a test may have killed the agent meanwhile
                self.send_response(200)
                self.send_header("Content-Type", content_type)
                self.end_headers()
                self.wfile.write(body.encode())

        def do_GET(self):
            """Clients look up the model's context window, and do without it."""
            self.send_response(404)
            self.end_headers()

        def log_request(self, code="-", size="-"):
            """A line for each turn would bury a benchmark's figures."""

    with _ModelServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/v1"
        finally:
            server.shutdown()
