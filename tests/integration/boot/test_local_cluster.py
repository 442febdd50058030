"""What a cluster on one machine tells its operator. A toy stands in for a node's process."""

from __future__ import annotations

import sys

from accord.boot.data_dir import LocalNode, NodePlacement
from accord.cli.admin.local_cluster import LocalCluster
from tests.support.paths import ROOT

_NODE = """
import pathlib, signal, sys
sys.path.insert(0, sys.argv[1])
from accord.system import logs
from accord.boot.data_dir import DataLayout
from accord.boot.supervisor import Supervisor
from accord.system.clock import SystemClock
from tests.integration.boot.toys import toy
layout = DataLayout(pathlib.Path.cwd())
broken = layout.root / "gateway.broken"
broken.touch()
with layout.claim():
    logs.configure("boot", file=layout.log_file("boot"))
    boot = Supervisor(
        [toy("gateway", layout.root)], layout, SystemClock(), lambda _: broken.unlink(missing_ok=True)
    )
    boot.start()
    boot.stop()
    layout.url_file.touch()
    signal.pause()
"""


class CrashOnce(NodePlacement):
    """Runs a node whose service crashes at its first start."""

    def wrap_command(self, node: LocalNode, argv: list[str]) -> list[str]:
        return [sys.executable, "-c", _NODE, str(ROOT)]


def test_a_service_that_is_restarted_during_the_start_is_reported(tmp_path):
    messages: list[str] = []
    cluster = LocalCluster(tmp_path / "cluster", messages.append, CrashOnce())
    cluster.create_nodes({"judicator": 0, "executor": 0, "gateway": 1}, 0, None)
    (node,) = cluster.nodes()
    node.layout.log_file("boot").write_text(
        '{"time": "2025-01-01T00:00:00Z", "level": "warning", "message": "of an earlier start"}\n'
    )
    cluster.start([node])
    cluster.stop([node])
    assert messages[-1] == "Stopping gateway-1"
    assert messages[:3] == [
        "Starting gateway-1",
        "gateway-1: gateway ended (exit code 3; it reported: I cannot work); it is started again",
        "gateway-1 works",
    ]
