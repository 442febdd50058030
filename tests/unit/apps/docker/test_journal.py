"""Which calls a recovery repeats, and when it must give up."""

import dataclasses

import pytest
from hypothesis import given
from hypothesis import strategies as st

from accord.apps.docker.journal import (
    MAX_CALLS,
    MAX_STORED_INPUT_BYTES,
    Journal,
    Transcript,
    Unrepeatable,
)
from accord.client.workspace_model import Chunk, Output, Process

STARTED = Process(
    workspace="w",
    id="p",
    pid=1,
    generation=1,
    start_number=0,
    checkpoint_start_count=0,
    first_output=Output(),
)


@pytest.fixture
def journal(tmp_path):
    return Journal(tmp_path / "container")


def note_start(journal, entry, number, held_count=0):
    started = dataclasses.replace(STARTED, start_number=number, checkpoint_start_count=held_count)
    journal.note_start(started, entry)


def start(journal, number, held_count=0, **options):
    entry = journal.open(f"call {number}", lambda _client: STARTED, **options)
    note_start(journal, entry, number, held_count)
    return entry


def finish(entry):
    entry.exit_code = 0
    entry.is_open = False
    return entry


def run(journal, number, **options):
    return finish(start(journal, number, **options))


@pytest.mark.parametrize("held_count", range(4))
def test_exactly_the_calls_after_the_checkpoint_are_repeated(journal, held_count):
    entries = [run(journal, number) for number in (1, 2, 3)]

    assert journal.roll_back(held_count) == entries[held_count:]


def test_a_copy_out_is_repeated_only_with_the_command_before_it(journal):
    run(journal, 1)
    run(journal, 1, is_read_only=True)
    missing = [run(journal, 2), run(journal, 2, is_read_only=True)]

    assert journal.roll_back(1) == missing


def test_the_call_in_progress_is_left_to_repeat_itself(journal):
    entry = start(journal, 1)

    assert journal.roll_back(0) == []
    assert entry.start_number is None


def test_an_incomplete_checkpoint_is_of_no_use(journal):
    with pytest.raises(Unrepeatable, match="while it had processes"):
        journal.roll_back(None)


def test_a_checkpoint_must_not_hold_the_call_in_progress(journal):
    start(journal, 1)

    with pytest.raises(Unrepeatable, match="never arrived: call 1"):
        journal.roll_back(1)


@pytest.mark.parametrize(("numbers", "held_count"), [((1,), 2), ((1, 3), 1), ((1, 3), 3)])
def test_a_start_without_a_response_prevents_a_recovery(journal, numbers, held_count):
    for number in numbers:
        run(journal, number)

    with pytest.raises(Unrepeatable, match="never arrived"):
        journal.roll_back(held_count)


def test_the_containers_own_command_may_start_in_between(journal):
    entry = run(journal, 2)
    note_start(journal, None, 1)

    assert journal.roll_back(0) == [entry]


@pytest.mark.parametrize("held_count", [0, 1])
def test_overlapping_calls_must_be_in_the_checkpoint(journal, held_count):
    first = start(journal, 1)
    run(journal, 2)
    finish(first)

    with pytest.raises(Unrepeatable, match="overlapped"):
        journal.roll_back(held_count)
    assert journal.roll_back(2) == []


def test_what_has_started_before_a_required_checkpoint_is_not_repeated(journal):
    note_start(journal, None, 1)
    journal.require_checkpoint("A shell has started.")
    entry = run(journal, 2)

    with pytest.raises(Unrepeatable, match="A shell"):
        journal.roll_back(0)
    assert journal.roll_back(1) == [entry]


def test_a_second_recovery_repeats_what_the_first_has_not_reached(journal):
    first, second, third = (run(journal, number) for number in (1, 2, 3))
    journal.roll_back(0)
    note_start(journal, first, 1)
    note_start(journal, second, 2, held_count=1)

    assert journal.roll_back(1) == [second, third]


def test_the_oldest_calls_are_forgotten(journal):
    entries = [run(journal, number) for number in range(1, MAX_CALLS + 3)]

    with pytest.raises(Unrepeatable, match="more calls than are remembered"):
        journal.roll_back(0)
    assert journal.roll_back(1) == entries[1:]


def test_input_is_kept_until_a_checkpoint_holds_its_call(journal, tmp_path):
    entry = start(journal, 1)
    entry.store_input(b"in")
    entry.store_input(b"put")
    finish(entry)

    run(journal, 2)
    assert b"".join(entry.read_input()) == b"input"

    run(journal, 3, held_count=1)
    assert not any(tmp_path.iterdir())


def test_a_call_with_too_much_input_is_not_repeated(journal):
    start(journal, 1).store_input(bytes(MAX_STORED_INPUT_BYTES + 1))

    with pytest.raises(Unrepeatable, match="16 MiB"):
        journal.roll_back(0)


def test_input_that_cannot_be_stored_only_prevents_a_recovery(tmp_path):
    journal = Journal(tmp_path / "missing" / "container")
    entry = start(journal, 1)
    entry.store_input(b"input")
    finish(entry)

    with pytest.raises(Unrepeatable, match="could not be stored"):
        journal.roll_back(0)


@given(st.binary(max_size=12), st.lists(st.tuples(st.integers(0, 12), st.integers(1, 5))))
def test_each_byte_is_passed_on_once_however_the_attempts_are_cut(output, attempts):
    transcript = Transcript()

    received = b""
    for length, chunk_size in (*attempts, (len(output), 3)):
        transcript.rewind()
        for offset in range(0, length, chunk_size):
            received += transcript.take(output[:length][offset : offset + chunk_size])

    assert received == output


@pytest.mark.parametrize(
    ("chunks", "exit_code", "cause"),
    [
        ([Chunk("stdout", b"ax")], 0, "something else"),
        ([Chunk("stdout", b"a")], 0, "less"),
        ([Chunk("stdout", b"abc")], 0, "more"),
        ([Chunk("stderr", b"ab")], 0, "more"),
        ([Chunk("stdout", b"ab")], 1, "another exit code"),
    ],
)
def test_any_difference_in_a_result_is_noticed(journal, chunks, exit_code, cause):
    entry = start(journal, 1)
    entry.take_output(Chunk("stdout", b"ab"))
    finish(entry).rewind()

    def repeat():
        for chunk in chunks:
            entry.take_output(chunk)
        entry.check_end(exit_code)

    with pytest.raises(Unrepeatable, match=cause):
        repeat()
