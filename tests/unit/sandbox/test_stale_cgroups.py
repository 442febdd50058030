"""Several slots may remove the cgroups of a dead worker at the same time."""

from accord.sandbox.accounting import cgroup
from tests.support.clock import FakeClock


def test_a_cgroup_that_another_slot_removes_first_is_skipped(tmp_path, monkeypatch):
    monkeypatch.setattr(cgroup, "pid_namespace", lambda: 5)  # older gVisor's changes with each call
    groups = {pid: tmp_path / f"accord-5-{pid}-1-1" for pid in (7, 8)}
    for group in groups.values():
        group.mkdir()

    def lose_race(pid):
        if pid == 7:
            groups[pid].rmdir()
        return ""

    monkeypatch.setattr(cgroup, "process_start_time", lose_race)
    cgroup.CgroupManager(FakeClock(), [tmp_path])
    assert not any(group.exists() for group in groups.values())
