"""A task or batch whose result is not whole is no success, and says why."""

from __future__ import annotations

import io
import zipfile
from typing import Any

from accord.core.model.ids import Digest
from accord.core.model.result import Content, inline_content
from accord.core.model.spec import Case
from accord.core.model.user import LOCAL_USER, User
from accord.judicator.handlers.output_quota import fit_into_quota
from accord.judicator.records.slow_checks import MAX_PROMPT_BLOBS
from accord.ports.reports import FinishedReplica
from tests.support.builders import make_result, make_spec, make_task
from tests.support.site import Site
from tests.support.waiting import poll_until
from tests.unit.gateway.api.test_batches import submit
from tests.unit.gateway.web.test_batch_pages import TEMPLATE, get_json

QUOTA_BYTES = 300_000


def finish_with_file(site: Site, data: bytes) -> dict[str, Any]:
    """Return a finished task with one output file, of a user whose quota is ``QUOTA_BYTES``."""
    site.store.put_user(User(name=LOCAL_USER, storage=QUOTA_BYTES))
    site.judicator.context.storage.run(site.store.now())  # reads the quota

    task = site.submit(execute={"command": "true"})
    digest, size = site.judicator.context.blobs.put([data])
    files = {"model": Content(digest=digest, size=size)}
    site.executor.finish(site.executor.take(), make_result(output_files=files))
    return get_json(site, f"{task['links']['self']}?wait=30")


def test_files_beyond_the_quota_give_output_limit(site: Site) -> None:
    task = finish_with_file(site, bytes(QUOTA_BYTES + 1))
    assert (task["verdict"], task["error_code"]) == ("output_limit", "output_limit")
    assert (task["outputs"], task["outputs_dropped"]) == ([], ["model"])
    assert "raise the quota" in task["feedback"]["message"]
    assert "raise the quota" in site.get(task["links"]["page"]).text


def test_a_file_that_the_user_already_pays_for_needs_no_room(site: Site) -> None:
    data = bytes(QUOTA_BYTES * 2 // 3)
    statuses = [finish_with_file(site, file)["status"] for file in (data, data, data + b"1")]
    assert statuses == ["success", "success", "run_failed"]


def test_a_grade_does_not_depend_on_the_quota(site: Site) -> None:
    finish_with_file(site, b"x")
    result = make_result(output_files={"1/model": Content(digest=Digest("a" * 64), size=10**9)})
    task = make_task(user=LOCAL_USER, spec=make_spec(cases=(Case(),)))
    assert fit_into_quota(result, task, site.judicator.context) is result


def test_a_result_with_many_blobs_is_acknowledged_only_when_its_user_has_them_all(
    site: Site,
) -> None:
    task = site.submit(execute={"command": "true"})
    blobs = site.judicator.context.blobs
    uploads = [blobs.put([b"%d" % number]) for number in range(MAX_PROMPT_BLOBS + 1)]
    files = {digest: Content(digest=digest, size=size) for digest, size in uploads}
    job = site.executor.take()

    def report() -> bool:
        site.executor.finish(job, make_result(output_files=files))
        return bool(get_json(site, task["links"]["self"])["done"])

    assert not report()
    poll_until(report, 30, "the result")
    assert len(get_json(site, task["links"]["self"])["outputs"]) == len(files)
    assert all(blobs.users(digest) == [LOCAL_USER] for digest in files)


def test_a_report_whose_result_must_be_sent_again_is_not_held(site: Site) -> None:
    site.submit(execute={"command": "true"})
    blobs = site.judicator.context.blobs
    uploads = [blobs.put([b"%d" % number]) for number in range(MAX_PROMPT_BLOBS + 1)]
    files = {digest: Content(digest=digest, size=size) for digest, size in uploads}
    job = site.executor.take()
    finished = FinishedReplica(
        task=job.task.id,
        number=job.number,
        registration=job.registration,
        end=make_result(output_files=files),
    )

    response = site.executor.report(finished=(finished,), wait=1.0)

    assert (response.acknowledged, response.held_seconds) == ((), 0.0)


def test_a_reduce_task_that_cannot_get_all_results_fails_and_is_not_retried(site: Site) -> None:
    reduce = {"execute": {"command": "join"}, "limits": {"disk": 8192}}
    template = {**TEMPLATE, "outputs": ["*"]}
    batch = submit(site, template=template, parameters={"n": {"list": [1]}}, reduce=reduce)
    files = {"part": inline_content(bytes(5000))}
    site.executor.finish(site.executor.take(), make_result(output_files=files))

    batch = get_json(site, f"{batch['links']['self']}?wait=30")
    assert batch["reduce_status"] == "failed"
    task_path = f"/api/v1/tasks/{batch['reduce_task']}"
    assert "half of its limits.disk" in get_json(site, task_path)["replicas"][0]["message"]
    for changes in (None, {"limits": {"disk": "1G"}}):
        assert "submit the batch again" in site.post(f"{task_path}/retry", json=changes).text


def test_all_output_files_can_be_downloaded_at_once(site: Site) -> None:
    task = site.submit(execute={"command": "true"})
    files = {"a/b": inline_content(b"1"), "c": inline_content(b"")}
    site.executor.finish(site.executor.take(), make_result(output_files=files))
    assert get_json(site, f"{task['links']['self']}?wait=30")["done"]

    archive = zipfile.ZipFile(io.BytesIO(site.get(f"{task['links']['files']}/outputs").data))
    assert {name: archive.read(name) for name in archive.namelist()} == {"a/b": b"1", "c": b""}
