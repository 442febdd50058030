"""Which slow requests count as an outage."""

import pytest

from accord.apps.docker.outages import OutageDetector
from accord.client import Unreachable
from accord.client.workspace_model import NoRoom


@pytest.fixture
def detector():
    return OutageDetector()


@pytest.mark.parametrize(("seconds", "count"), [(3.1, 0), (9, 1)])
def test_a_late_read_is_an_outage(detector, seconds, count):
    detector.note_response(100, 100 + seconds, is_read=True)

    assert detector.count == count


@pytest.mark.parametrize("error", [Unreachable(""), NoRoom("")])
def test_a_retry_is_an_outage(detector, error):
    detector.note_retry(error, 100, 100.1)

    assert detector.count == 1


def test_a_container_that_delays_its_own_start_causes_no_outage(detector):
    for now in range(100, 160, 3):
        detector.note_response(now, now + 3, is_read=True)
    detector.note_retry(Unreachable(""), 100, 160)
    detector.note_response(100, 160, is_read=False)

    assert detector.count == 0
