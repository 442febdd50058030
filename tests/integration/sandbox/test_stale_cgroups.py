"""The cgroups of a dead worker are removed even if its pid now belongs to another process."""

from subprocess import PIPE, Popen

from accord.sandbox.accounting import cgroup
from tests.support.clock import FakeClock


def test_the_name_of_that_process_need_not_be_utf_8(tmp_path, monkeypatch):
    """The kernel truncates a name at 15 bytes, even within a character."""
    monkeypatch.setattr(cgroup, "pid_namespace", lambda: 5)  # older gVisor's changes with each call
    program = tmp_path / ("é" * 8)
    program.symlink_to("/bin/sh")

    argv = ["sh", "-c", "echo; read line"]
    with Popen(argv, executable=program, stdin=PIPE, stdout=PIPE) as process:
        assert process.stdout
        process.stdout.readline()  # it has its name now
        group = tmp_path / f"accord-5-{process.pid}-1-1"
        group.mkdir()
        cgroup.CgroupManager(FakeClock(), [tmp_path])

    assert not group.exists()
