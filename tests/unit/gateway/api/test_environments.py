"""Images that are uploaded through the API: what their manifests may say, and who may use them."""

from __future__ import annotations

import hashlib
import json
from typing import Any

import pytest
from werkzeug.test import TestResponse as Response

from accord.core.model.ids import UserName
from accord.core.model.user import Role
from accord.judicator.handlers import environments
from accord.judicator.records.storage_quota import MAX_RESCAN_PAUSE_SECONDS
from tests.support.site import Site
from tests.support.waiting import poll_until
from tests.unit.apps.problems.catalog.test_api import put_problem, submit

LAYER_TYPE = "application/vnd.oci.image.layer.v1.tar+gzip"


def upload(site: Site, token: str, data: bytes) -> dict[str, Any]:
    digest = hashlib.sha256(data).hexdigest()
    assert site.call("PUT", f"/api/v1/blobs/{digest}", data=data, token=token).status_code == 201
    return {"digest": f"sha256:{digest}", "size": len(data)}


def put_image(
    site: Site,
    token: str,
    config: dict[str, Any] | None = None,
    layer: dict[str, Any] | None = None,
    layer_count: int = 1,
    name: str = "lab",
) -> Response:
    config = {"os": "linux", "architecture": "amd64", **(config or {})}
    layer = {"mediaType": LAYER_TYPE, **upload(site, token, b"layer"), **(layer or {})}
    manifest = {
        "config": upload(site, token, json.dumps(config).encode()),
        "layers": [layer] * layer_count,
    }
    digest = upload(site, token, json.dumps(manifest).encode())["digest"]
    body = {"sha256": digest.removeprefix("sha256:"), "image": {"commands": ["python3", "ls"]}}
    return site.call("PUT", f"/api/v1/environments/{name}", json=body, token=token)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"config": {"os": "windows"}}, "is for windows/amd64"),
        ({"config": {"architecture": "s390x"}}, "is for linux/s390x"),
        ({"config": {"config": {"Env": ["NO_VALUE"]}}}, "NAME=value"),
        ({"config": {"config": 1}}, "no valid configuration"),
        ({"layer": {"size": 1}}, "wrong size"),
        ({"layer": {"digest": "sha256:" + "0" * 64}}, "You have no blob"),
        ({"layer": {"mediaType": LAYER_TYPE.replace("gzip", "zstd")}}, "Use tar"),
        ({"layer_count": 129}, "129 layers"),
    ],
)
def test_an_image_that_executors_cannot_run_is_refused(
    auth_site: Site, changes: dict[str, Any], message: str
) -> None:
    response = put_image(auth_site, auth_site.token("ada", Role.SUBMITTER), **changes)
    assert 400 <= response.status_code < 500
    assert message in response.text


def test_students_run_in_a_problem_s_image_but_cannot_name_or_download_it(auth_site: Site) -> None:
    tina, sam = auth_site.token("tina", Role.TEACHER), auth_site.token("sam", Role.SUBMITTER)
    variables = {"config": {"Env": [f"V{number}=x" for number in range(1000)]}}
    image = (put_image(auth_site, tina, variables, layer_count=128).json or {})["image"]
    assert image["languages"] == ["python"]
    put_problem(auth_site, tina, environment="lab")
    auth_site.executor.register()
    path = submit(auth_site, sam)["links"]["self"] + "/explain"
    explanation = auth_site.get(path, token=auth_site.token("root", Role.ADMIN)).text
    assert "No executor has support for amd64 images. box1 runs none." in explanation
    assert auth_site.get(f"/api/v1/blobs/{image['layers'][0]}", token=sam).status_code == 404
    task = {"execute": "true", "environment": "lab"}
    assert auth_site.post("/api/v1/tasks", json=task, token=sam).status_code == 404


def test_a_manifest_cannot_name_another_user_s_layer(auth_site: Site) -> None:
    secret = upload(auth_site, auth_site.token("ada", Role.SUBMITTER), b"secret")
    response = put_image(auth_site, auth_site.token("eve", Role.SUBMITTER), layer=secret)
    assert (response.status_code, "You have no blob" in response.text) == (404, True)


def test_large_environments_are_paged_charged_and_limited(
    auth_site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(environments, "MAX_BYTES_PER_USER", 160_000)
    token, path = auth_site.token("ada", Role.SUBMITTER), "/api/v1/environments"
    stored = put_image(auth_site, token, {"config": {"Env": ["A=" + "a" * 30_000]}}).json or {}
    body = {"sha256": stored["sha256"], "image": {}}
    puts = [auth_site.call("PUT", f"{path}/{name}", json=body, token=token) for name in "vwxyz"]
    assert [response.status_code for response in puts] == [200] * 4 + [422]
    assert environments.environment_bytes(auth_site.store)[UserName("ada")] > 150_000
    # A measurement drops the recent charges, and they count again after the next scan.
    poll_until(
        lambda: auth_site.judicator.storage("ada").users[0].used > 150_000,
        2 * MAX_RESCAN_PAUSE_SECONDS,
    )

    def read(query: str) -> tuple[list[str], str | None]:
        page = auth_site.get(f"{path}?{query}", token=token).json or {}
        return [item["name"] for item in page["items"]], page["next"]

    assert read("") == (["lab", "v", "w"], "w")
    assert read("cursor=w") == (["x", "y"], None)
    assert (read("name=y"), read("name=z")) == ((["y"], None), ([], None))
