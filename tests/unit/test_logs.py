"""Logs are JSON lines with structured fields, and log files are rotated."""

import json
import logging

import pytest

from accord import logs


@pytest.fixture
def restored():
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    root.handlers[:] = []
    yield
    logs.silence()
    root.handlers[:] = handlers
    root.setLevel(level)
    logging.getLogger("accord").setLevel(logging.NOTSET)


def test_extra_fields_are_logged_beside_the_message(tmp_path, restored):
    logs.configure("boot", "info", tmp_path / "boot.log")
    logs.get_logger("boot").info(
        "A service is ready", extra={"action": "ready", "which": "gateway"}
    )
    line = json.loads((tmp_path / "boot.log").read_text(encoding="utf-8"))
    assert (line["service"], line["level"], line["message"]) == (
        "boot",
        "info",
        "A service is ready",
    )
    assert (line["action"], line["which"]) == ("ready", "gateway")


def test_library_debug_logs_are_suppressed(tmp_path, restored):
    logs.configure("judicator", "debug", tmp_path / "log")
    logging.getLogger("pymongo.command").debug("a user's program")
    logs.get_logger("judicator").debug("A result was taken")
    lines = (tmp_path / "log").read_text(encoding="utf-8").splitlines()
    assert [json.loads(line)["message"] for line in lines] == ["A result was taken"]


def test_full_log_file_is_rotated(tmp_path, restored, monkeypatch):
    monkeypatch.setattr(logs, "_MAX_LOG_FILE_BYTES", 2000)
    logs.configure("boot", "info", tmp_path / "boot.log")
    for number in range(200):
        logs.get_logger("boot").info("A line", extra={"number": number})
    files = sorted(path.name for path in tmp_path.iterdir())
    assert files == ["boot.log", "boot.log.1", "boot.log.2", "boot.log.3"]
    assert all(path.stat().st_size <= 2000 for path in tmp_path.iterdir())
    assert '"number": 199' in (tmp_path / "boot.log").read_text(encoding="utf-8")
