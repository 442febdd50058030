"""Which first lines of a program a prepared parent may run."""

import ast
import random  # noqa: TID251 - seeded

import pytest

from accord.grader.tasks.preludes import build_prelude
from accord.sandbox.guest.prelude import RUN_SOLUTION, is_call, list_prelude_lines

LOADED = {"os", "os.path", "sys"}
PIECES = (
    *(
        "import os",
        "import sys",
        "from os import ",
        "import ",
        "from ",
        "os",
        "os.path",
        "re",
        " as ",
    ),
    *(
        "x",
        "*",
        ",",
        ".",
        " ",
        "\n",
        "\n",
        "\n",
        "\r",
        "\f",
        ";",
        "#",
        "\\\n",
        "(",
        ")",
        "x()",
        "\xe9",
    ),
)


@pytest.mark.parametrize("prelude", ["LiveCodeBench", "APPS", "all", "none"])
def test_all_of_the_graders_main_is_a_prelude(prelude):
    code = "print(np.ones(1), median, Counter, json, os, Fraction)"
    main = build_prelude(prelude, code) + RUN_SOLUTION
    assert list_prelude_lines(main.encode(), lambda _: True) == main.splitlines()


def test_a_prelude_has_only_imports_of_loaded_modules():
    generator = random.Random(1)
    found = 0
    for _ in range(20_000):
        source = "".join(generator.choices(PIECES, k=generator.randint(1, 6))).encode()
        try:
            statements = ast.parse(source).body
        except SyntaxError:
            continue
        count = len(list_prelude_lines(source, LOADED.__contains__))
        for node in (node for node in statements if node.lineno <= count):
            found += 1
            assert node.end_lineno == node.lineno, source
            if isinstance(node, ast.ImportFrom):
                assert not node.level, source
                assert node.module in LOADED, source
            else:
                assert isinstance(node, ast.Import), source
                assert LOADED.issuperset(alias.name for alias in node.names), source
    assert found > 100


@pytest.mark.parametrize("separator", ["\r", "\f", "\0"])
def test_a_prelude_ends_at_a_line_that_python_might_count_differently(separator):
    source = f"import os\n#{separator}x()\n#\n".encode()
    assert list_prelude_lines(source, LOADED.__contains__) == ["import os"]


def test_only_the_constants_are_calls():
    assert is_call(RUN_SOLUTION)
    assert not list_prelude_lines(f"{RUN_SOLUTION}; x()".encode(), lambda _: True)
