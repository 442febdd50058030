"""A server starts on the recorded store of an early release, and its users go on working."""

import pytest

from accord.client import Client
from tests.support.releases.stores import unpack
from tests.support.releases.work import PENDING_TAG, check_work_continues
from tests.support.running_server import RunningServer


@pytest.mark.requires("gcc", "uid range")
def test_the_tasks_the_course_and_the_workspace_of_0_2_continue(tmp_path):
    recording = unpack("0.2.0", "sqlite", tmp_path)
    # The unfinished tasks have waited for their executor ever since the recording.
    options = ["--executor-tags", PENDING_TAG]
    server = RunningServer(recording.data, options, ACCORD_POLICY_UNSENDABLE_AFTER="10000d")
    try:
        server.start()
        with Client(server.url) as admin:
            (student,) = admin.add_students("intro", ["linus"], reissue_tokens=True)
        recording.subjects["tokens"]["linus"] = student["token"]
        check_work_continues(server.url, recording.subjects)
    finally:
        server.stop()
