"""How many episodes survive their executors: ``python -m benchmarks.episodes FAULT [EPISODES]``, as root.

mini-swe-agent fixes a real bug of marshmallow, under ``accord docker`` on three executors. Its scripted model
thinks for five seconds before each of ten commands, of which a third edit files or run tests. FAULT is
``drain``, which drains the executors in turn, or ``kill``, which kills five of them.
"""

from __future__ import annotations

import itertools
import json
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any

from tests.release.apps.docker.harnesses import (
    MODEL,
    OFFLINE_ENV,
    Attempt,
    install_harnesses,
    serve_model,
    write_inputs,
)
from tests.support.images import push_image, run_registry
from tests.support.repository_images import INSTANCES, build_images
from tests.support.running_cluster import RunningCluster
from tests.support.running_server import clean_env

from accord.client import Client
from accord.client.workspaces import WorkspaceClient

ACCORD = (sys.executable, "-m", "accord")
EXECUTORS = ("executor-1", "executor-2", "executor-3")
INSTANCE = INSTANCES[0]
WORKERS = 25
THINK_SECONDS = 5.0
KILLS = 5
FAULT_INTERVAL_SECONDS = 23.0


def list_commands() -> list[str]:
    patch = shlex.quote(INSTANCE.read_patch("gold"))
    return [
        "ls",
        "grep -rn 'class Schema' src",
        "echo first >> src/notes",
        "sed -n 80,140p src/marshmallow/schema.py",
        f"printf %s {patch} | git apply && echo second >> src/notes",
        "git status --short",
        "cat src/notes",
        "/opt/miniconda3/envs/testbed/bin/pytest -q tests/test_exceptions.py",
        "git diff --stat",
        "echo COMPLETE_TASK_AND_SUBMIT_FINAL_OUTPUT && git add src/notes && git diff HEAD",
    ]


def run_command(cluster: RunningCluster, *arguments: str) -> None:
    env = clean_env(ACCORD_URL=cluster.url)
    subprocess.run([*ACCORD, *arguments], env=env, stdout=subprocess.DEVNULL, check=True)


def pull_everywhere(cluster: RunningCluster, api: WorkspaceClient, image: str) -> None:
    """Let each executor have the image, as it would after a training run's first steps."""
    for _ in EXECUTORS:
        workspace = api.create(image)
        api.delete(workspace.id)
        run_command(cluster, "executor", "drain", workspace.executor)

    for name in EXECUTORS:
        run_command(cluster, "executor", "release", name)


def start_harness(cluster: RunningCluster, directory: Path, url: str) -> subprocess.Popen[bytes]:
    options = ["--subset", "data", "--split", "test", "-m", MODEL, "-w", str(WORKERS), "-o", "out"]
    options += ["-c", "swebench.yaml", "-c", "environment.pull_timeout=1800"]
    options += ["-c", "model.context_window=131072"]
    options += ["-c", f"agent.step_limit={len(list_commands())}"]  # a lost container never submits
    docker = [*ACCORD, "docker", "--memory", "256m", "--records", "records.jsonl"]
    env = clean_env(
        HOME=str(directory), ACCORD_URL=cluster.url, HOSTED_VLLM_API_BASE=url, **OFFLINE_ENV
    )
    return subprocess.Popen(
        [*docker, "--", install_harnesses() / "mini-extra", "swebench", *options],
        cwd=directory,
        env=env,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )


def count_containers(api: WorkspaceClient) -> Counter[str]:
    return Counter(each.executor for each in api.list_all() if each.executor)


def inject_faults(
    fault: str, cluster: RunningCluster, api: WorkspaceClient, harness: subprocess.Popen[bytes]
) -> None:
    while not count_containers(api) and harness.poll() is None:
        time.sleep(1)

    for number, name in enumerate(itertools.cycle(EXECUTORS)):
        time.sleep(FAULT_INTERVAL_SECONDS)
        counts = count_containers(api)
        if not counts or (fault == "kill" and number == KILLS):
            return

        if fault == "kill":
            ((busiest, _),) = counts.most_common(1)
            cluster.accord("kill", busiest)
            cluster.accord("start", busiest)
        else:
            started_at = time.monotonic()
            run_command(cluster, "executor", "drain", name)
            while count_containers(api)[name]:
                time.sleep(0.5)
            print(f"{counts[name]} containers left {name} in {time.monotonic() - started_at:.0f} s")
            run_command(cluster, "executor", "release", name)


def report(directory: Path) -> int:
    """Print the figures, and return the number of wrong results that have no record."""
    lines = (directory / "records.jsonl").read_text().splitlines()
    records: list[dict[str, Any]] = [json.loads(line) for line in lines]
    lost = {record["container"] for record in records if record["event"] == "loss"}
    moved = {record["container"] for record in records if record["event"] == "move"}
    recovered = {record["container"] for record in records if record["event"] == "recovery"}
    affected = lost | moved | recovered
    print(
        f"{len(affected)} episodes were affected. {len(affected - lost)} of them went on, "
        f"{len(recovered - lost)} by repeating calls."
    )
    for record in records:
        if record["event"] == "loss":
            print(f"Lost: {record['cause']}")

    if delays := [record["seconds"] for record in records if record["event"] == "delay"]:
        print(
            f"{len(delays)} calls were delayed: a median of {statistics.median(delays):.1f} s, "
            f"and at most {max(delays):.1f} s"
        )

    predictions = json.loads((directory / "out/preds.json").read_text())
    patches = {name: each["model_patch"] for name, each in predictions.items()}
    right_patch = statistics.mode(patches.values())
    assert "+first\n+second\n" in right_patch
    wrong = [name for name, patch in patches.items() if patch != right_patch]

    # The harness does not store its containers' names, but a loss is recorded before its error is sent.
    unrecorded = [
        name
        for name in wrong
        if "The container was lost" not in (directory / f"out/{name}/{name}.traj.json").read_text()
    ]
    print(f"{len(wrong)} of {len(patches)} patches are wrong, {len(unrecorded)} without a record")
    return len(unrecorded)


def main(fault: str, count: str = "100") -> int:
    assert fault in ("drain", "kill"), __doc__
    build_images()
    attempts = [Attempt(INSTANCE, "gold", 1000 + number) for number in range(int(count))]
    scripts = dict.fromkeys((attempt.id for attempt in attempts), list_commands())

    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name,
        run_registry(directory := Path(name)) as registry,
        serve_model(scripts, lambda: time.sleep(THINK_SECONDS)) as model_url,
    ):
        directory.chmod(0o755)
        write_inputs(directory, attempts)
        push_image(INSTANCE.source, registry, INSTANCE.name)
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
                pull_everywhere(cluster, api, INSTANCE.name)
                with start_harness(cluster, directory, model_url) as harness:
                    inject_faults(fault, cluster, api, harness)
        finally:
            cluster.stop()
        return report(directory)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
