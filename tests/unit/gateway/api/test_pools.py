"""The API that assigns users and courses to pools."""

import pytest

POOLS = "/api/v1/pool-assignments"


@pytest.mark.parametrize(
    ("method", "path"), [("DELETE", "lab/courses/art"), ("PUT", "exam/courses/art?force=true")]
)
def test_a_pool_that_loses_its_last_assignment_is_closed_until_it_is_opened(site, method, path):
    def list_dedicated(response):
        return [pool["name"] for pool in response.json["items"] if pool["is_dedicated"]]

    for assignee in ("users/ann", "courses/art"):
        site.call("PUT", f"{POOLS}/lab/{assignee}?force=true")
    assert site.call("DELETE", f"{POOLS}/lab/users/ann").json["warning"] == ""
    assert "still has assignments" in site.post(f"{POOLS}/lab/open").json["detail"]

    changed = site.call(method, f"{POOLS}/{path}")
    assert "accord executor pool open lab" in changed.json["warning"]
    assert "lab" in list_dedicated(changed)

    assert "lab" not in list_dedicated(site.post(f"{POOLS}/lab/open"))


def test_an_unknown_pool_cannot_be_opened(site):
    assert site.post(f"{POOLS}/lab/open").status_code == 404
