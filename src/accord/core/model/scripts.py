"""How a step that is a bash script gets its arguments.

A single simple command that expands no positional parameter gets them appended. Any other script gets
them from ``$1`` on, and must mention them. The terms are those of the Bash Reference Manual.
"""

from __future__ import annotations

import re

from accord.core.model.errors import Invalid

_PARAMETER_PATTERN = re.compile(r"\$(?:[@*1-9]|\{[!#]?(?:[@*]|0*[1-9]))")
"""``$@``, ``$*`` or a numbered parameter, as in ``$1``, ``${10}``, ``${1:-x}`` and ``${#@}``."""
_BLANK_PATTERN = re.compile(r"(?:[ \t]|\\\n|#[^\n]*)*+")
_BLANK_LINES_PATTERN = re.compile(r"(?:[ \t\n]|\\\n|#[^\n]*)*+")
_REDIRECTION_PATTERN = re.compile(r"\d*+(<<<|<<-?|<>|>>|>\||[<>]&|&>>?|[<>](?!\())[ \t]*")
_ASSIGNMENT_PATTERN = re.compile(r"[A-Za-z_]\w*+\+?=")
_LITERAL_PATTERN = re.compile(r"'[^']*+'|\$'(?:[^'\\]|\\.)*+'", re.DOTALL)
_OPENER_PATTERN = re.compile(r"""\$[({]|[<>]\(|["`]""")
_OPENER_IN_QUOTES_PATTERN = re.compile(r"\$[({]|`")
_CLOSERS = {"(": ")", "{": "}", '"': '"', "`": "`"}
_METACHARACTERS = " \t\n|&;()<>"
_RESERVED_WORDS = frozenset(
    "! [[ { case coproc for function if select time until while".split()  # noqa: SIM905  # shorter
)
"""The words that start something other than a simple command."""


def mentions_arguments(script: str) -> bool:
    """Return whether a script has ``$@``, ``$*`` or a numbered parameter anywhere, even in quotes."""
    return _PARAMETER_PATTERN.search(script) is not None


def forward_arguments(script: str) -> str:
    """Return the script to run if there are arguments.

    >>> forward_arguments("./p < in  # fast"), forward_arguments("./p $1"), forward_arguments("a | b")
    ('./p < in "$@"  # fast', './p $1', 'a | b')
    """
    end = _find_end_of_simple_command(script)
    return script if end is None else f'{script[:end]} "$@"{script[end:]}'


def check_takes_arguments(command: str | tuple[str, ...], field: str) -> None:
    """Raise Invalid if a command, which has arguments, is a script that would lose them."""
    if isinstance(command, str) and not mentions_arguments(forward_arguments(command)):
        raise Invalid(
            f"{field} has arguments, but is a script that does not use them. Only a single simple "
            """command gets them appended. Write "$@" where they belong, as in './main "$@" | sort'.""",
            field=field,
        )


def _find_end_of_simple_command(script: str) -> int | None:
    """Return where the last word ends, if the script is one simple command without positional parameters.

    It takes linear time, because the script is untrusted.
    """
    position = end = _skip(_BLANK_LINES_PATTERN, script, 0)
    has_program = False
    here_delimiter = None
    while position < len(script) and script[position] not in ";\n":
        redirection = _REDIRECTION_PATTERN.match(script, position)
        start = redirection.end() if redirection else position
        if (word_end := _find_end_of_word(script, start)) is None:
            return None
        word = script[start:word_end]

        if redirection and redirection[1] in ("<<", "<<-"):
            here_delimiter = word
        elif not (redirection or has_program or _ASSIGNMENT_PATTERN.match(word)):
            if word in _RESERVED_WORDS:
                return None
            has_program = True
        end = word_end
        position = _skip(_BLANK_PATTERN, script, end)

    rest = script[position:].removeprefix(";")
    if here_delimiter is not None:
        rest = _strip_here_document(rest, here_delimiter)
    return end if has_program and _BLANK_LINES_PATTERN.fullmatch(rest) else None


def _find_end_of_word(script: str, start: int) -> int | None:
    """Return the end of a word, or None if it is empty, is not closed or expands a positional parameter."""
    closers: list[str] = []
    position = start
    while position < len(script):
        character = script[position]
        closer = closers[-1] if closers else None
        is_quoted = closer == '"'
        opener_pattern = _OPENER_IN_QUOTES_PATTERN if is_quoted else _OPENER_PATTERN

        if character == "\\" or script.startswith("$$", position):
            position += 2
        elif character == closer:
            closers.pop()
            position += 1
        elif _PARAMETER_PATTERN.match(script, position):
            return None
        elif not is_quoted and script.startswith(("'", "$'"), position):
            if (literal := _LITERAL_PATTERN.match(script, position)) is None:
                return None
            position = literal.end()
        elif opener := opener_pattern.match(script, position):
            closers.append(_CLOSERS[opener[0][-1]])
            position = opener.end()
        elif closer is None and character in _METACHARACTERS:
            break
        else:
            if character == "(" and closer == ")":
                closers.append(")")
            position += 1
    return position if start < position <= len(script) and not closers else None


def _strip_here_document(text: str, delimiter: str) -> str:
    """Return what follows a here-document, or all of ``text`` if that expands a positional parameter."""
    unquoted = re.sub(r"""['"\\]""", "", delimiter)
    first_line, *lines = text.split("\n")
    end = next((n for n, line in enumerate(lines) if line.lstrip("\t") == unquoted), len(lines))
    body = re.sub(r"\\.", "", "\n".join(lines[:end]))
    if unquoted == delimiter and mentions_arguments(body):
        return text
    return "\n".join([first_line, *lines[end + 1 :]])


def _skip(pattern: re.Pattern[str], script: str, position: int) -> int:
    match = pattern.match(script, position)
    return match.end() if match else position
