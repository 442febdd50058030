"""The base classes of responses: filled by name from the core's structs, and declared in the client."""

from __future__ import annotations

import datetime
import functools
import operator
import re
import types
import typing
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Self

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, create_model

from accord.client.model import Nullable, Timestamp
from accord.config import field_docs


def format_timestamp(time: float | None) -> str | None:
    """Format epoch seconds as ISO 8601 in UTC. Returns None for None and 0.

    >>> format_timestamp(1_700_000_000.25)
    '2023-11-14T22:13:20.250000Z'
    """
    if not time:
        return None
    moment = datetime.datetime.fromtimestamp(time, datetime.UTC)
    return moment.isoformat(timespec="microseconds").replace("+00:00", "Z")


OptionalTime = Annotated[str | None, BeforeValidator(format_timestamp)]
Time = Annotated[str, BeforeValidator(lambda time: format_timestamp(time) or "")]


class ApiDocument(BaseModel):
    """The base of responses that copy fields from the core's structs by name.

    Defining a subclass raises TypeError if one of its fields is neither an attribute of one of ``SOURCES``
    nor in ``COMPUTED``, so renaming a struct's field cannot silently empty a field of the API.
    """

    model_config = ConfigDict(from_attributes=True)

    SOURCES: ClassVar[tuple[type, ...]] = ()
    """The types of the positional arguments of ``from_sources``. A field comes from the first that has it."""
    COMPUTED: ClassVar[frozenset[str]] = frozenset()
    """The fields that ``from_sources`` takes as keyword arguments."""
    _source_index: ClassVar[Mapping[str, int]]

    @classmethod
    def __pydantic_init_subclass__(cls, **kwargs: Any) -> None:
        super().__pydantic_init_subclass__(**kwargs)
        if cls._is_complete():
            cls._index_sources()

    @classmethod
    def _is_complete(cls) -> bool:
        return True

    @classmethod
    def _index_sources(cls) -> None:
        names = cls.__pydantic_fields__.keys()
        if unknown := cls.COMPUTED - names:
            raise TypeError(f"{cls.__name__}.COMPUTED names no field: {', '.join(sorted(unknown))}")
        cls._source_index = {name: cls._find_source(name) for name in names - cls.COMPUTED}

    @classmethod
    def _find_source(cls, name: str) -> int:
        for index, source in enumerate(cls.SOURCES):
            if hasattr(source, name):
                return index
        raise TypeError(f"{cls.__name__}.{name} is in none of SOURCES, and not in COMPUTED.")

    @classmethod
    def from_sources(cls, *sources: object, **fields: Any) -> Self:
        """Build the response from one value of each type in ``SOURCES``.

        The fields of a source that is None are None. Raises TypeError unless ``fields`` are exactly those
        in ``COMPUTED``.
        """
        if fields.keys() != cls.COMPUTED:
            differing = ", ".join(sorted(fields.keys() ^ cls.COMPUTED))
            raise TypeError(f"{cls.__name__}.from_sources and COMPUTED differ in: {differing}")
        for name, index in cls._source_index.items():
            source = sources[index]
            fields[name] = None if source is None else getattr(source, name)
        return cls(**fields)


class SharedDocument(ApiDocument):
    """The base of responses whose fields are declared in ``accord.client.model``; see ``shares_fields``."""

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any: ...

    @classmethod
    def _is_complete(cls) -> bool:
        # ``shares_fields`` completes a direct subclass, by deriving a class from it.
        return ApiDocument not in cls.__bases__ and SharedDocument not in cls.__bases__


_documents: dict[type, type[SharedDocument]] = {}
"""The response for each of the client's models, for the fields that hold such a model."""


def shares_fields[D: SharedDocument](
    model: type, only: Collection[str] = ()
) -> Callable[[type[D]], type[D]]:
    """Return a class decorator that adds the fields of a client's model, or ``only`` some of them.

    The class may declare further fields, and narrow the type of a shared one. Raises TypeError as
    ``ApiDocument`` does, and KeyError if a field holds a model that has no response yet.
    """
    hints = typing.get_type_hints(model, include_extras=True)
    docs = field_docs(model)

    def decorate(base: type[D]) -> type[D]:
        narrowed = {name: field.annotation for name, field in base.model_fields.items()}
        fields: dict[str, Any] = {
            name: (narrowed.get(name) or _to_json_type(hints[name]), _describe(docs[name]))
            for name in only or hints
            if name != "raw"
        }
        description = base.__doc__ or model.__doc__
        document = create_model(
            base.__name__, __base__=base, __doc__=description, __module__=base.__module__, **fields
        )
        if not only:
            _documents[model] = document
        return document

    return decorate


def _describe(docstring: str) -> Any:
    return Field(description=re.sub(r"\bNone\b", "null", docstring.replace("``", "`")) or None)


def _to_json_type(hint: Any) -> Any:
    """Return the type that a field of the client has in a response."""
    origin = typing.get_origin(hint)
    args = typing.get_args(hint)
    if hint == Timestamp:
        return Time
    if hint in (Nullable[Timestamp], Timestamp | None):
        return OptionalTime
    if origin is typing.Literal:  # a later version may add values
        return str
    if origin is Annotated:
        return _to_json_type(args[0]) | None
    if origin in (typing.Union, types.UnionType):
        return functools.reduce(operator.or_, map(_to_json_type, args))
    if origin in (Sequence, Mapping):
        return types.GenericAlias(
            list if origin is Sequence else dict, tuple(map(_to_json_type, args))
        )
    is_model = isinstance(hint, type) and hint.__module__ == "accord.client.model"
    return _documents[hint] if is_model else hint
