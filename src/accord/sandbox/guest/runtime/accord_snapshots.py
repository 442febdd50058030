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

_MUTATING_METHODS = {*dir(list), *dir(dict), *dir(set)}.difference(
    dir(tuple), dir(frozenset), dir(vars(int))
)


class _Stream:
    """The snapshot of an iterable without a length, which may be endless."""

    def __init__(self, start: Callable[[], Any]) -> None:
        self._elements: Any = (element for function in [start] for element in function())

    def __iter__(self) -> Any:
        self._elements, copy = __import__("itertools").tee(self._elements)
        return copy

    def __getitem__(self, index: int) -> Any:
        return [*__import__("itertools").islice(self, None if index < 0 else index + 1)][index]


class Snapshots(guards.Guards):
    """Only the objects that the test has built stay live. With ``may_change``, collections can change."""

    def __init__(self, peer: objects.Peer, *, may_change: bool) -> None:
        super().__init__(peer)
        self._may_change = may_change
        self._snapshots: dict[int, Any] = {}
        self._truths: dict[int, bool] = {}
        """For the objects that are like no plain value."""
        self._changed: set[int] = set()
        """The ids of the handles whose snapshot the test may have changed."""
        self._elements: dict[int, list[Any]] = {}
        """What each iterator has yielded, by id."""

    def apply(self, handle: Any, name: str, *args: Any) -> Any:
        snapshot, *operands = map(self._find_snapshot, (handle, *args))
        if name == "__bool__" and snapshot is handle:  # every mirror has it here
            return self._ask("truth", handle)
        if name == "__bool__" and type(snapshot) is object:
            return self._truths.get(id(handle), True)
        if name == "__hash__" and snapshot is handle:  # it must find an equal result in a set
            return self._hash_live(handle)
        if name == "__iter__" and type(snapshot) is object and guards.defines(handle, "__next__"):
            return self._restart(handle)
        is_text = name in guards.TEXT_METHODS and (
            self.roles.is_built(handle) or type(snapshot) not in (str, int, float)
        )
        is_sort_key = name in objects.ORDERING_METHODS and {*map(type, (snapshot, *operands))} == {
            object
        }
        is_live = any(map(self.roles.is_constructed, filter(objects.is_handle, (handle, *args))))
        if is_text or is_sort_key or is_live or name in ("__next__", "__enter__"):
            return super().apply(handle, name, *args)
        if name in ("__setitem__", "__delitem__", "__missing__"):
            return self._find_method(handle, name)(*args)
        return guards.compute(name, snapshot, *operands)

    def get_attribute(self, handle: Any, name: str, fetch: Callable[[], Any]) -> Any:
        snapshot = self._find_snapshot(handle)
        if name == "tolist" and type(snapshot) is list:  # as for an array.array
            return snapshot.copy
        is_field = (
            type(snapshot) is tuple
            and not callable(field := guards.attempt(fetch))
            and type(field) is not object
        )  # such as a count
        if snapshot is not handle and hasattr(snapshot, name) and not is_field:
            return self._find_method(handle, name)
        value = super().get_attribute(handle, name, fetch)
        is_plain = any(name in names for names in values.list_plain_attributes())
        # An object that the test has built keeps its own methods after the program has returned it.
        if (
            snapshot is handle
            or not callable(value)
            or (self.roles[handle].is_built and not is_plain)
        ):
            return value
        raise AttributeError(f"no plain value has the method {name}")

    def prepare_argument(self, argument: Any) -> Any:
        return self._snapshots[id(argument)] if id(argument) in self._changed else argument

    def _choose_reading(self, first: Any, _latest: Any) -> Any:
        return first

    def _hash_live(self, handle: Any) -> Any:
        own, snapshot = super().apply(handle, "__hash__"), self._ask("snapshot", handle)
        return hash(snapshot) if snapshot is not None and values.is_literal(snapshot) else own

    def _advance(self, iterator: Any) -> Any:
        if id(iterator) in self._ended and not self.roles.is_constructed(iterator):
            raise StopIteration
        self._elements.setdefault(id(iterator), []).append(element := super()._advance(iterator))
        return element

    def _restart(self, iterator: Any) -> Any:
        """An iterator may start again, but only with the same elements."""
        if (other := self._ask("special", iterator, "__iter__")) is not iterator:
            self._snapshots[id(iterator)] = _Stream(lambda: other)
            return iter(self._snapshots[id(iterator)])
        if id(iterator) in self._ended and self._ask("has_next", iterator) is True:
            self._snapshots[id(iterator)] = self._elements.get(id(iterator), [])
            return iter(self._snapshots[id(iterator)])
        return iterator

    def _find_method(self, handle: Any, name: str) -> Any:
        base = objects.find_native_base(type(handle))
        if guards.has_content(handle) and callable(method := getattr(base, name, None)):
            return lambda *args, **kwargs: method(handle, *args, **kwargs)
        if name == "__missing__":  # the default must not depend on the key
            snapshot = self._snapshots[id(handle)]
            factory = getattr(snapshot, "default_factory", None)
            return lambda key: dict.setdefault(handle, key, factory()) if factory else snapshot[key]
        self._changed.update([id(handle)] * (name in _MUTATING_METHODS))
        return getattr(self._find_snapshot(handle), name)

    def _find_snapshot(self, value: Any) -> Any:
        if not objects.is_handle(value) or self.roles.is_constructed(value):
            return value
        # If only this one were taken, the program would learn which of its results the test picks.
        while self.roles.arrivals and not self._open_questions:
            self._renew_snapshot(self.roles.arrivals.pop())
        if self._may_change and not self._open_questions:
            if self._peer.codec.has_changes():  # it may wrap that container
                self.forget()
            self._renew_snapshot(value)
        self._take_snapshot(value)
        snapshot = self._snapshots[id(value)]
        if not guards.has_content(value):
            return snapshot
        content = objects.read_content(value)  # inherited methods read and change that
        is_counter = type(content) is dict and hasattr(snapshot, "most_common")
        return type(snapshot)(content) if is_counter else content

    def _renew_snapshot(self, handle: Any) -> None:
        """A collection that the program returns again may have changed, as a list could."""
        if (key := ("snapshot", id(handle))) in self._views:  # until the test acts again
            return
        self._views[key], old = None, self._snapshots.get(id(handle))
        if isinstance(old, (list, dict, set, _Stream)) and id(handle) not in self._changed:
            del self._snapshots[id(handle)]
        self._take_snapshot(handle)

    def _take_snapshot(self, handle: Any) -> None:
        if id(handle) in self._snapshots or self.roles.is_constructed(handle):
            return
        self._snapshots[id(handle)] = object()
        snapshot = guards.attempt(self._ask, "snapshot", handle)
        if snapshot is not None and values.is_plain(snapshot) and not callable(snapshot):
            self._snapshots[id(handle)] = snapshot
        elif not guards.defines(handle, "__next__") and (
            guards.defines(handle, "__iter__") or guards.defines(handle, "__getitem__")
        ):
            self._snapshots[id(handle)] = _Stream(lambda: self._ask("iter", handle))
        elif not guards.defines(handle, "__next__"):  # a plain iterator is always true
            self._truths[id(handle)] = guards.attempt(self._ask, "truth", handle) is not False
