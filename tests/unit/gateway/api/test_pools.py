"""The API that assigns users and courses to pools."""

import pytest

POOLS = "/api/v1/pool-assignments"


@pytest.mark.parametrize(
    ("method", "path"), [("DELETE", "lab/courses/art"), ("PUT", "exam/courses/art?force=true")]
)
def test_a_pool_that_loses_its_last_assignment_causes_a_warning(site, caplog, method, path):
    for assignee in ("users/ann", "courses/art"):
        site.call("PUT", f"{POOLS}/lab/{assignee}?force=true")
    assert site.call("DELETE", f"{POOLS}/lab/users/ann").json["warning"] == ""
    assert "last assignment" not in caplog.text

    warning = site.call(method, f"{POOLS}/{path}").json["warning"]

    assert "Pool lab" in warning
    assert "registry_credentials" in warning
    assert caplog.text.count("last assignment") == 1
