"""Tasks with network, as a crawler uses them: through ``/execute``, against a site that is served here."""

from __future__ import annotations

import subprocess
import sys
import tomllib

import pytest

from tests.support.paths import ROOT
from tests.support.running_server import RunningServer, clean_env

CRAWLER = ROOT / "examples" / "comic_crawler"
NETWORK_ENV = {
    "ACCORD_POLICY_NETWORK_ALLOWED": "true",
    "ACCORD_SANDBOX_NETWORK": "true",
    "ACCORD_SANDBOX_NETWORK_UNGUARDED": "true",
}


@pytest.fixture(scope="module")
def connected(tmp_path_factory):
    """A server whose tasks may use the network."""
    running = RunningServer(tmp_path_factory.mktemp("server") / "data", **NETWORK_ENV)
    running.start()
    yield running
    running.stop()


def test_task_has_network_only_if_allowed_and_requested(connected):
    [executor] = connected.get("/api/v1/executors")[1]["items"]
    assert executor["network"]
    program = (
        "import urllib.request as r\n"
        f"try: print(r.urlopen('{connected.url}/api/v1/health').status)\n"
        "except OSError: print('none')"
    )
    for network, expected in ((True, "200\n"), (False, "none\n")):
        document = {"language": "python", "source": program, "network": network}
        task_id = connected.post("/api/v1/tasks", document)[1]["id"]
        task = connected.get(f"/api/v1/tasks/{task_id}?wait=60")[1]
        assert (task["stdout"], task["spec"]["network"]) == (expected, network)


def test_crawler_outputs_are_checked_and_network_failures_retried(connected):
    result = subprocess.run(
        [sys.executable, CRAWLER / "crawl.py", connected.url],
        capture_output=True,
        text=True,
        timeout=110,
        env=clean_env(),
    )
    expected = tomllib.loads((CRAWLER / "example.toml").read_text())["expect"]["lines"]
    assert (result.stdout.splitlines(), result.stderr, result.returncode) == (expected, "", 0)

    newest = connected.get("/api/v1/tasks?limit=2")[1]["items"]
    retried, malformed = (connected.get(f"/api/v1/tasks/{item['id']}")[1] for item in newest)
    assert (malformed["status"], malformed["feedback"]["location"]) == ("format_error", "line 3")
    assert "network_fail" in [replica["error"] for replica in retried["replicas"]]
    assert retried["status"] == "success"
