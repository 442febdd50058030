"""The attacks and the sandbox port's contract with each version of Landlock that this kernel has."""

from __future__ import annotations

import pytest

from accord.core.model.limits import MIB
from tests.integration.sandbox import test_attacks, test_landlock
from tests.release.sandbox.matrix import select_tests
from tests.support.suites.sandbox_suite import EXCEPTIONS, PROMISES

pytestmark = [pytest.mark.timeout(600), pytest.mark.requires("landlock")]

globals().update(
    (name, test)
    for name, test in select_tests(test_attacks, "provider", "sandbox").items()
    if name not in test_attacks.SKIP_UNDER_LANDLOCK
)
sandbox = test_attacks.sandbox


@pytest.fixture(scope="module", params=[2, 3, 4, 5, 6, 9])
def provider(request):
    yield from test_landlock.open_provider(
        request.param, max_archive_bytes=32 * MIB, max_archive_entries=200
    )


@pytest.mark.parametrize("promise", sorted(PROMISES.keys() - EXCEPTIONS["landlock"].keys()))
def test_contract_holds(promise, provider):
    PROMISES[promise](provider)
