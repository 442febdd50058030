"""Nothing is left for the next task in sandboxes without user namespaces."""

from __future__ import annotations

import pytest

from accord.sandbox.launch.backends import can_mount
from accord.sandbox.launch.landlock import MIN_LANDLOCK_VERSION, landlock_version
from tests.integration.sandbox import test_reused_sandboxes
from tests.system.sandbox.matrix import select_tests

pytestmark = pytest.mark.skipif(not can_mount(), reason="needs root with permission to mount")

globals().update(select_tests(test_reused_sandboxes, "provider", "any_backend_provider"))
fresh_state = test_reused_sandboxes.fresh_state


@pytest.fixture(scope="module")
def provider():
    provider = test_reused_sandboxes.make_provider("auto", "bwrap-root")
    yield provider
    provider.close()


@pytest.fixture(scope="module", params=["bwrap-root", "landlock"])
def any_backend_provider(request):
    if request.param == "landlock" and landlock_version() < MIN_LANDLOCK_VERSION:
        pytest.skip("this kernel has no such Landlock")
    provider = test_reused_sandboxes.make_provider("auto", request.param)
    yield provider
    provider.close()
