"""The parameters in which the tasks of a template vary: axes of values, their grid, and placeholders.

The values of place ``n`` are worked out from ``n`` alone, so a sweep of a million costs no more than its
description.
"""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from decimal import Decimal

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.result import Content, content
from accord.core.model.spec import Answer, Case, FilesComparator, Redundancy, Source, Spec, Step
from accord.core.model.task import INLINE_DOCUMENT, NewTask, Scalar

replace = msgspec.structs.replace

NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}")
"""The form of a parameter's name."""
MOST_NAMES = 64
"""Parameters of one template."""


class Range(msgspec.Struct, frozen=True, kw_only=True, tag="range"):
    """Numbers from ``start`` up to, but without, ``stop``, as Python's range has it."""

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

        >>> Range(name="x", start=0, stop=1, step=0.1).size
        10
        """
        start, stop, step = (Decimal(str(v)) for v in (self.start, self.stop, self.step))
        return max(0, math.ceil((stop - start) / step))

    def at(self, number: int) -> tuple[Scalar, ...]:
        """The values of that number. Exact in decimals:

        >>> Range(name="x", start=0, stop=1, step=0.1).at(3)
        (0.3,)
        """
        value = Decimal(str(self.start)) + number * Decimal(str(self.step))
        whole = isinstance(self.start, int) and isinstance(self.step, int)
        return (int(value) if whole else float(value),)


class Values(msgspec.Struct, frozen=True, kw_only=True, tag="values"):
    """A list."""

    name: str
    values: tuple[Scalar, ...]

    @property
    def names(self) -> tuple[str, ...]:
        return (self.name,)

    @property
    def size(self) -> int:
        return len(self.values)

    def at(self, number: int) -> tuple[Scalar, ...]:
        return (self.values[number],)


class Rows(msgspec.Struct, frozen=True, kw_only=True, tag="rows"):
    """A table: names that vary together. Only the first axis, the slowest, may be one."""

    names: tuple[str, ...]
    rows: Content
    """JSON lines, each a list of as many values as there are names."""
    size: int


Axis = Range | Values | Rows


def grid_size(axes: Sequence[Axis]) -> int:
    """Return how many tasks a grid makes: the product of its axes.

    >>> grid_size([Range(name="n", start=0, stop=3), Values(name="c", values=("a", "b"))])
    6
    """
    return math.prod(axis.size for axis in axes)


def inner_size(axes: Sequence[Axis]) -> int:
    """Return how many tasks one value of the first axis makes."""
    return grid_size(axes[1:])


def at(axes: Sequence[Axis], number: int, row: Sequence[Scalar] = ()) -> dict[str, Scalar]:
    """The parameters of place ``number``: the last axis varies fastest. ``row`` is that of a table.

    >>> at([Range(name="n", start=0, stop=3), Values(name="c", values=("a", "b"))], 3)
    {'n': 1, 'c': 'b'}
    """
    found: list[tuple[str, Scalar]] = []
    for axis in reversed(axes):
        number, here = divmod(number, axis.size)
        values = row if isinstance(axis, Rows) else axis.at(here)
        found[:0] = zip(axis.names, values, strict=True)
    return dict(found)


def spelled(value: Scalar) -> str:
    """A value as it stands in a command.

    >>> spelled(5), spelled(0.5), spelled(True), spelled("a b")
    ('5', '0.5', 'true', 'a b')
    """
    if isinstance(value, bool):
        return "true" if value else "false"
    return value if isinstance(value, str) else repr(value)


def filler(values: Mapping[str, Scalar]) -> Callable[[str], str]:
    r"""Return a function that puts values in the place of ``{name}``.

    ``{{name}}`` stands for the text ``{name}``. ``${name}`` is the shell's and stays, as does
    whatever else stands in braces. Raises Invalid where all that one filler puts in is more than a
    task may hold: few bytes of placeholders could stand for any number of bytes.

    >>> filler({"n": 5})("f {n} {{n}} ${n} {m} {'a': {n}}")
    "f 5 {n} ${n} {m} {'a': 5}"
    """
    if not values:
        return lambda text: text
    known = "|".join(map(re.escape, values))
    pattern = re.compile(rf"\{{\{{({known})\}}\}}|(?<!\$)\{{({known})\}}")

    room = INLINE_DOCUMENT

    def put(match: re.Match[str]) -> str:
        nonlocal room
        literal, name = match.groups()
        text = f"{{{literal}}}" if literal else spelled(values[name])
        room -= len(text)
        if room < 0:
            raise Invalid(
                f"The parameters add more than {INLINE_DOCUMENT // 1024} KiB. Shorten them, or let "
                "the program read them from a file.",
                field="spec",
            )
        return text

    return lambda text: pattern.sub(put, text) if "{" in text else text


def names_in(text: str) -> Iterator[str]:
    """Yield the names of all possible placeholders in a text.

    >>> list(names_in("a {n} ${x} {{c}} {1}"))
    ['n', 'c']
    """
    for found in re.finditer(rf"(?<!\$)\{{({NAME.pattern})\}}", text):
        yield found[1]


def fill(template: NewTask, values: Mapping[str, Scalar]) -> NewTask:
    """The task that a template makes of these values.

    Filled are its name, its labels' values, commands, arguments, environment, stdin, expected
    outputs, those of cases included, and the names of source and output files, also of those that are
    compared or checked. Contents of source files are the same for all, and so are secrets, the options
    of checks, and programs that compare or check. Raises Invalid where two files come
    to have one name, or the values take more room than a task has.
    """
    put = filler(values)
    labels = {key: put(value) for key, value in template.labels.items()}
    return replace(
        template, name=put(template.name), labels=labels, spec=_filled(template.spec, put)
    )


def _filled(spec: Spec, put: Callable[[str], str]) -> Spec:
    return replace(
        spec,
        source=_filled_source(spec.source, put),
        compile=_filled_step(spec.compile, put) if spec.compile else None,
        execute=_filled_step(spec.execute, put),
        outputs=tuple(map(put, spec.outputs)),
        redundancy=_filled_redundancy(spec.redundancy, put),
        check=tuple(replace(form, file=put(form.file)) for form in spec.check),
        expected=_filled_answer(spec.expected, put) if spec.expected else None,
        cases=tuple(_filled_case(case, put) for case in spec.cases),
    )


def _filled_answer(answer: Answer, put: Callable[[str], str]) -> Answer:
    text = _filled_content(answer.text, put) if answer.text else None
    return replace(answer, file=put(answer.file), text=text)


def _filled_case(case: Case, put: Callable[[str], str]) -> Case:
    return replace(
        case,
        name=put(case.name),
        stdin=_filled_content(case.stdin, put) if case.stdin else None,
        expected=_filled_content(case.expected, put) if case.expected else None,
    )


def _filled_redundancy(policy: Redundancy, put: Callable[[str], str]) -> Redundancy:
    """The names of files that are compared, as they are those of output files."""
    if not isinstance(policy.comparator, FilesComparator):
        return policy
    paths = tuple(map(put, policy.comparator.paths))
    return replace(policy, comparator=FilesComparator(paths=paths))


def _filled_source(source: Source | None, put: Callable[[str], str]) -> Source | None:
    if source is None or not source.files:
        return source
    files = {put(path): found for path, found in source.files.items()}
    if len(files) < len(source.files):
        raise Invalid("Two source files have the same name.", field="source.files")
    return replace(source, files=files)


def _filled_step(step: Step, put: Callable[[str], str]) -> Step:
    command = step.command
    return replace(
        step,
        command=put(command) if isinstance(command, str) else tuple(map(put, command)),
        args=tuple(map(put, step.args)),
        env={
            name: put(value) if isinstance(value, str) else value
            for name, value in step.env.items()
        },
        stdin=_filled_content(step.stdin, put) if step.stdin else None,
    )


def _filled_content(found: Content, put: Callable[[str], str]) -> Content:
    """Bytes that are no UTF-8 pass as they are."""
    if found.inline is None or b"{" not in found.inline:
        return found
    text = put(found.inline.decode("utf-8", "surrogateescape"))
    return content(text.encode("utf-8", "surrogateescape"))


def check_axes(axes: Sequence[Axis]) -> None:
    """Raises Invalid where they contradict each other or have no values."""
    names = list(itertools.chain.from_iterable(axis.names for axis in axes))
    if len(names) > MOST_NAMES:
        raise Invalid(
            f"There are {len(names)} parameters. At most {MOST_NAMES} are allowed.",
            field="parameters",
        )
    for name in names:
        if not NAME.fullmatch(name):
            raise Invalid(
                f"{name[:80]!r} is not a valid name for a parameter. Use letters, digits and _, at most 64.",
                field="parameters",
            )
        if names.count(name) > 1:
            raise Invalid(f"The parameter {name} is given twice. Rename one.", field="parameters")
    for number, axis in enumerate(axes):
        if isinstance(axis, Rows) and number > 0:
            raise Invalid("A table of rows comes before other parameters.", field="parameters")
        _check_axis(axis)


def _check_axis(axis: Axis) -> None:
    name = " and ".join(axis.names)
    if isinstance(axis, Range):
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
