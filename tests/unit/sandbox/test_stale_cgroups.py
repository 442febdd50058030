"""Several slots may remove the cgroups of a dead worker at the same time."""

from accord.sandbox.accounting import cgroup
from accord.sandbox.accounting.hierarchy import pid_namespace
from tests.support.clock import FakeClock


def test_a_cgroup_that_another_slot_removes_first_is_skipped(tmp_path, monkeypatch):
    groups = {pid: tmp_path / f"accord-{pid_namespace()}-{pid}-1-1" for pid in (7, 8)}
    for group in groups.values():
        group.mkdir()

    def lose_race(pid):
        if pid == 7:
            groups[pid].rmdir()
        return ""

    monkeypatch.setattr(cgroup, "process_start_time", lose_race)
    cgroup.CgroupManager(FakeClock(), [tmp_path])
    assert not any(group.exists() for group in groups.values())
