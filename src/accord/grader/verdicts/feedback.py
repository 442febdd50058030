"""Explains a failed run: in full for the user, and without its hidden tests for the model.

The model's text follows the rules for students, in ``core/grading/redaction.py``. A program can copy its
input into its output, its exception or its exit code. So the text is built only from what may be shown:
the compiler's messages, the program's first import, a public test, and verdicts. It is never made by
removing something from a reason.
"""

from __future__ import annotations

import re

from accord.grader import python_source
from accord.grader.options import TaskOptions
from accord.grader.tasks.excerpts import MAX_EXCERPT_CHARS, PUBLIC_CODE, shorten
from accord.grader.tasks.kinds.base import RunMode
from accord.grader.verdicts.outcomes import describe_score
from accord.grader.verdicts.runs import PublicFailure, Run

PASSED_MESSAGE = "All tests pass."
_UNSUPPORTED_MESSAGE = (
    "A test cannot judge this program. Return plain data, such as lists and numbers, and leave the "
    "arguments unchanged."
)
_MAX_COMPILER_CHARS = 4000
_MAX_ERROR_LINE_CHARS = 300
_MAX_MESSAGE_CHARS = 800
_NEWLINE_PATTERN = re.compile(r"\r\n?|\n")
_DEFINITION_PATTERN = re.compile(r"^(?:def|class|async def) ", re.MULTILINE)
_WORD_PATTERN = re.compile(r"\w+")
_LINE_PATTERN = re.compile(r"\bline (\d{1,9})\b")
_ERROR_LINE_PATTERN = re.compile(r"\berror\b(?:\[\w+]| \w+)?:|undefined reference", re.IGNORECASE)


def write_reason(run: Run) -> str:
    """Return why a program has not passed. It may quote a hidden test."""
    outcome = run.outcome
    if not outcome.is_compiled:
        return f"{outcome.reason} {_find_first_error(run.compiler_output)}".strip()

    # A test that has failed explains the verdict. Without one, the lowest score does.
    indexes = [index for index, case in enumerate(run.cases) if case.score < 1]
    if not indexes:
        return outcome.reason
    failed = [index for index in indexes if run.cases[index].verdict != "ok"]
    index = failed[0] if failed else min(indexes, key=lambda n: run.cases[n].score)

    sentences = [outcome.reason] if failed else [outcome.reason, run.cases[index].message]
    if quoted := run.program.problem.tests.get_quoted_input(index):
        sentences.append(f"Input: {quoted}")
    return " ".join(filter(None, sentences))


def _find_first_error(output: str) -> str:
    lines = [shorten(line.strip(), _MAX_ERROR_LINE_CHARS) for line in output.splitlines()]
    messages = [line for line in lines if line and not line.startswith("#")]  # Go names its package
    return next(filter(_ERROR_LINE_PATTERN.search, messages), messages[0] if messages else "")


def write_feedback(run: Run) -> str:
    """Return a text that is safe to show to the model. It has at most 5,000 characters."""
    outcome = run.outcome
    if outcome.passed:
        return PASSED_MESSAGE
    verdict = outcome.failure_kind
    if not outcome.is_isolated:  # even the compiler has read the tests
        return f"{verdict.capitalize()}."

    if not outcome.is_compiled:
        return f"The program does not compile:\n{shorten(run.compiler_output.strip(), _MAX_COMPILER_CHARS)}"
    if verdict == "runtime error" and not outcome.points and (error := _find_syntax_error(run)):
        return f"The program does not compile:\n{error}"
    if outcome.isolation.unsupported:  # the server does not say whether the test was a public one
        return _UNSUPPORTED_MESSAGE
    if outcome.has_load_error and run.cases and run.cases[0].score < 1:  # no test has run before
        return shorten(outcome.reason)
    if name := _find_missing_name(run):
        return f"The program does not define {name}."
    if run.public_failure:
        tests = run.program.problem.tests
        has_checker = bool(tests.leniency and tests.leniency.has_checker)
        return _describe_public_failure(run.public_failure, has_checker=has_checker)
    if any(case.score < 1 for case in run.cases):
        return f"A hidden test fails: {verdict}."
    return f"{verdict.capitalize()}."


def _find_syntax_error(run: Run) -> str | None:
    """Return what Python's compiler says.

    Python compiles in the process that gets a test's input, so its own message cannot be told from one
    that a program has forged. This one depends only on the code.
    """
    program = run.program
    if program.language.partition("@")[0] != "python":
        return None
    files = program.problem.tests.write_program(
        program.code.text, program.language, RunMode(options=TaskOptions())
    )
    source = next(iter(files.values()))
    error = python_source.find_untrusted_syntax_error(source)
    if error is None:
        return None

    # The reply's code ends the file, after the problem's prompt and setup.
    added_count = len(_NEWLINE_PATTERN.findall(source)) - len(
        _NEWLINE_PATTERN.findall(program.code.text)
    )
    line = (error.lineno or 0) - added_count
    place = f" in line {line}" if line > 0 else ""
    message = _LINE_PATTERN.sub(
        lambda match: f"line {max(1, int(match[1]) - added_count)}", error.msg
    )
    return shorten(
        f"{type(error).__name__}{place}: {message}\n{(error.text or '').rstrip()}".rstrip()
    )


def _find_missing_name(run: Run) -> str:
    """Return a name that the code lacks, although its import shows none missing: a prompt has a stub."""
    code = run.program.code.text
    if (
        run.outcome.points
        or python_source.is_indented(code)
        or not _DEFINITION_PATTERN.search(code)
    ):
        return ""
    names = run.program.problem.tests.list_required_names()
    words = set(_WORD_PATTERN.findall(code)) if names else set()
    return next((name for name in names if name not in words and name[0] != "_"), "")


def _describe_public_failure(failure: PublicFailure, *, has_checker: bool) -> str:
    case = failure.case
    verdict = (
        f"score {describe_score(case.score)}"
        if case.verdict == "ok"
        else case.verdict.replace("_", " ")
    )
    heading = f"A public test fails: {verdict}."
    if failure.test is PUBLIC_CODE:
        return f"{heading}\n\n{shorten(failure.message)}".rstrip()

    sections = {
        "Input": failure.test.input,
        "Expected output": failure.test.expected,
        "Actual output": failure.message if failure.output is None else failure.output,
    }
    if failure.output is not None and failure.message:
        is_cut = max(len(failure.output), len(failure.test.expected)) >= MAX_EXCERPT_CHARS
        if has_checker or is_cut:
            title = "The checker says" if has_checker else "First difference"
            sections[title] = shorten(failure.message, _MAX_MESSAGE_CHARS)
    if failure.errors:
        sections["Standard error"] = failure.errors

    paragraphs = (
        f"{title}:\n{shorten(text).rstrip()}".rstrip() for title, text in sections.items()
    )
    return "\n\n".join([heading, *paragraphs])
