"""The built-in checker's entry point: ``main.py CHECKS PACKAGE...``, run in a sandbox's work directory.

CHECKS is a JSON file with a list of ``{"type", "options", "output", "expected"}``. The last two are
paths; ``expected``, the expected output, is optional. The program prints one JSON object, ``{}`` if
all checks pass. Otherwise ``check`` is the index of the first that fails, along with the feedback
fields, or ``invalid`` (why the check can never be run), or ``unsupported`` (why this Python cannot
run it). Each PACKAGE is the path of a package or module that the checker imports.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

if __name__ == "__main__":
    # A sandbox without namespaces has the packages at their own paths, and may not list their parents.
    links = Path("packages").absolute()
    links.mkdir()
    for package in map(Path, sys.argv[2:]):
        (links / package.name).symlink_to(package)
    sys.path.insert(0, str(links))

from accord.checker.formats import FORMAT_CHECKERS
from accord.checker.schema import UnsupportedPython
from accord.core.grading.diff import DIFF_FUNCTIONS, first_difference


def run_checks(checks: list[dict[str, Any]], directory: Path) -> dict[str, Any]:
    """Run the checks in order and return the JSON object to print."""
    for index, check in enumerate(checks):
        try:
            mismatch = _run_check(check, directory)
        except UnsupportedPython as error:
            return {"check": index, "unsupported": str(error)}
        except ValueError as error:  # an invalid pattern, schema or expected output
            return {"check": index, "invalid": str(error)}
        if mismatch is not None:
            return {"check": index, **mismatch}
    return {}


def _run_check(check: dict[str, Any], directory: Path) -> dict[str, str] | None:
    output = (directory / check["output"]).read_bytes()
    if check["type"] in DIFF_FUNCTIONS and "expected" in check:
        expected = (directory / check["expected"]).read_bytes()
        return first_difference(check["type"], check["options"], expected, output)
    return FORMAT_CHECKERS[check["type"]](check["options"], output)


def main(argv: list[str]) -> None:
    checks = json.loads(Path(argv[1]).read_bytes())
    sys.stdout.write(json.dumps(run_checks(checks, Path.cwd())) + "\n")


if __name__ == "__main__":
    main(sys.argv)
