"""A server that cannot run tasks says so when it starts."""

import pytest

from tests.support.running_server import RunningServer


@pytest.mark.requires("landlock")
def test_up_names_the_cause_and_the_fix_if_only_landlock_works(tmp_path):
    bwrap = tmp_path / "bwrap"  # fails as on Ubuntu 24.04
    bwrap.write_text("#!/bin/sh\necho 'bwrap: setting up uid map: Permission denied' >&2; exit 1\n")
    bwrap.chmod(0o755)
    server = RunningServer(tmp_path / "data", ["--sandbox-bwrap", str(bwrap), "--slots", "1"])
    try:
        server.start()
    finally:
        server.stop()
    assert "tasks will stay pending" in server.stderr
    assert "setting up uid map: Permission denied" in server.stderr
    assert "distribution's bubblewrap with its AppArmor profile" in server.stderr
    assert 'judicator.min_isolation = "landlock"' in server.stderr
