"""How many layers are unpacked at once."""

import threading
from contextlib import ExitStack

import pytest

from accord.executor.cache.unpacking import Permits
from accord.executor.stopping import Stopped
from tests.support.clock import FakeClock


def test_one_user_cannot_take_all_permits_and_tasks_need_none():
    permits = Permits(FakeClock())
    stop = threading.Event()
    stop.set()  # so that a caller who would have to wait fails instead
    with ExitStack() as held:
        for user in ("ann", "bob", "cat"):
            held.enter_context(permits.hold(user, stop))
            held.enter_context(permits.hold(user, stop))
            with pytest.raises(Stopped):
                held.enter_context(permits.hold(user, stop))
        with pytest.raises(Stopped):
            held.enter_context(permits.hold("dan", stop))
        held.enter_context(permits.hold("", stop))
    with permits.hold("ann", stop):
        pass
