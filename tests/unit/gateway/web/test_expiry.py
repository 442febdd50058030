"""A page says when its task or batch will be deleted."""

from __future__ import annotations

import datetime
import re
from typing import Any

from tests.support.builders import make_result
from tests.support.site import Site
from tests.unit.gateway.web.test_batch_pages import finish_all, get_json, page_of, submit_sweep


def read_lifetime(site: Site, document: dict[str, Any]) -> int | None:
    """Return the days from now until the date of deletion on the page, or None if it has none."""
    match = re.search(r'id="expiry".*?datetime="(.*?)"', page_of(site, document))
    if match is None:
        return None
    return round((datetime.datetime.fromisoformat(match[1]).timestamp() - site.store.now()) / 86400)


def test_only_a_task_with_a_ttl_has_a_date(site: Site) -> None:
    for ttl, days in ((None, None), (3 * 86400, 3)):
        task = site.submit(execute={"command": "true"}, ttl=ttl)
        site.executor.finish(site.executor.take(), make_result())
        assert get_json(site, f"{task['links']['self']}?wait=30")["done"]
        assert read_lifetime(site, task) == days


def test_a_batch_and_its_tasks_have_the_date_of_the_batch(site: Site) -> None:
    for fields, days in (({}, None), ({"ttl": 5 * 86400}, 5)):
        batch = submit_sweep(site, 1, **fields)
        finish_all(site, batch)
        (item,) = get_json(site, f"/api/v1/tasks?batch={batch['id']}")["items"]
        task = get_json(site, f"/api/v1/tasks/{item['id']}")
        assert (read_lifetime(site, batch), read_lifetime(site, task)) == (days, days)
