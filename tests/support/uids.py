"""Host uids for the sandboxes of tests that run as root.

The kernel counts processes, pipes and queued signals by uid, so sandboxes that exist at the same time must
not share one. Each test worker has its own ranges.
"""

from __future__ import annotations

import os

from accord.sandbox.uids import UIDS_PER_EXECUTOR

_WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))

FIRST_UID = 600_000 + _WORKER * 20 * UIDS_PER_EXECUTOR
"""For sandboxes that the test process creates itself."""
SHARED_SERVER_UID = FIRST_UID + UIDS_PER_EXECUTOR
"""For the server that the worker's e2e tests share."""
OWN_SERVER_UID = FIRST_UID + 2 * UIDS_PER_EXECUTOR
"""For a server that a test or a module starts. Executors that it adds take the ranges above."""
