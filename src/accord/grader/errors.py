"""The grader's errors. A model's reply causes none of them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


class GraderError(RuntimeError):
    """Base class of the grader's errors."""


class DataError(GraderError):
    """A file or a row of a data set cannot be used. The message says why."""


class MissingField(DataError):
    """A row lacks a field. The message lists the fields that it has, and the option that names one."""


class BrokenProblem(DataError):
    """A problem's rewards could not be trusted, for example because its own solution fails."""


class MissingLibrary(GraderError):
    """The server lacks a language or a library that correct programs need."""


class ServersDiffer(GraderError):
    """A grader's servers have different toolchains, packages or sandboxes."""


# This must not be a TimeoutError, which verl's naive reward manager turns into a reward of 0.
class NoVerdict(GraderError):
    """An outage has outlasted the timeout, or someone has cancelled the tasks."""


@contextmanager
def locate_errors(place: str) -> Iterator[None]:
    """Put a place, such as a file and a line, before the message of a DataError."""
    try:
        yield
    except DataError as error:
        raise type(error)(f"{place}: {error}") from error.__cause__
