"""Every kind of object that keeps blobs from being collected.

Each kind is a generator with three steps: create the object, use it, and delete it. All its files are random,
so nothing else holds them. ``tests/release/operations/test_blob_holders.py`` runs the collector between the
steps, and ``tests/integration/repo/test_blob_holders.py`` fails if a kind is missing here.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import os
import platform
from collections.abc import Callable, Iterator
from typing import Any

import httpx

from accord.client import Client, Task
from accord.client.workspaces import WorkspaceClient
from tests.support.archives import make_zip
from tests.support.images import busybox_layer, entry, make_tar

Steps = Iterator[None]
Holder = Callable[[Client], Steps]
HOLDERS: dict[Holder, tuple[str, ...]] = {}
"""Each kind, with the key prefixes, stored documents and fields that it covers."""
_TIMEOUT_SECONDS = 120
_ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]


def covers(*names: str) -> Callable[[Holder], Holder]:
    def register(holder: Holder) -> Holder:
        HOLDERS[holder] = names
        return holder

    return register


def make_text() -> bytes:
    """Return a line that is too long to be stored in a document."""
    return os.urandom(40_000).hex().encode() + b"\n"


def upload(client: Client, data: bytes) -> Any:
    return client.upload(io.BytesIO(data))


def finish(client: Client, task_id: str) -> Task:
    task = client.wait(task_id, _TIMEOUT_SECONDS)
    assert task.ok, (client.explain(task_id), task.stderr[:200])
    return task


def take_stdout(client: Client, task_id: str) -> bytes:
    """Return the output of a task that must succeed, and delete the task."""
    stdout = client.file(finish(client, task_id).id, "stdout")
    client.purge(task_id)
    return stdout


def add_gate(client: Client) -> Any:
    """Return a dependency that holds its dependents until it is cancelled."""
    return {"id": client.submit(execute="true", requires={"tags": ["absent"]}).id, "on": "end"}


def request(client: Client, method: str, path: str, content: bytes | None = None) -> bytes:
    url = f"{client.url}/api/v1/{path}"
    response = httpx.request(method, url, content=content, timeout=_TIMEOUT_SECONDS)
    assert response.is_success, response.text
    return response.content


@covers("Task", "Spec")
def task_inputs(client: Client) -> Steps:
    source, stdin, data = (make_text() for _ in range(3))
    task = client.submit(
        {"source": upload(client, source)},
        stdin=upload(client, stdin),
        data=upload(client, make_zip({"data": data})),
        execute="cat source - data/data",
    )
    finish(client, task.id)
    yield
    assert take_stdout(client, client.retry(task.id).id) == source + stdin + data
    yield
    client.purge(task.id)


@covers("StepResult.stdout", "StepResult.stderr", "Result.output_files")
def task_results(client: Client) -> Steps:
    write = "head -c 50000 /dev/urandom"
    both = f"{write}; {write} >&2"
    task = client.submit(compile=both, execute=f"{both}; {write} > out", outputs=["out"])
    finish(client, task.id)
    yield
    for name in ("stdout", "stderr", "compile_stdout", "compile_stderr", "outputs/out"):
        assert len(client.file(task.id, name)) == 50_000
    yield
    client.purge(task.id)


@covers("SpilledCases.file")
def task_cases(client: Client) -> Steps:
    text = make_text()
    cases = [{"stdin": upload(client, text), "expected": upload(client, text.upper())}]
    cases += [{"stdin": f"a{number}", "expected": f"A{number}"} for number in range(120)]
    task = client.submit(
        execute=["tr", "a-z", "A-Z"], cases=upload(client, json.dumps(cases).encode())
    )
    finish(client, task.id)
    yield
    assert len([*client.cases(task.id)]) == len(cases)
    client.purge(finish(client, client.retry(task.id).id).id)
    yield
    client.purge(task.id)


def outlive_dependency(client: Client, file_count: int) -> Steps:
    text = make_text()
    gate = add_gate(client)
    command = f"cat > out; for n in $(seq {file_count}); do echo $n > out$n; done"
    first = client.submit(execute=command, stdin=text, outputs=["out*"])
    second = client.submit(execute="cat out", after=[first.id, gate])
    take_stdout(client, first.id)
    yield
    client.cancel(gate["id"])
    assert client.file(finish(client, second.id).id, "stdout") == text
    yield
    client.purge(second.id)
    client.purge(gate["id"])


@covers("DependencyOutcome.files")
def copied_dependency_files(client: Client) -> Steps:
    return outlive_dependency(client, 1)


@covers("dependency-files/", "_FileList", "_FileList.files")
def shared_dependency_files(client: Client) -> Steps:
    return outlive_dependency(client, 30)


@covers("Batch", "TableAxis.rows")
def batch(client: Client) -> Steps:
    texts = make_text(), make_text()
    template, reduce = (
        {"execute": {"command": "cat", "stdin": upload(client, text)}} for text in texts
    )
    gate = add_gate(client)
    table = "\n".join(["x", *(os.urandom(500).hex() for _ in range(20))]).encode()
    created = client.create_batch(
        template=template, csv=upload(client, table), reduce=reduce, after=[gate], cushion=1
    )
    yield
    client.cancel(gate["id"])
    done = client.wait_batch(created.id, _TIMEOUT_SECONDS)
    outputs = [client.file(line["id"], "stdout") for line in client.batch_results(created.id)]
    assert outputs == 20 * [texts[0]]
    assert client.file(finish(client, done.raw["reduce_task"]).id, "stdout") == texts[1]
    yield
    client.purge_batch(created.id)
    client.purge(gate["id"])


@covers("env/", "Environment", "Environment.archive")
def environment(client: Client) -> Steps:
    for text in (make_text(), make_text()):  # the second replaces the first
        archive = gzip.compress(make_tar([entry("data.py", f"print({text.decode()!r}, end='')")]))
        client.put_environment("packages", io.BytesIO(archive))
    yield
    task = client.submit("import data", language="python", environment="packages")
    assert take_stdout(client, task.id) == text
    yield
    client.delete_environment("packages")


def put_image(client: Client, name: str) -> bytes:
    """Store an image, and return the content of its file /data."""

    def describe(data: bytes, kind: str) -> dict[str, object]:
        digest = f"sha256:{upload(client, data)['sha256']}"
        return {
            "mediaType": f"application/vnd.oci.image.{kind}",
            "digest": digest,
            "size": len(data),
        }

    text = make_text()
    layers = [make_tar([*busybox_layer(), entry(name)]), make_tar([entry("data", text)])]
    diff_ids = [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in layers]
    config = {
        "architecture": _ARCHITECTURE,
        "os": "linux",
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
    }
    manifest = {
        "schemaVersion": 2,
        "config": describe(json.dumps(config).encode(), "config.v1+json"),
        "layers": [describe(gzip.compress(layer, 1), "layer.v1.tar+gzip") for layer in layers],
    }
    client.put_image(name, json.dumps(manifest).encode(), commands=["sh", "cat"])
    return text


@covers("Image.manifest", "Image.layers")
def image(client: Client) -> Steps:
    text = put_image(client, "image")
    yield
    assert take_stdout(client, client.submit(execute="cat /data", environment="image").id) == text
    yield
    client.delete_environment("image")


@covers("toolchains", "Installations", "Toolchain.layers")
def toolchain(client: Client) -> Steps:
    text = make_text()
    layer = upload(client, gzip.compress(make_tar([entry("data", text)])))
    definition = {
        "name": "tiny",
        "title": "Tiny",
        "file": "main.tiny",
        "suffixes": [".tiny"],
        "run": ["sh", "main.tiny"],
        "probe": ["echo", "1"],
        "sample": 'read a b; echo "$a times $b is $((a * b))"',
    }
    installation = {"version": "1", "architecture": _ARCHITECTURE, "layers": [layer["sha256"]]}
    client.put_toolchain(
        "tiny", {**installation, "env": {}, "packages": [], "definition": definition}
    )
    yield

    assert (
        take_stdout(client, client.submit("cat /toolchains/tiny/data", language="tiny").id) == text
    )
    yield

    client.delete_toolchain("tiny")


def put_problem(client: Client, name: str) -> bytes:
    """Store a version of a problem that ``cat`` solves, and return its attachment."""
    text = make_text()
    case = {"stdin": upload(client, text), "expected": upload(client, text + b"\n")}
    client.put_environment("libraries", io.BytesIO(gzip.compress(make_tar([entry("data", text)]))))
    attachment = make_text()
    document = {
        "groups": [{"cases": [case], "sample": True}, {"cases": [case]}],
        "environment": "libraries",
        "statement": upload(client, make_text()),
        "attachments": {"a.txt": upload(client, attachment)},
    }
    client.put_problem(name, document)
    client.delete_environment("libraries")
    return attachment


@covers(
    "problem/",
    "ProblemEntry",
    "ProblemEntry.blobs",
    "ProblemPack.content",
    "ProblemVersion",
    "ProblemVersion.public_files",
    "ProblemVersion.statement",
)
def problem_versions(client: Client) -> Steps:
    attachments = [put_problem(client, "echo") for _ in range(2)]
    yield
    for version, attachment in enumerate(attachments, 1):
        client.activate_problem_version("echo", version)
        assert request(client, "GET", "problems/echo/files/attachments/a.txt") == attachment
        client.purge(finish(client, client.submit_to("echo", "cat", language="bash").id).id)
    yield
    client.delete_problem("echo")


@covers("Source.files", "Source.zip", "Step.stdin")
def problem_comparator(client: Client) -> Steps:
    comparator = {"type": "program", "language": "bash", "source": f"# {make_text().decode()}"}
    groups = [{"cases": [{"stdin": "1", "expected": "1"}]}]
    client.put_problem("compared", {"groups": groups, "redundancy": {"comparator": comparator}})
    yield
    client.purge(finish(client, client.submit_to("compared", "cat", language="bash").id).id)
    yield
    client.delete_problem("compared")


def write_workspace(client: Client, template: str = "base") -> tuple[str, bytes]:
    """Return a paused workspace, and the content of its file."""
    api = WorkspaceClient(client)
    id_ = api.create(template, on_timeout="pause", memory=128 << 20).id
    request(client, "PUT", f"workspaces/{id_}/files?path=file", text := make_text())
    api.pause(id_)
    return id_, text


def read_workspace(client: Client, id_: str, path: str = "file") -> bytes:
    WorkspaceClient(client).resume(id_, timeout=600)
    return request(client, "GET", f"workspaces/{id_}/files?path={path}")


@covers("workspace/", "Workspace", "Setup.layers")
def workspace_of_deleted_image(client: Client) -> Steps:
    image_text = put_image(client, "template")
    id_, text = write_workspace(client, "template")
    client.delete_environment("template")
    yield
    assert read_workspace(client, id_) == text
    assert read_workspace(client, id_, "/data") == image_text
    yield
    request(client, "DELETE", f"workspaces/{id_}")


@covers()
def fork_of_deleted_workspace(client: Client) -> Steps:
    api = WorkspaceClient(client)
    parent, text = write_workspace(client)
    id_ = api.fork(parent).id
    api.pause(id_)
    api.delete(parent)
    yield
    assert read_workspace(client, id_) == text
    yield
    api.delete(id_)


@covers("snapshot/", "Snapshot")
def snapshot(client: Client) -> Steps:
    api = WorkspaceClient(client)
    parent, text = write_workspace(client)
    api.create_snapshot(parent, "saved")
    api.delete(parent)
    yield
    id_ = api.create("saved", memory=128 << 20).id
    assert read_workspace(client, id_) == text
    yield
    api.delete(id_)
    api.delete_snapshot("saved")
