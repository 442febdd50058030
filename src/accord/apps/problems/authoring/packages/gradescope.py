"""Reads a Gradescope autograder: ``setup.sh``, ``run_autograder``, and whatever they use."""

from __future__ import annotations

import re
import tarfile
from pathlib import Path

from accord.apps.problems.authoring.packages.model import Autograder, ProblemPackage
from accord.apps.problems.authoring.packages.settings import PackageSettings, find_overrides
from accord.apps.problems.authoring.packages.statements import read_statement

_PROBLEM_KEYS = ("title", "limits", "audience", "requires", "max_source_bytes", "exam")
_OWN_KEYS = ("points", "base_image", "network")
_FILE_TIME = 1_577_836_800
"""The modification time of all packed files.

It is fixed, so that equal files give an equal archive and the image is not built again. It is not
0, because Python wheels cannot be built from files older than 1980.
"""
_NETWORK_COMMAND_PATTERN = re.compile(
    r"^[^#\n]*?(?<![\w.-])(apt(?:-get)?|curl|wget|"
    r"git (?:pull|clone|fetch)|pip3? install) ",
    re.MULTILINE,
)
_DECORATOR_PATTERN = re.compile(
    rb"^[ \t]*(?:(?:from|import)[ \t]+(?:gradescope_utils|pytest_utils\.decorators)\b"
    rb"|@(?:\w+\.)*(?:weight|partial_credit|max_score|visibility|hide_errors|GradedTest)\b)",
    re.MULTILINE,
)


def is_autograder(root: Path) -> bool:
    """Return whether a directory is the root of an autograder."""
    return (root / "run_autograder").is_file()


def read_autograder(root: Path, scratch: Path) -> ProblemPackage:
    """Load an autograder, and pack its files in ``scratch``. Raises ValueError, naming the fix."""
    if not (root / "setup.sh").is_file():
        raise ValueError(
            f"{root} has run_autograder, but no setup.sh. Add it, even if it is empty."
        )

    settings = PackageSettings.load(find_overrides(root))
    settings.reject_unknown((*_PROBLEM_KEYS, *_OWN_KEYS))
    problem = {key: value for key, value in settings.values.items() if key in _PROBLEM_KEYS}

    notes = []
    # Only statement.md is shown. Other documents, such as a README, were not written for students.
    if (root / "statement.md").is_file():
        statement = read_statement(root, {})
        problem = {**statement.fields, **problem}
        notes += statement.notes

    script = (root / "run_autograder").read_text(encoding="utf-8", errors="replace")
    autograder = Autograder(
        archive=_pack_files(root, scratch / "autograder.tar"),
        base_image=settings.text("base_image"),
        points=settings.number("points") if "points" in settings else None,
        solution=root / "solution" if (root / "solution").is_dir() else None,
        network=settings.flag("network"),
        network_commands=sorted(set(_NETWORK_COMMAND_PATTERN.findall(script))),
    )
    return ProblemPackage(problem=problem, autograder=autograder, notes=notes)


def _pack_files(root: Path, archive: Path) -> Path:
    overrides_name = find_overrides(root).name

    def normalize(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        # These files are left out, so that a new title or limit does not rebuild the image.
        if entry.name in ("./.git", f"./{overrides_name}", "./statement.md"):
            return None
        path = root / entry.name
        is_inside = path.resolve().is_relative_to(root.resolve())
        if entry.issym() and (entry.linkname.startswith("/") or not is_inside):
            raise ValueError(
                f"The link {path} would not work in the image. Replace it with a copy."
            )
        entry.uid = entry.gid = 0
        entry.uname = entry.gname = ""
        entry.mtime = _FILE_TIME
        entry.mode = 0o755 if entry.mode & 0o100 else 0o644
        return entry

    with tarfile.open(archive, "w") as file:
        file.add(root.resolve(), ".", filter=normalize)
    return archive


def reject_decorators(root: Path) -> None:
    """Raise ValueError if a package that is not an autograder uses Gradescope's test decorators.

    The points and visibility that the decorators set would be ignored.
    """
    for directory in ("unit_tests", "include", "tests"):
        for path in sorted((root / directory).rglob("*")):
            is_source = path.suffix in (".py", ".java") and path.is_file()
            if is_source and (match := _DECORATOR_PATTERN.search(path.read_bytes())):
                raise ValueError(
                    f"{path} uses Gradescope's decorators ({match[0].decode().strip()}), whose points and "
                    "visibility would have no effect here. Push the whole autograder, with setup.sh and "
                    "run_autograder. Or remove them, and set unit_tests.points and unit_tests.visible in "
                    "accord.yaml."
                )
