"""Replaces the guards in a run that denies the program the capability ``objects``.

Each result is copied into a plain value, its *snapshot*, before the test looks at any of them. From then on
the snapshot answers, and the program is not asked. So whatever passes here would pass with plain values. The
program may choose any snapshot, because an ordinary run has already shown how its real results do.
"""

from __future__ import annotations

import builtins

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime import accord_guards as guards
    from accord.sandbox.guest.runtime import accord_objects as objects
    from accord.sandbox.guest.runtime import accord_values as values
else:
    import accord_guards as guards
    import accord_objects as objects
    import accord_values as values
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

globals()["__builtins__"] = dict(vars(builtins))  # tests patch the real ones


class _Stream:
    """The snapshot of an iterable without a length, which may be endless."""

    def __init__(self, start: Callable[[], Any]) -> None:
        self._elements: Any = (element for function in [start] for element in function())

    def __iter__(self) -> Any:
        self._elements, copy = __import__("itertools").tee(self._elements)
        return copy


class Snapshots(guards.Guards):
    """Only the objects that the test has built stay live."""

    def __init__(self, peer: objects.Peer, *, has_live_attributes: bool) -> None:
        super().__init__(peer)
        self._has_live_attributes = has_live_attributes
        self._snapshots: dict[int, Any] = {}
        self._attributes: dict[tuple[Any, ...], Any] = {}
        """The attributes and texts that snapshots lack, as they were when the test first read them."""

    def apply(self, handle: Any, name: str, *args: Any) -> Any:
        if name in ("__next__", "__enter__"):
            return super().apply(handle, name)
        snapshot, *operands = map(self._find_snapshot, (handle, *args))
        if self.roles.is_constructed(handle):
            if name == "__bool__":  # every mirror has it here
                return self._ask("truth", handle)
            is_check = name not in ("__getitem__", "__setitem__", "__delitem__")
            return super().apply(handle, name, *(operands if is_check else args))
        if name in guards.TEXT_METHODS and type(snapshot) not in (str, int, float):
            return self._read_once(
                lambda: self._ask("special", handle, name, *args), handle, name, repr(args)
            )
        if name == "__missing__":  # the default must not depend on the key
            return self._read_once(lambda: self._ask("special", handle, name, None), handle, name)
        if name == "__iter__" and type(snapshot) is object and guards.defines(handle, "__next__"):
            return handle
        if name in ("__setitem__", "__delitem__"):
            return self._find_method(handle, name)(*args)
        return guards.compute(name, snapshot, *operands)

    def get_attribute(self, handle: Any, name: str, fetch: Callable[[], Any]) -> Any:
        if self.roles.is_constructed(handle):
            return fetch()
        if hasattr(self._find_snapshot(handle), name):
            return self._find_method(handle, name)
        is_plain = any(name in names for names in values.list_plain_attributes())
        if self.roles[handle].is_built and not is_plain:  # the program has returned it again
            return super().get_attribute(handle, name, fetch)
        if callable(value := self._read_once(fetch, handle, name)):
            raise AttributeError(f"no plain value has the method {name}")  # noqa: TRY004 - as for any object
        return value

    def _find_method(self, handle: Any, name: str) -> Any:
        base = objects.find_native_base(type(handle))
        if guards.has_content(handle) and callable(method := getattr(base, name, None)):
            return lambda *args, **kwargs: method(handle, *args, **kwargs)
        return getattr(self._find_snapshot(handle), name)

    def _read_once(self, read: Callable[[], Any], handle: Any, *key: str) -> Any:
        if self._has_live_attributes or (id(handle), *key) not in self._attributes:
            self._attributes[(id(handle), *key)] = read()
        return self._attributes[(id(handle), *key)]

    def _find_snapshot(self, value: Any) -> Any:
        if not objects.is_handle(value) or self.roles.is_constructed(value):
            return value
        # If only this one were taken, the program would learn which of its results the test picks.
        while self.roles.arrivals and not self._open_questions:
            self._take_snapshot(self.roles.arrivals.pop())
        self._take_snapshot(value)
        snapshot = self._snapshots[id(value)]
        if not guards.has_content(value):
            return snapshot
        content = objects.read_content(value)  # inherited methods read and change that
        is_counter = type(content) is dict and hasattr(snapshot, "most_common")
        return type(snapshot)(content) if is_counter else content

    def _take_snapshot(self, handle: Any) -> None:
        if id(handle) in self._snapshots or self.roles.is_constructed(handle):
            return
        self._snapshots[id(handle)] = object()
        snapshot = self._ask("snapshot", handle)
        if snapshot is not None and values.is_plain(snapshot) and not callable(snapshot):
            self._snapshots[id(handle)] = snapshot
        elif guards.defines(handle, "__iter__") and not guards.defines(handle, "__next__"):
            self._snapshots[id(handle)] = _Stream(lambda: self._ask("special", handle, "__iter__"))
