"""The NumPy and pandas types that can be copied between a test's sandbox and the program's.

Neither library is imported until it is needed.
"""

from __future__ import annotations

import math
import re

from .values import ContainerType, Unsupported, ValueType, has_plain_zone, require

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

_DTYPE_PATTERN = r"\|O|[<>|][biufcSU][1-9]\d{0,7}|[<>][mM]8(\[([1-9]\d{0,5})?[A-Za-z]{1,2}\])?"
"""Arrays may hold objects, numbers, strings or times. A structured type could hide pointers in its bytes."""
_EXTENSION_DTYPE_PATTERN = r"str|string|boolean|(U?Int|Float)\d{1,2}"
_MAX_DIMENSIONS = 32


def _import_numpy() -> Any:
    return __import__("numpy")


def _import_pandas() -> Any:
    return __import__("pandas")


def _parse_dtype(text: str) -> Any:
    require(re.fullmatch(_DTYPE_PATTERN, text))
    return _import_numpy().dtype(text)


def _flatten(array: Any) -> tuple[str, Any]:
    """Return an array's dtype, and its elements as bytes or as a tuple of objects."""
    return array.dtype.str, tuple(array.flat) if array.dtype.kind == "O" else array.tobytes()


def _build_flat_array(dtype_name: str, elements: Any) -> Any:
    dtype = _parse_dtype(dtype_name)
    if dtype.kind != "O":
        require(type(elements) is bytes)
        return _import_numpy().frombuffer(elements, dtype).copy()
    require(type(elements) is tuple)
    array = _import_numpy().empty(len(elements), dtype)
    for index, element in enumerate(elements):
        array[index] = element
    return array


def _are_same(first: Any, second: Any) -> bool:
    """Compare two descriptions of contents, without calling the ``__eq__`` of any object in them."""
    if first is second or type(first) is not type(second):
        return first is second
    if type(first) is tuple:
        return len(first) == len(second) and all(map(_are_same, first, second))
    return type(first) in (bytes, str, int, float, range) and bool(first == second)


class _DescribedType(ContainerType):
    """A container whose ``read`` describes its contents with new tuples each time."""

    def has_items(self, container: Any, items: list[Any]) -> bool:
        return _are_same(tuple(self.read(container)), tuple(items))


class _ArrayType(_DescribedType):
    def count_reserved_bytes(self, parts: Sequence[Any]) -> int:
        shape, dtype_name = parts
        require(type(shape) is tuple and len(shape) <= _MAX_DIMENSIONS)
        require(all(type(length) is int and length >= 0 for length in shape))
        return int(math.prod(shape) * _parse_dtype(dtype_name).itemsize)

    def read(self, container: Any) -> list[Any]:
        return [container.shape, *_flatten(container)]

    def write(self, container: Any, items: list[Any]) -> None:
        shape, dtype_name, elements = items
        if not _are_same((shape, dtype_name), (container.shape, container.dtype.str)):
            raise Unsupported(
                "An array changed its shape or type in place, which an isolated test cannot follow. "
                "Create a new array."
            )
        container[...] = _build_flat_array(dtype_name, elements).reshape(shape)


def _split_array(array: Any) -> tuple[Any, ...] | None:
    return (array.shape, array.dtype.str) if re.fullmatch(_DTYPE_PATTERN, array.dtype.str) else None


def _split_scalar(scalar: Any) -> tuple[Any, ...] | None:
    array = _import_numpy().asarray(scalar)
    return _flatten(array) if _split_array(array) else None


def _split_column(column: Any) -> tuple[Any, ...]:
    """Describe the values of a series or of a flat index. Raises Unsupported."""
    dtype = column.dtype
    if isinstance(dtype, _import_numpy().dtype):
        return ("numpy", *_flatten(column.to_numpy()))
    if dtype.name == "category":
        codes = _flatten(column.array.codes)
        return "category", codes, _split_flat_index(dtype.categories), dtype.ordered
    if re.fullmatch(_EXTENSION_DTYPE_PATTERN, dtype.name):
        return "extension", dtype.name, tuple(column.to_numpy(object, na_value=None))
    raise Unsupported(
        f"A pandas column of the type {dtype.name} cannot be sent in an isolated test. "
        "Use numbers, strings, categories or times without a zone."
    )


def _build_column(description: Any) -> Any:
    pandas = _import_pandas()
    kind, *parts = _require_tuple(description)
    if kind == "numpy":
        array = _build_flat_array(*parts)
        if array.dtype.kind == "O" and any(map(callable, array)):  # it would act as a method
            raise Unsupported(
                "An isolated test cannot take a function in a pandas column. Use data."
            )
        return array
    if kind == "category":
        codes, categories, is_ordered = parts
        codes = _build_flat_array(*_require_tuple(codes))
        return pandas.Categorical.from_codes(codes, _build_flat_index(categories), is_ordered)
    dtype_name, elements = parts
    require(kind == "extension" and re.fullmatch(_EXTENSION_DTYPE_PATTERN, dtype_name))
    require(set(map(type, _require_tuple(elements))) <= {str, int, float, bool, type(None)})
    return pandas.array(list(elements), dtype_name)


def _split_flat_index(index: Any) -> tuple[Any, ...]:
    return index.name, _split_column(index), getattr(index, "freqstr", None)


def _build_flat_index(description: Any) -> Any:
    name, column, frequency = _require_tuple(description)
    values = _build_column(column)
    index = _import_pandas().Index(values, dtype=values.dtype, name=name, tupleize_cols=False)
    # pandas offers each label as an attribute, and NumPy would take a pointer from __array_interface__.
    labels = () if index.dtype.kind in "biufmM" else index
    if any(isinstance(label, str) and label.startswith("__") for label in labels):
        raise Unsupported(
            "An isolated test cannot take a pandas label that starts with __. Rename it."
        )
    return index if frequency is None else type(index)(index, freq=frequency)


def _split_index(index: Any) -> tuple[Any, ...]:
    pandas = _import_pandas()
    if isinstance(index, pandas.RangeIndex):
        return "range", index.name, range(index.start, index.stop, index.step)
    if isinstance(index, pandas.MultiIndex):
        levels = map(index.get_level_values, range(index.nlevels))
        return ("multi", *map(_split_flat_index, levels))
    return "flat", _split_flat_index(index)


def _build_index(description: Any) -> Any:
    pandas = _import_pandas()
    kind, *parts = _require_tuple(description)
    if kind == "range":
        return pandas.RangeIndex.from_range(parts[1], name=parts[0])
    if kind == "multi":
        return pandas.MultiIndex.from_arrays([_build_flat_index(level) for level in parts])
    return _build_flat_index(*parts)


def _build_series(column: Any) -> Any:
    values = _build_column(column)
    return _import_pandas().Series(values, dtype=values.dtype)


def _require_tuple(value: Any) -> Any:
    require(type(value) is tuple)
    return value


class _SeriesType(_DescribedType):
    def read(self, container: Any) -> list[Any]:
        return [container.name, _split_index(container.index), _split_column(container)]

    def write(self, container: Any, items: list[Any]) -> None:
        name, index, column = items
        series = _build_series(column)
        series.index = _build_index(index)
        container.__init__(series, name=name)  # the only public way to replace everything in place


class _FrameType(_DescribedType):
    def read(self, container: Any) -> list[Any]:
        columns = [_split_column(container.iloc[:, n]) for n in range(container.shape[1])]
        return [_split_index(container.index), _split_index(container.columns), *columns]

    def write(self, container: Any, items: list[Any]) -> None:
        index = _build_index(items[0])
        columns = [_build_series(column) for column in items[2:]]
        require(all(len(column) == len(index) for column in columns))
        frame = _import_pandas().DataFrame(dict(enumerate(columns)), index=range(len(index)))
        frame.index = index
        frame.columns = _build_index(items[1])
        container.__init__(frame)


def _split_timestamp(value: Any) -> tuple[Any, ...] | None:
    return (value.tz_localize(None).to_numpy(), value.tzinfo) if has_plain_zone(value) else None


def _build_timestamp(cls: Any, time: Any, zone: Any) -> Any:
    require(type(time) is _import_numpy().datetime64)
    require(zone is None or type(zone) is __import__("datetime").timezone)
    return cls(time).tz_localize(zone)


def _build_timedelta(cls: Any, span: Any) -> Any:
    require(type(span) is _import_numpy().timedelta64)
    return cls(span)


_TYPES = (
    _ArrayType(
        "numpy.ndarray", _split_array, [tuple, str], lambda _, *parts: _import_numpy().zeros(*parts)
    ),
    ValueType(
        "numpy.generic", _split_scalar, [str, bytes], lambda _, *parts: _build_flat_array(*parts)[0]
    ),
    _FrameType("pandas.DataFrame"),
    _SeriesType("pandas.Series", build=lambda cls: cls(dtype=object)),
    ValueType("pandas.Index", _split_index, None, lambda _, *parts: _build_index(parts)),
    ValueType("pandas.Timestamp", _split_timestamp, [object, object], _build_timestamp),
    ValueType("pandas.Timedelta", lambda span: [span.to_numpy()], [object], _build_timedelta),
    ValueType("pandas.NaT", build=lambda constant: constant),
    ValueType("pandas.NA", build=lambda constant: constant),
)
SCIENTIFIC_TYPES = {data_type.name: data_type for data_type in _TYPES}


def find_scientific_type(cls: type) -> ValueType | None:
    """Return the data type of a class of NumPy or pandas, if it has one."""
    package = str(cls.__module__).partition(".")[0]
    if package == "numpy" and issubclass(cls, _import_numpy().generic):
        return SCIENTIFIC_TYPES["numpy.generic"]
    if package == "pandas" and issubclass(cls, _import_pandas().Index):
        return SCIENTIFIC_TYPES["pandas.Index"]
    name = {"NaTType": "NaT", "NAType": "NA"}.get(cls.__name__, cls.__name__)
    return SCIENTIFIC_TYPES.get(f"{package}.{name}")
