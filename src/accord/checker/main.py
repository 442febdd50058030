"""The judge as a program: ``main.py CHECKS``, in the work directory of a box.

CHECKS is a JSON file: a list of ``{"type", "options", "output", "answer"}``. The last two are paths, and a
check may have no answer. The program prints one JSON object: ``{}`` where the output passes all checks.
Else ``check`` is the number of the first check that fails, with the fields of a Finding; or with
``invalid``, why that check can never be made; or with ``unable``, why this Python cannot make it.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).parents[2]))

from accord.checker.formats import FORMS
from accord.checker.schema import Unable
from accord.core.grading.diff import ANSWERS, difference


def judged(checks: list[dict[str, Any]], folder: Path) -> dict[str, Any]:
    """Return the answer to print."""
    for number, check in enumerate(checks):
        try:
            found = _found(check, folder)
        except Unable as error:
            return {"check": number, "unable": str(error)}
        except ValueError as error:  # of a pattern, a schema or an expected output
            return {"check": number, "invalid": str(error)}
        if found is not None:
            return {"check": number, **found}
    return {}


def _found(check: dict[str, Any], folder: Path) -> dict[str, str] | None:
    output = (folder / check["output"]).read_bytes()
    if check["type"] in ANSWERS and "answer" in check:
        answer = (folder / check["answer"]).read_bytes()
        return difference(check["type"], check["options"], answer, output)
    return FORMS[check["type"]](check["options"], output)


def main(argv: list[str]) -> None:
    """See the module's docstring."""
    checks = json.loads(Path(argv[1]).read_bytes())
    sys.stdout.write(json.dumps(judged(checks, Path.cwd())) + "\n")


if __name__ == "__main__":
    main(sys.argv)
