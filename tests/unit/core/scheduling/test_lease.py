"""When an executor's registration expires."""

from __future__ import annotations

import pytest

from accord.core.scheduling.executor import LastContact, LeaseTimeouts, is_lost

LEASE = LeaseTimeouts(lease=15.0, reconnect=3.0)


@pytest.mark.parametrize(
    ("contact", "up_since", "at"),
    [
        (LastContact(last_report=100.0), 0.0, 115.0),
        (LastContact(last_report=100.0, broken_since=101.0), 0.0, 104.0),
        (LastContact(last_report=100.0, broken_since=114.0), 0.0, 115.0),
        (LastContact(last_report=100.0), 110.0, 125.0),
        (LastContact(last_report=100.0, broken_since=101.0), 110.0, 125.0),
        (LastContact(last_report=111.0), 110.0, 126.0),
        (LastContact(last_report=111.0, broken_since=112.0), 110.0, 115.0),
    ],
    ids=[
        "a lease without a report",
        "both connections broken and not renewed",
        "whichever comes first",
        "after an outage, one lease to report",
        "after an outage, connections that broke in it say nothing",
        "whoever reported since the outage has the usual lease",
        "and the usual time to reconnect",
    ],
)
def test_registration_expires_exactly_at_its_deadline(
    contact: LastContact, up_since: float, at: float
) -> None:
    assert not is_lost(contact, LEASE, up_since, at - 0.001)
    assert is_lost(contact, LEASE, up_since, at)
