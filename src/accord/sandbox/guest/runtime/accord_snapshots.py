"""Keeps the program's objects from deciding a test. Every isolated pass has to hold under these rules.

Each result is copied into a plain value, its *snapshot*, before the test looks at any of them. From then on
the snapshot answers, and the program is not asked. So it sees no plain expected value, and whatever passes
here would pass with plain values. It may choose any snapshot, because a live run checks the real results.

Only objects that the test has constructed answer for themselves. With the capability ``objects``, so do those
that it uses as no plain value can be used.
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
    from collections.abc import Callable, Collection
    from typing import Any

globals()["__builtins__"] = dict(vars(builtins))  # tests patch the real ones

_MUTATING_METHODS = {*dir(list), *dir(dict), *dir(set), "appendleft", "popleft"}.difference(
    dir(tuple), dir(frozenset), dir(vars(int))
)
_ADDING_METHODS = ("add", "append", "appendleft", "extend", "insert", "update", "__setitem__")
_REMOVING_METHODS = ("remove", "discard", "difference_update", "intersection_update")
"""With these, a test can show the expected elements one by one."""
_OPERATORS = objects.ARITHMETIC_METHODS | {"__neg__", "__pos__", "__abs__", "__invert__"}
_MAX_NESTED_SNAPSHOTS = 3000
_COLLECTION_TYPES = (tuple, list, set, dict)


class _Stream:
    """The snapshot of an iterable without a length, which may be endless."""

    def __init__(self, start: Callable[[], Any]) -> None:
        self._elements: Any = (element for function in [start] for element in function())

    def __iter__(self) -> Any:
        self._elements, copy = __import__("itertools").tee(self._elements)
        return copy

    def index(self, element: Any) -> int:
        return [*self].index(element)

    def count(self, element: Any) -> int:
        return [*self].count(element)

    def __getitem__(self, index: Any) -> Any:
        if type(index) is not int:
            raise TypeError("a result without keys or a length takes only an integer as an index")
        return [*__import__("itertools").islice(self, None if index < 0 else index + 1)][index]


class Snapshots(guards.Guards):
    """Performs the methods of handles for a program that has to do without the ``denied`` capabilities."""

    def __init__(self, peer: objects.Peer, denied: Collection[str]) -> None:
        super().__init__(peer)
        self._denied = denied
        self._snapshots: dict[int, Any] = {}
        self._truths: dict[int, bool] = {}
        """For the objects that are like no plain value."""
        self._changed: set[int] = set()
        """The ids of the handles whose snapshot the test may have changed."""
        self._objects: set[int] = set()
        """Those of the handles that the test has filled, or whose own methods it has used."""
        self._elements: dict[int, list[Any]] = {}
        """What each iterator has yielded, by id."""
        self._comparisons: set[frozenset[int]] = set()
        """The ids of the pairs whose snapshots are being compared."""
        self._ended: set[int] = set()
        """The ids of the iterators that have raised StopIteration."""

    def forget(self) -> None:
        """Copy the results so far, because the program is about to learn more of the test."""
        self._copy_arrivals()
        super().forget()

    def freeze(self, value: Any) -> None:
        pending = [value]
        opened: set[int] = set()
        while pending:
            for item in self._peer.codec.list_contents(pending.pop(), opened):
                if objects.is_handle(item) and not (id(item) in self.frozen or self._is_live(item)):
                    self._take_snapshot(item)
                    self.frozen.add(id(item))
                    pending.append(self._snapshots[id(item)])

    def apply(self, handle: Any, name: str, *args: Any) -> Any:
        self.has_copies = True
        snapshot, *operands = map(self._find_snapshot, (handle, *args))
        is_opaque = type(snapshot) is object
        if name in ("__eq__", "__ne__"):
            return self._equate(name, handle, args[0])
        # Every mirror has this method, even if the real class lacks it.
        if name == "__bool__" and (snapshot is handle or self._is_object(handle)):
            return self._ask("truth", handle)
        if name == "__bool__" and is_opaque:
            return self._truths.get(id(handle), True)
        if name == "__hash__":
            return self._hash_live(handle) if snapshot is handle else self._hash_copy(handle)
        if is_opaque and guards.defines(handle, "__next__") and name in ("__iter__", "__next__"):
            return self._restart(handle) if name == "__iter__" else self._advance(handle)
        is_text = name in guards.TEXT_METHODS and (
            self.roles.is_built(handle) or type(snapshot) not in (str, int, float)
        )
        if is_text or any(map(self._is_live, (handle, *args))) or name == "__enter__":
            return super().apply(handle, name, *args)
        if is_opaque and name in objects.ORDERING_METHODS and {*map(type, operands)} == {object}:
            return guards.compute(name, self._find_order(handle, args[0]), 0)
        if is_opaque and name == "__len__" and not guards.defines(handle, "__next__"):
            return self._ask_once("special", handle, name)  # so many Nones would do as well
        if self._is_own_operator(handle, name, *args) and self._use_objects(handle):
            return self._apply_own_operator(handle, name, *args)
        if name in guards.ACTIONS:
            return self._find_method(handle, name)(*args)
        return guards.compute(name, snapshot, *operands)

    def _apply_own_operator(self, handle: Any, name: str, *args: Any) -> Any:
        if name in guards.ACTIONS or name in guards.UPDATES or name == "__next__":
            self.forget()
        self._objects.update([id(handle)] * (name == "__setitem__"))
        result = self._peer.request("special", handle, name, *args)
        if name in objects.ARITHMETIC_METHODS and not self._is_object(handle):
            # In root * root == 2, the program must not answer for both the root and its square.
            if type(result) is not type(handle) or guards.has_content(result):
                return guards.compute(name, *map(self._find_snapshot, (handle, *args)))
            if not isinstance(self._find_snapshot(result), _COLLECTION_TYPES):
                self._snapshots[id(result)] = object()
        return result

    def _is_own_operator(self, handle: Any, name: str, *args: Any) -> bool:
        """Return whether the test can only mean an object's own operator."""
        shows_value = not all(map(objects.is_handle, args))
        if shows_value and name in guards.DIFFERENCES:
            return False
        if self._is_object(handle) or name in ("__setitem__", "__delitem__"):
            return True
        if name == "__getitem__":  # as in matrix[0, 1]
            is_sequence = isinstance(self._snapshots[id(handle)], (_Stream, list, tuple))
            return is_sequence and type(args[0]) in (tuple, str) and not guards.has_content(handle)
        if name in objects.ORDERING_METHODS:
            return not shows_value and self._is_compound(handle)
        return name in _OPERATORS and self.roles.has_named_class(handle)

    def _is_compound(self, handle: Any) -> bool:
        """Return whether it is of a class that the test names, and does not pose as a number or a text."""
        kinds = (*_COLLECTION_TYPES, _Stream, object)
        is_compound = type(self._snapshots[id(handle)]) in kinds and not guards.has_content(handle)
        if id(handle) in self.frozen:
            return False
        return is_compound and (self.roles.has_named_class(handle) or self._is_object(handle))

    def _is_object(self, handle: Any) -> bool:
        return id(handle) in self._objects and not self.roles[handle].is_aliased

    def _use_objects(self, handle: Any) -> bool:
        """Note the use of that capability, or return False. A test trusts a library instead of testing it."""
        if "objects" in self._denied or self.roles.is_of_library(handle):
            return False
        self.capabilities.add("objects")
        return True

    def _equate(self, name: str, handle: Any, other: Any) -> Any:
        """The program learns neither the expected value nor the operator, which tells the expected answer."""
        if not (objects.is_handle(other) or values.is_plain(other)):
            return NotImplemented  # mock.ANY decides itself
        if not (objects.is_handle(other) and any(map(self._is_live, (handle, other)))):
            find = self._find_view if self._is_live(handle) else self._find_snapshot
            copies = find(handle), self._find_snapshot(other)
            if not (
                objects.is_handle(other)
                and all(map(self._is_compound, (handle, other)))
                and not self._have_equal_snapshots(handle, other)
                and self._use_objects(handle)
            ):
                return guards.compute(name, *copies)
        if is_equal := self._ask("equal", handle, other) is True:
            self._check_discernment(handle, other, "__eq__")
        return is_equal is (name == "__eq__")

    def _have_equal_snapshots(self, *handles: Any) -> bool:
        """A node of a graph is among its own elements, at some depth."""
        if (key := frozenset(map(id, handles))) in self._comparisons:
            return False
        self._comparisons.add(key)
        try:
            return bool(self._find_snapshot(handles[0]) == self._find_snapshot(handles[1]))
        finally:
            self._comparisons.remove(key)

    def get_attribute(self, handle: Any, name: str, fetch: Callable[[], Any]) -> Any:
        if self.roles.is_constructed(handle):
            return super().get_attribute(handle, name, fetch)
        snapshot = self._find_snapshot(handle)
        self.has_copies = True
        if name == "tolist" and type(snapshot) is list:  # as for an array.array
            return snapshot.copy
        if not isinstance(snapshot, (*_COLLECTION_TYPES, _Stream)) and hasattr(snapshot, name):
            return self._find_method(handle, name)
        value = self.read_attribute(handle, name, fetch)
        if not callable(value):
            return value
        if any(name in names for names in values.list_plain_attributes()):
            return lambda *a, **k: self._choose_method(handle, name, value, a)(*a, **k)
        # An object that the test has built keeps its own methods after the program has returned it.
        if not (self.roles[handle].is_built or self._use_objects(handle)):
            raise AttributeError(f"no plain value has the method {name}")
        self._objects.update([id(handle)] * (name in self.roles[handle].attributes))
        is_imitation = name in self.roles.passed_attributes
        return self._guard_imitation(handle, name, value) if is_imitation else value

    def _choose_method(self, handle: Any, name: str, own: Any, args: tuple[Any, ...]) -> Any:
        """Return the snapshot's method if the test may be checking a plain value with it."""
        if name in _REMOVING_METHODS or name in values.CHECKING_METHODS:
            is_plain = name in _REMOVING_METHODS or guards.is_plain_check(name, args)
        else:
            is_reading = (
                hasattr(self._snapshots[id(handle)], name) and name not in _MUTATING_METHODS
            )
            is_plain = is_reading or name in guards.CONTENT_METHODS
        if (is_plain and not self._is_object(handle)) or not self._use_objects(handle):
            return self._find_method(handle, name)
        self._objects.update([id(handle)] * (name in _ADDING_METHODS))
        return own

    def prepare_argument(self, argument: Any) -> Any:
        return self._snapshots[id(argument)] if id(argument) in self._changed else argument

    def wrap_factory(self, factory: Any) -> Any:
        """Only an empty default is plain. With another, a loop and an index would find different items."""

        def create_default() -> Any:
            default = self._ask("call", factory, (), ())
            self.has_copies = True
            self._find_snapshot(default)  # before the program sees the key
            is_empty = not objects.is_handle(default) and guards.attempt(bool, default) is False
            if (is_empty and not hasattr(default, "__missing__")) or self._use_objects(factory):
                return default
            if not is_empty:
                raise KeyError("no plain copy has this default")
            return {}

        create_default.__qualname__ = "<lambda>"  # for the feedback
        vars(create_default)["_accord_handle"] = factory  # the program gets that back
        return create_default if objects.is_handle(factory) else factory

    def _choose_reading(self, first: Any, _latest: Any) -> Any:
        self.has_copies = True
        return first

    def _hash_copy(self, handle: Any) -> int:
        """A key that changed, or one like an OrderedDict, could be in a set beside an equal one."""
        self.frozen.add(id(handle))
        return hash(self._find_snapshot(handle))

    def _hash_live(self, handle: Any) -> Any:
        """It must find an equal result in a set."""
        own, snapshot = super().apply(handle, "__hash__"), self._ask("snapshot", handle)
        is_copy = snapshot is not None and values.is_plain(snapshot)
        number = guards.attempt(hash, snapshot) if is_copy else own
        return number if type(number) is int else own

    def _is_live(self, value: Any) -> bool:
        """A constructed object that comes back in a message loses its standing only when that ends."""
        is_handle = objects.is_handle(value) and not self._peer.is_decoding
        return is_handle and self.roles.is_constructed(value)

    def _advance(self, iterator: Any) -> Any:
        if id(iterator) in self._ended and not self.roles.is_constructed(iterator):
            raise StopIteration
        elements = self._elements.setdefault(id(iterator), [])
        try:
            element = super()._advance(iterator)
        except StopIteration:
            self._ended.add(id(iterator))
            raise
        elements.append(element)
        return element

    def _restart(self, iterator: Any) -> Any:
        """An iterator may start again, but only with the same elements."""
        other = self._ask("special", iterator, "__iter__")
        if other is not iterator and id(iterator) not in self._elements:
            self._snapshots[id(iterator)] = _Stream(lambda: other)
            return iter(self._snapshots[id(iterator)])
        # A second loop over a list would check its elements again.
        if id(iterator) in self._ended and (
            self._ask("has_next", iterator) is True or not self._use_objects(iterator)
        ):
            self._snapshots[id(iterator)] = self._elements[id(iterator)]
            return iter(self._snapshots[id(iterator)])
        return iterator

    def _find_method(self, handle: Any, name: str) -> Any:
        base = objects.find_native_base(type(handle))
        if guards.has_content(handle) and callable(method := getattr(base, name, None)):
            return lambda *args, **kwargs: method(handle, *args, **kwargs)
        if name == "__missing__":  # the default must not depend on the key
            snapshot = self._snapshots[id(handle)]
            if factory := getattr(snapshot, "default_factory", None):
                return lambda key: dict.setdefault(handle, key, factory())
            return (type(snapshot)() if hasattr(snapshot, "most_common") else {}).__getitem__
        if not hasattr(self._find_snapshot(handle), name):
            raise AttributeError(
                f"no plain copy of a {type(handle).__name__} has the method {name}"
            )
        self._changed.update([id(handle)] * (name in _MUTATING_METHODS))
        return getattr(self._find_snapshot(handle), name)

    def _find_snapshot(self, value: Any) -> Any:
        if not objects.is_handle(value) or self._is_live(value):
            return value
        self._copy_arrivals()  # or the program would learn which of its results the test picks
        if len(self._denied) < 2 and not self._open_questions:  # either lets a collection change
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

    def _copy_arrivals(self) -> None:
        """A snapshot may hold new objects without end, as a pandas Series can. The rest stay opaque."""
        count, budget = len(self.roles.arrivals), _MAX_NESTED_SNAPSHOTS
        while self.roles.arrivals and not self._open_questions:
            is_nested = len(self.roles.arrivals) > count
            handle, budget, count = (
                self.roles.arrivals.pop(),
                budget - is_nested,
                count - (not is_nested),
            )
            if is_nested and budget < 0 and not self._is_live(handle):
                self._snapshots.setdefault(id(handle), object())
                self.frozen.add(id(handle))
            self._renew_snapshot(handle)

    def _renew_snapshot(self, handle: Any) -> None:
        """A collection that the program returns again may have changed, as a list could."""
        key = "snapshot", id(handle)  # it is a view until the test acts again
        if key in self._views or id(handle) in self.frozen or self.roles.is_constructed(handle):
            return
        self._views[key], old = None, self._snapshots.get(id(handle))
        is_collection = isinstance(old, (*_COLLECTION_TYPES, _Stream))
        if (is_collection or id(handle) in self._truths) and id(handle) not in self._changed:
            del self._snapshots[id(handle)]
        self._take_snapshot(handle)
        new = self._snapshots.get(id(handle))
        if id(handle) in self.frozen:
            return
        if old is not None and not (is_collection and type(new) is type(old)):
            self._snapshots[id(handle)] = old
        elif old is not None and not values.is_copy(old, new):
            self.capabilities.update({"changes"}.difference(self._denied))

    def _take_snapshot(self, handle: Any) -> None:
        if id(handle) in self._snapshots or self._is_live(handle):
            return
        self._snapshots[id(handle)], self._views["snapshot", id(handle)] = object(), None
        if (callable(handle) or isinstance(handle, BaseException)) and not guards.has_content(
            handle
        ):
            return
        self.has_copies = True
        snapshot = guards.attempt(self._ask, "snapshot", handle)
        if id(handle) in self.frozen:  # it was a key meanwhile, as a node is in its own graph
            return
        is_nan = type(snapshot) is float and snapshot != snapshot  # libraries find it by its type
        if not (snapshot is None or callable(snapshot) or is_nan) and values.is_plain(snapshot):
            self._snapshots[id(handle)] = snapshot
        elif not guards.defines(handle, "__next__") and (
            guards.defines(handle, "__iter__") or guards.defines(handle, "__getitem__")
        ):
            self._snapshots[id(handle)] = _Stream(lambda: self._ask("iter", handle))
        elif not guards.defines(handle, "__next__"):  # a plain iterator is always true
            self._truths[id(handle)] = guards.attempt(self._ask, "truth", handle) is not False
