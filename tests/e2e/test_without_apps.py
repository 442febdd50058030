"""The kernel works without the apps: a copy of the package from which they are deleted still serves."""

from __future__ import annotations

import ast
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.client import Client
from tests.support.paths import ROOT
from tests.support.running_server import RunningServer


def remove_apps(package: Path) -> None:
    """Delete ``apps/``, the entry points' imports of it, and the items of their ``APPS`` lists."""
    shutil.rmtree(package / "apps")
    for path in (package / "entrypoints").glob("*.py"):
        module = ast.parse(path.read_text())
        for statement in list(module.body):
            match statement:
                case ast.ImportFrom(module=str(name)) if name.startswith("accord.apps"):
                    module.body.remove(statement)
                case ast.AnnAssign(
                    target=ast.Name(id="APPS" | "APP_ASSIMILATORS"),
                    value=ast.List() | ast.Tuple() as apps,
                ):
                    apps.elts.clear()
        path.write_text(ast.unparse(module))


@pytest.fixture
def kernel(tmp_path: Path) -> Iterator[RunningServer]:
    package = shutil.copytree(ROOT / "src" / "accord", tmp_path / "src" / "accord")
    remove_apps(package)
    running = RunningServer(tmp_path / "data", PYTHONPATH=str(package.parent))
    running.start()
    yield running
    running.stop()


def test_the_kernel_alone_runs_a_batch_with_a_quorum(kernel: RunningServer) -> None:
    assert kernel.get("/api/v1/problems")[0] == 404, "the copy serves, not the installed package"
    template = {
        "execute": {"command": "echo $(( {n} * {n} ))"},
        "redundancy": {"min_quorum": 2, "distinct": "none"},
    }
    with Client(kernel.url) as client:
        batch = client.create_batch(template=template, parameters={"n": {"range": [1, 5]}})
        client.wait_batch(batch.id, timeout=90)
        tasks = [client.get(line["id"]) for line in client.batch_results(batch.id)]
    assert [(task.status, task.agreeing_count, task.stdout) for task in tasks] == [
        ("success", 2, f"{n * n}\n") for n in range(1, 5)
    ]
