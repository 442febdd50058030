"""One submitter asks for everything that there is, and finds nothing of another's tasks in it."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator

import pytest

from accord.config import Pool
from accord.core.model.result import ErrorClass, Failure, content
from accord.core.model.user import Role
from tests.support.builders import a_result
from tests.support.site import Site, a_site

MARK = "nightingale"
"""Stands in all that alice submits and gets, and in her name."""
ALICE = f"alice-{MARK}"
LARGE = MARK.encode() * 10_000


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Iterator[Site]:
    pool = Pool(name="lab", maximum=4)
    with a_site(tmp_path_factory.mktemp("site"), pools=[pool], tokens=True) as made:
        yield made


@pytest.fixture(scope="module")
def hers(site) -> dict[str, str]:
    """What alice has, by the names of parameters in addresses."""
    alice = site.token(ALICE, Role.SUBMITTER)
    digest = hashlib.sha256(LARGE).hexdigest()
    assert site.call("PUT", f"/api/v1/blobs/{digest}", data=LARGE, token=alice).status_code == 201
    document = {
        "name": MARK,
        "labels": {"app": MARK},
        "execute": {"command": f"echo {MARK}", "args": [MARK], "env": {"A": MARK}, "stdin": MARK},
        "source": {"files": {MARK: MARK, "large": {"sha256": digest}}},
        "assimilate": {"handler": "append"},
    }
    failed = site.submit(alice, **document)
    failure = Failure(error_class=ErrorClass.BAD_INPUT, message=MARK, started=True)
    site.executor.finish(site.executor.take(), failure)
    done = site.submit(alice, **document)
    site.executor.finish(site.executor.take(), a_result(kept={MARK: content(LARGE)}))
    template = {**document, "execute": {"command": f"echo {MARK}"}}
    batch = site.post(
        "/api/v1/batches",
        json={"name": MARK, "template": template, "parameters": {MARK: {"range": [0, 2]}}},
        token=alice,
    )
    assert batch.status_code == 201, batch.text
    running = site.executor.take()
    site.submit(alice, **document, requires={"tags": [MARK]})  # for which there is no executor
    site.submit(alice, **document, requires={"isolation": "bwrap+poll"})
    site.judicator.leader.extension_loops[0].step()
    site.executor.print(running, 0, MARK.encode())
    site.judicator.housekeeping.step()
    assert site.get(f"/api/v1/tasks/{failed['id']}", token=alice).json["status"] == "failed"
    return {
        "task_id": done["id"],
        "batch_id": batch.json["id"],
        "sha256": digest,
        "name": "box1",
        "path": MARK,
        "stream": "stdout",
        "running": running.task.id,
        "failed": failed["id"],
    }


def addresses(site: Site, known: dict[str, str]) -> Iterator[str]:
    """Every address that answers GET, for what alice has."""
    for rule in site.app.url_map.iter_rules():
        if "GET" in (rule.methods or ()) and not rule.endpoint.endswith("static"):
            yield re.sub(
                r"<(?:\w+(?:\([^)]*\))?:)?(\w+)>", lambda m: known.get(m[1], "x"), rule.rule
            )


def test_nothing_tells_one_user_of_the_tasks_of_another(site, hers):
    bob, admin = site.token("bob", Role.SUBMITTER), site.token("root", Role.ADMIN)
    told = []
    asked = {
        address
        for task in ("task_id", "running", "failed")
        for address in addresses(site, {**hers, "task_id": hers[task]})
    }
    for address in sorted(asked):
        for accept in ("application/json", "text/html"):
            headers = {"Accept": accept}
            if not address.endswith("/events"):  # which has no end for those who may follow
                with site.get(address, token=admin, headers=headers) as control:
                    told += [address] if MARK in control.text else []
            with site.get(address, token=bob, headers=headers) as response:
                assert response.status_code < 500, address
                found = response.text.replace(address, "")  # what he has asked for himself
                for mine in (MARK, hers["running"], hers["failed"], hers["batch_id"]):
                    assert mine not in found, (address, mine)
    assert len(set(told)) > 20, "the control has failed: an administrator sees it all"


@pytest.mark.usefixtures("hers")
def test_numbers_of_waiting_tasks_name_only_what_executors_have(site):
    admin, bob = (
        site.get("/metrics", token=site.token(*who)).text
        for who in (("root", Role.ADMIN), ("bob", Role.SUBMITTER))
    )
    assert f'needs="any +{MARK}"' in admin
    for told in ('needs="any +unknown"', 'needs="any +bwrap+poll"'):
        assert told in bob
