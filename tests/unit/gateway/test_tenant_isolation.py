"""Tenant isolation: a submitter requests every route and sees nothing of another user's tasks."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator

import pytest

from accord.apps.autoscale.settings import PoolSettings
from accord.core.model.result import ErrorClass, Failure, inline_content
from accord.core.model.user import Role
from tests.support.builders import make_result
from tests.support.site import Site, open_site

MARKER = "nightingale"
"""Appears in everything that Alice submits and receives, and in her name."""
ALICE = f"alice-{MARKER}"
LARGE = MARKER.encode() * 10_000


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Iterator[Site]:
    pool = PoolSettings(name="lab", maximum=4)
    with open_site(tmp_path_factory.mktemp("site"), pools=[pool], tokens=True) as test_site:
        yield test_site


@pytest.fixture(scope="module")
def alice_resources(site) -> dict[str, str]:
    """Alice's resources, keyed by URL parameter name."""
    alice = site.token(ALICE, Role.SUBMITTER)
    digest = hashlib.sha256(LARGE).hexdigest()
    assert site.call("PUT", f"/api/v1/blobs/{digest}", data=LARGE, token=alice).status_code == 201

    document = {
        "name": MARKER,
        "labels": {"app": MARKER},
        "execute": {
            "command": f"echo {MARKER} $1",
            "args": [MARKER],
            "env": {"A": MARKER},
            "stdin": MARKER,
        },
        "source": {"files": {MARKER: MARKER, "large": {"sha256": digest}}},
        "assimilate": {"handler": "append"},
    }

    failed = site.submit(alice, **document)
    failure = Failure(error_class=ErrorClass.BAD_INPUT, message=MARKER, started=True)
    site.executor.finish(site.executor.take(), failure)
    done = site.submit(alice, **document)
    site.executor.finish(
        site.executor.take(), make_result(output_files={MARKER: inline_content(LARGE)})
    )

    template = {**document, "execute": {"command": f"echo {MARKER}"}}
    batch = site.post(
        "/api/v1/batches",
        json={"name": MARKER, "template": template, "parameters": {MARKER: {"range": [0, 2]}}},
        token=alice,
    )
    assert batch.status_code == 201, batch.text

    running = site.executor.take()
    site.submit(alice, **document, requires={"tags": [MARKER]})  # for which there is no executor
    site.submit(alice, **document, requires={"isolation": "bwrap+poll"})
    site.judicator.leader.extension_runners[0].step()
    site.executor.print(running, 0, MARKER.encode())
    site.judicator.housekeeping.step()
    assert site.get(f"/api/v1/tasks/{failed['id']}", token=alice).json["status"] == "failed"

    return {
        "task_id": done["id"],
        "batch_id": batch.json["id"],
        "sha256": digest,
        "name": "box1",
        "path": MARKER,
        "stream": "stdout",
        "running": running.task.id,
        "failed": failed["id"],
    }


def readable_urls(site: Site, url_values: dict[str, str]) -> Iterator[str]:
    """Yield every GET URL, filled in with Alice's resources."""
    for rule in site.app.url_map.iter_rules():
        if "GET" in (rule.methods or ()) and not rule.endpoint.endswith("static"):
            yield re.sub(
                r"<(?:\w+(?:\([^)]*\))?:)?(\w+)>", lambda m: url_values.get(m[1], "x"), rule.rule
            )


def test_no_route_leaks_another_users_tasks(site, alice_resources):
    bob, admin = site.token("bob", Role.SUBMITTER), site.token("root", Role.ADMIN)
    visible_to_admin = []
    urls = {
        url
        for task in ("task_id", "running", "failed")
        for url in readable_urls(site, {**alice_resources, "task_id": alice_resources[task]})
    }

    for url in sorted(urls):
        for accept in ("application/json", "text/html"):
            headers = {"Accept": accept}
            if not url.endswith("/events"):  # which has no end for those who may follow
                with site.get(url, token=admin, headers=headers) as control:
                    visible_to_admin += [url] if MARKER in control.text else []
            with site.get(url, token=bob, headers=headers) as response:
                assert response.status_code < 500, url
                body = response.text.replace(url, "")  # what he has asked for himself
                for private in (
                    MARKER,
                    alice_resources["running"],
                    alice_resources["failed"],
                    alice_resources["batch_id"],
                ):
                    assert private not in body, (url, private)

    assert len(set(visible_to_admin)) > 20, "the control has failed: an administrator sees it all"


@pytest.mark.usefixtures("alice_resources")
def test_queue_metrics_name_only_requirements_that_executors_offer(site):
    admin, bob = (
        site.get("/metrics", token=site.token(*user)).text
        for user in (("root", Role.ADMIN), ("bob", Role.SUBMITTER))
    )
    assert f'requirements="any +{MARKER}"' in admin
    for series in ('requirements="any +unknown"', 'requirements="any +bwrap+poll"'):
        assert series in bob
