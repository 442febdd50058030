"""Whose directories are evicted when sandboxes write too much."""

import queue
import threading

import pytest

from accord.core.model.errors import OwnLimitExceeded, SandboxError
from accord.core.model.limits import MIB
from accord.core.model.user import DiskSpace
from accord.sandbox.disk_budget import BoundedDirectory, CachedFiles, DiskBudget, Measurement
from accord.sandbox.guest import file_trees
from accord.system import disk
from tests.support.clock import FakeClock
from tests.support.waiting import poll_until


class Disk:
    """A disk of 1,000 MiB, of which sandboxes must leave 150 free."""

    def __init__(self, path):
        self.free_mib = 1000
        self.free_inodes = 100_000
        self.cached = disk.DiskAmount()
        self.held: dict[str, int] = {}
        self.evictions: queue.SimpleQueue[SandboxError] = queue.SimpleQueue()
        self.clock = FakeClock()
        self.budget = DiskBudget(
            path, self.clock, CachedFiles(lambda: self.cached, lambda: self.held), 0.75
        )

    def hold_image(self, user, inodes):
        self.held[user] = inodes
        self.cached += disk.DiskAmount(inodes=inodes)
        self.free_inodes -= inodes

    def measure(self):
        return DiskSpace(free=self.free_mib * MIB, size=1000 * MIB, free_inodes=self.free_inodes)

    def write(self, user, mib, measure=None, inodes=0, **limits):
        self.budget.enforce()
        directory = BoundedDirectory(
            user=user,
            measure=measure or (lambda: Measurement(mib * MIB, inodes=inodes)),
            evict=self.evictions.put,
            may_have_changed=True,
            **{"max_bytes": 500 * MIB, **limits},
        )
        self.budget.add(directory)
        self.free_mib -= mib
        self.free_inodes -= inodes
        self.budget.enforce()
        if measure is None:
            poll_until(lambda: not directory.is_measuring)
            self.budget.enforce()
        return directory


@pytest.fixture
def shared(tmp_path, monkeypatch):
    created = Disk(tmp_path)
    monkeypatch.setattr(disk, "measure", lambda _: created.measure())
    return created


def test_a_directory_has_a_limit(shared):
    assert [shared.write("ann", mib).is_evicted for mib in (200, 501)] == [False, True]


@pytest.mark.parametrize(
    ("sizes_mib", "quota_mib", "error_type"),
    [
        ([501], 1000, OwnLimitExceeded),
        ([301], 300, OwnLimitExceeded),
        ([200, 200], 300, SandboxError),
        ([450, 450], 1000, SandboxError),
    ],
    ids=["its limit", "the quota alone", "the quota together", "the disk"],
)
def test_a_directory_is_at_fault_only_for_what_it_exceeds_alone(
    shared, sizes_mib, quota_mib, error_type
):
    for mib in sizes_mib:
        shared.write("ann", mib, max_user_bytes=quota_mib * MIB)
    assert type(shared.evictions.get(timeout=30)) is error_type


def test_a_measurement_after_the_kill_does_not_erase_the_excess(shared):
    sizes_mib = [501, 0]
    greedy = shared.write("ann", 501, lambda: Measurement(sizes_mib.pop(0) * MIB))
    poll_until(lambda: not greedy.is_measuring)
    greedy.may_have_changed = True
    shared.clock.advance(60)
    shared.budget.enforce()
    poll_until(lambda: not greedy.is_measuring)
    assert greedy.is_evicted
    assert greedy.used_bytes == 501 * MIB


def test_the_directories_of_a_user_share_one_quota(shared):
    directories = [
        shared.write(user, mib, max_user_bytes=100 * MIB)
        for user, mib in (("bob", 90), ("ann", 60), ("ann", 50))
    ]
    assert [directory.is_evicted for directory in directories] == [False, True, False]


def test_a_full_disk_costs_only_the_user_who_has_the_most(shared):
    directories = [
        shared.write(user, mib) for user, mib in (("ann", 250), ("ann", 260), ("bob", 400))
    ]
    shared.budget.enforce()
    assert [directory.is_evicted for directory in directories] == [False, True, False]


def test_a_shortage_of_inodes_costs_the_user_who_has_the_most_inodes(shared):
    many_bytes = shared.write("bob", 450, inodes=39_000)
    many_inodes = shared.write("ann", 400, inodes=60_000)
    assert (many_bytes.is_evicted, many_inodes.is_evicted) == (False, True)


def test_a_shortage_of_inodes_counts_the_images_that_a_user_holds(shared):
    shared.hold_image("ann", 50_000)
    with_image = shared.write("ann", 1, inodes=19_000)
    more_files = shared.write("bob", 1, inodes=30_000)
    assert (with_image.is_evicted, more_files.is_evicted) == (True, False)


def test_files_and_images_together_have_one_share_of_the_inodes(shared):
    shared.hold_image("ann", 50_000)
    assert [shared.write("ann", 1, inodes=count).is_evicted for count in (10_000, 20_000)] == [
        False,
        True,
    ]


def test_deleting_files_between_two_measurements_does_not_raise_the_share(shared):
    shared.write("ann", 1, inodes=60_000)
    shared.free_inodes += 60_000
    shared.budget.enforce()
    assert shared.write("bob", 1, inodes=80_000).is_evicted


def test_inodes_that_one_user_hides_do_not_cut_the_share_of_another(shared):
    honest = shared.write("bob", 1, inodes=60_000)
    shared.free_inodes -= 35_000
    shared.budget.enforce()
    assert not honest.is_evicted


def test_a_shortage_of_inodes_costs_no_directory_that_has_its_own(shared):
    volume = shared.write("bob", 400, is_exact=True)
    shared.free_inodes = 10
    shared.budget.enforce()
    assert not volume.is_evicted


def test_no_sandbox_is_suspected_of_hiding_the_caches_inodes(shared):
    honest = shared.write("bob", 1)
    shared.cached = disk.DiskAmount(inodes=99_000)
    shared.free_inodes -= 99_000
    shared.budget.enforce()

    honest.may_have_changed = True
    shared.budget.enforce()
    assert not honest.is_evicted


@pytest.mark.parametrize("evasion", ["hides files", "delays the measurement"])
def test_evading_the_measurement_does_not_shift_the_penalty(shared, evasion):
    may_finish = threading.Event()
    honest = shared.write("bob", 200)
    evader = shared.write(
        "ann", 700, lambda: may_finish.wait() and Measurement(0, is_incomplete=True)
    )
    if evasion == "hides files":
        may_finish.set()
        poll_until(lambda: not evader.is_measuring)
    shared.clock.advance(1)
    shared.budget.enforce()
    may_finish.set()
    assert (honest.is_evicted, evader.is_evicted) == (False, True)


def test_an_incomplete_measurement_is_not_blamed_for_what_others_wrote(shared):
    honest = shared.write("bob", 20, lambda: Measurement(20 * MIB, is_incomplete=True))
    poll_until(lambda: not honest.is_measuring)
    honest.may_have_changed = True
    greedy = shared.write("ann", 850, max_bytes=1000 * MIB)
    shared.clock.advance(1)
    shared.budget.enforce()
    assert (honest.is_evicted, greedy.is_evicted) == (False, True)


def test_files_that_escape_all_notice_cost_running_sandboxes_before_idle_ones(shared):
    idle = shared.write("bob", 200)
    evader = shared.write("ann", 0)
    shared.free_mib -= 700
    shared.budget._free = disk.DiskAmount()  # as if the evader had just been measured again
    evader.may_have_changed = True
    shared.budget.enforce()
    assert (idle.is_evicted, evader.is_evicted) == (False, True)


def test_an_exact_directory_is_not_blamed_for_bytes_that_it_does_not_have(shared):
    honest = shared.write("bob", 0, is_exact=True)
    shared.free_mib -= 900
    shared.budget.enforce()
    assert not honest.is_evicted


def test_the_blame_stays_with_a_directory_while_it_is_deleted(shared):
    honest = shared.write("bob", 480, is_exact=True)
    greedy = shared.write("ann", 490, is_exact=True)
    greedy.measure = lambda: Measurement(440 * MIB)
    shared.free_mib += 50
    shared.budget.enforce()
    assert (honest.is_evicted, greedy.is_evicted) == (False, True)


def test_bytes_that_have_yet_to_reach_the_disk_count_as_taken(shared):
    honest = shared.write("bob", 400, is_exact=True)
    in_memory = Measurement(480 * MIB, unwritten_bytes=480 * MIB)
    greedy = shared.write("ann", 0, lambda: in_memory, is_exact=True)
    assert (honest.is_evicted, greedy.is_evicted) == (False, True)


def test_a_measurement_notices_a_rename_that_hides_files_from_it(tmp_path, monkeypatch):
    (tmp_path / "a").mkdir()
    (tmp_path / "a/file").write_bytes(bytes(MIB))
    measure_entries = file_trees._measure_entries

    def rename_after_listing(*arguments):
        size = measure_entries(*arguments)
        (tmp_path / "a").rename(tmp_path / "b")
        return size

    monkeypatch.setattr(file_trees, "_measure_entries", rename_after_listing)
    used_bytes, _, may_have_missed_files = file_trees.measure_tree(str(tmp_path), 10 * MIB)
    assert used_bytes < MIB
    assert may_have_missed_files
