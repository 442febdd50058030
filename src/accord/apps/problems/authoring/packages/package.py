"""Reads a problem, in any supported format, into the document that the API accepts.

``accord.yaml`` holds API fields that the formats cannot express.
"""

from __future__ import annotations

import atexit
import dataclasses
import shutil
import tempfile
from pathlib import Path

from accord.apps.problems.authoring.packages.model import ProblemPackage
from accord.client.files.links import check_package_links, find_repository

_UNSUPPORTED_FORMATS = {
    "task.yaml": "CMS",
    "task.yaml.orig": "CMS",
    "gen/GEN": "CMS",
    "problem.json": "CMS (TPS)",
    "init.yml": "DMOJ",
    "init.json": "DMOJ",
}
"""The package formats that are rejected, by the file that marks them. Reading their tests as a
plain directory would ignore checkers and scoring.
"""
_ASSIGNMENT_KEYS = (
    "opens",
    "closes",
    "late_days",
    "late_penalty",
    "max_attempts",
    "scoring_submission",
)


def read_package(path: str | Path, scratch: Path | None = None) -> ProblemPackage:
    """Load a Kattis, DOMjudge, Polygon or Gradescope package, or a directory of tests. It may be
    zipped.

    Archives and packages with constants are unpacked to the empty directory ``scratch``, by default
    one that is deleted at exit. Raises ValueError, naming the file and the fix, if Accord cannot
    judge the package as its format specifies, or if a symbolic link points outside both the package
    and the Git repository that contains it.
    """
    from accord.apps.problems.authoring.packages import gradescope
    from accord.apps.problems.authoring.packages.archive import unpack_package
    from accord.apps.problems.authoring.packages.unused_files import check_unused_files

    path = root = Path(path)
    if not path.exists():
        raise ValueError(f"{path} does not exist. Pass a problem's directory, or a zip file of it.")

    if scratch is None:
        scratch = Path(tempfile.mkdtemp(prefix="accord-"))
        atexit.register(shutil.rmtree, scratch, ignore_errors=True)
    if not path.is_dir():
        root = unpack_package(path, scratch / "unpacked")

    with_constants = scratch / "with-constants" / root.resolve().name
    try:
        shared = check_package_links(root, find_repository(root) if path.is_dir() else None)
        if gradescope.is_autograder(root):
            return gradescope.read_autograder(root, scratch)
        gradescope.reject_decorators(root)
        package = _read_directory(root, scratch)
        unused_notes = check_unused_files(package, root, [with_constants])
        package = _with_overrides(package, root)
        notes = [
            f"A link leaves the package for its repository's {name}." for name in sorted(shared)
        ]
        return dataclasses.replace(package, notes=[*notes, *package.notes, *unused_notes])
    except (ValueError, OSError) as error:
        # Name the files that the user knows rather than their temporary copies.
        message = str(error).replace(str(with_constants), str(root))
        raise ValueError(message.replace(str(root), str(path))) from error


def _read_directory(root: Path, scratch: Path) -> ProblemPackage:
    # Imported late, because every command of the client loads this module.
    from accord.apps.problems.authoring.packages import kattis, plain, polygon, unit_tests

    if (root / unit_tests.DIRECTORY_NAME).is_dir():
        return unit_tests.read_unit_tests(root)
    if (root / "problem.yaml").is_file() or (root / "domjudge-problem.ini").is_file():
        return kattis.read_kattis(root, scratch)
    if (root / "problem.xml").is_file():
        return polygon.read_polygon(root)
    for name, system in _UNSUPPORTED_FORMATS.items():
        if (root / name).is_file():
            raise ValueError(
                f"{root} has {name}, so it is a {system} package. Accord does not support that format. "
                "Convert it to a Kattis package, or put its tests into a new directory as 1.in, 1.ans and "
                "so on."
            )
    return plain.read_plain(root)


def _with_overrides(package: ProblemPackage, root: Path) -> ProblemPackage:
    from accord.apps.problems.authoring.packages.included_tests import isolate_included_tests
    from accord.apps.problems.authoring.packages.settings import PackageSettings, find_overrides
    from accord.apps.problems.authoring.packages.unit_tests import read_isolate

    overrides = PackageSettings.load(find_overrides(root))
    limits = overrides.section("limits")
    limits.number("cpu")  # Reject a CPU limit that is not a number.
    problem = {
        **package.problem,
        **overrides.values,
        "limits": {**package.problem.get("limits", {}), **limits.values},
    }

    problem.pop("unit_tests", None)
    test_settings = overrides.section("unit_tests")
    if package.unit_tests is None and test_settings.values.keys() - {"isolate"}:
        raise overrides.error("unit_tests", "needs a directory of that name with the tests")
    for name in _ASSIGNMENT_KEYS:
        if name in overrides:
            option = f"--{name.replace('_', '-')}"
            raise overrides.error(
                name,
                "belongs to an assignment. Remove it, and use: "
                f"accord course assignment set COURSE/NAME {option}",
            )

    timing = package.timing
    if "cpu" in limits:  # a limit in accord.yaml need not meet the package's safety margins
        timing = dataclasses.replace(timing, strict_multiplier=False, strict_margin=False)
    problem = {name: value for name, value in problem.items() if value}
    isolate = read_isolate(test_settings)
    accepts_unisolated = "isolate" in test_settings and not isolate
    package = dataclasses.replace(
        package, problem=problem, timing=timing, accepts_unisolated=accepts_unisolated
    )

    # isolate_included_tests expects these fields as a package reader builds them, with paths. If
    # accord.yaml sets them, they hold unvalidated API values instead.
    has_raw_fields = overrides.values.keys() & {"groups", "include", "files"}
    if package.unit_tests or has_raw_fields or isolate is False:
        return package

    package = isolate_included_tests(package)
    if isolate:
        if package.problem.get("interactor", {}).get("protocol") != "python":
            raise test_settings.error(
                "isolate", "needs Python tests that can be isolated. Remove it"
            )
        package.problem["interactor"]["require_isolation"] = True
    return package
