"""Finds out from the running test whether it expects an object of the program, or a plain value.

In ``3 in f()``, the result's ``__contains__`` may be what is tested, or may stand in for that of a list and
say yes to everything. Only the test can tell which. It *expects an object* if it has built it from a class
that it names, or uses attributes of it that no plain value has.
"""

from __future__ import annotations

import builtins
import sys

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime.accord_values import list_plain_attributes
else:
    from accord_values import list_plain_attributes
if TYPE_CHECKING:
    from collections.abc import Collection, Iterable
    from typing import Any

globals()["__builtins__"] = dict(vars(builtins))  # tests patch the real ones

CLASS_NAME = object()
"""The origin of a class or a factory that the test has found under a class's name."""
_INSTRUCTIONS: dict[Any, list[tuple[int, str]]] = {}
"""By code object, the offset and the name of each instruction."""


class Role:
    """What the test has shown about one handle. ``origin`` identifies the request that returned it."""

    def __init__(self, origin: Any) -> None:
        self.origin = origin
        self.is_aliased = False
        """Whether it has a second origin. After ``area() -> self``, the test holds it in two roles."""
        self.is_built = False
        """Whether the test has built it, or has computed it from such an object."""
        self.is_computed = False
        self.attributes: set[str] = set()
        """Those that the test has used on it before it was aliased."""
        self.uses: set[str] = set()
        """All attributes and special methods that were used on it."""

    def shows_object(self) -> bool:
        """Return whether the test has used it, before it was aliased, as no plain value can be used."""
        if self.is_built or not self.attributes:
            return self.is_built
        return not any(self.attributes <= names for names in list_plain_attributes())


class Roles:
    """The roles of all handles, which stay alive until the test ends."""

    def __init__(self) -> None:
        self._by_id: dict[int, Role] = {}
        self.arrivals: list[Any] = []
        """The handles, in the order in which they came."""
        self.known_packages: Collection[str] | None = None
        """Those whose objects a test may be meant for, if a reference solution decides on disputes."""
        self.class_names: set[str] = set()
        """Those of the program's classes that the test uses. A constant's counts only if it is called."""
        self.passed_attributes: set[str] = set()
        """Those of the tests' own objects that the program has got. A result may pose as one of them."""

    def __getitem__(self, handle: Any) -> Role:
        return self._by_id.get(id(handle)) or self._by_id.setdefault(id(handle), Role(None))

    def note_arrivals(self, handles: Iterable[Any], origin: Any = None) -> None:
        """Take the handles in one message, as often as they occur. An origin of None is like no other."""
        seen, origin = set(), origin or object()
        for handle in handles:
            role = self[handle]
            role.origin = role.origin or origin
            role.is_aliased |= role.origin != origin or id(handle) in seen
            seen.add(id(handle))
            self.arrivals.append(handle)

    def note_attribute(self, handle: Any, name: str) -> None:
        """Take an attribute that the test needs the object to have."""
        if not (self[handle].is_aliased or name in self.passed_attributes):
            self[handle].attributes.add(name)

    def note_built(self, handle: Any, *, is_computed: bool = False) -> None:
        if not (role := self[handle]).is_aliased:
            role.is_built, role.is_computed = True, is_computed

    def note_constant(self, handle: Any) -> None:
        """Take a member of an enum that the test names, however often the program has returned it."""
        self._by_id[id(handle)] = Role(object())
        self.note_built(handle, is_computed=True)

    def is_built(self, handle: Any) -> bool:
        return self[handle].is_built and not self[handle].is_aliased

    def is_constructed(self, handle: Any) -> bool:
        return self.is_built(handle) and not self[handle].is_computed

    def is_of_library(self, handle: Any) -> bool:
        """Return True for a data frame and the like, whose methods a test trusts instead of testing them."""
        package = str(type(handle).__module__).partition(".")[0]
        is_instance = not issubclass(type(handle), type)
        return (
            is_instance and self.known_packages is not None and package not in self.known_packages
        )

    def is_named_class(self, handle: Any) -> bool:
        return self[handle].origin is CLASS_NAME and not self[handle].is_aliased

    def has_named_class(self, handle: Any) -> bool:
        return type(handle).__name__ in self.class_names

    def is_expected(self, handle: Any) -> bool:
        """Return whether the test expects an object of the program wherever it holds this one."""
        return not self[handle].is_aliased and self[handle].shows_object()


def find_calling_frame() -> Any:
    """Return the innermost frame that is not in this directory."""
    frame: Any = sys._getframe()
    while frame.f_back and frame.f_globals.get("__name__", "").startswith("accord"):
        frame = frame.f_back
    return frame


def is_used_by_caller(*names: str) -> bool:
    """Return whether the calling function has any of these global names or attributes in its code."""
    return not {*names}.isdisjoint(find_calling_frame().f_code.co_names)


def find_next_instruction() -> str:
    """Return the name of the instruction that takes the result of the caller's current operation."""
    frame = find_calling_frame()
    if frame.f_code not in _INSTRUCTIONS:
        code = __import__("dis").get_instructions(frame.f_code)
        _INSTRUCTIONS[frame.f_code] = [(step.offset, step.opname) for step in code]
    index = __import__("bisect").bisect(_INSTRUCTIONS[frame.f_code], (frame.f_lasti + 1, ""))
    return "".join(name for _, name in _INSTRUCTIONS[frame.f_code][index : index + 1])
