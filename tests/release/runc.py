#!/usr/bin/python3 -IS
"""runc for a machine without CAP_SYS_RESOURCE, as machines for tests often are: no limit is raised above its
own, and no process is spared by the OOM killer.

``tests.release.docker_engine`` gives it to Docker as a runtime.
"""

import json
import os
import resource
import sys
from pathlib import Path

CONTAINER_CPU_SHARES = 4 * 1024
"""What a node's four services get on the host, where each session has 1024 (sched(7), autogroup)."""


def find_process_spec(arguments: list[str]) -> Path | None:
    """The file that describes the process to start."""
    if {"create", "run"} & set(arguments):
        index = arguments.index("--bundle") + 1 if "--bundle" in arguments else None
        return Path(arguments[index] if index else ".", "config.json")
    if "exec" in arguments and "--process" in arguments:
        return Path(arguments[arguments.index("--process") + 1])
    return None


def adjust_spec(path: Path) -> None:
    """Ask for no more than this machine can give, and for a node's share of its CPUs."""
    config = json.loads(path.read_text())
    process = config.get("process", config)
    if process.get("oomScoreAdj") is not None:
        own = int(Path("/proc/self/oom_score_adj").read_text())
        process["oomScoreAdj"] = max(process["oomScoreAdj"], own)
    for limit in process.get("rlimits") or []:
        hard = resource.getrlimit(getattr(resource, limit["type"]))[1]
        if hard != resource.RLIM_INFINITY:
            limit["hard"], limit["soft"] = min(limit["hard"], hard), min(limit["soft"], hard)
    if "linux" in config:
        resources = config["linux"].setdefault("resources", {})
        resources.setdefault("cpu", {})["shares"] = CONTAINER_CPU_SHARES
    path.write_text(json.dumps(config))


if __name__ == "__main__":
    if process_spec := find_process_spec(sys.argv[1:]):
        adjust_spec(process_spec)
    os.execv("/usr/sbin/runc", ["runc", *sys.argv[1:]])  # noqa: S606 - there is nothing for a shell to do
