"""Nothing is left for the next task in sandboxes that root creates without user namespaces."""

from __future__ import annotations

import pytest

from accord.sandbox.launch.backends import may_mount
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


@pytest.fixture
def any_kind(sandbox):
    return sandbox
