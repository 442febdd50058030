"""What a run writes down, when it ends early, and its exit code."""

import io
import json
from pathlib import Path

import pytest

from accord.apps.docker.records import Recorder, Subject
from tests.support.clock import FakeClock

BOX = Subject(container="box", container_id="ab12", image="debian:12")


class Run:
    def __init__(self, file=None, *, fails_fast=False):
        self.file = file or io.BytesIO()
        self.lines: list[str] = []
        self.aborts: list[bool] = []
        self.recorder = Recorder(
            self.file,
            FakeClock(),
            self.lines.append,
            lambda: self.aborts.append(True),
            fails_fast=fails_fast,
        )


def test_each_record_is_printed_and_is_a_line_of_json():
    run = Run()

    run.recorder.record_failure(BOX, "It is gone.\n\ud800", "infrastructure")
    run.recorder.record_failure(BOX, "No mounts.", "harness")
    run.recorder.record_delay(BOX, "exec pytest", 31.25)

    loss, refusal, delay = map(json.loads, run.file.getvalue().splitlines())
    assert loss.pop("time").endswith("Z")
    assert loss == {
        "container": "box",
        "container_id": "ab12",
        "image": "debian:12",
        "event": "loss",
        "caused_by": "infrastructure",
        "cause": "It is gone.\n?",
        "seconds": None,
    }
    assert (refusal["event"], delay["event"], delay["seconds"]) == ("refusal", "delay", 31.25)
    assert run.lines[1] == "refused container box (debian:12), caused by harness: No mounts."


@pytest.mark.parametrize(
    ("caused_by", "own_code", "exit_code"),
    [("workspace", 0, 69), ("infrastructure", 3, 69), ("harness", 0, 69), ("harness", 3, 3)],
)
def test_a_loss_replaces_any_exit_code_and_a_refusal_only_0(caused_by, own_code, exit_code):
    run = Run()

    run.recorder.record_failure(BOX, "", caused_by)

    assert (run.recorder.conclude(own_code), run.aborts) == (exit_code, [])


@pytest.mark.parametrize("own_code", [0, 3])
def test_a_delay_changes_nothing_else(own_code):
    run = Run(fails_fast=True)

    run.recorder.record_delay(BOX, "exec true", 10)

    assert (run.recorder.conclude(own_code), run.aborts) == (own_code, [])


@pytest.mark.parametrize("caused_by", ["infrastructure", "unknown", "harness"])
def test_fail_fast_ends_the_run_unless_the_workspace_is_at_fault(caused_by):
    run = Run(fails_fast=True)

    run.recorder.record_failure(BOX, "", "workspace")
    assert run.aborts == []

    run.recorder.record_failure(BOX, "", caused_by)
    run.recorder.record_failure(BOX, "", caused_by)
    assert run.aborts == [True]


def test_a_record_that_cannot_be_written_ends_the_run():
    with Path("/dev/full").open("wb", buffering=0) as file:
        run = Run(file)
        run.recorder.record_delay(BOX, "exec true", 10)

    assert (run.recorder.conclude(143), run.aborts) == (69, [True])
