"""Reads tests that are Python code, as in HumanEval, MBPP, BigCodeBench, LeetCodeDataset and KodCode."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from accord.grader import python_source
from accord.grader.errors import DataError
from accord.grader.formats.encodings import convert
from accord.grader.formats.fields import Document, Row, advise_option, is_blank
from accord.grader.formats.files import read_reply_path
from accord.grader.formats.limits import add_interpreter_memory, read_limit
from accord.grader.formats.pairs import has_outputs
from accord.grader.formats.sources import NO_TESTS_MESSAGE, ProblemSource
from accord.grader.replies.extraction import Code, extract_code
from accord.grader.replies.markdown import read_answer
from accord.grader.replies.messages import is_message, read_message_text
from accord.grader.replies.other_languages import LANGUAGE_BY_TAG
from accord.grader.tasks import script_analysis
from accord.grader.tasks.kinds.evalplus import EvalPlusTests
from accord.grader.tasks.kinds.script import ScriptTests
from accord.grader.tasks.preludes import write_leetcode_nodes
from accord.grader.tasks.scaffolds import Scaffold

_CHECK_TIMEOUT_SECONDS = 3.0
"""The timeout in HumanEval's harness."""
_LEETCODE_TIMEOUT_SECONDS = 10.0
"""The default of LeetCodeDataset's command."""
_CODE_R1_TIMEOUT_SECONDS = 30.0
_LIST_TIMEOUT_SECONDS = 20.0
"""MBPP has no timeout, and one of its solutions can take 10 s."""
_BIGCODEBENCH_TIMEOUT_SECONDS = 240.0
_OTHER_TIMEOUT_SECONDS = 10.0
_BIGCODEBENCH_MEMORY_BYTES = 2 << 30
"""BigCodeBench's problems import pandas, scikit-learn and the like."""
_BIGCODEBENCH_FIELDS = ("libs", "complete_prompt", "code_prompt")
_BIGCODEBENCH_GLOBALS = "import os, sys\nfrom os import environ\n"
"""The imports that BigCodeBench's harness provides to the program."""
_MAIN_GUARD_PATTERN = re.compile(r"""^if __name__ == ['"]__main__['"]""", re.MULTILINE)
_DEFINITION_PATTERN = re.compile(r"^(?:def|class|async def) ", re.MULTILINE)
_EXIT_PATTERN = re.compile(r"\b(?:exit|quit|unittest\.main)\(|\bSystemExit\b")
_CHECK_PATTERN = re.compile(r"assert|raise|\b(?:exit|quit|fail)\(")
_PYTHON_PATTERN = re.compile(r"\s*py", re.IGNORECASE)
_PROMPT_PATTERN = re.compile(r"^(?:def|class|async def|import|from) ", re.MULTILINE)


class _Script(msgspec.Struct, forbid_unknown_fields=True):
    test: str | None = None
    assert_code: str | None = None
    name: str | None = None
    interface: list[str] | None = None


def is_evalplus(source: ProblemSource) -> bool:
    return source.name == "base_input"


def read_evalplus(source: ProblemSource) -> EvalPlusTests:
    """Read the tests of HumanEval+ or MBPP+. Raises DataError."""
    row = source.row
    solution = row.get_text("solution")
    named = {
        "task_id": row.get("id"),
        "entry_point": row.get("entry_point"),
        "prompt": _find_prompt(row, solution),
        "canonical_solution": solution or None,
    }
    tests = convert(row.fields | named, EvalPlusTests)
    _check_syntax(row, tests.scaffold.assemble(solution), "canonical_solution")
    return tests


def is_mbpp(source: ProblemSource) -> bool:
    return source.name == "test_list" and not has_outputs(source.value)


def read_mbpp(source: ProblemSource) -> ScriptTests:
    """Read a list of assertions. In EvalPlus's export, a script replaces it. Raises DataError."""
    if (script := source.row.fields.get("test")) and not source.is_selected:
        source = msgspec.structs.replace(source, value=[script])
    return read_scripts(source)


def is_code_r1(source: ProblemSource) -> bool:
    return source.name in ("functional", "pytest") and not has_outputs(source.value)


def read_code_r1(source: ProblemSource) -> ScriptTests:
    """Read a script in the layout that rLLM and Guru have taken from code-r1. Raises DataError."""
    prefix = source.row.fields.get("prefix")  # Guru's copy of LeetCodeDataset's prompt
    has_prefix = source.name == "functional" and isinstance(prefix, str)
    tests = read_scripts(source, default_setup=str(prefix) if has_prefix else "")
    return msgspec.structs.replace(tests, seconds=_CODE_R1_TIMEOUT_SECONDS)


def read_scripts(
    source: ProblemSource,
    default_setup: str = "",
    *,
    groups: Sequence[object] = (),
    is_first_public: bool = False,
) -> ScriptTests:
    """Read one script, or a list of assertions or scripts. Raises DataError.

    If the row has several such fields, ``groups`` has their values. The first may be marked as public.
    """
    row = source.row
    value = source.value
    _check_languages([row.get("language"), row.fields.get("programming_language")])
    _check_shape(source)

    listed = [_list_scripts(row, group) for group in groups or [value]]
    scripts = [script for group, _ in listed for script in group]
    interface = [name for _, names in listed for name in names]
    expressions = list_entry_points(row)
    declared = list(map(script_analysis.read_entry_name, expressions))

    seconds = _OTHER_TIMEOUT_SECONDS if isinstance(value, str) else _LIST_TIMEOUT_SECONDS
    for index, script in enumerate(scripts):
        _check_syntax(row, script, "test")
        if script_analysis.has_uncalled_check(script):
            if len(expressions) != 1:
                message = "Its test defines check, but no entry point says what to call that with."
                raise DataError(str(row.explain_missing("entry_point", message)))
            scripts[index] = f"{script}\ncheck({expressions[0]})"
            is_leetcode = declared == ["Solution"]
            seconds = _LEETCODE_TIMEOUT_SECONDS if is_leetcode else _CHECK_TIMEOUT_SECONDS

    setup = row.get_text("setup") or default_setup
    _check_syntax(row, setup, "setup")

    memory_bytes = None
    if "class TestCases" in scripts[0] and any(map(row.fields.get, _BIGCODEBENCH_FIELDS)):
        # Its harness does not run the test as a script.
        scripts = [_MAIN_GUARD_PATTERN.sub("if False", script) for script in scripts]
        setup = _BIGCODEBENCH_GLOBALS + setup
        seconds = _BIGCODEBENCH_TIMEOUT_SECONDS
        memory_bytes = _BIGCODEBENCH_MEMORY_BYTES

    test = "\n".join(scripts)
    if not _CHECK_PATTERN.search(setup + test):
        raise DataError("Its test has no assertion, so wrong results would pass. Add one.")

    module = _read_module(source, test)
    files = source.files
    scaffold, solution = _build_scaffold(source, test, declared, setup, module)
    own_code = scaffold.assemble(solution)
    return ScriptTests(
        scripts=tuple(scripts),
        public_count=len(listed[0][0]) if is_first_public else 0,
        scaffold=scaffold,
        needs=script_analysis.find_needs(
            test,
            own_code,
            scaffold.entry_points,
            interface,
            is_declared=bool(declared),
            has_solution=bool(solution),
            own_module=module,
            class_modules=[
                path.partition("/")[0].removesuffix(".py")
                for path, file in files.program.items()
                if file.has_classes
            ],
            fixed_files=[
                *files.tests,
                *(path for path, file in files.program.items() if file.is_large),
            ],
        ),
        helpers=script_analysis.collect_helpers(test, own_code, scaffold.entry_points),
        seconds=read_limit(source, "time_limit") or seconds,
        memory_bytes=add_interpreter_memory(read_limit(source, "memory_limit")) or memory_bytes,
    )


def list_entry_points(row: Row) -> list[str]:
    """Return the row's entry points, such as ``Solution().add``. Raises DataError."""
    value = row.get("entry_point") or []
    return convert([value] if isinstance(value, str) else value, list[str], "entry_point")


def _read_module(source: ProblemSource, test: str) -> str:
    """Return the name under which the row says that its tests import the reply, or an empty string."""
    path = read_reply_path(source.row)
    module = path.removesuffix(".py")
    if path and (module == path or not module.isidentifier() or module in sys.stdlib_module_names):
        raise DataError(
            f"Its tests cannot import the reply_file {path}. Give a name such as bowling.py, which no "
            "module of the standard library has."
        )
    if (imported := module or script_analysis.find_program_module(test)) in source.files.modules:
        raise DataError(
            f"Its tests import the reply as {imported}, but one of its files has that name too. Rename it, "
            "or name it as the reply_file."
        )
    return module


def _check_shape(source: ProblemSource) -> None:
    row = source.row
    if is_blank(source.value):
        raise DataError(NO_TESTS_MESSAGE)
    has_pairs = not is_blank([row.fields.get(name) for name in ("inputs", "outputs")])
    if source.name == "assert_case" and has_pairs:
        raise DataError("It has both assertions and inputs or outputs. Keep one kind of tests.")
    if not isinstance(source.value, str | list):
        message = f"Its field {source.name} has no known tests."
        raise DataError(str(row.explain_missing("tests", message)))


def _list_scripts(row: Row, value: object) -> tuple[list[str], list[str]]:
    """Return the scripts that run apart from each other, and the interface that they declare."""
    interface: list[str] = []
    if is_blank(value):
        return [], interface
    if isinstance(value, str):
        scripts = [value]
    elif isinstance(value, list) and isinstance(value[0], dict):
        present = [
            {name: field for name, field in item.items() if field is not None}
            for item in convert(value, list[dict[str, Any]], "tests")
        ]
        items = convert(present, list[_Script], "tests")
        scripts = [item.test or item.assert_code or "" for item in items]
        interface = [name for item in items for name in item.interface or ()]
    else:
        scripts = convert(value, list[str], "tests")
        # MBPP's assertions share one process. But whole scripts could replace or end each other.
        has_definitions = sum(bool(_DEFINITION_PATTERN.search(script)) for script in scripts) > 1
        if not has_definitions and not any(map(_EXIT_PATTERN.search, scripts)):
            scripts = ["\n".join(scripts)]

    imports = convert(row.decode(row.fields.get("test_imports") or []), list[str], "test_imports")
    setup = convert(row.fields.get("test_setup_code") or "", str, "test_setup_code")
    return ["\n".join(filter(None, [*imports, setup, script])) for script in scripts], interface


def _build_scaffold(
    source: ProblemSource, test: str, declared: Sequence[str], setup: str, module: str
) -> tuple[Scaffold, str]:
    """Return the scaffold, and the code of the first solution, which is empty if there is none."""
    solutions = source.solutions
    prompt = _find_prompt(source.row, solutions[0] if solutions else "")
    names = {*declared, *script_analysis.list_named_entry_points(test, module)}
    is_leetcode = "Solution" in names or source.name == "functional"
    if is_leetcode:
        setup = _add_nodes(setup, prompt, python_source.list_undefined_names(test) - names)

    likely_names = names or python_source.list_undefined_names(test)
    scaffold = Scaffold(entry_points=tuple(sorted(likely_names)), prompt=prompt, setup=setup)
    codes = (extract_code(solution, scaffold.target) for solution in solutions)
    solution = next((code for code in codes if not code.refusal), Code("")).text

    if not names:
        program = scaffold.assemble(solution) if solution else ""
        names = script_analysis.guess_entry_points(test, setup, program)
    elif not declared and (module or script_analysis.find_program_module(test)):
        # Such tests run after "from solution import *", so they may leave out some of their imports.
        undefined = python_source.list_undefined_names(test)
        names |= undefined & python_source.list_definitions(solution)

    # LeetCode imports the common modules, and so does Skywork-OR1. LeetCodeDataset's prompt has them.
    expects_imports = is_leetcode or source.name == "assert_case"
    lacks_imports = expects_imports and "import *" not in setup + prompt
    return msgspec.structs.replace(
        scaffold, entry_points=tuple(sorted(names)), has_leetcode_imports=lacks_imports
    ), solution


def _add_nodes(setup: str, prompt: str, undefined: set[str]) -> str:
    """Return a setup with those of rLLM's lists, trees and helpers that a test needs and the row lacks."""
    own_code = f"{setup}\n{python_source.add_empty_body(prompt)}"
    defined = python_source.list_bound_names(python_source.parse(own_code))
    nodes = write_leetcode_nodes(undefined, defined)
    return "\n".join(filter(None, [setup, nodes]))


def _find_prompt(row: Row, solution: str) -> str:
    """Return the row's prompt if it is code. Most are instructions for a chat model. Raises DataError."""
    values = row.list_values("prompt")
    candidates = [value for value in values if isinstance(value, str)]
    is_body = python_source.is_indented(solution) and "```" not in solution
    if is_body:  # so there is a signature, which the instructions may quote
        messages = [item for value in values if isinstance(value, list) for item in value]
        candidates += [read_message_text(item) for item in reversed(messages) if is_message(item)]
        candidates += [block.code for text in candidates for block in read_answer(text).blocks]

    for prompt in filter(_PROMPT_PATTERN.search, candidates):
        if python_source.parse(prompt + solution).body:
            return prompt
        if python_source.add_empty_body(prompt):
            return prompt

    if is_body:
        raise DataError(
            "Its solution is only the body of a function, and no prompt has the code before it. "
            + advise_option("prompt")
        )
    if row.paths.get("prompt") and row.get("prompt"):
        raise DataError(f"Its prompt, {row.paths['prompt']}, is not Python code.")
    return ""


def _check_syntax(row: Row, code: str, part: str) -> None:
    if error := python_source.find_syntax_error(code):
        # These fields may mean something else, so they only explain an error.
        prefix, slash, _ = str(row.get("id")).partition("/")  # as in HumanEval-X's CPP/0
        is_named_in_id = slash and prefix.lower() in LANGUAGE_BY_TAG
        _check_languages([*_list_language_values(row.fields), is_named_in_id and prefix])
        raise DataError(f"Its {part} is not valid Python: {error}.")


def _list_language_values(fields: Document) -> Iterator[object]:
    for name, value in fields.items():
        if isinstance(value, dict):
            yield from _list_language_values(value)
        elif "lang" in str(name).lower():
            yield from value if isinstance(value, list) else [value]


def _check_languages(names: Iterable[object]) -> None:
    """Raise DataError if a row says that its code is not Python."""
    for name in names:
        if isinstance(name, str) and name.strip() and not _PYTHON_PATTERN.match(name):
            raise DataError(
                f"Its language is {name[:50]}, and tests that are code must be Python. For other "
                "languages, use inputs and outputs, or a test_command."
            )
