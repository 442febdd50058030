"""Judges what a row's command has printed. This file runs in the checker's sandbox.

Its arguments are the paths of the input, the output and the text that the command must print.
"""

from __future__ import annotations

import sys

EXIT_MARKER = "[accord] exit code: "
MISSING_MARKER = "[accord] missing command: "
_MAX_QUOTED_CHARS = 300
_WRONG_ANSWER_EXIT_CODE = 1
_FORMAT_ERROR_EXIT_CODE = 2
"""The grader takes this verdict for a missing command."""


def judge(output: str, success_text: str) -> tuple[int, str]:
    r"""Return the exit code and the message for Accord.

    >>> judge(f"3 passed\n{EXIT_MARKER}0\n", "passed")
    (0, '')
    >>> judge(f"\n{EXIT_MARKER}0\n", "passed")
    (1, "The command exits with 0, but does not print 'passed'.")
    """
    printed, marker, ending = output.rpartition(f"\n{EXIT_MARKER}")
    if not marker:
        return _WRONG_ANSWER_EXIT_CODE, "The command has ended its own shell."
    exit_code = ending.partition("\n")[0]
    if exit_code == "0" and success_text in printed:
        return 0, ""

    if name := printed.partition(f"\n{MISSING_MARKER}")[2].partition("\n")[0]:
        return _FORMAT_ERROR_EXIT_CODE, f"The server has no command {name[:_MAX_QUOTED_CHARS]}."

    message = f"The command exits with {exit_code[:3]}"
    if exit_code == "0":
        message += f", but does not print {success_text[:_MAX_QUOTED_CHARS]!r}"
    last_words = " ".join(printed[-_MAX_QUOTED_CHARS:].split())
    return _WRONG_ANSWER_EXIT_CODE, message + (
        f". It ends with: {last_words}" if last_words else "."
    )


def _read(path: str) -> str:
    with open(path, encoding="utf-8", errors="replace") as file:
        return file.read()


if __name__ == "__main__":
    exit_code, message = judge(*map(_read, sys.argv[2:]))
    sys.stdout.write(message)
    sys.exit(exit_code)
