"""When a container's workspace is renewed and paused."""

import itertools

from accord.apps.docker.lease import LEASE_SECONDS, Lease


def test_a_lease_outlasts_three_failed_renewals_and_is_not_renewed_all_the_time():
    lease = Lease(now=0)

    times = [0, *(now for now in range(86400) if lease.claim_renewal(now)), 86400]

    gaps = [later - earlier for earlier, later in itertools.pairwise(times)]
    assert min(gaps) >= 30
    assert 4 * max(gaps) < LEASE_SECONDS


def test_a_pause_waits_for_a_removal_and_a_failed_one_is_not_repeated_at_once():
    lease = Lease(now=0)
    lease.note_use(100)

    assert [now for now in range(100, 200) if lease.claim_pause(now)] == [103, 163]
