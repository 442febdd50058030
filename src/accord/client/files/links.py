"""Checks a directory's symbolic links before its files are uploaded.

The directory, such as a problem package, may come from a stranger. A link in it could otherwise
make the user upload a private file from elsewhere on their machine.
"""

from __future__ import annotations

import os
from pathlib import Path

_CONTEST_FILES = ("contest.yaml", "problems.yaml")
"""The files that mark a contest's directory, which holds its problem packages.

They identify it even if it was downloaded without ``.git``.
"""


def check_link(path: Path, root: Path) -> None:
    """Raise ValueError if ``path`` is a link to something outside ``root``, or to a hidden file in it.

    A hidden file, such as ``.git/config``, may belong to the user instead of the directory's author.
    """
    if not path.is_symlink():
        return
    target = Path(os.path.realpath(path))
    real_root = root.resolve()
    if not target.is_relative_to(real_root) or is_hidden(target.relative_to(real_root)):
        raise ValueError(
            f"{path} is a link to {target}, which is not part of {root}. If you want to upload that "
            "file, replace the link with a copy."
        )


def is_hidden(path: Path) -> bool:
    """Return whether a part of a relative path begins with a dot."""
    return any(part.startswith(".") for part in path.parts)


def find_repository(package: Path) -> Path | None:
    """Return the Git repository or the contest directory that a package is part of, or None.

    A home directory is never returned, even if its dotfiles are kept in Git.
    """
    real = package.resolve()
    home = Path.home().resolve()
    for directory in (real, *real.parents):
        if home.is_relative_to(directory):
            break
        is_contest = directory == real.parent and any(
            (directory / n).is_file() for n in _CONTEST_FILES
        )
        if is_contest or (directory / ".git").exists():
            return directory
    return None


def check_package_links(root: Path, repository: Path | None) -> set[Path]:
    """Raise ValueError if a link in a package fails ``check_link``, or if links form a loop.

    Links may also lead into ``repository``: return their targets, relative to it. Hidden directories at the
    top, such as ``.venv``, are not part of the package.
    """
    shared: set[Path] = set()
    real_root = root.resolve()
    checked: set[Path] = set()

    def check_directory(directory: Path, ancestors: tuple[Path, ...]) -> None:
        real = directory.resolve()
        if real in ancestors:
            raise ValueError(
                f"{directory} is a link to a directory that contains it. Remove the link."
            )
        if real in checked:
            return
        checked.add(real)

        for path in directory.iterdir():
            if not ancestors and path.name.startswith(".") and path.is_dir():
                continue
            target = Path(os.path.realpath(path))
            if repository and path.is_symlink() and not target.is_relative_to(real_root):
                check_link(path, repository)
                shared.add(target.relative_to(repository))
            else:
                check_link(path, root)
            if path.is_dir():
                check_directory(path, (*ancestors, real))

    check_directory(root, ())
    return shared
