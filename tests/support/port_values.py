"""Hypothesis strategies for the type annotations of the ports."""

from __future__ import annotations

import enum
import string
import types
import typing
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from hypothesis import strategies as st

from accord.core.model import ids

STRINGS = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
NAMES = st.from_regex(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,20}", fullmatch=True)
HEX = st.integers(0, 2**256 - 1).map("{:064x}".format)  # one choice: digests are everywhere
ULIDS = st.text("0123456789ABCDEFGHJKMNPQRSTVWXYZ", min_size=26, max_size=26)
OPAQUE = st.text(string.ascii_letters, min_size=1, max_size=30)

SCALARS: dict[Any, st.SearchStrategy[Any]] = {
    str: STRINGS,
    int: st.integers(-(2**31), 2**31 - 1),
    bool: st.booleans(),
    bytes: st.binary(max_size=50),
    float: st.floats(allow_nan=False, allow_infinity=False),
    ids.TaskId: ULIDS,
    ids.BatchId: ULIDS,
    ids.Digest: HEX,
    ids.ExecutorName: NAMES,
    ids.UserName: NAMES,
    ids.ProblemName: NAMES,
    ids.RegistrationId: OPAQUE,
    ids.TokenId: OPAQUE,
}
_strategy_cache: dict[Any, st.SearchStrategy[Any]] = dict(SCALARS)


def values(hint: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for an annotation."""
    if hint not in _strategy_cache:
        _strategy_cache[hint] = st.deferred(lambda: _values(hint))
    return _strategy_cache[hint]


def _values(hint: Any) -> st.SearchStrategy[Any]:
    origin, args = typing.get_origin(hint), typing.get_args(hint)
    if hint is Any:
        return st.none() | st.booleans() | STRINGS
    if origin is typing.Annotated:
        return _constrained_values(*args)
    if hint is types.NoneType:
        return st.none()
    if origin in (typing.Union, types.UnionType):
        return st.one_of(*map(values, args))
    if origin is tuple and args[-1:] != (Ellipsis,):
        return st.tuples(*map(values, args))
    if origin in (tuple, list, Sequence):
        return st.lists(values(args[0]), max_size=3).map(tuple if origin is tuple else list)
    if origin in (dict, Mapping):
        return st.dictionaries(*map(values, args), max_size=3)
    if issubclass(hint, enum.Enum):
        return st.sampled_from(hint)
    return st.builds(hint, **{f.name: _field(f) for f in msgspec.structs.fields(hint)})


def _constrained_values(hint: Any, *annotations_: Any) -> st.SearchStrategy[Any]:
    """Restrict an enum to its allowed members. Other constraints apply only to requests."""
    if not (isinstance(hint, type) and issubclass(hint, enum.Enum)):
        return values(hint)
    allowed = [value for annotation in annotations_ for value in annotation.extra["bound"]["enum"]]
    return st.sampled_from([hint(value) for value in allowed])


def _field(field: msgspec.structs.FieldInfo) -> st.SearchStrategy[Any]:
    """Pick the default half of the time, which keeps whole documents small."""
    strategy = values(field.type)
    if field.default is msgspec.NODEFAULT:
        return strategy
    return st.just(field.default) | strategy
