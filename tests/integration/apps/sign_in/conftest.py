from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.compile_cache import share_compiled_code


@pytest.fixture(scope="package", autouse=True)
def _cheap_gateways() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        share_compiled_code(patch)
        yield
