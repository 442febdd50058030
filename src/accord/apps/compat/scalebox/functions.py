"""Tests of the type ``function_call`` (``concat_function_assertion`` in ScaleBox).

ScaleBox writes one program for each test. Here one program has all tests, and reads from stdin which of
them to run, so it is compiled once.
"""

from __future__ import annotations

import ast
import contextlib
import hashlib
import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from string import Template
from typing import Any, NamedTuple

import msgspec
from werkzeug.exceptions import BadRequest

from accord.apps.compat.sandboxfusion.runners import RequestLimits, build_program
from accord.apps.compat.scalebox import python_call
from accord.apps.compat.scalebox.suites import Suite
from accord.core.model.errors import Invalid
from accord.gateway.http.fairness import run_in_thread
from accord.gateway.http.parsing import MAX_LARGE_JSON_VALUES, parse_json_blocking

_PYTHON_DRIVER = Path(python_call.__file__).read_text(encoding="utf-8")
_MAX_LITERAL_CHARS = 100_000
"""The longest Python literal that is parsed. Python's parser takes a hundred times as much memory
as the text.
"""


class FunctionTest(NamedTuple):
    """A call and its expected result."""

    name: str
    arguments: Any
    output: Any
    """The result, wrapped in a list."""
    is_json: bool = False
    """True if ``arguments`` is a string with one JSON value per line, and ``output`` the JSON result."""


class _Harness(msgspec.Struct, frozen=True):
    """Templates in which ``@name`` is a placeholder."""

    program: str
    """The template of the whole program. It has the placeholders @code, @tests and @marker, and
    sets accord_test to the number on stdin.
    """
    test: str
    """The template of one test. It has the placeholders @index, @name, @arguments and @expected."""
    booleans: tuple[str, str] = ("false", "true")
    separator: str = ", "


class _Template(Template):
    delimiter = "@"


_JAVASCRIPT = _Harness(
    '@code\n;{ const accord_test = +require("fs").readFileSync(0, "utf8");\n@tests\n'
    'require("fs").writeSync(1, "@marker"); }',
    'if (accord_test === @index && @name(@arguments) !== @expected) throw new Error("Test failed");',
)
_HARNESSES: Mapping[str, _Harness] = {
    "bash": _Harness(
        "read -r accord_test\n@code\n@tests\nprintf @marker",
        'if [ "$accord_test" = @index ]; then res=$(@name @arguments); expected=@expected\n'
        '[ "$res" = "$expected" ] || { echo "Test failed: expected $expected, got $res" >&2; exit 1; }; fi',
        ("0", "1"),
        " ",
    ),
    "cpp": _Harness(
        "#include <iostream>\n#include <cassert>\n@code\nint main() {\n"
        'int accord_test; std::cin >> accord_test;\n@tests\nstd::cout << "@marker"; }',
        "if (accord_test == @index) { auto res = @name(@arguments); auto expected = @expected; "
        'if (!(res == expected)) { std::cerr << "Test failed\\n"; return 1; } }',
    ),
    "csharp": _Harness(
        "using System;\npublic class AccordTest {\n@code\npublic static void Main(string[] args) {\n"
        'int accord_test = int.Parse(Console.ReadLine());\n@tests\nConsole.Write("@marker"); } }',
        "if (accord_test == @index) { var res = @name(@arguments); var expected = @expected; "
        'if (res != expected) throw new Exception("Test failed"); }',
    ),
    "go": _Harness(
        'package main\nimport ("fmt"; "testing")\n@code\nvar _ testing.T\nfunc main() {\n'
        'var accord_test int\nfmt.Scan(&accord_test)\n@tests\nfmt.Print("@marker") }',
        "if accord_test == @index { res := @name(@arguments); expected := @expected; "
        'if res != expected { panic(fmt.Sprint("Test failed: expected ", expected, ", got ", res)) } }',
    ),
    "java": _Harness(
        "public class Main {\n@code\npublic static void main(String[] args) {\n"
        "int accord_test = new java.util.Scanner(System.in).nextInt();\n@tests\n"
        'System.out.print("@marker"); } }',
        "if (accord_test == @index) { var res = @name(@arguments); var expected = @expected; "
        'if (res != expected) throw new RuntimeException("Test failed"); }',
    ),
    "D_ut": _Harness(
        'import std.stdio;\n@code\nvoid main() { int accord_test; readf(" %d", &accord_test);\n'
        '@tests\nwrite("@marker"); }',
        'if (accord_test == @index && @name(@arguments) != @expected) throw new Exception("Test failed");',
    ),
    "julia": _Harness(
        'accord_test = parse(Int, readline())\n@code\n@tests\nprint("@marker")',
        'accord_test == @index && @name(@arguments) != @expected && error("Test failed")',
    ),
    "racket": _Harness(
        '@code\n(define accord-test (read))\n@tests\n(display "@marker")',
        '(when (= accord-test @index) (unless (equal? (@name @arguments) @expected) (error "Test failed")))',
        ("#f", "#t"),
        " ",
    ),
    "scala": _Harness(
        "object Main {\n@code\ndef main(args: Array[String]): Unit = {\n"
        'val accord_test = scala.io.StdIn.readInt()\n@tests\nprint("@marker") } }',
        'if (accord_test == @index && @name(@arguments) != @expected) throw new Exception("Test failed")',
    ),
    "verilog": _Harness(
        "module tb;\n@code\ninteger accord_test, res;\ninitial begin\n"
        'res = $fscanf(32\'h8000_0000, "%d", accord_test);\n@tests\n$write("@marker"); $finish(0);\n'
        "end\nendmodule",
        "if (accord_test == @index) begin res = @name(@arguments); "
        'if (res !== @expected) $fatal(1, "Test failed"); end',
        ("0", "1"),
    ),
    "kotlin_script": _Harness(
        '@code\nval accord_test = readLine()!!.toInt()\n@tests\nprint("@marker")',
        'if (accord_test == @index && @name(@arguments) != @expected) throw Exception("Test failed")',
    ),
    "lua": _Harness(
        'local accord_test = io.read("*n")\n@code\n@tests\nio.write("@marker")',
        'if accord_test == @index then assert(@name(@arguments) == @expected, "Test failed") end',
    ),
    "nodejs": _JAVASCRIPT,
    "perl": _Harness(
        'my $accord_test = <STDIN>;\n@code\n;@tests\nprint STDOUT "@marker";',
        "if ($accord_test == @index) { my $res = @name(@arguments); my $expected = @expected; "
        # Perl's != alone finds any two words equal.
        'die "Test failed" if $res != $expected || ($expected =~ /^(?![-\\d.e+]+$)/ && $res ne $expected); }',
        ("0", "1"),
    ),
    "php": _Harness(
        '<?php\n@code\n$accord_test = (int) fgets(STDIN);\n@tests\necho "@marker";',
        "if ($accord_test === @index) { $res = @name(@arguments); $expected = @expected; "
        # PHP's != alone finds true equal to nearly everything.
        "if ($res != $expected || (is_bool($res) && !in_array($expected, [true, false, 0, 1], true))) "
        'throw new Exception("Test failed"); }',
    ),
    "R": _Harness(
        '@code\naccord_test <- scan(file("stdin"), quiet = TRUE)\n@tests\ncat("@marker")',
        "if (accord_test == @index) stopifnot(isTRUE(all.equal(@name(@arguments), @expected)))",
        ("FALSE", "TRUE"),
    ),
    "ruby": _Harness(
        'accord_test = STDIN.read.to_i\n@code\n@tests\nprint "@marker"',
        'raise "Test failed" if accord_test == @index && @name(@arguments) != @expected',
    ),
    "rust": _Harness(
        "@code\nfn main() { let mut accord_test = String::new();\n"
        'std::io::stdin().read_line(&mut accord_test).unwrap();\n@tests\nprint!("@marker"); }',
        'if accord_test == "@index" { let res = @name(@arguments); let expected = @expected; '
        'if res != expected { panic!("Test failed"); } }',
    ),
    "typescript": _JAVASCRIPT,
}


def function_suite(
    language: str, code: str, tests: Sequence[FunctionTest], resources: RequestLimits
) -> Suite:
    """Return the suite that calls a function of the code. Raises Invalid."""
    infos = [
        {"type": "function_call", "fn_name": name, "input": arguments, "output": output}
        for name, arguments, output, _ in tests
    ]
    if language == "python":
        return _python_suite(code, tests, resources, infos)

    if language not in _HARNESSES:
        raise Invalid(
            f"Tests of the type function_call need one of: python, {', '.join(_HARNESSES)}.",
            field="config.language",
        )

    harness = _HARNESSES[language]
    # The program prints this marker after a test, which shows that it did not exit early. The code
    # cannot have it hard-coded, because it is the code's own digest.
    marker = hashlib.sha256(code.encode()).hexdigest()[:16]
    blocks = run_in_thread(lambda: [_write_test(harness, *pair) for pair in enumerate(tests)])
    source = _Template(harness.program).substitute(
        code=code, tests="\n".join(blocks), marker=marker
    )

    return Suite(
        program=build_program(language, source, resources),
        cases=[{"stdin": str(index)} for index in range(len(tests))],
        infos=infos,
        is_asserted=True,
        pass_marker=marker,
    )


def _write_test(harness: _Harness, index: int, test: FunctionTest) -> str:
    """Return the code of one test. Values are written as ScaleBox writes them: in Python's syntax."""

    def write(value: Any) -> str:
        if isinstance(value, bool):
            return harness.booleans[value]
        return f'"{value}"' if isinstance(value, str) else str(value)

    arguments = test.arguments
    output = test.output
    if test.is_json:
        with contextlib.suppress(ValueError):
            arguments, output = _parse_json_test(test)
    if not isinstance(arguments, list):
        raise Invalid(
            f"The input of test {index + 1} must be a list of arguments.",
            field="config.provided_data.test_cases",
        )
    return _Template(harness.test).substitute(
        index=index,
        name=test.name,
        arguments=harness.separator.join(map(write, arguments)),
        expected=write(output[0] if isinstance(output, list) and len(output) == 1 else output),
    )


def _parse_json_test(test: FunctionTest) -> tuple[list[Any], list[Any]]:
    lines = ",".join(test.arguments.split("\n"))
    return _parse_json(f"[{lines}]"), [_parse_json(test.output)]


def _parse_json(text: Any) -> Any:
    """Parse a string within the limits for a request's body. Raises ValueError."""
    try:
        return parse_json_blocking(str(text).encode(), MAX_LARGE_JSON_VALUES)
    except BadRequest as error:
        raise ValueError(error.description) from error


def _python_suite(
    code: str,
    tests: Sequence[FunctionTest],
    resources: RequestLimits,
    infos: Sequence[dict[str, Any]],
) -> Suite:
    def build_cases() -> list[dict[str, Any]]:
        return [
            {
                "stdin": json.dumps([test.name, test.arguments, test.is_json]),
                "expected": _format_expected(test),
            }
            for test in tests
        ]

    cases = run_in_thread(build_cases)
    program = build_program("python", _PYTHON_DRIVER, resources, {python_call.SOLUTION_FILE: code})
    return Suite(
        program=program._replace(fields={**program.fields, "expected": {"type": "exact"}}),
        cases=cases,
        infos=infos,
        is_asserted=True,
        malformed={
            index: "The test has no result. Wrap each output in a list, as in [6]."
            for index, case in enumerate(cases)
            if not case["expected"]
        },
    )


def _format_expected(test: FunctionTest) -> str:
    """Return the text of the expected value, which ScaleBox finds at ``output[0]``; "" if there is none."""
    output = test.output
    try:
        if test.is_json:
            output = [_parse_json(output)]
        elif isinstance(output, str):
            is_short = len(output) <= _MAX_LITERAL_CHARS
            output = ast.literal_eval(output) if is_short else _parse_json(output)
        return python_call.format_value(output[0])
    except (ValueError, SyntaxError, TypeError, LookupError, RecursionError, MemoryError):
        return ""
