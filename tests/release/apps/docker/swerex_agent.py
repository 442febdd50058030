"""Tries patches through SWE-ReX: ``python swerex_agent.py IMAGE``, in the harnesses' environment.

It reads the files of ``write_inputs``, and writes what it saw to ``observations.json``.
"""

import asyncio
import json
import sys
from pathlib import Path

from swerex.deployment.docker import DockerDeployment
from swerex.exceptions import CommandTimeoutError
from swerex.runtime import abstract as rex


async def try_patch(runtime, row, patch):
    async def run(command, **options):
        action = rex.BashAction(command=command, check="silent", **options)
        observation = await runtime.run_in_session(action)
        return [observation.exit_code, observation.output]

    seen = {}
    await runtime.create_session(
        rex.CreateBashSessionRequest(startup_source=["/root/.bashrc"], startup_timeout=60)
    )
    try:
        await run("sleep 600", timeout=1)
    except CommandTimeoutError:
        await runtime.run_in_session(rex.BashInterruptAction(timeout=10))
        seen["interrupted"] = True
    seen["shell"] = await run("pwd; id; which python; test -t 0")

    await runtime.upload(rex.UploadRequest(source_path="data", target_path="/srv/data"))
    seen["upload"] = await run("sha256sum /srv/data/*")

    await runtime.write_file(rex.WriteFileRequest(path="/tmp/patch.diff", content=patch))
    seen["apply"] = await run("git apply /tmp/patch.diff")
    await runtime.write_file(rex.WriteFileRequest(path="/eval.sh", content=row["eval_script"]))
    await runtime.execute(rex.Command(command=["sh", "-c", "bash /eval.sh > /tmp/log"]))
    log = await runtime.read_file(rex.ReadFileRequest(path="/tmp/log"))
    seen["passed"] = log.content.count("\nPASSED ")
    seen["resolved"] = all(f"PASSED {name}" in log.content for name in row["FAIL_TO_PASS"])
    return seen


async def deploy_and_try(image, row, patch):
    deployment = DockerDeployment(image=image)
    await deployment.start()
    try:
        return await try_patch(deployment.runtime, row, patch)
    finally:
        await deployment.stop()


def main():
    rows = map(json.loads, Path("data/test.jsonl").read_text().splitlines())
    predictions = json.loads(Path("preds.json").read_text())
    observations = [
        asyncio.run(deploy_and_try(sys.argv[1], row, prediction["model_patch"]))
        for row, prediction in zip(rows, predictions, strict=True)
    ]
    Path("observations.json").write_text(json.dumps(observations))


if __name__ == "__main__":
    main()
