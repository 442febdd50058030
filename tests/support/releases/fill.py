"""Stores every kind of document on a server, and prints the IDs and tokens as JSON.

Usage: python fill.py URL DATA_DIRECTORY

This runs with the Python of the server's release, so it imports that release's modules.
"""

import hashlib
import importlib
import io
import json
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path
from typing import Any

import msgspec
import urllib3

from accord import __version__
from accord.cli.connection import load_server_settings
from accord.client import Client
from accord.core.model.serialization import encode
from accord.stores.factory import open_store

VERSION = __version__
URL, DATA = sys.argv[1:]
WAITS = {"tags": ["after-upgrade"]}
"""Keeps a task unfinished."""
DOUBLE = "read n; echo $((2 * n))"
STACK = "class Stack:\n    def __init__(self): self.items = []\n    def push(self, n): self.items.append(n)\n"
STACK_TEST = "stack = Stack(); stack.push(4); assert stack.items == [4]"
HOUR = 3600
FAR_FUTURE = 4_000_000_000

admin: Any = Client(URL)  # its methods differ between releases
admin.tolerate_outages(60)


def now():
    return time.time()  # noqa: TID251  # the releases have their clocks in different modules


def call(method, path, body=None):
    response = urllib3.request(method, f"{URL}/api/v1{path}", json=body, timeout=120)
    assert response.status < 300, response.data
    return response.json()


def make_tar(files, mode="w"):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode=mode) as tar:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(content), 0o755
            tar.addfile(member, io.BytesIO(content))
    return archive.getvalue()


def upload(content):
    admin.upload(io.BytesIO(content))
    return hashlib.sha256(content).hexdigest()


def make_cases(*numbers):
    return [{"stdin": f"{n}\n", "expected": f"{2 * n}\n"} for n in numbers]


def store_tasks():
    def run(source, **fields):
        return admin.run(source, language="bash", **fields).id

    admin.put_environment("packages", io.BytesIO(make_tar({"answer.py": b"VALUE = 42"}, "w:gz")))
    tasks = {
        "file": run("yes | head -c 200000 > big.txt", outputs=["big.txt"], labels={"a": "b"}),
        "crash": run("echo partial; exit 3", key="crash"),
        "wrong": run("echo 41", cases=[{"stdin": "", "expected": "42\n"}]),
        "large_spec": run("wc -c", stdin="x" * 6000),
        "own_limits": run("echo first", limits={"memory": 100 << 20, "cpu": 3}),
        "compile_error": admin.run("int main(", language="c").id,
        "cancelled": admin.submit("true", language="bash", requires=WAITS).id,
    }
    admin.cancel(tasks["cancelled"])
    tasks["retry"] = admin.wait(admin.retry(tasks["crash"]).id).id
    return tasks


def store_batches():
    commands = ["echo 0", "echo 1; exit 1", "echo 2"]
    listed = admin.create_batch(tasks=[{"execute": {"command": c}} for c in commands])
    sweep = admin.create_batch(
        template={"execute": {"command": "echo {n}"}},
        parameters={"n": {"list": [1, 2, 3]}},
        reduce={"execute": {"command": "wc -l < data/results.jsonl"}},
    )
    for batch in (listed, sweep):
        admin.wait_batch(batch.id)

    with tempfile.TemporaryDirectory() as directory:
        problem = {
            "task_id": "double",
            "prompt": "def double(n):\n",
            "entry_point": "double",
            "canonical_solution": "    return n + n\n",
            "test": "def check(f):\n    assert f(3) == 6\n",
        }
        samples = [{"task_id": "double", "completion": f"    return {k} * n\n"} for k in (2, 3)]
        Path(directory, "problems.jsonl").write_text(json.dumps(problem) + "\n")
        Path(directory, "samples.jsonl").write_text("".join(json.dumps(s) + "\n" for s in samples))
        argv = [sys.executable, "-m", "accord", "eval", "problems.jsonl", "samples.jsonl"]
        subprocess.run([*argv, "--url", URL], cwd=directory, check=True, stdout=sys.stderr)
    evaluation = min(b.id for b in admin.batches() if b.labels.get("app") == "eval")
    return {"listed": listed.id, "sweep": sweep.id, "evaluation": evaluation}


def store_unfinished_work():
    source = "import answer; print(answer.VALUE)"
    task = admin.submit(source, language="python", environment="packages", requires=WAITS)
    dependent = admin.submit("echo second", language="bash", after=[task.id])
    compiled = admin.submit('int puts(); int main() { puts("42"); }', language="c", requires=WAITS)
    batch = admin.create_batch(
        template={"execute": {"command": "echo {n}"}, "requires": WAITS},
        parameters={"n": {"list": [1, 2, 3]}},
        cushion=1,  # so that most of its tasks do not exist yet
    )
    return {
        "tasks": {task.id: "42\n", dependent.id: "second\n", compiled.id: "42\n"},
        "batch": batch.id,
    }


def set_rules(course, problem, **rules):
    if VERSION < "0.2":
        admin.change_schedule(problem, **rules)
    else:
        admin.put_assignment(f"{course}/{problem}", **rules)


def name_assignment(course, problem):
    return problem if VERSION < "0.2" else f"{course}/{problem}"


def submit(token, assignment, source, language="bash"):
    with Client(URL, token=token) as student:
        return student.wait(student.submit_to(assignment, source, language=language).id).id


def store_courses():
    added = admin.add_students("intro", ["ada", "grace", "linus"])
    tokens = {student["user"]: student["token"] for student in added}
    groups = [{"sample": True, "cases": make_cases(2)}, {"cases": make_cases(3, 12345)}]
    admin.put_problem("double", {"title": "Double", "statement": "Double it.", "groups": groups})
    admin.put_problem("exam", {"groups": [{"cases": make_cases(2, 3)}]})
    tester = {"protocol": "python"} | ({"require_isolation": True} if VERSION >= "0.2" else {})
    test = {"test": STACK_TEST} | ({"interface": ["*"]} if VERSION >= "0.3" else {})
    admin.put_problem(
        "stack", {"languages": ["python"], "interactor": tester, "groups": [{"cases": [test]}]}
    )
    admin.update_course("intro", problems=["double", "exam", "stack"])

    double, exam, stack = (name_assignment("intro", p) for p in ("double", "exam", "stack"))
    set_rules("intro", "double", closes=now() - HOUR, late_days=2, late_penalty=25)
    admin.adjust(double, "grace", extension=FAR_FUTURE)
    admin.adjust(exam, "linus", points=1.5, comment="By hand")
    submissions = [
        submit(tokens["ada"], double, DOUBLE),
        submit(tokens["grace"], double, "echo 4"),
        submit(tokens["linus"], double, "echo 0"),
        submit(tokens["ada"], exam, "read n; echo $((n < 4 ? 2 * n : 0))"),
        submit(tokens["ada"], stack, STACK, "python"),
    ]

    # A second version, by which the exam is judged again.
    admin.put_problem("exam", {"groups": [{"cases": make_cases(2, 4)}]})
    admin.wait_batch(admin.rejudge(exam).id)
    set_rules("intro", "exam", closes=now())

    # In 0.1, a submission counted in each course that had its student and its problem.
    admin.update_course("tutorial", students=["ada"], problems=["exam"])

    # In 0.1, a contest did not add up the subtasks of several submissions.
    subtasks = [{"name": name, "cases": make_cases(n)} for name, n in (("a", 2), ("b", 3))]
    admin.put_problem("subtasks", {"groups": subtasks})
    contest = {"starts": now() - HOUR, "ends": FAR_FUTURE, "ranking": "points"}
    admin.update_course("olympiad", students=["grace"], problems=["subtasks"], contest=contest)
    for source in ("echo 4", "echo 6"):
        submissions.append(submit(tokens["grace"], name_assignment("olympiad", "subtasks"), source))

    # A problem outside any course.
    admin.put_problem("open", {"groups": subtasks, "audience": {"users": ["linus"]}})
    submissions.append(submit(tokens["linus"], "open", DOUBLE))
    return {"tokens": tokens, "submissions": submissions}


def store_autograder(token):
    """Return a submission that waits, because the image has no shell with which it could run."""
    layer = make_tar({"autograder/run_autograder": b"#!/bin/sh\n"})
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    config = json.dumps({"architecture": "amd64", "os": "linux", "rootfs": rootfs}).encode()

    def describe(kind, content):
        media_type = f"application/vnd.oci.image.{kind}"
        return {
            "mediaType": media_type,
            "digest": f"sha256:{upload(content)}",
            "size": len(content),
        }

    manifest = {
        "schemaVersion": 2,
        "config": describe("config.v1+json", config),
        "layers": [describe("layer.v1.tar", layer)],
    }
    admin.put_image("autograder", json.dumps(manifest).encode(), commands=["sh", "bash"])
    requires = {"tags": ["never"]}
    admin.put_autograder("essay", {"environment": "autograder", "points": 5, "requires": requires})
    admin.update_course("writing", students=["ada"], problems=["essay"])
    with Client(URL, token=token) as student:
        return student.submit_to("writing/essay", {"essay.txt": "Words."}).id


def store_toolchain():
    layer = upload(make_tar({"bin/lua": b"#!/bin/sh\n"}))
    toolchain = {"version": "Lua 5.4.0", "architecture": "amd64", "layers": [layer]}
    admin.put_toolchain("lua@stub", toolchain | {"env": {"PATH": "/bin"}})
    return "lua@stub"


def store_workspace():
    workspace = call("POST", "/workspaces", {"metadata": {"rollout": "7"}})["id"]
    path = f"/workspaces/{workspace}"
    process = call("POST", f"{path}/processes", {"command": "echo kept > ~/notes.txt"})["id"]
    while not call("GET", f"{path}/processes/{process}")["done"]:
        continue
    call("POST", f"{path}/snapshots", {"name": "notes"})
    call("POST", f"{path}/pause", {})
    return workspace


def store_lms_records():
    """Write with the release's own types what a launch from an LMS and a grade's delivery leave."""
    lti = importlib.import_module("accord.apps.lti.connections")
    courses = "accord.apps.problems.public" if VERSION >= "0.3" else "accord.judicator.courses"
    grade = importlib.import_module(courses).Grade(points=1.5, max_points=2.0)
    store = open_store(load_server_settings(None, Path(DATA)))
    stored_course = msgspec.msgpack.decode(store.get_value("course/intro") or b"")

    url = "https://lms.invalid/line_items/1"
    column = lti.column_key(url)
    connection = lti.Connection(
        id="1" * 32,
        issuer="https://lms.invalid",
        client_id="accord",
        course="intro",
        course_created=stored_course["created"],
        columns={column: lti.Column(url=url, assignment="exam")},
        students={"subject-of-linus": "linus"},
        sync_due=FAR_FUTURE,
    )
    delivery = lti.Delivery(
        grade=grade,
        timestamp=now(),
        is_sent=True,
        **({"comment": "By hand"} if VERSION >= "0.3" else {}),
    )
    store.put_if_absent(f"lti-connection/{connection.id}", encode(connection))
    deliveries = lti._Deliveries({"subject-of-linus": delivery})
    store.put_if_absent(lti._deliveries_key(connection, column), encode(deliveries))
    store.put_if_absent(f"identity/{'2' * 64}", b"linus")
    store.close()


def main():
    subjects = {"tasks": store_tasks(), "batches": store_batches(), **store_courses()}
    if VERSION >= "0.2":
        subjects["workspace"] = store_workspace()
        store_lms_records()
    if VERSION >= "0.3":
        subjects["submissions"].append(store_autograder(subjects["tokens"]["ada"]))
        subjects["toolchain"] = store_toolchain()
    if VERSION >= "0.5":
        admin.assign_to_pool("lab", "user", "guest", force=True)
    subjects["unfinished"] = store_unfinished_work()
    json.dump(subjects, sys.stdout)


main()
