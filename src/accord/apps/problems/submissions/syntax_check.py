"""Gives a Python submission a compile step, so that a syntax error is a compile error as in other languages.

The step runs in the sandbox, because only the problem's own Python knows which syntax it accepts.
"""

from __future__ import annotations

import msgspec

from accord.apps.problems.model.problem import ProblemVersion
from accord.apps.problems.model.target import Target
from accord.core.model.languages import PRESETS
from accord.core.model.limits import DEFAULT_COMPILE_LIMITS
from accord.core.model.spec import Spec, Step

# It follows only unconditional imports, because a broken file that is never imported does no harm.
_SCRIPT = """\
import ast, os, sys
sys.tracebacklimit = 0
paths = sys.argv[1:]
for path in filter(os.path.isfile, paths):
    source = open(path, "rb").read()
    compile(source, path, "exec")
    for entry in ast.parse(source).body:
        names = [alias.name for alias in entry.names] if isinstance(entry, ast.Import) else []
        if isinstance(entry, ast.ImportFrom) and not entry.level:
            names = [entry.module]
        imported = {name.replace(".", "/") + ".py" for name in names if name not in sys.modules}
        paths += sorted(imported.difference(paths))
"""
# The step sees the problem's included tests, and students see its output. So it must run none of their
# code (-I, -S), and print no warning that quotes a test.
_COMMAND = ("python3", "-I", "-S", "-W", "ignore", "-c", _SCRIPT)


def add_syntax_check(spec: Spec, target: Target, version: ProblemVersion) -> Spec:
    """Return a submission's spec with the check, if it is Python and a compile error would cost it less.

    Elsewhere the check is left out, because a task with a compile step starts more slowly.
    """
    python = PRESETS["python"]
    is_plain_python = spec.language == python.name and spec.execute.command == python.run
    if not is_plain_python or spec.compile or not _forgives_compile_errors(target):
        return spec

    # A problem's driver may test several files one by one, and award points for those that work.
    is_single_file = spec.source and not spec.source.zip and len(spec.source.files) == 1
    if python.name in version.driver_languages and not is_single_file:
        return spec

    step = Step(command=(*_COMMAND, python.file), limits=DEFAULT_COMPILE_LIMITS)
    return msgspec.structs.replace(spec, compile=step)


def _forgives_compile_errors(target: Target) -> bool:
    rules = target.rules
    if target.contest and target.contest.ranking == "icpc":
        return True
    is_limited = rules.max_attempts is not None or rules.scoring_submission == "last"
    return is_limited and not rules.count_compile_errors
