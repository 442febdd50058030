"""The current server continues from the data directory and the backup of every recorded release."""

import json
import tarfile

import pytest

from accord.client import Client
from tests.support.command_line import run_accord
from tests.support.releases import RELEASES, find_changes, server_state
from tests.support.running_server import RunningServer


def unpack_data_directory(release, data):
    with tarfile.open(release / server_state.DATA_FILE_NAME) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
        archive.extractall(data)  # noqa: S202  # our own archive


def restore_backup(release, data):
    backup = release / server_state.BACKUP_FILE_NAME
    result = run_accord(None, "restore", str(backup), "--data", str(data))
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize("prepare", [unpack_data_directory, restore_backup])
@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_results_tokens_and_pending_tasks_survive_an_upgrade(release, prepare, tmp_path):
    facts = json.loads((release / server_state.FACTS_FILE_NAME).read_text())
    subjects = facts["subjects"]
    prepare(release, tmp_path / "data")
    options = ["--executor-tags", server_state.PENDING_TAG]
    server = RunningServer(tmp_path / "data", options, **server_state.SETTINGS)
    server.start()
    try:
        assert find_changes(facts["description"], server_state.describe(server.url, subjects)) == []
        with Client(server.url, token=server_state.TOKEN) as student, Client(server.url) as admin:
            assert admin.wait(subjects["pending"]).stdout == "resumed\n"
            solution = student.submit_to("double", "read n; echo $((2 * n))", language="bash")
            assert student.wait(solution.id).verdict == "ok"
    finally:
        server.stop()
