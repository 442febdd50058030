"""A program's output cannot send commands to a terminal, and reaches a pipe unchanged."""

import io
import sys

import pytest

from accord.cli.user.run import OutputWriter

OUTPUT = "é\x1b[31m\x1b]52;c;eA==\x07\x9b2J\rx\r\n\t".encode() + b"\x9b"


class Terminal(io.BytesIO):
    def isatty(self):
        return True


@pytest.mark.parametrize(
    ("file_class", "keeps_styles", "expected"),
    [
        (io.BytesIO, False, OUTPUT),
        (Terminal, False, "é\\x1b[31m\\x1b]52;c;eA==\\x07\\x9b2J\\rx\r\n\t\\x9b".encode()),
        (Terminal, True, "é\x1b[31m\\x1b]52;c;eA==\\x07\\x9b2J\rx\r\n\t\\x9b".encode()),
    ],
    ids=["pipe", "logs", "run"],
)
def test_control_characters_are_escaped_only_on_a_terminal(
    monkeypatch, file_class, keeps_styles, expected
):
    file = file_class()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(file))
    writer = OutputWriter(keeps_styles=keeps_styles)
    writer.write("stdout", 0, 0, OUTPUT[:1])  # half of a character
    writer.write("stdout", 0, 1, OUTPUT[1:])
    assert file.getvalue() == expected
