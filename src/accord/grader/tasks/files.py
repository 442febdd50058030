"""The files that a row brings, and where a task has them."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from accord.core.model.limits import MIB
from accord.grader.errors import DataError
from accord.grader.tasks.contents import Content

MAX_COPIED_BYTES = MIB
"""A larger file is a read-only link. Small ones are copies, because build tools rewrite or resolve them."""


class RowFile(msgspec.Struct, frozen=True):
    """A file whose content is inline, or has been uploaded."""

    content: Content
    is_large: bool
    packages: tuple[str, ...] = ()
    """Those of the packages that the grader provides which it may import."""
    has_classes: bool = False
    """True for a Python module that defines any."""
    reply_names: tuple[str, ...] = ()
    """What a Python module takes from the reply's."""


FileTree = Mapping[str, RowFile]
"""Files by their paths."""


class RowFiles(msgspec.Struct, frozen=True, kw_only=True):
    """A row's files. No path is in both trees."""

    program: FileTree = {}
    tests: FileTree = {}
    """Those that an isolated program never sees."""

    def __bool__(self) -> bool:
        return bool(self.program or self.tests)

    @property
    def all(self) -> FileTree:
        return {**self.program, **self.tests}

    @property
    def modules(self) -> set[str]:
        """The top-level names under which Python finds some of them."""
        return {
            path.partition("/")[0].removesuffix(".py") for path in self.all if path.endswith(".py")
        }


def place_files(
    own: Mapping[str, Content], files: FileTree
) -> tuple[dict[str, Content], dict[str, Content]]:
    """Return Accord's ``own`` files with the row's small ones, and the row's large ones. Raises DataError."""
    if taken := min(own.keys() & files.keys(), default=""):
        raise DataError(f"It has a file {taken}, but Accord needs that name. Rename it.")
    small = {path: file.content for path, file in files.items() if not file.is_large}
    large = {path: file.content for path, file in files.items() if file.is_large}
    return {**own, **small}, large
