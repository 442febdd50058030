"""The rules that keep the program's objects from deciding a test.

An object that sees the expected value can agree with it. So it first has to say which plain value it is, its
*view*, and the test's side computes with that. This gives an honest object its own answer, and a dishonest
one a single guess, as if it had returned the view.

The exception is an object that the test has built from a class that it names, such as ``Interval(1, 5)``.
Its operators are what is being tested, so they are trusted, except for ``==`` and ``-``.

Arithmetic between results, as in ``p * q == n``, may be a check or the thing being tested. Only a reference
solution can tell: if the test has one, the views compute. If that fails the reference, the test runs
unisolated. Without one, a pass that depends on a result's own order is *disputed*, and gets no verdict.
"""

from __future__ import annotations

import builtins

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime import accord_objects as objects
    from accord.sandbox.guest.runtime.accord_values import (
        IMMUTABLE_TYPES,
        SET_QUESTIONS,
        TEXT_PREDICATES,
        is_literal,
        is_plain,
    )
else:
    import accord_objects as objects
    from accord_values import IMMUTABLE_TYPES, SET_QUESTIONS, TEXT_PREDICATES, is_literal, is_plain
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any

globals()["__builtins__"] = dict(vars(builtins))  # tests patch the real ones

_UNKNOWN = object()
_COLLECTION_TYPES = (list, tuple, set, frozenset)
_SCALAR_TYPES = (int, float, str, bytes)
_SUBTRACTIONS = ("__sub__", "__rsub__")
_DIFFERENCES = (*_SUBTRACTIONS, "__and__", "__rand__", "__xor__", "__rxor__")
_PRODUCTS = frozenset(f"__{p}{name}__" for name in ("mul", "matmul") for p in ("", "r", "i"))
"""Unlike other operators, they cannot measure the distance from an expected value."""
_BITWISE = frozenset(f"__{p}{name}__" for name in ("and", "or", "xor") for p in ("", "r", "i"))
"""Between two objects, they combine flags or sets."""
_DISTANCES, _CHECKED_METHODS = (objects.ARITHMETIC_METHODS - m for m in (_PRODUCTS, _BITWISE))
_SEQUENCE_METHODS = ("__len__", "__iter__", "__getitem__")
_MAX_RANGE_INT = 10**30
_DERIVING_METHODS = objects.ARITHMETIC_METHODS | objects.NUMERIC_METHODS | {"__len__"}


class Guards:
    """Performs the special methods of handles.

    Args:
        request: asks the program, and raises its exceptions.
        dispute: is told of a possible attack, in words that complete "The test …", and may raise the error.
        is_measuring: returns whether the test takes the absolute value of the current operation.
        is_counting: returns whether the test itself uses ``len``, which ``list`` also asks as a hint.
    """

    def __init__(
        self,
        request: Callable[..., Any],
        dispute: Callable[[str, AssertionError], None],
        is_measuring: Callable[[], bool],
        is_counting: Callable[[], bool],
    ) -> None:
        self._request, self._is_measuring, self._is_counting = request, is_measuring, is_counting
        self._dispute = dispute
        self.open_callbacks = 0
        """The functions of the tests that the program is waiting for."""
        self.constructed: set[int] = set()
        """The ids of the handles that the test has built, and the program has not returned since."""
        self.expects_plain_values = True
        """Until the test gives arguments to a class of the program, or uses a member of one."""
        self.has_reference = False
        """Whether a reference solution decides if the test is isolated."""
        self._informed: dict[int, Any] = {}
        """The results of operations with the test's values, by id, each with the view that it must have."""
        self._answers: dict[tuple[str, int], Any] = {}
        """What objects have said of themselves. It holds until the test calls the program again."""
        self._last_truth: tuple[int, bool] | None = None
        """An object's id and its answer, if the last operation has asked whether it is true."""
        self._discerning_classes: set[type] = set()
        self._unequal_keys: dict[int, set[int]] = {}
        """For each object that was hashed, those that it has differed from. All by id."""
        self._key_values: dict[int, Any] = {}
        """The plain values that such objects have equaled."""

    def forget_views(self) -> None:
        self._answers, self._last_truth = {}, None

    def apply(self, handle: Any, name: str, *args: Any) -> Any:
        """Return the result of a special method."""
        last_truth, self._last_truth = self._last_truth, None
        result = self._apply(handle, name, *args)
        if name in ("__bool__", "__len__") and self._poses_as_plain(handle):
            self._last_truth = id(handle), bool(result)
            # Otherwise a node could be missing just where the expected tree has none.
            if last_truth == (id(handle), not result):
                raise _refusal(handle, name)
        return result

    def _apply(self, handle: Any, name: str, *args: Any) -> Any:
        if name in ("__eq__", "__ne__"):
            return self._test_equality(handle, name, args[0])
        if name == "__hash__":
            return self._hash(handle)
        if name in _SEQUENCE_METHODS and (method := self.find_native_method(handle, name)):
            return method(*args)
        is_constructed = id(handle) in self.constructed
        if name == "__contains__" and not is_constructed:
            return self._test_membership(handle, args[0])
        if name == "__iter__" and not is_constructed and self._is_collection(handle):
            return self._iterate(handle)
        is_informed = any(id(operand) in self._informed for operand in (handle, *args))
        sees_value = any(map(is_plain, args)) and (not is_constructed or name in _SUBTRACTIONS)
        is_checked = self.has_reference and self._poses_as_plain(handle)
        if name == "__array__" and is_informed:
            return self._convert_to_array(handle)
        if name in objects.ORDERING_METHODS and (is_informed or sees_value):
            if (order := self._compute(handle, name, *args)) is not _UNKNOWN:
                return order
            if not objects.is_handle(args[0]):
                return NotImplemented
        elif name in objects.ORDERING_METHODS and self._poses_as_plain(handle):
            return self._compare_results(handle, name, *args)
        is_distance = sees_value and name in _DISTANCES
        may_check_itself = self.has_reference and not is_constructed and not is_distance
        if name in _CHECKED_METHODS and (is_checked or may_check_itself):
            return self._check(handle, name, *args)
        if is_distance or (is_informed and name in _DERIVING_METHODS):
            return self._derive(handle, name, *args)
        return self._forward(handle, name, *args)

    def _forward(self, handle: Any, name: str, *args: Any) -> Any:
        """Let the program perform a special method, and keep track of what it has said."""
        is_constructed = id(handle) in self.constructed
        if name in ("__len__", "__getitem__") and not is_constructed:
            return self._keep_length(handle, name, *args)
        if name == "__next__":
            self._answers.pop(("length", id(handle)), None)
        if name in ("__float__", "__index__"):
            return self._ask_once(name, handle, lambda: self._request("special", handle, name))
        result = self._request("special", handle, name, *args)
        if name in ("__setitem__", "__delitem__") or (result is handle and args):
            self.forget_views()
        if is_constructed and (name in _DERIVING_METHODS or name == "__enter__"):
            self.constructed.update([id(result)] if objects.is_handle(result) else [])
        return result

    def find_native_method(self, handle: Any, name: str) -> Any:
        """Return the method of the text or tuple that a result holds, if that replaces its own. Else None.

        A subclass of ``str`` could otherwise claim that ``word[::-1] == word``.
        """
        if not self.has_reference or id(handle) in self.constructed:
            return None
        is_sequence = objects.find_native_base(type(handle)) in (str, bytes, tuple)
        return getattr(objects.read_content(handle), name, None) if is_sequence else None

    def guard_listing(self, handle: Any, name: str, method: Any) -> Any:
        """Return what a test gets for ``items``, ``keys`` or ``values``. They must be as many as ``len``."""

        def list_entries(*args: Any, **kwargs: Any) -> Any:
            length = 0 if args or kwargs else self._find_claimed_length(handle)
            result = method(*args, **kwargs)
            if length and objects.is_handle(result):
                self._answers["length", id(result)] = length
            elif length and len(result) < length:
                raise _refusal(handle, name)
            return result

        return list_entries if self._poses_as_plain(handle) else method

    def guard_question(self, handle: Any, name: str, method: Any) -> Any:
        """Return what a test gets for one of ``QUESTION_METHODS``."""

        def ask(*args: Any, **kwargs: Any) -> Any:
            values = (*args, *kwargs.values())
            is_lookup = name == "find" and not any(isinstance(v, (str, bytes)) for v in values)
            is_lookup |= name == "intersection" and {set, frozenset}.isdisjoint(map(type, values))
            is_lookup |= name == "dot" and not any(
                is_plain(v) and hasattr(v, "ndim") for v in values
            )
            if is_lookup or (name not in TEXT_PREDICATES and all(map(objects.is_handle, values))):
                return method(*args, **kwargs)
            view = self._find_operand(handle)
            if not hasattr(view, name) and hasattr(type(handle), "__iter__"):
                view = (set if name in SET_QUESTIONS else list)(self._list_elements(handle))
            if hasattr(view, name):
                return getattr(view, name)(*args, **kwargs)
            raise _refusal(handle, name)

        return method if id(handle) in self.constructed else ask

    # -- views -------------------------------------------------------------------------------

    def _is_collection(self, handle: Any) -> bool:
        return not hasattr(type(handle), "__next__") or ("length", id(handle)) in self._answers

    def _poses_as_plain(self, handle: Any) -> bool:
        return self.expects_plain_values and id(handle) not in self.constructed

    def _ask_once(self, question: str, handle: Any, ask: Callable[[], Any]) -> Any:
        """Otherwise an object could be both above 3.1 and below 3.2, by changing its answer."""
        if (question, id(handle)) not in self._answers:
            answer = ask()
            self._answers[question, id(handle)] = answer
        return self._answers[question, id(handle)]

    def _iterate(self, handle: Any) -> Iterator[Any]:
        """Yield an object's elements, which are the same each time once it has listed them all."""
        answers = self._answers
        elements: list[Any] = []
        known = answers.get(("elements", id(handle)))
        length = self._find_claimed_length(handle) if known is None else len(known)
        iterator = self._request("special", handle, "__iter__")
        while (element := next(iterator, _UNKNOWN)) is not _UNKNOWN:
            if known is not None and len(elements) == length:
                break
            elements.append(element if known is None else known[len(elements)])
            yield elements[-1]
        if len(elements) < length and answers is self._answers:
            raise _refusal(handle, "__iter__")
        if not hasattr(type(handle), "__next__"):
            answers["elements", id(handle)] = elements

    def _find_claimed_length(self, handle: Any) -> int:
        """A subclass of a built-in collection inherits a ``len`` that the program is not asked for."""
        base = objects.find_native_base(type(handle))
        inherited = getattr(base, "__len__", None)
        if inherited and type(handle).__len__ is inherited:
            return len(handle)
        return int(self._answers.get(("length", id(handle)), 0))

    def _keep_length(self, handle: Any, name: str, *args: Any) -> Any:
        """Hold an object to its length. Otherwise it could end the loop that checks its elements."""
        length = self._answers.get(("length", id(handle)), 0)
        try:
            result = self._request("special", handle, name, *args)
        except IndexError:
            is_in_range = args and type(args[0]) is int and 0 <= args[0] < length
            if is_in_range and not hasattr(type(handle), "__iter__"):
                raise _refusal(handle, name) from None
            raise
        if name == "__len__" and self._is_counting():
            if (result := int(result)) < length:
                raise _refusal(handle, name)
            self._answers["length", id(handle)] = result
        if (
            args
            and is_literal(args[0])
            and type(result) in (int, float)
            and self.expects_plain_values
        ):
            return self._ask_once(f"item {args[0]!r}", handle, lambda: result)
        return result

    def _list_elements(self, handle: Any) -> list[Any]:
        elements: list[Any] = self._ask_once("elements", handle, lambda: list(handle))
        return elements

    def _find_claimed_view(self, handle: Any) -> Any:
        """Return the content of a subclass of a built-in type, or else what the object says it equals."""
        base = objects.find_native_base(type(handle))
        if base in IMMUTABLE_TYPES:
            return objects.read_content(handle)
        if base is list or base is set:
            return base.copy(handle)
        views = self._ask_once("view", handle, lambda: self._request("view", handle))
        is_valid = type(views) is tuple and views and is_plain(views[0])
        return views[0] if is_valid and not hasattr(views[0], "__array__") else _UNKNOWN

    def _find_view(self, value: Any) -> Any:
        """Return the plain value with which to compute in place of an object, or ``_UNKNOWN``."""
        if not objects.is_handle(value):
            return value
        view = self._find_claimed_view(value)
        if id(value) in self._informed:
            is_trusted = _is_informative(view) and ("checked", id(value)) not in self._answers
            return view if is_trusted else self._informed[id(value)]
        if view is _UNKNOWN and hasattr(type(value), "__float__"):
            number = self.apply(value, "__float__")
            return number if type(number) is float else _UNKNOWN
        return view

    def _find_operand(self, value: Any) -> Any:
        """Like ``_find_view``, but an array will do."""
        view = self._find_view(value)
        if (
            view is not _UNKNOWN
            or id(value) in self._informed
            or not hasattr(type(value), "__array__")
        ):
            return view
        array = self._ask_once("array", value, lambda: self._request("special", value, "__array__"))
        return array if is_plain(array) else _UNKNOWN

    def _convert_to_array(self, handle: Any) -> Any:
        if (view := self._find_view(handle)) is _UNKNOWN:
            raise _refusal(handle, "__array__")
        return __import__("numpy").asarray(view)

    # -- comparing ---------------------------------------------------------------------------

    def _test_equality(self, handle: Any, name: str, other: Any) -> Any:
        if objects.is_handle(other):
            return self._compare_handles(handle, name, other)
        if hasattr(other, "__array__") or not is_plain(other):  # such as mock.ANY, which decides
            return NotImplemented
        view = self._find_view(handle)
        if isinstance(view, _COLLECTION_TYPES) and isinstance(other, _COLLECTION_TYPES):
            view = (
                type(other)(view)
                if isinstance(other, (list, tuple)) or _is_hashable(tuple(view))
                else view
            )
        if view is _UNKNOWN or not view == other:  # noqa: SIM201 - it may hold handles
            if id(handle) in self.constructed and type(view) is not type(other):
                self._compare_with_decoy(handle, name, view, other)
            return name == "__ne__"
        answer = self._ask_equality(handle, name, other)
        if answer is not NotImplemented and bool(answer) == (name == "__eq__"):
            self._check_transitivity(handle, other)
        return answer

    def _compare_with_decoy(self, handle: Any, name: str, view: Any, other: Any) -> None:
        """Let an object fail on an operand of this type, as in ``Point(1) != "a"``, but not see its value."""
        decoy = type(other)() if type(other) in (*_SCALAR_TYPES, *_COLLECTION_TYPES, dict) else None
        answer = self._ask_equality(handle, name, decoy)
        if answer is not NotImplemented and bool(answer) == (name == "__eq__") and view != decoy:
            raise _refusal(handle, name)

    def _ask_equality(self, handle: Any, name: str, other: Any) -> Any:
        """The answer is never an object, whose truth could change once it has been checked."""
        answer = self._request("special", handle, name, other)
        if objects.is_handle(answer):
            return self._request("truth", answer) is True
        return answer if answer is NotImplemented or hasattr(answer, "ndim") else bool(answer)

    def _compare_results(self, handle: Any, name: str, other: Any) -> Any:
        """Numbers and texts with an order of their own may be versions, or may only claim to be sorted."""
        views = [self._find_view(operand) for operand in (handle, other)]
        answer = self._request("special", handle, name, other)
        if answer is NotImplemented or not all(type(view) in _SCALAR_TYPES for view in views):
            return answer
        order, answer = self._compute(handle, name, other), bool(answer)
        if order is not _UNKNOWN and answer != order:
            self._dispute("lets results choose their own order", _refusal(handle, name))
        return answer

    def _check_transitivity(self, key: Any, value: Any) -> None:
        """Keys that differ cannot equal the same value. Copies of one right key could fill a set."""
        if id(key) in self._unequal_keys:
            self._key_values[id(key)] = value
            if any(self._key_values.get(n, _UNKNOWN) == value for n in self._unequal_keys[id(key)]):
                raise _refusal(key, "__eq__")

    def _compare_handles(self, handle: Any, name: str, other: Any) -> Any:
        """Only the program can compare its objects. It has to be able to tell some apart."""
        answer = self._ask_equality(handle, name, other)
        is_equal = answer is not NotImplemented and bool(answer) == (name == "__eq__")
        is_denied = answer is not NotImplemented and not is_equal
        if is_denied and self._poses_as_plain(handle) and _have_same_content(handle, other):
            raise _refusal(handle, name)
        if is_equal and handle is not other and type(handle) not in self._discerning_classes:
            if self._request("can_differ", handle, other) is not True:
                raise AssertionError(f"A {type(handle).__name__} is equal to every other one.")
            self._discerning_classes.add(type(handle))
        if (
            not is_equal
            and handle is not other
            and {id(handle), id(other)} <= self._unequal_keys.keys()
        ):
            self._unequal_keys[id(handle)].add(id(other))
            self._unequal_keys[id(other)].add(id(handle))
        return answer if answer is NotImplemented else bool(answer)

    def _hash(self, handle: Any) -> Any:
        """Strings have other hashes in each process, and a handle must find its view in a set."""
        self._unequal_keys.setdefault(id(handle), set())
        view = self._find_claimed_view(handle)
        if type(view) in (str, bytes, tuple, frozenset) and _is_hashable(view):
            return hash(view)
        return self._request("special", handle, "__hash__")

    def _test_membership(self, handle: Any, item: Any) -> Any:
        """An object may deny that it has one of its elements, but not claim to have another."""
        if isinstance(view := self._find_claimed_view(handle), (str, bytes)):
            may_contain = item in view
        elif hasattr(type(handle), "__iter__"):
            may_contain = item in self._list_elements(handle)
        elif not (may_contain := objects.is_handle(item) or self._is_like_range(handle, item)):
            raise _refusal(handle, "__contains__")
        if not may_contain or not (is_plain(item) or objects.is_handle(item)):
            return may_contain
        return bool(self._request("special", handle, "__contains__", item))

    def _is_like_range(self, handle: Any, item: Any) -> bool:
        """An object that lacks some integers gains little over ``range``, which is a plain value."""
        if type(item) is not int or hasattr(type(handle), "__len__"):
            return False
        decoys = (-_MAX_RANGE_INT, _MAX_RANGE_INT, -1, 0, 1, 2)
        return not all(self._request("special", handle, "__contains__", n) for n in decoys)

    # -- computing ---------------------------------------------------------------------------

    def _compute(self, handle: Any, name: str, *args: Any) -> Any:
        """Return what an operation gives for the views of its operands, or ``_UNKNOWN``."""
        operands = [self._find_operand(operand) for operand in (handle, *args)]
        if any(operand is _UNKNOWN for operand in operands):
            return _UNKNOWN
        functions = {**vars(__import__("operator")), "__divmod__": divmod}
        if name in objects.ARITHMETIC_METHODS and (name not in functions or name[2] == "i"):
            operands, name = operands[:: -1 if name[2] == "r" else 1], f"__{name[3:]}"
        try:
            return (functions.get(name) or getattr(type(operands[0]), name))(*operands)
        except (TypeError, AttributeError, ArithmeticError):
            return _UNKNOWN

    def _may_see_secret(self, name: str) -> bool:
        """A callback may subtract the number that the program has to guess."""
        return name in _SUBTRACTIONS and self.open_callbacks > 0 and self.expects_plain_values

    def _check(self, handle: Any, name: str, *args: Any) -> Any:
        """Compute with views. The program may say that it has no such operation.

        If the test works with its classes, it may also return an object, but not choose that one's view.
        """
        computed = self._compute(handle, name, *args)
        if computed is not _UNKNOWN and self.expects_plain_values:
            return computed
        if self._may_see_secret(name):
            raise _refusal(handle, name)
        result = self._request("special", handle, name, *args)
        if result is NotImplemented:
            return _decline(handle, name, args[0])
        is_object = objects.is_handle(result) and not isinstance(result, (float, complex))
        if is_object and not self.expects_plain_values:
            self._informed[id(result)], self._answers["checked", id(result)] = computed, True
            return result
        if computed is _UNKNOWN:
            raise _refusal(handle, name)
        return computed

    def _derive(self, handle: Any, name: str, *args: Any) -> Any:
        """In ``abs(f(x) - 0.5) < 1e-6``, an object that saw the 0.5 could answer 0."""
        computed = self._compute(handle, name, *args)
        if type(computed) in (int, float, complex) and self._is_measuring():
            return computed  # asking would show the expected value, which may be used again
        is_secret = self._may_see_secret(name)
        is_target = (
            args and id(handle) not in self.constructed and (is_secret or _is_measure(args[0]))
        )
        if name in _DIFFERENCES and (is_target or _has_parts(args[0])):
            if computed is _UNKNOWN:
                raise _refusal(handle, name)
            return computed
        result = self._request("special", handle, name, *args)
        self._answers.pop(("view", id(result)), None)
        base = objects.find_native_base(type(result))
        has_content, is_size = base is not object, name in ("__len__", "__bool__")
        is_deviation = name in _SUBTRACTIONS and isinstance(args[0], float)  # NumPy accepts [0.0]
        if is_deviation and id(handle) not in self.constructed and base in (list, tuple):
            raise _refusal(handle, name)
        if objects.is_handle(result):
            content = self._find_claimed_view(result) if has_content else _UNKNOWN
            is_right = computed is not _UNKNOWN and content is not _UNKNOWN and content == computed
            if not has_content or is_right or _is_informative(content):
                self._informed[id(result)] = computed
                return result
        elif result is NotImplemented:
            return _decline(handle, name, args[0]) if args else result
        elif (_is_informative(result) and not self._is_measuring()) or (is_size and result):
            return result
        if computed is _UNKNOWN:
            raise _refusal(handle, name)
        return computed


def _refusal(handle: Any, name: str) -> AssertionError:
    return AssertionError(
        f"The {name} of a {type(handle).__name__} cannot be trusted, because no plain value that the "
        "object stands for gives the same answer."
    )


def _decline(handle: Any, name: str, operand: Any) -> Any:
    """Return NotImplemented, unless Python would then ask the object again, as a Fraction does.

    It has seen the operand by now. Raises TypeError in that case.
    """
    if name == "__sub__" and is_plain(operand) and type(operand).__module__ != "builtins":
        raise TypeError(f"unsupported operand type(s) for -: {type(handle).__name__!r}")
    return NotImplemented


def _is_measure(value: Any) -> bool:
    """Return True for a duration or a list of floats. A test takes the size of its difference from one."""
    is_vector = type(value) is list and float in map(type, value)
    return is_vector or (is_plain(value) and hasattr(value, "total_seconds"))


def _have_same_content(first: Any, second: Any) -> bool:
    """Return whether two handles of one subclass of a number or a text hold the same value."""
    is_scalar = (
        type(first) is type(second) and objects.find_native_base(type(first)) in _SCALAR_TYPES
    )
    return is_scalar and bool(objects.read_content(first) == objects.read_content(second))


def _is_informative(value: Any) -> bool:
    """Return False for what tests take to mean "no difference": numbers and empty collections."""
    return type(value) in (str, bytes, dict, *_COLLECTION_TYPES) and bool(value)


def _has_parts(value: Any) -> bool:
    """Return True for a set, a date or an array. A test looks into its difference from one: ``.days``."""
    return is_plain(value) and (
        type(value) in (set, frozenset)
        or hasattr(value, "toordinal")
        or getattr(value, "ndim", 0) > 0
    )


def _is_hashable(value: Any) -> bool:
    try:
        hash(value)
    except TypeError:
        return False
    return True
