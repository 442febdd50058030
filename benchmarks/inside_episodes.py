"""Agents inside their containers, all at once: ``python -m benchmarks.inside_episodes FAULT [EPISODES]``.

mini-swe-agent runs in each container, on three executors, and calls a scripted model through ``accord docker
--forward``. Every second model is wrong. No agent gets an answer until all are connected. FAULT is ``none``,
or ``kill``, which kills the busiest executor once half of the agents have finished. It needs root.
"""

from __future__ import annotations

import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.release.apps.docker.agent_image import IMAGE, build_agent_image
from tests.release.apps.docker.inside_agents import Episode, open_step
from tests.support.accord_docker import open_daemon
from tests.support.images import push_image, run_registry
from tests.support.running_cluster import RunningCluster

from accord.client import Client
from accord.client.workspaces import WorkspaceClient
from benchmarks.episodes import EXECUTORS, count_containers, pull_everywhere


def run_step(fault: str, count: int, cluster: RunningCluster, api: WorkspaceClient) -> int:
    """Print the figures, and return the number of episodes that must not have happened."""

    def inject_fault() -> None:
        counts = count_containers(api)
        print(f"All agents have connected. Containers: {dict(sorted(counts.items()))}", flush=True)
        if fault == "kill":
            ((busiest, _),) = counts.most_common(1)
            cluster.accord("kill", busiest)
            print(f"Killed {busiest}.", flush=True)

    with (
        open_step(count) as step,
        open_daemon(cluster.url, "--memory", "128M", "--forward", str(step.port)) as daemon,
        ThreadPoolExecutor() as pool,
    ):
        pool.submit(list, iter(daemon.read_warning, ""))  # a full pipe would block it
        started_at = time.monotonic()
        try:
            episodes = step.run(daemon.env, inject_fault=inject_fault)
            print(f"{count} episodes took {time.monotonic() - started_at:.0f} s.")
            records = daemon.read_records()
        finally:
            daemon.process.terminate()

    return report(episodes, records, expects_losses=fault == "kill")


def report(
    episodes: Sequence[Episode], records: Sequence[dict[str, Any]], *, expects_losses: bool
) -> int:
    losses = [record for record in records if record["event"] == "loss"]
    lost = {record["container"] for record in losses}
    moved = {record["container"] for record in records if record["event"] in ("move", "recovery")}
    counted = [episode for episode in episodes if episode.container not in lost]
    wrong = [episode for episode in counted if not episode.has_expected_reward]

    for (model, reward), count in sorted(Counter((e.model, e.reward) for e in counted).items()):
        print(f"{count} episodes of {model} got {reward:g}.")
    print(f"{len(moved - lost)} of them went on after a move or a recovery.")
    print(f"{len(lost)} episodes have a recorded loss.")
    for cause, count in Counter(record["cause"] for record in losses).most_common():
        print(f"  {count}: {cause}")
    if delays := [record["seconds"] for record in records if record["event"] == "delay"]:
        print(f"{len(delays)} calls were delayed, and took at most {max(delays):.1f} s.")
    print(f"{len(wrong)} episodes are wrong without a recorded loss.")

    return len(wrong) + (0 if expects_losses else len(lost))


def main(fault: str, count: str = "100") -> int:
    assert fault in ("none", "kill"), __doc__
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name,
        run_registry(directory := Path(name)) as registry,
    ):
        directory.chmod(0o755)
        push_image(build_agent_image(), registry, IMAGE)
        cluster = RunningCluster(
            directory / "cluster",
            judicators=1,
            executors=len(EXECUTORS),
            ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry}",
            ACCORD_WORKSPACES_USER_SHARE="1",
        )
        try:
            cluster.start()
            with Client(cluster.url) as client:
                api = WorkspaceClient(client)
                pull_everywhere(cluster, api, IMAGE)
                return min(run_step(fault, int(count), cluster, api), 1)
        finally:
            cluster.stop()


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
