"""Nothing is left for the next task in sandboxes without user namespaces."""

from __future__ import annotations

import pytest

from tests.integration.sandbox import test_reused_sandboxes
from tests.release.sandbox.matrix import select_tests
from tests.support.requirements import require

pytestmark = pytest.mark.requires("mounts")

globals().update(select_tests(test_reused_sandboxes, "provider", "any_backend_provider"))
fresh_state = test_reused_sandboxes.fresh_state


@pytest.fixture(scope="module")
def provider():
    provider = test_reused_sandboxes.make_provider("auto", "bwrap-root")
    yield provider
    provider.close()


@pytest.fixture(scope="module", params=["bwrap-root", "landlock"])
def any_backend_provider(request):
    if request.param == "landlock":
        require("landlock")
    provider = test_reused_sandboxes.make_provider("auto", request.param)
    yield provider
    provider.close()
