"""Tasks with network, as a crawler uses them: through ``/execute``, against a site that is served here."""

from __future__ import annotations

import subprocess
import sys
import tomllib

import pytest

from tests.support.paths import ROOT
from tests.support.platforms import RunningPlatform, clean_env

CRAWLER = ROOT / "examples" / "comic_crawler"
GIVEN = {
    "ACCORD_POLICY_NETWORK_ALLOWED": "true",
    "ACCORD_SANDBOX_NETWORK": "true",
    "ACCORD_SANDBOX_NETWORK_UNGUARDED": "true",
}


@pytest.fixture(scope="module")
def connected(tmp_path_factory):
    """A platform whose tasks may use the network."""
    running = RunningPlatform(tmp_path_factory.mktemp("platform") / "data", **GIVEN)
    running.start()
    yield running
    running.stop()


def test_a_task_has_the_machine_s_network_where_that_is_allowed_and_given(connected):
    [executor] = connected.get("/api/v1/executors")[1]["items"]
    assert executor["network"]
    program = (
        "import urllib.request as r\n"
        f"try: print(r.urlopen('{connected.url}/api/v1/health').status)\n"
        "except OSError: print('none')"
    )
    for network, said in ((True, "200\n"), (False, "none\n")):
        document = {"language": "python", "source": program, "network": network}
        id_ = connected.post("/api/v1/tasks", document)[1]["id"]
        task = connected.get(f"/api/v1/tasks/{id_}?wait=60")[1]
        assert (task["stdout"], task["spec"]["network"]) == (said, network)


def test_a_crawler_s_outputs_are_checked_and_its_network_failures_tried_again(connected):
    done = subprocess.run(
        [sys.executable, CRAWLER / "crawl.py", connected.url],
        capture_output=True,
        text=True,
        timeout=110,
        env=clean_env(),
    )
    expected = tomllib.loads((CRAWLER / "example.toml").read_text())["expect"]["lines"]
    assert (done.stdout.splitlines(), done.stderr, done.returncode) == (expected, "", 0)

    newest = connected.get("/api/v1/tasks?limit=2")[1]["items"]
    again, lacking = (connected.get(f"/api/v1/tasks/{one['id']}")[1] for one in newest)
    assert (lacking["status"], lacking["finding"]["where"]) == ("format_error", "line 3")
    assert "network_fail" in [replica["error"] for replica in again["replicas"]]
    assert again["status"] == "success"
