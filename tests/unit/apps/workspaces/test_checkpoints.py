"""Whether a checkpoint counts as current, whatever happens at each step of taking one."""

import contextlib
import io
import itertools
import threading
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from accord.apps.workspaces.executor.checkpoint_state import CheckpointState
from accord.apps.workspaces.executor.checkpoints import Checkpoints
from accord.apps.workspaces.executor.judicators import Judicators
from accord.core.model.errors import AccordError, Forbidden
from accord.system.clock import SystemIds
from tests.support.clock import FakeClock
from tests.support.workspaces import WorkspaceWorld

STEPS = ("reading", "uploading", "storing", "stored")


class MemoryContainer:
    """A container whose files are one number, with the real ``Checkpoints`` and a real judicator.

    ``events`` has what happens at a step of the next checkpoint.
    """

    can_freeze = False
    freeze = contextlib.nullcontext
    group = SimpleNamespace(
        save_permits=contextlib.nullcontext(), early_save_permits=contextlib.nullcontext()
    )

    def __init__(self, world, directory):
        self.world = world
        self.files = 0
        self.has_daemon = False
        self.has_download = False
        self.events = {}
        self._paths = (directory / f"file-{number}" for number in itertools.count())

        clock = FakeClock()
        self._judicators = Judicators(
            world.judicator.channel, world.judicator, "e", clock, SystemIds()
        )
        itself: Any = self
        self.checkpoints = Checkpoints(world.place(), itself, itself, clock, threading.Event())

    def _reach(self, step):
        if event := self.events.pop(step, None):
            event(self)

    # -- as the container and the judicators ---------------------------------------------------

    def create_temp_file(self):
        return next(self._paths).open("w+b")

    def save(self, _old_index, _new_index, layer, **_options):
        layer.write(b"%d" % self.files)
        self._reach("reading")
        return True

    def upload(self, layer, cancel):
        self._reach("uploading")
        layer.seek(0)
        return self._judicators.upload(io.BytesIO(layer.read()), cancel)

    def store(self, update, cancel):
        if update.layers is not None:
            self._reach("storing")
        self._judicators.store(update, cancel)
        if update.layers is not None:
            self._reach("stored")

    # -- as its instance -----------------------------------------------------------------------

    def observe(self):
        has_processes = self.has_daemon or self.has_download
        state = self.checkpoints.state
        return state.final or state.describe(
            is_running=has_processes, has_only_files=not has_processes
        )

    def run_command(self):
        self.checkpoints.advance(CheckpointState.note_change)
        self.checkpoints.mark_stale()
        self.checkpoints.advance(lambda state: state.note_start(str(self.files)))
        self.files += 1

    def start_daemon(self):
        self.run_command()
        self.has_daemon = True

    def start_download(self):
        self.has_download = True

    def fail(self):
        raise Forbidden("The step has failed.")

    def end(self, *, is_requested=False, is_damaged=False):
        last = self.observe()
        self.checkpoints.advance(
            lambda state: state.note_end(last, is_requested=is_requested, is_damaged=is_damaged)
        )
        self.checkpoints.save(self.observe)

    def check_document(self):
        """Return whether the document says that its checkpoint is current, which must then be true."""
        document = self.world.read()
        if document.is_checkpoint_current:
            layer = document.setup.layers[-1]
            stored = layer.inline or self.world.judicator.read_blob(layer.digest, 0, layer.size)
            assert (int(stored), document.checkpoint_start_count) == (self.files, self.files)
            assert not self.has_daemon
        return document.is_checkpoint_current


@pytest.fixture
def container(tmp_path):
    world = WorkspaceWorld(tmp_path)
    world.add_host()
    created = MemoryContainer(world, tmp_path)
    created.run_command()
    yield created
    created.checkpoints.close()


def save_early(container):
    container.checkpoints.save_early(container.observe, threading.Event())


def save_idle(container):
    container.checkpoints.save(container.observe, may_freeze=False)


def save_on_request(container):
    container.checkpoints.save(container.observe, merges_all=True, is_requested=True)


DISTURBANCES = [
    *itertools.product(STEPS, ("fail", "start_download")),
    # During the other steps, a start waits for the document.
    *itertools.product(STEPS[:2], ("run_command", "start_daemon")),
]


@pytest.mark.parametrize("save", [save_early, save_idle, save_on_request])
@pytest.mark.parametrize(("step", "event"), DISTURBANCES)
@pytest.mark.parametrize("goes_on", [False, True], ids=["rests", "goes on"])
def test_the_document_never_overstates_and_the_next_checkpoint_makes_it_current(
    container, save, step, event, goes_on
):
    container.events[step] = getattr(MemoryContainer, event)
    with contextlib.suppress(AccordError):
        save(container)
    assert not container.events
    container.check_document()

    if goes_on:
        container.run_command()
        assert not container.check_document()

    container.has_daemon = container.has_download = False
    save_idle(container)
    assert container.check_document()
    assert container.checkpoints.state.is_current(container.observe())


def test_a_command_makes_a_current_checkpoint_stale_before_it_changes_anything(container):
    save_early(container)
    assert container.check_document()

    container.run_command()

    assert not container.check_document()
    assert not container.checkpoints.state.is_current(container.observe())


def test_nothing_is_stored_again_while_nothing_has_changed(container):
    save_early(container)
    sequence = container.world.read().sequence

    save_idle(container)
    container.end()

    assert container.world.read().sequence == sequence


def test_a_checkpoint_beside_a_process_is_neither_current_nor_complete(container):
    container.start_daemon()

    save_on_request(container)

    assert not container.check_document()
    assert container.world.read().checkpoint_start_count is None


@pytest.mark.parametrize(
    ("has_daemon", "options", "is_current"),
    [
        (False, {}, True),
        (False, {"is_damaged": True}, False),
        (True, {}, False),
        (True, {"is_requested": True}, True),
    ],
)
def test_the_end_of_processes_is_a_loss_unless_the_owner_has_asked_for_it(
    container, has_daemon, options, is_current
):
    container.has_daemon = has_daemon

    container.end(**options)

    container.has_daemon = False
    assert container.check_document() == is_current


def test_damage_after_a_current_checkpoint_loses_nothing(container):
    save_early(container)
    container.start_download()

    container.end(is_damaged=True)

    assert container.check_document()


def test_only_the_latest_starts_are_remembered_and_no_idle_command():
    state = replace(CheckpointState.from_checkpoint(("old",), 5), version=1)
    for start_id in (*map(str, range(16)), None):
        state = state.note_start(start_id)

    assert (state.starts, state.start_count) == (tuple(map(str, range(16))), 22)
