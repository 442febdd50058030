"""The packages and the hash seed that the grader's programs get.

NumPy is downloaded once for all test servers, into the user's cache.
"""

from __future__ import annotations

import io
import json
import tarfile
from typing import Any

import pytest

from accord.grader import Grader
from tests.e2e.apps.evaluation.test_eval import evaluate

STDIN = {"inputs": ["1 2", "2 2", "3 4"], "outputs": ["3", "4", "7"]}
CALLS = {"fn_name": "add", "inputs": [[1, 2], [2, 2]], "outputs": [3, 4]}
ASSERTIONS = {"tests": ["assert add(1, 2) == 3", "assert add(2, 2) == 4"]}
PLAIN = "def add(a, b): return a + b"
WITH_NUMPY = "def add(a, b):\n    from numpy import array\n    return array([a, b]).sum()"
WITH_SORTED_LIST = (
    "import sortedcontainers\ndef add(a, b): return sum(sortedcontainers.SortedList([a, b]))"
)
RIGHT_REPLIES: list[tuple[dict[str, Any], str]] = [
    (STDIN, "print(np.array(input().split(), dtype=int).sum())"),
    (CALLS, "def add(a, b): return int(np.add(a, b))"),
    (ASSERTIONS, WITH_NUMPY),
    (ASSERTIONS, WITH_SORTED_LIST),
    (ASSERTIONS | {"solution": WITH_NUMPY}, PLAIN),
    ({"tests": ["assert np.isclose(add(1, 2), 3)"]}, PLAIN),
]


def put_environment(client, name: str, files: dict[str, bytes]) -> None:
    with tarfile.open(fileobj=(archive := io.BytesIO()), mode="w:gz") as tar:
        for path, content in files.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    archive.seek(0)
    client.put_environment(name, archive)


def test_replies_tests_and_solutions_can_import_the_packages(server, tmp_path):
    rewards = Grader(server.url).grade_batch(*zip(*RIGHT_REPLIES, strict=True))
    assert [reward.reason for reward in rewards if reward.value != 1] == []

    rows = [{**row, "id": n, "reply": reply} for n, (row, reply) in enumerate(RIGHT_REPLIES)]
    (path := tmp_path / "rollouts.json").write_text(json.dumps(rows))
    summary, _ = evaluate(server, [str(path)], "--field", "reply=reply")
    assert summary["pass@1"] == 1


def test_the_packages_are_added_to_the_users_environment(server, client):
    put_environment(client, "own", {"own.py": b"ZERO = 0"})
    replies = [f"from own import ZERO\n{code}" for code in (PLAIN, WITH_NUMPY, WITH_SORTED_LIST)]

    rewards = Grader(server.url, environment="own").grade_batch([ASSERTIONS] * 3, replies)

    assert [reward.reason for reward in rewards if reward.value != 1] == []


def test_offline_the_grader_warns_first_and_still_provides_sortedcontainers(
    server, client, tmp_path, monkeypatch, caplog
):
    if client.run("import numpy", language="python").ok:
        pytest.skip("The server's Python has NumPy.")
    for environment in client.environments():
        if environment["name"].startswith("accord-grader-"):
            client.delete_environment(environment["name"])
    variables = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "", "UV_OFFLINE": "1"}
    for name, value in {**variables, "XDG_CACHE_HOME": str(tmp_path)}.items():
        monkeypatch.setenv(name, value)
    grader = Grader(server.url)

    assert grader.grade(ASSERTIONS, PLAIN).value == 1
    assert "accord env create NAME numpy" in caplog.text
    assert grader.grade(ASSERTIONS, WITH_NUMPY).value == 0
    assert grader.grade(ASSERTIONS, WITH_SORTED_LIST).value == 1


def test_programs_and_tests_have_the_hashes_of_seed_0(server, client):
    program = "print(hash('a'))"
    expected = client.run(program, language="python", env={"PYTHONHASHSEED": "00"}).stdout.strip()
    function = "def f(): return hash('a')"
    tests = {"tests": [f"assert f() == hash('a') == {expected}"], "solution": function}
    pairs = {"inputs": ["1", "2", "3"], "outputs": [expected] * 3, "solution": program}

    rewards = Grader(server.url).grade_batch([tests, pairs], [function, program])

    assert [reward.value for reward in rewards] == [1, 1]
    assert client.run(program, language="python").stdout.strip() != expected


@pytest.mark.requires("cc", "namespaces")
def test_a_plain_reply_is_still_a_fork_without_an_environment(server):
    is_fast = "'ACCORD_LINE' in open('/proc/self/environ').read() and '/env' not in sys.path"
    pairs = {"inputs": ["1", "2", "3"], "outputs": ["True"] * 3}
    replies = [f"import sys\nprint({is_fast})", f"import sys\ndef f(): return {is_fast}"]

    rewards = Grader(server.url).grade_batch([pairs, {"tests": ["assert f() is True"]}], replies)

    assert [reward.value for reward in rewards] == [1, 1]
