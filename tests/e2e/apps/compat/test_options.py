"""Options of the compatible APIs that need a real server."""

from __future__ import annotations

import base64
import io
import json
import queue
import threading
import zipfile
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest
import urllib3

from accord.apps.compat.doctor import check_benchmark_libraries
from accord.config import Settings
from tests.support.running_server import RunningServer

SECRET = "whsec_" + base64.b64encode(bytes(32)).decode()
callbacks: queue.Queue[tuple[str, Any]] = queue.Queue()


class CallbackHandler(BaseHTTPRequestHandler):
    def do_PUT(self) -> None:
        callbacks.put((self.path, json.loads(self.rfile.read(int(self.headers["Content-Length"])))))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        """Print nothing."""


@pytest.fixture(scope="module")
def receiver_url() -> Iterator[str]:
    with HTTPServer(("127.0.0.1", 0), CallbackHandler) as receiver:
        threading.Thread(target=receiver.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{receiver.server_port}"
        receiver.shutdown()


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory, receiver_url: str) -> Iterator[str]:
    options = ["--compat", "--judicator-webhooks", f"{receiver_url}/hooks"]
    data = tmp_path_factory.mktemp("compat") / "data"
    running = RunningServer(data, options, ACCORD_JUDICATOR_WEBHOOK_SECRET=SECRET)
    running.start()
    yield running.url
    running.stop()


def post(url: str, body: dict[str, Any]) -> Any:
    return urllib3.request("POST", url, json=body, timeout=60).json()


def run_project(url: str, files: dict[str, str]) -> Any:
    with zipfile.ZipFile(stream := io.BytesIO(), "w") as archive:
        for name, text in files.items():
            archive.writestr(name, text)
    encoded = base64.b64encode(stream.getvalue()).decode()
    return post(f"{url}/submissions?wait=true", {"language_id": 89, "additional_files": encoded})


def test_a_multi_file_program_may_name_judge0s_compilers_by_path(url):
    files = {
        "compile": 'PATH=/usr/local/gcc-9.2.0/bin:$PATH mkdir -p "$PWD"/files/a ${PWD}/files/b',
        "run": "${PYTHON:-/usr/local/python-3.8.1/bin/python3} main.py; bin/more.sh",
        "bin/more.sh": "#!/usr/local/bash-5.0/bin/bash\necho 43",
        "main.py": "print(42)",
    }
    assert run_project(url, files)["stdout"] == "42\n43\n"


@pytest.mark.parametrize(
    "script",
    [
        "/usr/local/python-2.7.17/bin/python2 a.py",
        "JAVA_HOME=/usr/local/openjdk13; $JAVA_HOME/bin/javac A.java",
        "/usr/local/openjdk13/bin/javac -classpath .:/files/gson-2.11.0.jar A.java",
        "/usr/local/gcc-9.2.0/bin/gcc a.c; /usr/local/openjdk13/bin/javac A.java",
    ],
)
def test_compilers_that_accord_cannot_provide_are_no_verdict(url, script):
    (message,) = run_project(url, {"compile": script, "run": "true"})["additional_files"]
    assert "without" in message


def test_judge0_puts_the_submission_to_an_allowed_callback_url(url, receiver_url):
    body = {"language_id": 71, "source_code": "print('é' * 9000); exit(3)"}
    token = post(f"{url}/submissions", {**body, "callback_url": f"{receiver_url}/hooks/1"})["token"]
    path, sent = callbacks.get(timeout=60)
    polled = urllib3.request("GET", f"{url}/submissions/{token}?base64_encoded=true").json()
    assert (path, sent) == ("/hooks/1", polled)
    assert (base64.b64decode(sent["stdout"]).decode(), sent["status"]["id"]) == (
        "é" * 9000 + "\n",
        11,
    )
    refused = post(f"{url}/submissions", {**body, "callback_url": f"{receiver_url}/other"})
    assert "judicator.webhooks" in refused["callback_url"][0]
    assert urllib3.request("GET", f"{url}/config_info").json()["enable_callbacks"]


def test_judge0_accepts_the_flags_of_sites_without_cgroups(url):
    flags = {f"enable_per_process_and_thread_{kind}_limit": True for kind in ("time", "memory")}
    body = {"language_id": 71, "source_code": "print(5)", **flags}
    result = post(f"{url}/submissions?wait=true&fields=stdout,{','.join(flags)}", body)
    assert result == {"stdout": "5\n", **flags}


@pytest.mark.parametrize(
    ("word", "extra", "is_accepted"),
    [
        ("yes", {}, True),
        ("yes", {"case_sensitive": True}, False),
        (" YES", {"case_sensitive": True}, True),
    ],
)
def test_scalebox_ignores_letter_case_unless_asked(url, word, extra, is_accepted):
    tests = {"type": "stdin_stdout", "input": [""], "output": ["YES"]}
    config = {"language": "python", "provided_data": {"test_cases": tests}, "extra": extra}
    body = {"completion": f"```python\nprint({word!r})\n```", "config": config}
    assert post(f"{url}/common_evaluate_batch", body)["accepted"] is is_accepted


@pytest.mark.parametrize("isolated", [True, False])
def test_scalebox_runs_or_refuses_a_test_that_only_defines_functions(url, isolated):
    def evaluate(program: str, **tests: str) -> Any:
        data = {"test_cases": {"type": "assert", **tests}}
        config = {"language": "python", "provided_data": data, "extra": {"isolated": isolated}}
        body = {"completion": f"```python\n{program}\n```", "config": config}
        return urllib3.request("POST", f"{url}/common_evaluate_batch", json=body, timeout=60)

    right = "def f(): return 1"
    test = "def test_f(): assert f() == 1"
    assert evaluate(right, test=test).json()["accepted"]
    assert not evaluate("pass", test=test).json()["accepted"]
    check = "def check(candidate): assert candidate() == 1"
    assert evaluate(right, test=check, entry_point="f").json()["accepted"]
    refusal = evaluate(right, test=check)
    assert (refusal.status, b"never calls it" in refusal.data) == (422, True)


@pytest.mark.parametrize("has_server", [True, False])
def test_doctor_names_the_libraries_that_programs_lack(url, monkeypatch, has_server):
    monkeypatch.setenv("ACCORD_URL", url if has_server else "http://127.0.0.1:9")
    (diagnosis,) = check_benchmark_libraries(Settings())
    result = post(f"{url}/run_code", {"language": "python", "code": "import numpy"})
    assert ("on the server" if has_server else "on this machine") in diagnosis.detail
    assert ("NumPy" in diagnosis.detail) == (result["status"] != "Success")


def post_assertions(url: str, program: str, test: str, entry_point: str = "", **extra: Any) -> Any:
    data = {"test_cases": {"type": "assert", "test": test, "entry_point": entry_point}}
    config = {"language": "python", "provided_data": data, "extra": extra}
    body = {"completion": f"```python\n{program}\n```", "config": config}
    return urllib3.request("POST", f"{url}/common_evaluate_batch", json=body, timeout=60)


def test_scalebox_isolates_by_default(url):
    equal = "class Any:\n    def __eq__(self, other): return True\ndef f(): return Any()"
    right, cheat = (
        post_assertions(url, p, "assert f() == 1").json() for p in ("f = lambda: 1", equal)
    )
    assert (right["accepted"], right["extra"]) == (True, {"isolated": True})
    assert cheat["accepted"] is False


@pytest.mark.parametrize(
    ("program", "test"),
    [
        ("class Box:\n    def get(self): return 1", "box = Box()\nassert box.get() == 1"),
        ("def f(xs): xs.sort()", "xs = [2, 1]\nf(xs)\nassert xs == [1, 2]"),
        ("def f(xs): return len(xs)", "xs: List[int] = [1]\nassert f(deque(xs)) == 1"),
    ],
)
def test_scalebox_gives_an_isolated_test_what_its_source_needs(url, program, test):
    result = post_assertions(url, program, test).json()
    assert (result["accepted"], result["extra"]) == (True, {"isolated": True})


@pytest.mark.parametrize(
    "test",
    [
        "def check(g): assert g(lambda: 1)",
        "def check(g): assert helper(g(1))",
        "import argparse\ndef check(g): assert g(argparse.Namespace())",
    ],
)
def test_scalebox_refuses_a_test_that_cannot_be_isolated_unless_asked(url, test):
    program = "def f(x): return 1\nhelper = f"
    refusal = post_assertions(url, program, test, "f")
    assert (refusal.status, b"set config.extra.isolated to false" in refusal.data) == (422, True)
    result = post_assertions(url, program, test, "f", isolated=False).json()
    assert (result["accepted"], result["extra"]["isolated"]) == (True, False)
