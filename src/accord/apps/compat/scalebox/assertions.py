"""Tests of the type ``assert``: code that is appended to the program, as in HumanEval and
MultiPL-E.

The rules are those of ScaleBox's ``sandbox/datasets/humaneval.py`` and ``multiple.py`` for
free-form completions.
"""

from __future__ import annotations

import collections
import re
import typing
from typing import Any, NamedTuple

from pydantic import BaseModel, Field

from accord.apps.compat.sandboxfusion.runners import RequestLimits, build_program
from accord.apps.compat.scalebox.extraction import extract_code, extract_first_block
from accord.apps.compat.scalebox.suites import Schedule, Suite, run_suite
from accord.core.grading.function_tests import HELPERS_PATH
from accord.core.model.errors import Invalid
from accord.gateway.api.intake.isolation import TestContext, TestNeeds, describe_refusal, find_needs

_FIELD = "config.provided_data.test_cases"
_ISOLATION_OPTION = "config.extra.isolated"
_TRUNCATED_LANGUAGES = ("bash", "cpp", "csharp", "java", "rust", "scala")
"""The languages whose tests begin by closing the program's last function.

The model's code is therefore cut off at the first stop token, such as that closing brace.
"""
_WHOLE_LANGUAGES = (
    "go",
    "julia",
    "lua",
    "nodejs",
    "perl",
    "php",
    "R",
    "racket",
    "ruby",
    "typescript",
)

_PYTHON_PRELUDE = """\
import math, re, sys, copy, datetime, itertools, collections, heapq, statistics, functools, hashlib, string
from typing import *
from collections import *
"""
_PRELUDE_NAME_PATTERN = re.compile(rf"\b(?:{'|'.join(typing.__all__ + collections.__all__)})\b")
_PYTHON_LOADER = """\
sys.modules["__main__"], __name__ = sys.modules[__name__], "__main__"
with __import__("contextlib").suppress(SystemExit):
    exec(compile(open("solution.py", "rb").read(), "solution.py", "exec"))
"""
"""The code that runs the solution as a script, as ScaleBox does.

If the solution calls ``exit()``, the assertions still run.
"""
_NAME_PATTERN = re.compile(r"[^\W\d]\w*")
_ATTRIBUTE_PATTERN = re.compile(r"\.([^\W\d]\w*)")
_CPP_HEADERS = (
    "optional cassert stdlib.h algorithm cmath math.h numeric stdio.h vector set map queue stack list deque "
    "string climits cstring iostream sstream fstream"
)
_JAVA_PACKAGES = "util lang.reflect security math io util.stream"
_CSHARP_NAMESPACES = "Numerics Diagnostics Collections.Generic Linq Text Security.Cryptography"
_PRELUDES = {
    "cpp": "".join(f"#include <{name}>\n" for name in _CPP_HEADERS.split())
    + "#if __has_include(<boost/any.hpp>)\n#include <boost/any.hpp>\n#endif\nusing namespace std;\n",
    "csharp": "using System;\n"
    + "".join(f"using System.{name};\n" for name in _CSHARP_NAMESPACES.split()),
    "go": 'import ("fmt")\n',
    "java": "".join(f"import java.{name}.*;\n" for name in _JAVA_PACKAGES.split()),
}
# These libraries are imported only if they are named, so that other programs work without them.
_NUMPY_PATTERN = re.compile(r"\b(?:np|numpy)\.")
_JAVA_TUPLE_PATTERN = re.compile(
    r"\b(?:Unit|Pair|Triplet|Quartet|Quintet|Sextet|Septet|Octet|Ennead|Decade|KeyValue|LabelValue|Tuple)\b"
)
_GO_PACKAGE_PATTERN = re.compile(r"package\s+(\w+)")
_GO_IMPORT_PATTERN = re.compile(r'import\s+(?:("\w+")|\(([^)]*)\)?)')


class AssertTests(BaseModel):
    """A problem's assertions."""

    test: str | None = None
    tests: str | None = None
    """MultiPL-E's name for ``test``."""
    entry_point: str | None = None
    stop_tokens: list[str] | None = Field(default=None, max_length=20)

    @property
    def code(self) -> str:
        """The code with the assertions."""
        return self.tests or self.test or ""

    @property
    def python_code(self) -> str:
        """The same with the call of ``check``, if there is an entry point."""
        return f"{self.code}\ncheck({self.entry_point})" if self.entry_point else self.code


class IsolationOptions(BaseModel):
    """The options in ``config.extra`` that Accord adds for Python assertions."""

    isolated: bool | None = None
    """Whether the assertions run apart from the program. The default is true for Python."""
    entry_points: list[str] | None = None
    """The names that isolated assertions take from the program, besides ``entry_point``."""
    interface: list[str] | None = None
    """The attributes and operators that isolated assertions may use on the program's objects."""
    write_back: bool | None = None
    """Whether isolated assertions see the program's changes to its arguments."""


class AssertProgram(NamedTuple):
    """What is judged for a completion."""

    extracted_code: str
    full_code: str
    suite: Suite


def assert_program(
    language: str,
    completion: str,
    tests: AssertTests,
    resources: RequestLimits,
    isolation: IsolationOptions,
) -> AssertProgram:
    """Return the program that runs the assertions on a completion. Raises Invalid."""
    if not tests.code:
        raise Invalid("Give the code with the assertions as test.", field=f"{_FIELD}.test")
    if language == "python":
        code = extract_code(completion, language)
        test = tests.python_code
        suite = _python_suite(code, tests, resources, isolation)
        return AssertProgram(code, f"{python_prelude(code + test)}{code}\n{test}", suite)
    code = _extract_function(language, completion, tests)
    full_code = f"{_PRELUDES.get(language, '')}{code}\n{tests.code}"
    if language == "java":
        tuples = "import org.javatuples.*;\n" if _JAVA_TUPLE_PATTERN.search(full_code) else ""
        full_code = tuples + full_code.replace("class Problem", "class Main")
    if language == "go":
        language = "go_test"
        full_code = _merge_go_headers(full_code)
    program = build_program(language, full_code, resources)
    return AssertProgram(code, full_code, Suite(program=program, cases=[{}], is_asserted=True))


def python_prelude(text: str) -> str:
    """Return the imports that ScaleBox puts before this code and its tests."""
    numpy = "import numpy, numpy as np\n" if _NUMPY_PATTERN.search(text) else ""
    return numpy + _PYTHON_PRELUDE


def check_with_stubs(
    tests: AssertTests, resources: RequestLimits, isolation: IsolationOptions
) -> None:
    """Raise Invalid if Python assertions are unsupported even with functions that do nothing.

    The test is then at fault, and a right program must not get the response of a wrong one.
    """
    needs = _find_needs(tests, isolation)
    names = needs.entry_points or _list_entry_points(tests, isolation)
    if not names:
        return

    # The grader is slow to import, and few requests get here.
    from accord.grader.tasks.kinds.functions import write_stubs

    stubs = write_stubs(names, _choose_interface(tests, isolation, needs), "None")
    (test,) = run_suite(_python_suite(stubs, tests, resources, isolation), Schedule())
    if obstacle := test.get("extra", {}).get("unsupported"):
        raise Invalid(describe_refusal(obstacle, _ISOLATION_OPTION), field=_FIELD)


def _python_suite(
    code: str, tests: AssertTests, resources: RequestLimits, isolation: IsolationOptions
) -> Suite:
    """Return the suite that runs the tests on the code. Both see the names of ScaleBox's prelude.

    Raises Invalid if the tests should be isolated, and their source shows that they cannot be.
    """
    test = tests.python_code
    main = python_prelude(code + test) + _PYTHON_LOADER
    program = build_program("python", main, resources, {"solution.py": code})

    tester: dict[str, Any] = {
        "protocol": "python",
        "limits": {name: program.fields["limits"][name] for name in ("wall", "cpu")},
        "isolated": isolation.isolated is not False,
        "entry_points": _list_entry_points(tests, isolation),
    }

    # The prelude is slow, so the test gets it only if it uses a name from typing or collections.
    # Standard modules are available to a test without it.
    if _PRELUDE_NAME_PATTERN.search(test):
        tester["source"] = {"files": {HELPERS_PATH: _PYTHON_PRELUDE}}

    case: dict[str, Any] = {"test": test}
    if tester["isolated"]:
        needs = _find_needs(tests, isolation)
        is_requested = bool(isolation.isolated) or isolation.interface is not None
        needs.check(is_requested=is_requested, option=_ISOLATION_OPTION, field=_FIELD)

        case["interface"] = _choose_interface(tests, isolation, needs)
        case["write_back"] = isolation.write_back
        if isolation.write_back is None and needs.write_back and not is_requested:
            case["write_back"] = True

    fields = {**program.fields, "interactor": tester}
    return Suite(program=program._replace(fields=fields), cases=[case], is_asserted=True)


def _list_entry_points(tests: AssertTests, isolation: IsolationOptions) -> list[str]:
    # An entry point may be an expression such as Solution().add, of which the first name counts.
    entry = _NAME_PATTERN.match((tests.entry_point or "").strip())
    return [*(isolation.entry_points or ()), *([entry[0]] if entry else ())]


def _find_needs(tests: AssertTests, isolation: IsolationOptions) -> TestNeeds:
    entry_points = tuple(_list_entry_points(tests, isolation))
    context = TestContext(entry_points=entry_points, helpers=_PYTHON_PRELUDE.encode())
    return find_needs(tests.python_code.encode(errors="replace"), context)


def _choose_interface(
    tests: AssertTests, isolation: IsolationOptions, needs: TestNeeds
) -> list[str]:
    """Return the entry point's methods, with the request's interface or by default the source's."""
    is_default = isolation.isolated is None and isolation.interface is None
    others = needs.interface if is_default else isolation.interface or ()
    return list(dict.fromkeys([*_ATTRIBUTE_PATTERN.findall(tests.entry_point or ""), *others]))


def _extract_function(language: str, completion: str, tests: AssertTests) -> str:
    if language in _WHOLE_LANGUAGES:
        # ScaleBox looks for Node.js and R under language tags that no code block has.
        return extract_code(completion, "none" if language in ("nodejs", "R") else language)
    if language not in _TRUNCATED_LANGUAGES:
        supported = ", ".join(sorted(("python", *_TRUNCATED_LANGUAGES, *_WHOLE_LANGUAGES)))
        raise Invalid(
            f"Tests of the type assert need one of: {supported}.", field="config.language"
        )

    code = extract_first_block(completion, language)
    if language == "cpp":
        code = _cut_at(code, "int main()")
    if language == "java" and "public class Main {\n" in code:
        code = code.replace("public class Main {\n", "class Solution {\n")
        code = code.replace("public static void main(String[] args)", "")

    code = _cut_at(code, "# Example usage")
    for token in tests.stop_tokens or ():
        if token.startswith("re:"):
            raise Invalid(
                "Stop tokens cannot be regular expressions. Give plain text.",
                field=f"{_FIELD}.stop_tokens",
            )
        code = code.partition(token)[0] if token not in ("", "\n\n") else code
    return code.partition("public static void Main")[0] if language == "csharp" else code


def _cut_at(code: str, token: str) -> str:
    return code.partition(token)[0].strip() if token in code else code


def _merge_go_headers(code: str) -> str:
    """Move the package clauses and imports of the code and its tests to the top, each once."""
    packages = sorted(set(_GO_PACKAGE_PATTERN.findall(code)))
    code = _GO_PACKAGE_PATTERN.sub("", code)
    groups = (single or group for single, group in _GO_IMPORT_PATTERN.findall(code))
    imports = sorted({line.strip() for group in groups for line in group.split("\n")} - {""})
    header = [*(f"package {name}" for name in packages), *(f"import {name}" for name in imports)]
    return "\n".join((*header, _GO_IMPORT_PATTERN.sub("", code)))
