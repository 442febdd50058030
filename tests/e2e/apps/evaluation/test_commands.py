"""``accord evaluation`` against a real server."""

from __future__ import annotations

import json
import re

from tests.e2e.apps.evaluation.test_eval import DOUBLE, evaluate, write_files
from tests.support.command_line import accord


def test_evaluations_are_listed_and_compared_by_name_or_id(server, tmp_path):
    def run(*arguments: str) -> str:
        process = accord(server, "evaluation", *arguments, XDG_CACHE_HOME=str(tmp_path))
        return (process.stdout + process.stderr).decode()

    name = "compared[/bold]"
    for code, timeout in (("    return 0  # \x1b[2J", "20"), ("    return 2 * x", "30")):
        files = write_files(tmp_path, [DOUBLE], [("Own/0", code)])
        evaluate(server, files, "--name", name, "--dataset", "own", "--wall", timeout)
    assert re.findall(r"own +pass@1 (\S+)", run("list", "--search", name)) == ["1.0000", "0.0000"]
    new, old = map(json.loads, run("list", "--search", name, "--json").splitlines())
    assert (old["pass@1"], new["pass@1"]) == (0, 1)

    document = json.loads(run("compare", old["id"][:16], name, "--json"))
    assert (document["b"]["id"], document["difference"], document["interval"]) == (
        new["id"],
        1,
        None,
    )
    assert document["gained"] == [{"problem": "Own/0", "a": 0, "b": 1}]
    text = run("compare", old["id"], name)
    for expected in ("+1.0000", "1: Own/0", document["page"], "The limits differ"):
        assert expected in text
    text = run("compare", old["id"], name, "--problem", "Own/0")
    assert re.search(r"return 0  # \\x1b\[2J .* return 2 \* x", text)
    assert run("compare", name, name, "--k", "2").startswith("accord: pass@2 needs 2 samples")
    assert "There is no evaluation compared." in run("compare", "compared", name)
