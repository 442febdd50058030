"""Per-user limits hold across the processes of a gateway."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from accord.core.model.ids import UserName
from accord.gateway.http.user_slots import open_user_slots

ANN, BOB = UserName("ann"), UserName("bob")
HOLD_SLOTS = """
import pathlib, sys
from accord.gateway.http.user_slots import open_user_slots
slots = open_user_slots("requests", 3, pathlib.Path(sys.argv[1]))
print(sum(slots.try_acquire("ann") is not None for _ in range(3)), flush=True)
sys.stdin.read()
"""


def test_processes_share_a_users_slots_and_a_killed_one_leaks_none(tmp_path: Path) -> None:
    slots = open_user_slots("requests", 3, tmp_path)
    kept, released = slots.try_acquire(ANN), slots.try_acquire(ANN)
    assert kept
    assert released
    released.close()
    argv = [sys.executable, "-c", HOLD_SLOTS, str(tmp_path)]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout
        assert other.stdout.readline() == b"2\n"
        assert slots.try_acquire(ANN) is None
        assert slots.try_acquire(BOB)
        other.kill()
    assert [bool(slots.try_acquire(ANN)) for _ in range(3)] == [True, True, False]
