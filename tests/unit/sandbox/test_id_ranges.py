"""An executor's range of ids fits what its machine has."""

from __future__ import annotations

import pytest

from accord.sandbox.container.id_ranges import fit_range
from accord.sandbox.guest.container.accounts import DEFAULT_USER_ID
from accord.sandbox.guest.container.id_map import MIN_ID_COUNT, list_id_blocks
from accord.sandbox.guest.unpack_layer import SPARE_ID
from tests.support.paths import ROOT
from tests.support.pod import IMAGE_RANGES

HOST = [range(2**32 - 1)]
POD = [range(65_536)]
LARGE = range(100_000, 165_536)
SMALL = range(10_002, 65_534)


@pytest.mark.parametrize(
    ("granted", "existing", "expected"),
    [
        ([SMALL, LARGE], HOST, LARGE),
        ([LARGE, range(200_000, 900_000)], HOST, LARGE),
        ([range(100_000, 900_000)], HOST, LARGE),
        ([LARGE, SMALL], POD, SMALL),
        ([LARGE], POD, range(0)),
        ([range(30_000, 95_536)], POD, range(30_000, 65_536)),
        # The kernel maps no run of ids that spans two lines of the parent's map.
        ([SMALL], [range(20_000), range(20_000, 65_536)], range(20_000, 65_534)),
        ([], HOST, range(0)),
    ],
)
def test_the_range_is_the_largest_that_is_granted_and_exists(granted, existing, expected):
    assert fit_range(granted, existing, [10_001]) == expected


def test_the_range_never_has_the_ids_of_root_or_the_executor():
    assert fit_range(POD, POD, [10_001]) == range(10_002, 65_536)
    assert fit_range(POD, POD, [60_000, 50_000]) == range(1, 50_000)


@pytest.mark.parametrize("count", [MIN_ID_COUNT, len(SMALL), 65_535, 65_536])
def test_every_range_has_the_ids_that_images_commonly_use(count):
    ids = [number for block in list_id_blocks(count) for number in block]
    assert len(ids) == len(set(ids)) == count
    assert {0, 999, 1000, 1999, DEFAULT_USER_ID, 65_532, 65_534, SPARE_ID} <= set(ids)


def test_the_stand_in_for_a_pod_has_the_ranges_of_the_image():
    assert " ".join(IMAGE_RANGES) in (ROOT / "deploy" / "Dockerfile").read_text()
