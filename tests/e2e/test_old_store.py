"""A server starts on the recorded store of an early release, and its users go on working."""

import pytest

from tests.support.releases.stores import unpack
from tests.support.releases.work import PENDING_TAG, check_work_continues
from tests.support.running_server import RunningServer


@pytest.mark.requires("gcc", "uid range")
def test_the_tasks_the_course_and_the_workspace_of_0_2_continue(tmp_path):
    recording = unpack("0.2.0", "sqlite", tmp_path)
    server = RunningServer(recording.data, ["--executor-tags", PENDING_TAG])
    try:
        server.start()
        check_work_continues(server.url, recording.subjects)
    finally:
        server.stop()
