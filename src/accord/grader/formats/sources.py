"""What the reader of a layout gets."""

from __future__ import annotations

from typing import Any

import msgspec

from accord.grader.formats.fields import Row
from accord.grader.options import ReadOptions
from accord.grader.tasks.contents import ContentStore
from accord.grader.tasks.files import RowFiles

NO_TESTS_MESSAGE = "It has no tests, so any program would pass."


class ProblemSource(msgspec.Struct, frozen=True, kw_only=True):
    """A row whose field with the tests has been found."""

    row: Row
    name: str
    """The name of that field. It is empty if the row itself has the inputs and outputs."""
    value: Any
    """The field's decoded value."""
    solutions: list[str]
    files: RowFiles
    store: ContentStore
    """Where the tests are uploaded."""
    options: ReadOptions

    @property
    def is_selected(self) -> bool:
        """True if the user's path ends at this field, so that the layout's other tests do not count."""
        return self.name == (self.row.paths.get("tests") or "*").rpartition(".")[2]
