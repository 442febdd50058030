"""The executor follows a code context's cells by its output."""

import json

import pytest

from accord.apps.workspaces.executor.cells import CellTracker
from accord.apps.workspaces.protocol import Cell
from accord.system.clock import SystemClock


def write_event(cell_id, kind, **fields):
    return json.dumps({"id": cell_id, "type": kind, **fields}).encode() + b"\n"


@pytest.fixture
def ended():
    return []


@pytest.fixture
def tracker(ended):
    tracker = CellTracker(SystemClock(), ended.append)
    tracker.expect(Cell(id="a", text="1 / 0"))
    tracker.expect(Cell(id="b", text="train()"))
    return tracker


@pytest.mark.parametrize("piece_bytes", [1, 7, 1000])
def test_cells_run_in_turn_however_the_output_is_split(tracker, ended, piece_bytes):
    output = write_event("a", "count") + write_event("a", "error", name="ZeroDivisionError")
    output += write_event("a", "end") + write_event("b", "count")
    for start in range(0, len(output), piece_bytes):
        tracker.scan(output[start : start + piece_bytes])

    assert [(cell.text, cell.outcome) for cell in ended] == [("1 / 0", "raised ZeroDivisionError")]
    assert tracker.running.text == "train()"

    tracker.scan(write_event("b", "end"))
    assert (tracker.running, ended[-1].outcome) == (None, "finished")


def test_printed_events_and_those_of_other_cells_change_nothing(tracker, ended):
    tracker.scan(write_event("a", "count"))
    tracker.scan(write_event("a", "stdout", text=write_event("a", "end").decode()))
    tracker.scan(write_event("unknown", "count") + write_event("b", "end"))

    assert (tracker.running.text, ended) == ("1 / 0", [])
