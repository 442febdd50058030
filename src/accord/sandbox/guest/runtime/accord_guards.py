"""Asks the program's real objects, and tells an attack from what a test may mean. This is the *live* run.

No pass counts as isolated on these rules alone (``accord_snapshots``). They say: unless the test expects an
object (``accord_roles``), an object may give only the answers of one plain value, its *view*. It has to say
which that is before it sees anything of the test's.

Any other answer is *disputed*. The test goes on as it would in one process, and may yet show that it expects
an object. If it does not, its pass does not count.
"""

from __future__ import annotations

import _operator
import builtins

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime import accord_objects as objects
    from accord.sandbox.guest.runtime import accord_roles as roles
    from accord.sandbox.guest.runtime import accord_values as values
else:
    import accord_objects as objects
    import accord_roles as roles
    import accord_values as values
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from typing import Any

globals()["__builtins__"] = dict(vars(builtins))  # tests patch the real ones

_UNKNOWN = object()
_LENGTH, _TRUTH = ("length", None), ("truth", None)
_SCALAR_TYPES = (bool, int, float, str)
_COLLECTION_TYPES = (list, tuple, set, frozenset)
_SEQUENCE_TYPES = (list, tuple, str, bytes, bytearray, range)
_FUNCTIONS = {
    **{f"__{name.strip('_')}__": function for name, function in vars(_operator).items()},
    **{
        f"__{f.__name__}__": f
        for f in (divmod, int, float, complex, bool, len, iter, reversed, hash)
    },
    "__array__": lambda value: __import__("numpy").asarray(value),
}
DIFFERENCES = frozenset(f"__{p}{name}__" for name in ("sub", "and", "xor") for p in ("", "r", "i"))
"""With these, tests measure how far a result is from the expected value."""
UPDATES = frozenset(name for name in objects.ARITHMETIC_METHODS if name[2] == "i")
TEXT_METHODS = frozenset(("__str__", "__repr__", "__format__"))
ACTIONS = ("__missing__", "__setitem__", "__delitem__", "__enter__")
_CONVERSIONS = ("__index__", "__float__", "__int__", "__complex__", "__fspath__", "__array__")
_UNARY_METHODS = objects.NUMERIC_METHODS | {*_CONVERSIONS, "__invert__", "__bytes__"}
_OPAQUE_USES = objects.ARITHMETIC_METHODS | {"__str__", "__repr__", "=="}
"""These take no answer from an object. ``==`` stands for being equal to another object."""
CONTENT_METHODS = ("items", "keys", "values", "copy", "tolist", "flatten", "ravel", "most_common")
"""These return all that a collection holds."""
_DECOY_NUMBERS = (-(10**30), 10**30)


class Dispute:
    """An answer that an honest program and an attack could both give. ``reason`` completes "The test …".

    Args:
        subjects: it is settled if the test shows that it expects an object for any of them.
        is_attack: returns True if an honest program hardly gives this answer.
        result: an answer that stands for no plain value. It is harmless if the test takes none from it.
        is_tested_class: whether the object that has answered is of a class that the test names.
    """

    def __init__(
        self,
        reason: str,
        subjects: Sequence[roles.Role] = (),
        is_attack: Callable[[], bool] = bool,
        result: roles.Role | None = None,
        *,
        is_tested_class: bool = False,
    ) -> None:
        self.is_tested_class = is_tested_class
        self.reason, self.is_attack, self._result = reason, is_attack, result
        self._subjects = [role for role in subjects if not role.is_aliased]

    def is_settled(self) -> bool:
        result = self._result
        if result and result.uses and result.uses <= _OPAQUE_USES and not result.is_aliased:
            return True
        return any(role.shows_object() for role in self._subjects)


class _Question:
    """An operator or a method of a handle, with its arguments. ``ask`` has the program answer it."""

    def __init__(
        self, handle: Any, name: str, args: Sequence[Any], ask: Callable[..., Any]
    ) -> None:
        self.handle, self.name, self.args, self.ask = handle, name, args, ask
        self.handles = [handle, *filter(objects.is_handle, args)]
        self.shows_value = len(self.handles) <= len(args)
        """Whether asking shows the program a value of the test, which may be the expected one."""

    def is_answer_constant(self, answer: Any) -> bool:
        """Return whether the program gives this answer for absurd arguments, too."""
        operand = self.args[0] if self.args else None
        if (kind := type(operand)) in (int, float):
            decoys = [*map(kind, _DECOY_NUMBERS)]
        elif kind in (str, dict, *_COLLECTION_TYPES):
            decoys = [kind(dict.fromkeys(_DECOY_NUMBERS, 0))]
        else:
            return self.shows_value or not self.args
        answers = (attempt(self.ask, decoy, *self.args[1:]) for decoy in decoys)
        return all(objects.is_handle(a) or (type(a), a) == (type(answer), answer) for a in answers)


class Guards:
    """Performs the special methods of handles, and the methods with which tests check plain values."""

    def __init__(self, peer: objects.Peer) -> None:
        self._peer, self.roles = peer, roles.Roles()
        self.disputes: list[Dispute] = []
        self.capabilities: set[str] = set()
        """Those that the program has used. ``core.model.result`` defines them."""
        self.has_copies = False
        """Whether a snapshot may have answered otherwise than the real object."""
        self.frozen: set[int] = set()
        """The ids of the constants and keys, whose snapshots are final."""
        self.open_callbacks = 0
        """The functions of the tests that the program is waiting for."""
        self._open_questions = 0
        self._views: dict[tuple[Any, ...], Any] = {}
        """What objects have said that they are. It holds until the test acts on the program again."""
        self._facts: dict[int, dict[tuple[str, Any], Any]] = {}
        """Likewise, their length, truth and elements. By id."""
        self._attributes: dict[tuple[int, str], Any] = {}
        """Likewise, by id and name."""
        self._withheld: tuple[_Question, Any] | None = None
        """Likewise, the last ``==`` that a view has answered in the program's place, with the answer."""
        self._key_views: dict[int, Any] = {}
        """The views of the keys in the program's sets and dictionaries, by id. These never change."""
        self._elementwise: _Question | None = None
        """An ``==`` with one value, which a column of a table would have answered with a mask."""
        self._discerning_classes: set[tuple[type, str]] = set()

    def forget(self) -> None:
        """Let objects change, because the test has acted. The program cannot bring that about."""
        if not (self._open_questions or self._peer.is_decoding):
            self._views, self._facts, self._attributes, self._withheld = {}, {}, {}, None

    def apply(self, handle: Any, name: str, *args: Any) -> Any:
        """Return the result of a special method."""
        if name in ACTIONS or self._peer.codec.has_changes():  # it may wrap that container
            self.forget()
        question = self._pose(handle, name, *args)
        if name == "__iter__" and defines(handle, "__next__") and self._find_length(handle) is None:
            return question.ask()
        if name == "__next__":
            return self._advance(handle)
        if name in ("__eq__", "__ne__"):
            return self._test_equality(question)
        self.roles[handle].uses.add("__str__" if name == "__format__" and not args[0] else name)
        if name in ACTIONS:
            return self._peer.request("special", handle, name, *args)
        if name == "__hash__":
            return self._hash(question)
        if name in objects.ARITHMETIC_METHODS:
            return self._calculate(question)
        if name in objects.ORDERING_METHODS:
            return self._compare(question)
        if name == "__contains__":
            return self._test_membership(question)
        return question.ask(*args) if self.roles.is_built(handle) else self._read(question)

    def _advance(self, iterator: Any) -> Any:
        self.roles[iterator].uses.add("__next__")
        self._facts.pop(id(iterator), None)
        self._attributes = {}
        return self._peer.request("special", iterator, "__next__")

    def read_attribute(self, handle: Any, name: str, fetch: Callable[[], Any]) -> Any:
        """Return an attribute of any object or module."""
        if (id(handle), name) in self._attributes and self._peer.codec.has_changes():
            self.forget()
        value = fetch()
        if (callable(value) or hasattr(type(value), "__next__")) and not has_content(value):
            return value
        first = self._attributes.setdefault((id(handle), name), value)
        return value if values.is_copy(value, first) else self._choose_reading(first, value)

    def freeze(self, value: Any) -> None:
        """Take a value of the program that the test may compare results with."""

    def wrap_factory(self, factory: Any) -> Any:
        """As for ``Codec``."""
        return factory

    def _choose_reading(self, _first: Any, latest: Any) -> Any:
        return latest

    def prepare_argument(self, argument: Any) -> Any:
        """Return what the program gets for an argument of a call."""
        return argument

    def get_attribute(self, handle: Any, name: str, fetch: Callable[[], Any]) -> Any:
        """Return what the test gets for an attribute that is not special. ``fetch`` asks the program."""
        value = self.read_attribute(handle, name, fetch)
        self.roles[handle].uses.add(name)
        if self.roles.is_built(handle) or name[0].isupper():
            return value
        if not callable(value):
            is_field = self.roles.is_expected(handle)  # read_attribute has looked at it
            return (
                value
                if is_field
                else self._hold(self._pose(handle, name), ("attribute", name), value)
            )
        is_imitation = name in self.roles.passed_attributes
        return (self._guard_imitation if is_imitation else self._guard_method)(handle, name, value)

    def _guard_method(self, handle: Any, name: str, method: Any) -> Any:
        is_check = name in values.CHECKING_METHODS or name in CONTENT_METHODS
        if not is_check or self.roles.is_expected(handle):
            return method

        def call(*args: Any, **kwargs: Any) -> Any:
            ask = lambda *a: self._watch(handle, lambda: method(*a[: len(args)], **kwargs))  # noqa: E731
            question = _Question(handle, name, (*args, *kwargs.values()), ask)
            if name in CONTENT_METHODS and not question.args:
                return self._list_entries(question)
            return self._call_method(
                question, lambda view, *a: getattr(view, name)(*a[: len(args)], **kwargs)
            )

        return call

    def _guard_imitation(self, handle: Any, name: str, method: Any) -> Any:
        """A class of the tests has that method too, as in ``f(Size(1)).equals(Size(2))``."""

        def call(*args: Any, **kwargs: Any) -> Any:
            operands = (a for a in (*args, *kwargs.values()) if not objects.is_handle(a))
            if any(hasattr(type(a), name) and not values.is_plain(a) for a in operands):
                self._dispute(self._pose(handle, name))
            return self._guard_method(handle, name, method)(*args, **kwargs)

        return call

    def check_withheld_question(self) -> Dispute | None:
        """Once the test has ended, return a dispute if the program would have answered otherwise."""
        if self._elementwise is not None:
            return Dispute(_describe(self._elementwise))
        if self._withheld is None:
            return None
        question, computed = self._withheld
        answer = attempt(question.ask, *question.args)
        if type(answer) is not bool or answer is computed:
            return None
        return Dispute(_describe(question), is_attack=lambda: question.is_answer_constant(answer))

    # -- asking ------------------------------------------------------------------------------

    def _pose(self, handle: Any, name: str, *args: Any) -> _Question:
        return _Question(handle, name, args, lambda *a: self._ask("special", handle, name, *a))

    def _ask(self, operation: str, handle: Any, *args: Any) -> Any:
        return self._watch(handle, lambda: self._peer.request(operation, handle, *args))

    def _watch(self, handle: Any, ask: Callable[[], Any]) -> Any:
        """A plain value changes nothing when it is asked. ``==`` skips the rest of an emptied dictionary."""
        change_count = self._peer.codec.change_count
        self._open_questions += 1
        try:
            return ask()
        finally:
            self._open_questions -= 1
            if self._peer.codec.change_count != change_count:
                reason = f"reads a {type(handle).__name__} that changes other values meanwhile"
                is_copied = self.has_copies and not self.roles.is_built(handle)
                self.disputes.append(
                    Dispute(reason, [self.roles[handle]] * (not is_copied), lambda: True)
                )

    def _ask_once(self, operation: str, handle: Any, *args: Any) -> Any:
        key = operation, id(handle), *(id(a) if objects.is_handle(a) else a for a in args)
        if key not in self._views:
            self._views[key] = attempt(self._ask, operation, handle, *args)
        return self._views[key]

    def _dispute(self, question: _Question, *, is_attack: bool = False) -> None:
        subjects = [self.roles[handle] for handle in question.handles]
        self.disputes.append(Dispute(_describe(question), subjects, lambda: is_attack))

    def _audit(self, question: _Question, computed: Any, *, is_attack: bool = False) -> Any:
        """Return the program's answer, and dispute it unless it is the one that the views give."""
        if question.shows_value and self.open_callbacks:  # it may be the number to guess
            if computed is not _UNKNOWN:
                return computed
            self._dispute(question, is_attack=question.name in DIFFERENCES)
        answer = question.ask(*question.args)
        if answer is NotImplemented and question.args:
            # A Fraction would go on to ask for its float, which it can now choose.
            if question.shows_value and type(question.args[0]) not in (*values.BASE_TYPES, bool):
                self._dispute(question, is_attack=is_attack)
        elif computed is _UNKNOWN or not self._are_same(answer, computed):
            subjects = [self.roles[h] for h in question.handles if not self.roles.is_built(h)]
            result = self.roles[answer] if objects.is_handle(answer) else None
            self.disputes.append(
                Dispute(
                    _describe(question),
                    [*subjects, *filter(None, [result])],
                    lambda: is_attack or (answer is True and question.is_answer_constant(True)),
                    result if result and self._find_operand(answer) is _UNKNOWN else None,
                    is_tested_class=self.roles.has_named_class(question.handle),
                )
            )
        return answer

    # -- views -------------------------------------------------------------------------------

    def _find_view(self, value: Any) -> Any:
        """Return the content of a subclass of a built-in type, or else what the object says it equals."""
        if not objects.is_handle(value):
            return value
        if id(value) in self._key_views:
            return self._key_views[id(value)]
        if (key := ("equal", id(value))) not in self._views:
            view = _UNKNOWN
            if has_content(value):
                view = objects.read_content(value)
            elif defines(value, "__eq__"):
                views = self._ask_once("view", value)
                is_valid = type(views) is tuple and views and values.is_plain(views[0])
                view = views[0] if is_valid and not hasattr(views[0], "__array__") else view
            self._views[key] = view
            facts = [*self._facts.get(id(value), {}).items()]
            if not all(self._agrees(view, *fact) for fact in facts):
                self._dispute(self._pose(value, "__eq__"))
        return self._views[key]

    def _find_operand(self, value: Any) -> Any:
        """Return the view, or else the number, path or array that the object converts to."""
        if (view := self._find_view(value)) is not _UNKNOWN:
            return view
        names = (name for name in _CONVERSIONS if defines(value, name))
        return next(
            filter(values.is_plain, (self._ask_once("special", value, n) for n in names)), _UNKNOWN
        )

    def _compute(self, question: _Question, function: Any = None) -> Any:
        """Return the answer that the views give, or ``_UNKNOWN``."""
        name, operands = question.name, [question.handle, *question.args]
        # Copies of one number that are not equal could pass for as many different integers.
        is_exact = name not in _UNARY_METHODS and int in map(type, question.args)
        operands = [*map(self._find_view if is_exact else self._find_operand, operands)]
        if any(operand is _UNKNOWN for operand in operands):
            return _UNKNOWN
        return attempt(function, *operands) if function else attempt(compute, name, *operands)

    def _are_same(self, first: Any, second: Any) -> bool:
        """Compare by views, without showing either value to the program."""
        if first is second:
            return True
        first, second = self._find_operand(first), self._find_operand(second)
        if first is _UNKNOWN or second is _UNKNOWN:
            return first is second
        if type(first) in (list, tuple) and type(second) in (list, tuple):
            return len(first) == len(second) and all(map(self._are_same, first, second))
        if hasattr(first, "ndim") or hasattr(second, "ndim"):
            return attempt(__import__("numpy").array_equal, first, second) is True
        return bool(first == second or (first != first and second != second))

    # -- comparing and calculating -----------------------------------------------------------

    def _test_equality(self, question: _Question) -> Any:
        """Even an expected object sees a plain value only if that equals its view."""
        handle, other, is_eq = question.handle, question.args[0], question.name == "__eq__"
        if objects.is_handle(other):
            return self._compare_handles(question)
        self.roles[handle].uses.add(question.name)
        is_sentinel = other is None or type(other) is object
        is_comparable = values.is_plain(other) and not hasattr(other, "__array__")
        # The view comes first, because a decoy shows the type of the expected value.
        view = converted = self._find_view(handle) if is_sentinel or is_comparable else _UNKNOWN
        if is_sentinel:
            self._compare_with_decoy(question, _UNKNOWN)
        if not is_comparable:  # mock.ANY decides itself
            return NotImplemented
        if type(view) in _COLLECTION_TYPES and type(other) in _COLLECTION_TYPES:
            is_sequence = isinstance(view, (list, tuple)) == isinstance(other, (list, tuple))
            converted = type(other)(view) if is_sequence else view
        if view is _UNKNOWN or not converted == other:  # noqa: SIM201 - it may hold handles
            if other is not None and type(view) is not type(other):
                self._compare_with_decoy(question, view)
            if view is _UNKNOWN and defines(handle, "__array__") and type(other) in _SCALAR_TYPES:
                self._elementwise = question
            self._withheld = question, not is_eq
            return not is_eq
        answer = self._ask_truth(question, other)
        if answer is not is_eq and view == other:  # unless it defers, it is equal and also not
            self.disputes.append(
                Dispute(_describe(question), is_attack=lambda: type(answer) is bool)
            )
        return answer

    def _ask_truth(self, question: _Question, other: Any) -> Any:
        """The answer is never an object, whose truth could change once it has been checked."""
        answer = question.ask(other)
        if objects.is_handle(answer):
            return self._ask("truth", answer) is True
        return answer if answer is NotImplemented else bool(answer)

    def _compare_with_decoy(self, question: _Question, view: Any) -> None:
        """Let an object fail on an operand of this type, as in ``Point(1) != "a"``, but not see its value."""
        kind = type(question.args[0])
        decoy = kind() if kind in values.BASE_TYPES else None
        try:
            is_equal = self._ask_truth(question, decoy) is (question.name == "__eq__")
        except (ValueError, LookupError, ArithmeticError):  # the decoy's fault, and not its type's
            return
        if is_equal and view != decoy and self.roles.is_built(question.handle):
            raise AssertionError(f"A {type(question.handle).__name__} is equal to everything.")

    def _compare_handles(self, question: _Question) -> Any:
        """Only the program can compare its objects. It has to be able to tell some apart."""
        handle, other = question.handles
        is_built = any(map(self.roles.is_built, question.handles))
        views = () if is_built else [*map(self._find_view, question.handles)]
        # The operator would tell it which answer is expected.
        was_equal = question.name == "__ne__" and attempt(_operator.eq, handle, other) is not False
        answer = self._ask_truth(question, other)
        answer = False if was_equal and answer is NotImplemented else answer
        is_equal = answer is (question.name == "__eq__")
        if was_equal and not is_equal:
            self.disputes.append(Dispute(_describe(question), is_attack=lambda: True))
        if any(view is not _UNKNOWN for view in views):
            is_final = answer is not NotImplemented or not has_content(other)
            if is_equal != self._are_same(*views) and (is_final or type(handle) is type(other)):
                self._dispute(question, is_attack=has_content(handle) and not is_equal)
        if is_equal:
            self._check_discernment(handle, other, "__eq__")
        for operand in () if self._peer.is_decoding else question.handles:  # the test has to ask
            self.roles[operand].uses.add("==" if is_equal or is_built else question.name)
            if is_built:
                self.roles.note_attribute(operand, "==")
        return answer

    def _check_discernment(self, handle: Any, other: Any, name: str) -> None:
        """Raise AssertionError if a comparison that has said yes cannot say no.

        The program's side finds that out, and could lie. This side cannot tell which objects should differ.
        """
        if handle is not other and (type(handle), name) not in self._discerning_classes:
            if self._ask("can_differ", handle, other, name) is not True:
                relation = "equal to" if name == "__eq__" else "both before and after"
                raise AssertionError(f"A {type(handle).__name__} is {relation} every other one.")
            self._discerning_classes.add((type(handle), name))

    def _hash(self, question: _Question) -> Any:
        """Strings have other hashes in each process, and a handle must find its view in a set."""
        view = self._find_view(question.handle)
        if self._peer.is_decoding and not self.roles.is_built(question.handle):
            self._key_views[id(question.handle)] = view
        computed = _UNKNOWN if view is _UNKNOWN else attempt(hash, view)
        if computed is not _UNKNOWN and not isinstance(view, (int, float)):
            is_broken = self.roles.is_built(question.handle) and not self._ask(
                "hashes_like", question.handle, view
            )
            return question.ask() if is_broken else computed
        is_free = computed is _UNKNOWN or self.roles.is_built(question.handle)
        return question.ask() if is_free else self._audit(question, computed)

    def _is_under_test(self, question: _Question) -> bool:
        """A product of two expected objects may be a number, which the test goes on to check."""
        is_check = question.name in DIFFERENCES or question.name in objects.ORDERING_METHODS
        if is_check and question.shows_value:
            is_measuring = question.name in DIFFERENCES and _is_measuring()
            if is_measuring or self.roles[question.handle].is_computed:
                return False
        return any(map(self.roles.is_expected, question.handles))

    def _compare(self, question: _Question) -> Any:
        if self._is_under_test(question):
            answer = question.ask(*question.args)
            if answer is True and not question.shows_value:
                self._check_discernment(question.handle, question.args[0], question.name)
            return answer
        computed = self._compute(question)
        if all(self._find_operand(o) is _UNKNOWN for o in (question.handle, *question.args)):
            computed = attempt(
                compute, question.name, self._find_order(question.handle, *question.args), 0
            )
        return self._audit(question, computed)

    def _find_order(self, left: Any, right: Any) -> int | None:
        """Return the sign of a difference. They have to give it before they learn which should be greater."""
        first, second = sorted((left, right), key=self._peer.number_of)
        sign = self._ask_once("order", first, second)
        factor = 0 if first is second else 1 if first is left else -1
        return sign * factor if type(sign) is int else None

    def _calculate(self, question: _Question) -> Any:
        handle, is_difference = question.handle, question.name in DIFFERENCES
        if self._is_under_test(question):
            result = question.ask(*question.args)
            if any(type(result) is type(operand) for operand in question.handles):
                self.roles.note_built(result, is_computed=True)
        else:
            computed, is_check = self._compute(question), question.shows_value and is_difference
            if computed is not _UNKNOWN and is_check and _is_measuring():
                return computed  # asking would show the expected value, which may be used again
            result = self._audit(
                question, computed, is_attack=is_check and type(question.args[0]) is not int
            )
        if result is handle and question.name in UPDATES:
            self.forget()
        return result

    def _test_membership(self, question: _Question) -> Any:
        handle, item = question.handle, question.args[0]
        if self._is_under_test(question) and not issubclass(type(handle), type):
            return question.ask(item)
        view = self._find_view(handle)
        if not hasattr(view, "__contains__"):
            if not defines(handle, "__iter__") or defines(handle, "__next__"):
                return self._audit(question, _UNKNOWN)
            view = iter(handle)
        is_sendable = values.is_plain(item) or objects.is_handle(item)  # mock.ANY decides itself
        return self._audit(question, item in view) if is_sendable else item in view

    def _call_method(self, question: _Question, function: Callable[..., Any]) -> Any:
        handle, name = question.handle, question.name
        computed = self._compute(question, function)
        if computed is _UNKNOWN and name in values.CHECKING_METHODS:
            if not is_plain_check(name, question.args):
                self.forget()
                return question.ask(*question.args)
            kinds = [kind for kind in (list, set) if hasattr(kind, name)]
            if kinds and defines(handle, "__iter__") and not defines(handle, "__next__"):
                computed = attempt(lambda: function(kinds[0](iter(handle)), *question.args))
        return self._audit(question, computed, is_attack=name.endswith(("difference", "section")))

    # -- reading -----------------------------------------------------------------------------

    def _read(self, question: _Question) -> Any:
        """Answer a question that shows no expected value. All such answers must fit one plain value."""
        handle, name = question.handle, question.name
        if name in ("__iter__", "__reversed__"):
            return self._iterate(question, question.ask())
        if name == "__getitem__" and type(question.args[0]) is not slice:
            return self._read_item(question)
        if name in ("__bool__", "__len__") and not self.roles.is_expected(handle):
            self._find_view(
                handle
            )  # or it could be true where that is asked, and equal False elsewhere
        if name == "__bool__":
            return self._hold(question, _TRUTH, question.ask())
        if name == "__len__":
            length = _operator.index(question.ask())
            if not defines(handle, "__bool__"):
                self._hold(question, _TRUTH, length > 0)
            # list() also asks, but only for a hint.
            is_counted = roles.is_used_by_caller("len")
            return self._hold(question, _LENGTH, length) if is_counted else length
        is_predictable = name in _UNARY_METHODS or name == "__getitem__"
        computed = self._compute(question) if is_predictable else _UNKNOWN
        if computed is not _UNKNOWN:
            return self._audit(question, computed)
        answer = question.ask(*question.args)
        if name == "__getitem__":
            indexes = attempt(range(self._find_length(handle) or 0).__getitem__, *question.args)
            self._require_length(question, answer, _operator.length_hint(indexes))
        is_repeatable = name in _UNARY_METHODS and values.is_literal(question.args)
        return self._hold(question, (name, question.args), answer) if is_repeatable else answer

    def _read_item(self, question: _Question) -> Any:
        handle, key = question.handle, question.args[0]
        length = self._find_length(handle) or 0
        try:
            answer = question.ask(key)
        except IndexError:  # without __iter__, that ends a loop
            if type(key) is int and 0 <= key < length and not defines(handle, "__iter__"):
                self._dispute(question, is_attack=True)
            raise
        is_index = type(key) is int and key >= -length and not isinstance(handle, dict)
        if is_index and self._ask_once("is_mapping", handle) is not True:
            return self._hold(question, ("element", key + length * (key < 0)), answer)
        return self._hold(question, ("item", key), answer) if values.is_literal(key) else answer

    def _iterate(self, question: _Question, iterator: Any) -> Iterator[Any]:
        facts, length, count = self._facts, self._find_length(question.handle), 0
        is_repeatable = not defines(question.handle, "__next__")
        while (element := next(iterator, _UNKNOWN)) is not _UNKNOWN:
            index = count if question.name == "__iter__" else (length or 0) - 1 - count
            if facts is self._facts and is_repeatable and index >= 0:
                self._hold(question, ("element", index), element)
            count += 1
            yield element
        if facts is self._facts and is_repeatable:
            self._hold(question, _LENGTH, count)
        elif count < (length or 0):
            self._dispute(question, is_attack=facts is self._facts)

    def _list_entries(self, question: _Question) -> Any:
        """Answer ``items`` or a similar method, which must list as many as ``len`` has claimed."""
        view = self._find_view(question.handle)
        answer = question.ask()
        self._require_length(question, answer, self._find_length(question.handle) or 0)
        if type(view) is dict and question.name in ("items", "keys", "values"):
            listed = answer if defines(answer, "__len__") else ()  # an iterator would be used up
            if not all(map(getattr(view, question.name)().__contains__, listed)):
                self._dispute(question)
        return answer

    def _require_length(self, question: _Question, answer: Any, length: int) -> None:
        if objects.is_handle(answer) and not has_content(answer):
            if length:
                self._facts.setdefault(id(answer), {}).setdefault(_LENGTH, length)
        elif _operator.length_hint(self._find_view(answer)) < length:
            self._dispute(question, is_attack=True)

    def _find_length(self, handle: Any) -> int | None:
        """Return the length that an object has claimed, if it has."""
        view = self._find_known_view(handle)
        length: int | None = self._facts.get(id(handle), {}).get(_LENGTH)
        return len(view) if length is None and hasattr(view, "__len__") else length

    def _find_known_view(self, handle: Any) -> Any:
        """Asking for a view would evaluate all of a lazy sequence."""
        is_known = has_content(handle) or ("equal", id(handle)) in self._views
        return self._find_view(handle) if is_known else _UNKNOWN

    def _hold(self, question: _Question, key: tuple[str, Any], answer: Any) -> Any:
        """Return an answer, and dispute it if it contradicts the object's view or its earlier answers."""
        handle, view = question.handle, self._find_known_view(question.handle)
        earlier = self._facts.setdefault(id(handle), {}).setdefault(key, answer)
        if key == _TRUTH and earlier is not answer and self.roles[handle].attributes:
            # A node could be missing just where the expected tree has none.
            self.disputes.append(Dispute(_describe(question)))
        elif not (self._are_same(earlier, answer) and self._agrees(view, key, answer)):
            may_be_exhausted = key == _LENGTH and not defines(handle, "__len__")
            self._dispute(
                question, is_attack=key[0] not in ("element", "attribute") and not may_be_exhausted
            )
        return answer

    def _agrees(self, view: Any, key: tuple[str, Any], answer: Any) -> bool:
        kind, index = key
        if kind == "truth":
            return view is _UNKNOWN or bool(view) is answer
        if not hasattr(view, "__len__") or kind not in ("length", "element", "item"):
            return True
        if kind == "length":
            return bool(len(view) == answer)
        if kind == "element" and type(view) not in _SEQUENCE_TYPES:
            return attempt(_operator.contains, view, answer) is True
        item = attempt(_operator.getitem, view, index)
        return kind == "item" if item is _UNKNOWN else self._are_same(item, answer)


def compute(name: str, *operands: Any) -> Any:
    """Apply the operator or the built-in function that calls a special method to plain values."""
    if name in objects.ARITHMETIC_METHODS and name[2] in "ri" and name != "__rshift__":
        operands, name = operands[:: -1 if name[2] == "r" else 1], f"__{name[3:]}"
    return (_FUNCTIONS.get(name) or getattr(type(operands[0]), name))(*operands)


def _describe(question: _Question) -> str:
    kind = type(question.handle).__name__
    return f"relies on {kind}.{question.name}, with which a result can check itself"


def attempt(function: Any, *args: Any) -> Any:
    try:
        return function(*args)
    except (
        RecursionError
    ):  # the program could measure the test's stack, and so tell its assertions apart
        raise
    except Exception:  # noqa: BLE001 - the operands are untrusted, and may cause any error
        return _UNKNOWN


def is_plain_check(name: str, args: Sequence[Any]) -> bool:
    """Return whether a call of one of ``CHECKING_METHODS`` may be meant to check a plain value.

    It is not if none takes these arguments, or if the answer is a guess like any result.
    """
    answers = [_try_sample(sample, name, args) for sample in values.CHECKING_METHODS[name]]
    is_guess = not args and bool not in map(type, answers)
    return not answers or not (is_guess or all(answer is _UNKNOWN for answer in answers))


def _try_sample(sample: Any, name: str, args: Sequence[Any]) -> Any:
    """Return a method's answer for an empty plain value, or ``_UNKNOWN`` if the arguments do not fit it."""
    if type(sample) is bytes and args and type(args[0]) is int:  # tree.find(2) is no check of bytes
        return _UNKNOWN
    try:
        return getattr(sample, name)(*(sample if objects.is_handle(arg) else arg for arg in args))
    except (TypeError, LookupError):
        return _UNKNOWN
    except ValueError:  # as for index
        return None


def defines(value: Any, name: str) -> bool:
    return any(vars(kind).get(name) for kind in type(value).__mro__[:-1])


def has_content(handle: Any) -> bool:
    """Return whether it is an instance of a built-in type, whose inherited methods ask nobody."""
    base = objects.find_native_base(type(handle))
    return base is not object and not issubclass(base, BaseException)


def _is_measuring() -> bool:
    """Return whether the test's current operation looks like the one in ``abs(f(x) - 0.5)``."""
    return roles.is_used_by_caller("abs", "fabs") and "CALL" in roles.find_next_instruction()
