"""A user can have a template for each task of a data set."""

import pytest

from accord.apps.workspaces.gateway.build_cache import BuildCache
from accord.apps.workspaces.gateway.e2b.common import UPLOAD_PATH, UPLOADS_NAME
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.judicator import snapshots
from accord.apps.workspaces.model import BUILD_CACHE_NAME, Setup, Snapshot
from accord.core.model.errors import Invalid
from accord.core.model.serialization import encode
from accord.core.model.user import LOCAL_USER
from tests.support.site import open_site

KIB = 1024


@pytest.fixture
def site(tmp_path):
    with open_site(tmp_path, compat_apis=("e2b",)) as opened:
        yield opened


@pytest.fixture
def sweep(site):
    return snapshots.SweepSnapshots(snapshots.SnapshotStore(site.judicator.context))


def put(site, name, snapshot_id="1", **fields):
    snapshot = Snapshot(user=LOCAL_USER, name=name, id=snapshot_id, **fields)
    site.judicator.channel.call(WorkspaceCalls.put_snapshot, snapshot)


def put_uncounted(site, count, **fields):
    """Store snapshots as version 0.5 did, or a judicator that then crashed."""
    for number in range(count):
        snapshot = Snapshot(user=LOCAL_USER, name=f"t{number:04}", id="1", **fields)
        site.store.put_if_absent(f"snapshot/{LOCAL_USER}/{snapshot.cursor}", encode(snapshot))


def test_thousands_of_templates_are_listed_in_pages(site):
    put_uncounted(site, 2000)
    put(site, "t2000")
    put(site, BUILD_CACHE_NAME)
    pages = [site.get("/api/v1/snapshots").json]
    while cursor := pages[-1]["next"]:
        pages.append(site.get(f"/api/v1/snapshots?cursor={cursor}").json)
    names = [item["name"] for page in pages for item in page["items"]]
    assert (len(pages), names) == (3, [f"t{number:04}" for number in range(2001)])


def test_e2b_lists_snapshots_in_pages_without_templates(site):
    for name, source in {"a": "box", "b": "", "c": "other", "d": "box"}.items():
        put(site, name, source=source)

    def read(query):
        response = site.get(f"/snapshots?{query}")
        names = "".join(item["names"][0][0] for item in response.json)
        return names, response.headers.get("X-Next-Token")

    names, token = read("limit=2")
    assert names == "ac"
    assert read(f"limit=2&nextToken={token}") == ("d", None)
    assert read("sandboxID=box") == ("ad", None)
    assert read("name=c") == read("name=c:default") == ("c", None)


def test_snapshots_are_limited_in_bytes_and_cached_steps_leave_room(site, monkeypatch):
    monkeypatch.setattr(snapshots, "MAX_BYTES_PER_USER", 2 * KIB)
    put(site, BUILD_CACHE_NAME)
    with pytest.raises(Invalid):
        put(site, BUILD_CACHE_NAME, "2")
    put(site, "a")
    with pytest.raises(Invalid, match="2 KiB"):
        put(site, "b")
    put(site, "a", error="An update that needs no more room.")
    site.call("DELETE", "/api/v1/snapshots/a")
    put(site, "b")


def test_a_pass_deletes_one_page_of_expired_snapshots(site, sweep):
    put_uncounted(site, 600, expires_at=site.store.now())
    put(site, "unexpired", expires_at=site.store.now() + 600)
    for left in (101, 1):
        sweep.run(0)
        assert len(site.store.scan_prefix(snapshots.SNAPSHOT_PREFIX)) == left


def test_the_sweep_corrects_usage_but_loses_no_concurrent_write(site, sweep):
    put_uncounted(site, 600)
    site.store.put_if_absent(snapshots.USAGE_PREFIX + "gone", b"1024")
    for _ in range(3):
        sweep.run(0)
    assert site.judicator.context.storage.kinds.count_bytes() == {LOCAL_USER: 600 * KIB}
    put(site, "behind-the-sweep")
    put(site, "unswept")
    sweep.run(0)
    assert site.judicator.context.storage.kinds.count_bytes() == {LOCAL_USER: 602 * KIB}


def test_deleting_a_template_frees_the_steps_that_it_used_last(site):
    first, second = (BuildCache(site.app.extensions["accord"], LOCAL_USER, name) for name in "ab")
    first.put("common", Setup())
    first.put("own", Setup())
    put(site, "a", cache_keys=tuple(first.used_keys))
    second.find("common")
    site.call("DELETE", "/api/v1/snapshots/a")
    assert (second.find("common"), second.find("own")) == (Setup(), None)


@pytest.mark.parametrize(("seconds_left", "status"), [(600, 200), (-1, 404)])
def test_an_upload_address_expires_without_the_sweep(site, seconds_left, status):
    put(site, UPLOADS_NAME, tags=("secret", ""), expires_at=site.store.now() + seconds_left)
    assert site.call("PUT", f"{UPLOAD_PATH}{LOCAL_USER}/1/secret", data=b"x").status_code == status
