"""The previous release, installed from the repository's history, and a user who has its client."""

from __future__ import annotations

import json
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.other_user import public_directory
from tests.support.paths import ROOT
from tests.support.running_server import clean_env

VERSION = "0.6.0"
PROTOCOL_REVISION = 4
"""The revision of its judicator's Thrift service. Its nodes are refused only if ours differs."""
REVISIONS = (
    f"v{VERSION}",
    "c12a728e8",
    "HEAD^{/^docs: say which tests of the sandbox a host skips}",
)
"""The first that exists is used. A clone may lack the tag, and a rebase changes the hash."""
PENDING_TAG = "after-upgrade"
"""One task and one batch wait for an executor with this tag."""

_FILL_SCRIPT = """
import io, sys, tarfile, time
run = lambda source, **fields: admin.run(source, language="bash", **fields).id
archive = io.BytesIO()
with tarfile.open(fileobj=archive, mode="w:gz") as tar:
    member = tarfile.TarInfo("answer.py")
    member.size = 10
    tar.addfile(member, io.BytesIO(b"VALUE = 42"))
admin.put_environment("packages", io.BytesIO(archive.getvalue()))
batch = admin.create_batch(tasks=[{"execute": {"command": f"echo {n}"}} for n in range(3)])
admin.wait_batch(batch.id)

added = admin.add_students("algorithms", ["ada", "grace", "linus"])
tokens = {student["user"]: student["token"] for student in added}
cases = [{"stdin": f"{n}\\n", "expected": f"{2 * n}\\n"} for n in (2, 3)]
for name in ("double", "exam"):
    admin.put_problem(name, {"groups": [{"cases": cases}]})
admin.update_course("algorithms", problems=["double", "exam"])
admin.put_assignment("algorithms/double", closes=time.time() - 3600, late_days=2, late_penalty=25)
admin.adjust("algorithms/double", "grace", extension=time.time() + 3600)
admin.adjust("algorithms/exam", "linus", points=1.5, comment="By hand")
right = "read n; echo $((2 * n))"
for user, problem, source in [
    ("ada", "double", right),
    ("grace", "double", right),
    ("linus", "double", "echo 4"),
    ("ada", "exam", right),
]:
    with Client(admin_url, token=tokens[user]) as student:
        student.wait(student.submit_to(problem, source, language="bash").id)
admin.put_assignment("algorithms/exam", closes=time.time())
result = {
    "tokens": tokens,
    "batch": batch.id,
    "finished": [
        run("seq 100000 > big.txt", outputs=["big.txt"], labels={"a": "b"}),
        run("echo partial; exit 3"),
        run("echo 41", cases=[{"stdin": "", "expected": "42\\n"}]),
    ],
    "pending_batch": admin.create_batch(
        tasks=[
            {"execute": {"command": f"echo {n}"}, "requires": {"tags": [given]}} for n in range(3)
        ]
    ).id,
    "pending": admin.submit("echo resumed", language="bash", requires={"tags": [given]}).id,
}
"""
_DESCRIBE_SCRIPT = """
import csv, hashlib
tasks = [admin.get(task_id) for task_id in given["finished"]]
with Client(admin_url, token=given["tokens"]["ada"]) as ada:
    submissions = [[task.id, task.status, task.user] for task in ada.list()]
result = {
    "tasks": [[t.status, t.verdict, t.exit_code, t.stdout, t.labels] for t in tasks],
    "file": hashlib.sha256(admin.file(tasks[0].id, "outputs/big.txt")).hexdigest(),
    "batch": [result["stdout"] for result in admin.batch_results(given["batch"])],
    "environments": [[e["name"], e["sha256"]] for e in admin.environments()],
    "submissions": submissions,
    "scores": list(csv.DictReader(admin.course_scores_csv("algorithms").splitlines())),
}
"""
_CLIENT_SCRIPT = """
import json, sys
from accord.client import Client
admin_url, script, given = json.load(sys.stdin)
with Client(admin_url) as admin:
    admin.tolerate_outages(60)
    exec(script)
print(json.dumps(result))
"""


class PreviousRelease:
    def __init__(self, python: Path) -> None:
        self.python = str(python)

    def accord(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        argv = [self.python, "-m", "accord", *arguments]
        return subprocess.run(argv, capture_output=True, text=True, env=clean_env(), check=False)

    def fill(self, url: str) -> Any:
        """Create tasks, a batch, an environment, and a course with scores. Return their ids and tokens."""
        return self._run_client(url, _FILL_SCRIPT, PENDING_TAG)

    def describe(self, url: str, subjects: Any) -> Any:
        """Return what the release's client reads of that, from a server of any version."""
        return self._run_client(url, _DESCRIBE_SCRIPT, subjects)

    def _run_client(self, *request: Any) -> Any:
        completed = subprocess.run(
            [self.python, "-c", _CLIENT_SCRIPT],
            input=json.dumps(request),
            capture_output=True,
            text=True,
            env=clean_env(),
            check=False,
        )
        assert completed.returncode == 0, completed.stderr
        return json.loads(completed.stdout)


def _export_source() -> bytes:
    for revision in REVISIONS:
        files = ("src", "pyproject.toml", "README.md", "LICENSE")
        argv = ["git", "archive", revision, *files]
        if archive := subprocess.run(argv, cwd=ROOT, capture_output=True, check=False).stdout:
            return archive
    pytest.skip(f"This clone lacks version {VERSION}. Run: git fetch --unshallow --tags")


def install_previous_release() -> Iterator[PreviousRelease]:
    """For a fixture. The release gets its own virtual environment, with this one's libraries."""
    with public_directory() as directory:  # root's services run under other uids
        subprocess.run(["tar", "-x"], input=_export_source(), cwd=directory, check=True)
        venv = directory / "venv"
        umask = 0o022
        subprocess.run(
            [sys.executable, "-m", "venv", "--without-pip", venv], check=True, umask=umask
        )
        pip = [sys.executable, "-m", "pip", "--python", f"{venv}/bin/python"]
        subprocess.run(
            [*pip, "install", "--quiet", "--no-deps", directory], check=True, umask=umask
        )
        (packages,) = venv.glob("lib/*/site-packages")
        (packages / "libraries.pth").write_text(sysconfig.get_path("purelib"))
        (packages / "libraries.pth").chmod(0o644)
        release = PreviousRelease(venv / "bin" / "python")
        assert release.accord("--version").stdout == f"accord {VERSION}\n"
        yield release
