"""A compiler's messages about hidden tests name only the missing symbols."""

from __future__ import annotations

import random  # noqa: TID251  # seeded

import pytest

from accord.core.grading.unit_tests import hide_tests

JAVAC = """\
Twice.java:1: error: missing return statement
class Twice { static int of(int n) { } }
                                     ^
tests/TwiceTest.java:4: error: cannot find symbol
    @Test void half() { assertEquals(24681, Twice.half(49363)); }
                                                 ^
  symbol:   method half(int)
  location: class Twice
2 errors
"""
GCC = """\
TwiceTest.cpp: In function 'int main()':
TwiceTest.cpp:3:30: error: 'half' was not declared in this scope
    3 | int main() { return 24681 == half(49363); }
      |                              ^~~~
/usr/include/check.h:9:6: note: candidate: 'void check() [with int N = 24681]'
"""
RUSTC = """\
error[E0425]: cannot find function `half` in this scope
 --> TwiceTest.rs:5:3
  |
5 | assert_eq!(24681, half(49363));
"""
GO = "./TwiceTest.go:5:2: undefined: half\n./TwiceTest.go:6:2: cannot use 24681 as string value\n"
FILES = ["tests/TwiceTest.java", "TwiceTest.cpp", "TwiceTest.rs", "TwiceTest.go"]
NOTE = "The tests need what your program lacks, or declares differently: half\n"


@pytest.mark.parametrize("output", [GCC, RUSTC, GO])
def test_only_the_missing_symbol_remains(output: str) -> None:
    assert hide_tests(output, FILES) == NOTE


def test_the_messages_about_the_program_stay() -> None:
    own = "".join(JAVAC.splitlines(keepends=True)[:3])
    assert hide_tests(JAVAC, FILES) == f"{own}2 errors\n{NOTE}"
    similar = own.replace("Twice.java", "MyTwiceTest.java")
    assert hide_tests(similar, FILES) == similar


def test_another_error_in_a_test_is_not_quoted() -> None:
    output = 'TwiceTest.java:4: error: incompatible types\n int a = of("24681");\n'
    assert hide_tests(output, FILES).startswith("Messages about the problem's own files")


def test_a_quoted_line_without_indentation_is_no_message_of_its_own() -> None:
    output = JAVAC.replace("    @Test void half() { assertEquals", "Assertions.assertEquals")
    assert hide_tests(output, FILES) == hide_tests(JAVAC, FILES)


def test_a_message_about_the_program_may_name_a_test() -> None:
    output = 'main.cpp:1:10: error: bad\n    1 | #include "TwiceTest.cpp"\n'
    assert hide_tests(output, FILES) == output


def test_no_order_of_messages_shows_a_value() -> None:
    generator = random.Random(1)
    for _ in range(100):
        output = "".join(generator.choices([JAVAC, GCC, RUSTC, GO], k=4))
        assert "24681" not in hide_tests(output, FILES)
