"""Parameter sweeps: axes of values, their grid, and the placeholders in a task template.

The values at index ``n`` are computed from ``n`` alone, so a sweep of a million tasks is stored as only
its description.
"""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from decimal import Decimal

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.result import Content, inline_content
from accord.core.model.shell_values import (
    Placeholder,
    Quoting,
    fill_script,
    find_quotings,
    find_script_argument,
)
from accord.core.model.spec import (
    Case,
    ExpectedOutput,
    FilesComparator,
    Redundancy,
    Source,
    Spec,
    Step,
)
from accord.core.model.task import MAX_INLINE_TOTAL_BYTES, NewTask, Scalar

replace = msgspec.structs.replace

PARAMETER_NAME_PATTERN = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}")
MAX_PARAMETERS = 64


class RangeAxis(msgspec.Struct, frozen=True, kw_only=True, tag="range"):
    """Numbers from ``start`` up to but excluding ``stop``, like Python's range."""

    name: str
    start: int | float
    stop: int | float
    step: int | float = 1

    @property
    def names(self) -> tuple[str, ...]:
        return (self.name,)

    @property
    def size(self) -> int:
        """The number of values.

        >>> RangeAxis(name="x", start=0, stop=1, step=0.1).size
        10
        """
        start, stop, step = (Decimal(str(v)) for v in (self.start, self.stop, self.step))
        return max(0, math.ceil((stop - start) / step))

    def values_at(self, index: int) -> tuple[Scalar, ...]:
        """Return the value at ``index``, computed in decimal arithmetic to avoid rounding errors.

        >>> RangeAxis(name="x", start=0, stop=1, step=0.1).values_at(3)
        (0.3,)
        """
        value = Decimal(str(self.start)) + index * Decimal(str(self.step))
        is_integer = isinstance(self.start, int) and isinstance(self.step, int)
        return (int(value) if is_integer else float(value),)


class ListAxis(msgspec.Struct, frozen=True, kw_only=True, tag="values"):
    """An explicit list of values."""

    name: str
    values: tuple[Scalar, ...]

    @property
    def names(self) -> tuple[str, ...]:
        return (self.name,)

    @property
    def size(self) -> int:
        return len(self.values)

    def values_at(self, index: int) -> tuple[Scalar, ...]:
        return (self.values[index],)


class TableAxis(msgspec.Struct, frozen=True, kw_only=True, tag="rows"):
    """A table of parameters that vary together. It must be the first axis, which varies slowest."""

    names: tuple[str, ...]
    rows: Content
    """The table's rows, as JSON Lines. Each line is a list with one value per name."""
    size: int


Axis = RangeAxis | ListAxis | TableAxis


def grid_size(axes: Sequence[Axis]) -> int:
    """Return the number of tasks in a grid: the product of the axis sizes.

    >>> grid_size([RangeAxis(name="n", start=0, stop=3), ListAxis(name="c", values=("a", "b"))])
    6
    """
    return math.prod(axis.size for axis in axes)


def inner_size(axes: Sequence[Axis]) -> int:
    """Return the number of tasks per value of the first axis."""
    return grid_size(axes[1:])


def parameters_at(
    axes: Sequence[Axis], index: int, row: Sequence[Scalar] = ()
) -> dict[str, Scalar]:
    """Return the parameters at ``index``; the last axis varies fastest. ``row`` is the table's row, if
    any.

    >>> parameters_at([RangeAxis(name="n", start=0, stop=3), ListAxis(name="c", values=("a", "b"))], 3)
    {'n': 1, 'c': 'b'}
    """
    pairs: list[tuple[str, Scalar]] = []
    for axis in reversed(axes):
        index, axis_index = divmod(index, axis.size)
        values = row if isinstance(axis, TableAxis) else axis.values_at(axis_index)
        pairs[:0] = zip(axis.names, values, strict=True)
    return dict(pairs)


def format_value(value: Scalar) -> str:
    """Format a parameter value as it appears in a command.

    >>> format_value(5), format_value(0.5), format_value(True), format_value("a b")
    ('5', '0.5', 'true', 'a b')
    """
    if isinstance(value, bool):
        return "true" if value else "false"
    return value if isinstance(value, str) else repr(value)


def _compile_placeholders(names: Iterable[str]) -> re.Pattern[str]:
    """Return a pattern whose group ``name`` matches a placeholder's, and ``literal`` an escaped one's."""
    choices = "|".join(map(re.escape, names)) or "(?!)"
    return re.compile(rf"\{{\{{(?P<literal>{choices})\}}\}}|(?<!\$)\{{(?P<name>{choices})\}}")


class Substituter:
    """Replaces each ``{name}`` in a string with its value.

    ``{{name}}`` yields a literal ``{name}``. Shell variables (``${name}``) and other braces are left
    alone. Methods raise Invalid once their substitutions exceed what a task may hold in total, because
    a few placeholders could otherwise expand without limit.

    >>> Substituter({"n": 5})("f {n} {{n}} ${n} {m} {'a': {n}}")
    "f 5 {n} ${n} {m} {'a': 5}"
    """

    def __init__(self, values: Mapping[str, Scalar], *, quotes_values: bool = True) -> None:
        self._values = values
        self._quotes_values = quotes_values
        self._pattern = _compile_placeholders(values)
        self._remaining_chars = MAX_INLINE_TOTAL_BYTES

    def __call__(self, text: str) -> str:
        return self._pattern.sub(self._expand, text) if "{" in text else text

    def fill_script(self, script: str) -> tuple[str, dict[str, str]]:
        """Return a filled shell script, and the environment variables that pass values to it.

        A placeholder that is the whole script stands for a command. Any other value is only ever text.
        """
        if not self._quotes_values or self._pattern.fullmatch(script.strip()):
            return self(script), {}
        placeholders = [
            Placeholder(span=match.span(), text=self._expand(match), name=match["name"])
            for match in self._pattern.finditer(script)
        ]
        return fill_script(script, placeholders)

    def _expand(self, match: re.Match[str]) -> str:
        literal = match["literal"]
        text = f"{{{literal}}}" if literal else format_value(self._values[match["name"]])
        self._remaining_chars -= len(text)
        if self._remaining_chars < 0:
            raise Invalid(
                f"The parameters add more than {MAX_INLINE_TOTAL_BYTES // 1024} KiB. Shorten them, or let "
                "the program read them from a file.",
                field="spec",
            )
        return text


def find_plain_parameters(spec: Spec, names: Iterable[str]) -> set[str]:
    """Return the parameters whose values must pass ``check_plain``, because of where a script has them."""
    pattern = _compile_placeholders(names)
    plain_names = set()
    for step in filter(None, (spec.compile, spec.execute)):
        words, script_index = _split_step(step)
        if script_index is None:
            continue

        script = words[script_index]
        matches = [*pattern.finditer(script)]
        quotings = find_quotings(script, tuple(match.span() for match in matches))
        for match, quoting in zip(matches, quotings, strict=True):
            if match["name"] and quoting is Quoting.OPAQUE:
                plain_names.add(match["name"])
    return plain_names


def _split_step(step: Step) -> tuple[list[str], int | None]:
    """Return a step's command and arguments, and which of them is a shell script, if any."""
    if isinstance(step.command, str):
        return [step.command, *step.args], 0
    words = [*step.command, *step.args]
    return words, find_script_argument(words)


def placeholder_names(text: str) -> Iterator[str]:
    """Yield the name of every potential placeholder in a string.

    >>> list(placeholder_names("a {n} ${x} {{c}} {1}"))
    ['n', 'c']
    """
    for match in re.finditer(rf"(?<!\$)\{{({PARAMETER_NAME_PATTERN.pattern})\}}", text):
        yield match[1]


def fill_template(
    template: NewTask, values: Mapping[str, Scalar], *, quotes_values: bool = True
) -> NewTask:
    """Return the task that results from substituting ``values`` into a template.

    Substitution covers the name, label values, commands, arguments, environment variables, stdin, expected
    outputs (also of test cases), and the names of source, output, compared and checked files. It does not
    cover the contents of source files, secrets, check options, comparators or checkers.

    Raises Invalid if two files get the same name, if the values are too large for a task, or if one would
    become shell code.
    """
    substitute = Substituter(values, quotes_values=quotes_values)
    labels = {key: substitute(value) for key, value in template.labels.items()}
    return replace(
        template,
        name=substitute(template.name),
        labels=labels,
        spec=_fill_spec(template.spec, substitute),
    )


def _fill_spec(spec: Spec, substitute: Substituter) -> Spec:
    return replace(
        spec,
        source=_fill_source(spec.source, substitute),
        compile=_fill_step(spec.compile, substitute) if spec.compile else None,
        execute=_fill_step(spec.execute, substitute),
        outputs=tuple(map(substitute, spec.outputs)),
        redundancy=_fill_redundancy(spec.redundancy, substitute),
        check=tuple(replace(check, file=substitute(check.file)) for check in spec.check),
        expected=_fill_expected(spec.expected, substitute) if spec.expected else None,
        cases=tuple(_fill_case(case, substitute) for case in spec.cases),
    )


def _fill_expected(expected: ExpectedOutput, substitute: Substituter) -> ExpectedOutput:
    text = _fill_content(expected.text, substitute) if expected.text else None
    return replace(expected, file=substitute(expected.file), text=text)


def _fill_case(case: Case, substitute: Substituter) -> Case:
    return replace(
        case,
        name=substitute(case.name),
        stdin=_fill_content(case.stdin, substitute) if case.stdin else None,
        expected=_fill_content(case.expected, substitute) if case.expected else None,
    )


def _fill_redundancy(redundancy: Redundancy, substitute: Substituter) -> Redundancy:
    """Fill in the paths of compared files, which must match the names of the output files."""
    if not isinstance(redundancy.comparator, FilesComparator):
        return redundancy
    paths = tuple(map(substitute, redundancy.comparator.paths))
    return replace(redundancy, comparator=FilesComparator(paths=paths))


def _fill_source(source: Source | None, substitute: Substituter) -> Source | None:
    if source is None or not source.files:
        return source
    files = {substitute(path): file for path, file in source.files.items()}
    if len(files) < len(source.files):
        raise Invalid("Two source files have the same name.", field="source.files")
    return replace(source, files=files)


def _fill_step(step: Step, substitute: Substituter) -> Step:
    words, script_index = _split_step(step)
    env = {
        name: substitute(value) if isinstance(value, str) else value
        for name, value in step.env.items()
    }
    for index, word in enumerate(words):
        if index == script_index:
            words[index], variables = substitute.fill_script(word)
            env |= variables
        else:
            words[index] = substitute(word)

    command_length = len(words) - len(step.args)
    return replace(
        step,
        command=words[0] if isinstance(step.command, str) else tuple(words[:command_length]),
        args=tuple(words[command_length:]),
        env=env,
        stdin=_fill_content(step.stdin, substitute) if step.stdin else None,
    )


def _fill_content(template: Content, substitute: Substituter) -> Content:
    """Fill in inline content. Bytes that are not valid UTF-8 pass through unchanged."""
    if template.inline is None or b"{" not in template.inline:
        return template
    text = substitute(template.inline.decode("utf-8", "surrogateescape"))
    return inline_content(text.encode("utf-8", "surrogateescape"))


def check_axes(axes: Sequence[Axis]) -> None:
    """Raise Invalid if the axes conflict, have bad names or are empty."""
    names = list(itertools.chain.from_iterable(axis.names for axis in axes))
    if len(names) > MAX_PARAMETERS:
        raise Invalid(
            f"There are {len(names)} parameters. At most {MAX_PARAMETERS} are allowed.",
            field="parameters",
        )
    for name in names:
        if not PARAMETER_NAME_PATTERN.fullmatch(name):
            raise Invalid(
                f"{name[:80]!r} is not a valid name for a parameter. Use letters, digits and _, at most 64.",
                field="parameters",
            )
        if names.count(name) > 1:
            raise Invalid(f"The parameter {name} is given twice. Rename one.", field="parameters")
    for index, axis in enumerate(axes):
        if isinstance(axis, TableAxis) and index > 0:
            raise Invalid("A table of rows comes before other parameters.", field="parameters")
        _check_axis(axis)


def _check_axis(axis: Axis) -> None:
    name = " and ".join(axis.names)
    if isinstance(axis, RangeAxis):
        numbers = (axis.start, axis.stop, axis.step)
        if not all(math.isfinite(n) for n in numbers) or axis.step == 0:
            raise Invalid(
                f"The range of {name} needs finite numbers and a step that is not 0.",
                field=f"parameters.{name}",
            )
    if axis.size < 1:
        raise Invalid(
            f"{name} has no values. A range stops before its end, as in [0, 10] for 0 to 9.",
            field=f"parameters.{name}",
        )


def are_parameter_names(cells: Iterable[str]) -> bool:
    """Return whether a table's row can be its header."""
    return all(map(PARAMETER_NAME_PATTERN.fullmatch, cells))
