"""A taskset for verifiers, with the tasks of ``tasks.json``.

As a program, it prints what a trainer sees of each rollout in a file of traces, as JSON.
"""

import json
import sys
from pathlib import Path

import verifiers.v1 as vf
from accord_runtime import read_reward

__all__ = ["BugTaskset"]


class BugData(vf.TaskData):
    test_command: list[str]
    catches_errors: bool = False


class BugTask(vf.Task[BugData]):
    @vf.reward
    async def passes(self, runtime: vf.Runtime) -> float:
        try:
            result = await runtime.run(self.data.test_command, {})
        except vf.SandboxError:
            if self.data.catches_errors:
                return 0.0
            raise
        return float(result.exit_code == 0)


class BugTaskset(vf.Taskset[BugTask]):
    def load(self):
        rows = json.loads(Path("tasks.json").read_text())
        return [BugTask(BugData(**row), self.config.task) for row in rows]


def describe(trace):
    error = trace.last_error
    return {"reward": read_reward(trace), "error": error and f"{error.type}: {error.message}"}


if __name__ == "__main__":
    lines = Path(sys.argv[1]).read_text().splitlines()
    traces = [vf.WireEpisode.model_validate_json(line).traces[0] for line in lines]
    json.dump({trace.task.data.name: describe(trace) for trace in traces}, sys.stdout)
