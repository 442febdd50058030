"""Nothing is left for the next task in sandboxes without user namespaces."""

from __future__ import annotations

import pytest

from accord.sandbox.launch.backends import may_mount
from accord.sandbox.launch.landlock import OLDEST_LANDLOCK, landlock_version
from tests.integration.sandbox import test_reused_sandboxes
from tests.system.sandbox.matrix import select_tests

pytestmark = pytest.mark.skipif(not may_mount(), reason="it takes root that may mount")

globals().update(select_tests(test_reused_sandboxes, "sandbox", "any_kind"))
as_new = test_reused_sandboxes.as_new


@pytest.fixture(scope="module")
def sandbox():
    made = test_reused_sandboxes.make("auto", "bwrap-root")
    yield made
    made.close()


@pytest.fixture(scope="module", params=["bwrap-root", "landlock"])
def any_kind(request):
    if request.param == "landlock" and landlock_version() < OLDEST_LANDLOCK:
        pytest.skip("this kernel has no such Landlock")
    made = test_reused_sandboxes.make("auto", request.param)
    yield made
    made.close()
