"""Decides whether a container's checkpoint is current: whether it holds everything that the container has.

This is a pure state machine. ``checkpoints`` holds the state, does the I/O, and copies each decision to the
workspace's document. That copy may say *stale* for too long, but never *current*: it is cleared durably
before any process starts. So the judicator can tell whether the loss of a container matters, without hearing
from its executor.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

_MAX_REMEMBERED_STARTS = 16


class ContainerActivity(msgspec.Struct, frozen=True, kw_only=True):
    """What a container is doing at one moment."""

    version: int
    """A number that increases whenever processes start or resume."""
    is_running: bool
    """True if a process can change files."""
    has_only_files: bool
    """True if a new container with the same files would be equivalent."""
    starts: tuple[str, ...] = ()
    """What a checkpoint of this moment stores as ``Workspace.checkpoint_starts``."""
    start_count: int = 0
    """The latest ``ProcessInfo.start_number``."""


class Capture(msgspec.Struct, frozen=True):
    """A reading of a container's files, as the activity before it and after it."""

    before: ContainerActivity
    after: ContainerActivity

    @property
    def is_exact(self) -> bool:
        """Whether no file can have changed meanwhile."""
        return not self.before.is_running and self.after == self.before

    @property
    def is_complete(self) -> bool:
        """Whether a new container with these files would be equivalent."""
        return self.is_exact and self.before.has_only_files

    def is_current(self, now: ContainerActivity) -> bool:
        return self.is_complete and now == self.before


class CheckpointState(msgspec.Struct, frozen=True, kw_only=True):
    """What an executor knows of one container and its checkpoint. Each ``note_`` method returns the next."""

    version: int = 0
    starts: tuple[str, ...]
    start_count: int
    """These three are the latest values for ``ContainerActivity``."""
    saved: ContainerActivity | None
    """The activity for which another checkpoint would change nothing, also not in the document."""
    final: ContainerActivity | None = None
    """The activity from the container's end on."""
    may_seem_current: bool = True
    """False only if the document is known to say that its checkpoint is stale."""

    @classmethod
    def from_checkpoint(cls, starts: tuple[str, ...], start_count: int) -> CheckpointState:
        """Return the state of a container that has just loaded its checkpoint."""
        state = cls(starts=starts, start_count=start_count, saved=None)
        return replace(state, saved=state.describe(is_running=False, has_only_files=True))

    def describe(self, *, is_running: bool, has_only_files: bool) -> ContainerActivity:
        """Return the activity of a container that has just been examined."""
        return ContainerActivity(
            version=self.version,
            is_running=is_running,
            has_only_files=has_only_files,
            starts=self.starts,
            start_count=self.start_count,
        )

    def is_saved(self, activity: ContainerActivity) -> bool:
        """Return whether a checkpoint would change nothing."""
        return activity == self.saved

    def is_current(self, activity: ContainerActivity) -> bool:
        """Return whether the container can end without a loss."""
        return activity.has_only_files and self.is_saved(activity)

    # -- the container -----------------------------------------------------------------------

    def note_change(self) -> CheckpointState:
        """A process that can change files is about to start or resume."""
        return replace(self, version=self.version + 1)

    def note_start(self, start_id: str | None) -> CheckpointState:
        """Such a process has started. An idle command has no ID, because it may start again."""
        starts = self.starts if start_id is None else (*self.starts, start_id)
        return replace(
            self, starts=starts[-_MAX_REMEMBERED_STARTS:], start_count=self.start_count + 1
        )

    def note_end(
        self, last: ContainerActivity, *, is_requested: bool, is_damaged: bool
    ) -> CheckpointState:
        """All processes have been killed.

        Args:
            last: the activity just before.
            is_requested: the owner has asked for it, so that the end of the processes is no loss.
            is_damaged: something had already been lost, such as a process that the kernel has killed.
        """
        final = replace(last, is_running=False, has_only_files=True)
        # Nothing can be lost if nothing has started since a complete checkpoint.
        if not is_requested and not self.is_saved(final):
            final = replace(final, has_only_files=last.has_only_files and not is_damaged)
        return replace(self, final=final)

    # -- the document ------------------------------------------------------------------------

    def note_stale_mark(self) -> CheckpointState:
        """The document now says that its checkpoint is stale."""
        return replace(self, may_seem_current=False)

    def note_storing(self) -> CheckpointState:
        """A checkpoint is about to be stored. If that fails, the document may or may not have it."""
        return replace(self, saved=None, may_seem_current=True)

    def note_stored(self, capture: Capture, now: ContainerActivity) -> CheckpointState:
        """The document now has this capture, and says what ``capture.is_current(now)`` does."""
        # After a download, the activity is as before. The next checkpoint must then not be skipped, because
        # the document says that this one is stale.
        is_reusable = capture.is_exact and now == capture.before
        return replace(
            self,
            saved=capture.before if is_reusable else None,
            may_seem_current=capture.is_current(now),
        )
