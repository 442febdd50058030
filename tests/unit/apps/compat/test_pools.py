"""Compatible APIs ask only for what the executors of the caller's pool have."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.core.model.limits import MIB
from accord.core.model.result import Result, StepResult, Verdict
from accord.system.clock import call_in_thread
from tests.support import pools
from tests.support.site import Site, open_site


@pytest.fixture
def site_with_exam(tmp_path: Path) -> Iterator[Site]:
    with open_site(tmp_path, compat_apis=("sandboxfusion", "piston")) as site:
        pools.assign(site.judicator, "exam", "algo", "course")
        pools.join(
            site.judicator, "large", "exam", memory=1 << 40, languages={"python": "Python 3.99.0"}
        )
        yield site


def test_second_run_gets_the_memory_that_its_pool_offers(site_with_exam: Site) -> None:
    shared = pools.join(site_with_exam.judicator, "small", slots=1, memory=1536 * MIB)
    body = {"code": "print(42)", "language": "python"}
    request = call_in_thread(lambda: site_with_exam.post("/run_code", json=body))
    (first,) = shared.poll(vacant=1, wait=5).assign
    shared.finish(first, end=Result(verdict=Verdict.MEMORY_LIMIT, execute=StepResult(signal=9)))
    limits = []
    while not request.done():
        for run in shared.poll(vacant=1, wait=0.05).assign:
            limits.append(run.task.spec.execute.limits.memory)
            shared.finish(run)
    assert request.result().status_code == 200, request.result().text
    assert limits == [1536 * MIB]


def test_versions_of_other_pools_are_not_offered(site_with_exam: Site) -> None:
    pools.join(site_with_exam.judicator, "shared")
    runtimes = site_with_exam.get("/api/v2/runtimes").text
    assert "3.11" in runtimes
    assert "3.99" not in runtimes
