"""Follows values through a test, to find where the program could choose the expected value as well.

It can do so with a second name, as in ``f(x) == helper(x)``, or by changing an input, as in
``f(items) == sorted(items)``. Both show as a *meeting*: an operation of the test's own that combines a result
with another value that the program controls. Each value has *tags*, which say where it comes from.
"""

from __future__ import annotations

import _ast
import builtins
import gc
import sys

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime.accord_analysis import (
        STANDARD_MODULES,
        dotted_name,
        spans,
        split_words,
        walk,
    )
    from accord.sandbox.guest.runtime.accord_objects import is_handle
    from accord.sandbox.guest.runtime.accord_values import is_plain, list_plain_attributes
else:
    from accord_analysis import STANDARD_MODULES, dotted_name, spans, split_words, walk
    from accord_objects import is_handle
    from accord_values import is_plain, list_plain_attributes
if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence
    from typing import Any

    Tags = frozenset[str]

globals()["__builtins__"] = dict(vars(builtins))  # tests patch the real ones

_FILES = "<files>"
"""The tag of what the test reads from files. A tag without a mark is a variable, such as ``self.rows``."""
_LISTING = "<listing>"
"""What it learns from listing a directory has this tag too."""
_RESULT, _OBJECT, _SIZE = "@", "&", "#"
"""Marks: for what a name of the program gives, for its class or an instance, and for a variable's length."""
_MET = "<met>"
"""The tag of what is computed from several of the program's names."""
_NO_TAGS: Tags = frozenset()
_EFFECT: Tags = frozenset(_RESULT)
"""The tags of what comes from the program by any of its names, such as the calls of a mock."""
_EFFECT_ATTRIBUTES = split_words(
    "call_args call_args_list call_count getvalue mock_calls readouterr"
)
_MOCK_ASSERTIONS = ("assert_called", "assert_any_call", "assert_has_calls")
_FILE_MODULES = split_words("Path os pathlib shutil tempfile")
_PACKAGE_ALIASES = split_words("nx pd plt sns tf")
_LISTING_FUNCTIONS = split_words("glob iterdir listdir rglob scandir walk")
_FILE_FUNCTIONS = _LISTING_FUNCTIONS | split_words(
    "open exists isfile isdir is_file is_dir stat lstat getsize getmtime read read_text read_bytes readline "
    "readlines load loadtxt genfromtxt fromfile cmp ZipFile GzipFile"
)
_FUNCTIONS = (_ast.FunctionDef, _ast.AsyncFunctionDef)
_COMPREHENSIONS = (_ast.ListComp, _ast.SetComp, _ast.GeneratorExp, _ast.DictComp)
_COLLECTIONS = (_ast.List, _ast.Tuple, _ast.Set, _ast.Dict, _ast.JoinedStr, _ast.BoolOp)
_SETUP_METHODS = ("setUp", "setup_method")
_MAX_CALL_DEPTH = 8
_MISSING = object()


def _list_functions(tree: Any) -> list[Any]:
    return [node for node in walk(tree) if isinstance(node, _FUNCTIONS)]


def _name_place(node: Any) -> str:
    """Return ``case.[rows.[0`` for ``case["rows"][0]``, and otherwise what ``dotted_name`` does."""
    if type(node) is _ast.Subscript and type(node.slice) is _ast.Constant:
        return f"{_name_place(node.value)}.[{node.slice.value!s}"
    is_attribute = type(node) is _ast.Attribute
    return f"{_name_place(node.value)}.{node.attr}" if is_attribute else dotted_name(node)


def _list_prefixes(name: str) -> list[str]:
    """Return ``a.b`` and ``a`` for ``a.b``."""
    return [name.rsplit(".", n)[0] for n in range(name.count(".") + 1)]


def _is_test(name: str) -> bool:
    return name[:4] == "test"


def _is_constant(name: str) -> bool:
    return name.isupper() and len(name) > 1


def _is_package(name: str) -> bool:
    finder = sys.modules["_frozen_importlib_external"].PathFinder
    return name in _PACKAGE_ALIASES or (
        name not in STANDARD_MODULES and bool(finder.find_spec(name))
    )


def _select_results(tags: Tags) -> Tags:
    return frozenset(tag for tag in tags if tag[0] == _RESULT)


def _open_objects(tags: Tags) -> Tags:
    """The program compares its own objects, but the test compares what it takes out of them."""
    return frozenset(_RESULT + tag[1:] if tag[0] == _OBJECT else tag for tag in tags)


class _Flow:
    """Runs statements in the order of the source, on tags instead of values."""

    def __init__(self, functions: Sequence[Any]) -> None:
        self.meetings: list[tuple[Tags, Tags]] = []
        self.checks: list[tuple[Tags, bool]] = []
        """What is asserted without the help of another result, and whether it has to equal a value."""
        self._is_asserting = False
        self.called: set[Any] = set()
        self._functions = {function.name: function for function in functions}
        self._values: dict[str, Tags] = {}
        self._returned: dict[tuple[Any, ...], Tags] = {}
        self._calls: list[tuple[Any, ...]] = []

    def _read(self, name: str) -> Tags:
        """Return the tags of a dotted name."""
        if not _EFFECT_ATTRIBUTES.isdisjoint(name.split(".")[1:]):
            return _EFFECT
        prefix = next(filter(self._values.__contains__, _list_prefixes(name)), name)
        tags = self._values.get(prefix, _NO_TAGS)
        return tags if prefix == name else _open_objects(tags)

    def _bind(self, target: Any, tags: Tags, source: Any = None) -> None:
        if type(target) is _ast.Subscript:
            self._bind(target.value, tags | self.visit(target.value))
        elif name := dotted_name(target):
            self._values[name] = tags
        elif type(target) is _ast.Starred:
            self._bind(target.value, tags)
        elif parts := getattr(target, "elts", ()):
            sources = getattr(source, "elts", ())
            for n, part in enumerate(parts):
                self._bind(part, self.visit(sources[n]) if len(sources) == len(parts) else tags)

    def _meet(self, operands: Sequence[Tags]) -> Tags:
        operands = [tags for tags in operands if tags]
        self.meetings += [(a, b) for n, a in enumerate(operands) for b in operands[:n]]
        is_mixed = len({*filter(None, map(_select_results, operands))}) > 1
        return _NO_TAGS.union(*operands, [_MET] * is_mixed)

    def _compare(self, left: Any, right: Any, *, is_equality: bool) -> Tags:
        tags = self._meet([self.visit(left), self.visit(right)])
        self.checks += [(tags, is_equality)] * (self._is_asserting and _MET not in tags)
        return tags

    def _check(self, conditions: Sequence[Any], *, is_equality: bool = False) -> None:
        """Visit what an assertion takes: one condition, or two values that it compares."""
        was_asserting, self._is_asserting = self._is_asserting, True
        if len(conditions) > 1:
            self._compare(*conditions[:2], is_equality=is_equality)
        elif _MET not in (tags := self.visit(conditions)):
            self.checks.append((tags, False))
        self._is_asserting = was_asserting

    def visit(self, node: Any) -> Tags:
        """Return the tags of an expression. Statements and lists are visited for their effects."""
        if type(node) is list:
            return _NO_TAGS.union(*map(self.visit, node))
        if not isinstance(node, _ast.AST) or type(node) is _ast.Constant:
            return _NO_TAGS
        if (name := _name_place(node)) and name[0] != ".":
            return self._read(name)
        if isinstance(node, _COMPREHENSIONS):
            self.visit(node.generators)
        if method := getattr(self, f"_visit_{type(node).__name__.lower()}", None):
            return method(node) or _NO_TAGS
        fields = [field for field in node._fields if field != "generators"]
        parts = [self.visit(getattr(node, field, None)) for field in fields]
        if not isinstance(node, _ast.expr) or isinstance(node, _COLLECTIONS):
            return _NO_TAGS.union(*parts)
        if type(node) is _ast.Subscript and type(node.slice) is _ast.Slice:
            return parts[0]  # as in items[:count]
        return _open_objects(parts[0]) if type(node) is _ast.Attribute else self._meet(parts)

    def _visit_assign(self, node: Any) -> Tags:
        tags = self.visit(node.value)
        for target in getattr(node, "targets", None) or [node.target]:
            self._bind(target, tags, node.value)
        return tags

    _visit_annassign = _visit_namedexpr = _visit_assign

    def _visit_augassign(self, node: Any) -> None:
        self._bind(node.target, self._meet([self.visit(node.target), self.visit(node.value)]))

    def _visit_withitem(self, node: Any) -> None:
        self._bind(node.optional_vars, self.visit(node.context_expr))

    def _visit_for(self, node: Any) -> None:
        self._bind(node.target, _open_objects(self.visit(node.iter)))
        self.visit([getattr(node, field, None) for field in ("ifs", "body", "orelse")])

    _visit_comprehension = _visit_for

    def _visit_functiondef(self, node: Any) -> None:
        """Its body counts where it is called."""

    _visit_asyncfunctiondef = _visit_functiondef

    def _visit_return(self, node: Any) -> None:
        tags = self.visit(node.value)
        for call in self._calls[-1:]:
            self._returned[call] |= tags

    _visit_yield = _visit_yieldfrom = _visit_return

    def _visit_assert(self, node: Any) -> None:
        self._check([node.test])

    def _visit_compare(self, node: Any) -> Tags:
        operands = [node.left, *node.comparators]
        is_equality = all(type(operator) in (_ast.Eq, _ast.Is) for operator in node.ops)
        # The expected value tends to come last.
        pairs = [(a, b) for n, b in reversed([*enumerate(operands)]) for a in operands[:n]]
        return _NO_TAGS.union(*(self._compare(*pair, is_equality=is_equality) for pair in pairs))

    def _visit_expr(self, node: Any) -> None:
        """A discarded result is no check, but ``rows.append(row)`` fills a variable."""
        callee = dotted_name(getattr(node.value, "func", None))
        if callee.endswith((".append", ".add", ".extend")) or callee == "print":
            owner = getattr(node.value.func, "value", None)
            if not _select_results(self.visit(owner)):
                self._bind(owner, self.visit([owner, node.value.args]))
                return
        self.visit(node.value)

    def _visit_call(self, node: Any) -> Tags:
        callee, arguments = dotted_name(node.func), [*node.args, *node.keywords]
        owner, _, name = callee.rpartition(".")
        if owner in ("", "self", "cls") and callee[:1] != "." and name in self._functions:
            return self.call(self._functions[name], [*map(self.visit, arguments)], node)
        if name.startswith(_MOCK_ASSERTIONS):
            return self._meet([_EFFECT, self.visit(arguments)])
        if name.startswith("assert") and "Raises" not in name:
            is_equality = name.lower().endswith(("equal", "is", "allclose")) and "Not" not in name
            self._check(node.args, is_equality=is_equality)
            return _NO_TAGS
        operands = [*map(self.visit, arguments)]
        if name.startswith("assert"):
            return _NO_TAGS
        function = self.visit(node.func)
        if own := frozenset(tag for tag in function if tag[0] in (_RESULT, _OBJECT)):
            return self._call_result(name if "." in callee else "", own, operands)
        if owner:  # a method reads the whole of its object
            function = self.visit(node.func.value)
        return self._call_library(name, function, operands)

    def _call_result(self, _method: str, function: Tags, _operands: Sequence[Tags]) -> Tags:
        return function

    def _call_library(self, _name: str, function: Tags, operands: Sequence[Tags]) -> Tags:
        tags = self._meet([function, *operands])
        return _open_objects(tags) if len(operands) == 1 else tags

    def call(self, function: Any, operands: Sequence[Tags], call: Any = None) -> Tags:
        """Visit a function of the test, and return the tags of its result."""
        key = function, *operands
        self.called.add(function)
        if key not in self._returned and len(self._calls) < _MAX_CALL_DEPTH:
            self._returned[key], outer = _NO_TAGS, self._values
            names = [a.arg for a in function.args.args if a.arg not in ("self", "cls")]
            keywords = [keyword.arg or "" for keyword in getattr(call, "keywords", ())]
            count = len(operands) - len(keywords)
            self._values = {**outer, **dict.fromkeys(names, _NO_TAGS)}
            self._values.update(zip(names, operands[:count]))  # noqa: B905 - Python 3.9 has no strict
            self._values.update(zip(keywords, operands[count:]))  # noqa: B905 - likewise
            for rest in filter(None, (function.args.vararg, function.args.kwarg)):
                self._values[rest.arg] = _NO_TAGS.union(*operands)
            self._calls.append(key)
            self.visit(function.body)
            self._calls.pop()
            outer.update((n, tags) for n, tags in self._values.items() if n[:5] == "self.")
            self._values = outer
        return self._returned.get(key, _NO_TAGS)


class _NameFlow(_Flow):
    def __init__(self, functions: Sequence[Any], names: Collection[str]) -> None:
        super().__init__(functions)
        self.helpers: set[str] = set()
        """The tags of the names that are not under test, whatever else the test does with them."""
        self.inputs: set[str] = set()
        """The tags of the classes whose instances go to the program, which shows that they are its own."""
        self.readers: set[str] = set()
        """Those of the classes whose instances have an attribute read."""
        self._names = names
        self._used: list[str] = []

    def _read(self, name: str) -> Tags:
        root, _, attribute = name.partition(".")
        if root not in self._names:
            instances = [tag for tag in super()._read(root) if tag[0] == _OBJECT and attribute]
            self.readers |= _open_objects(frozenset(instances))
            return super()._read(name)
        is_class = root[0].isupper() and not _is_constant(root)
        is_object = is_class and (not attribute or attribute.isupper())
        self._used += [_RESULT + root] * (not is_class)
        if attribute and root.islower() and _is_package(root):
            self.helpers.add(_RESULT + root)
        return frozenset([(_OBJECT if is_object else _RESULT) + root])

    def _visit_expr(self, node: Any) -> None:
        """A call whose result is discarded has its effect on the arguments."""
        super()._visit_expr(node)
        if callee := _select_results(self.visit(getattr(node.value, "func", None))):
            for argument in node.value.args:
                self._bind(argument, self.visit(argument) or callee)

    def _call_result(self, _method: str, function: Tags, operands: Sequence[Tags]) -> Tags:
        self.inputs |= _open_objects(frozenset(t for o in operands for t in o if t[0] == _OBJECT))
        return function

    def _call_library(self, name: str, function: Tags, operands: Sequence[Tags]) -> Tags:
        if name == "open" or not hasattr(builtins, name):
            results = _select_results(function.union(*operands))
            self.helpers.update(tag for tag in results if _is_constant(tag[1:]))
        tags = super()._call_library(name, function, operands)
        return tags or (_EFFECT if name in _FILE_FUNCTIONS else tags)

    def _visit_for(self, node: Any) -> None:
        """With an empty collection, the program would skip the checks of its other names."""
        collection, start = self.visit(node.iter), len(self._used)
        super()._visit_for(node)
        self._meet([collection, frozenset(self._used[start:]) - collection])


def find_untested_names(tree: Any, names: Collection[str]) -> set[str]:
    """Return those of the program's names that serve the test, instead of being checked by it.

    They meet another one and are never checked alone, or are packages, or constants that it works with.
    """
    flow = _NameFlow(functions := _list_functions(tree), names)
    flow.visit(tree.body)
    ranks = {"setu": 0, "test": 1}  # fixtures come first, and helpers count where they are called
    for function in sorted(functions, key=lambda f: ranks.get(f.name[:4].lower(), 2)):
        if function not in flow.called:
            flow.call(function, [])
    checked = {tag for tags, _ in flow.checks for tag in tags}
    equated = (tag for tags, is_equality in flow.checks if is_equality for tag in tags)
    has_functions = any(name.islower() for name in names)
    if has_functions and not _FILE_MODULES.isdisjoint(map(dotted_name, walk(tree))):
        # Such a class may be a library's, with which the test reads what a function has written.
        flow.helpers |= flow.readers - flow.inputs
    if any(dotted_name(node).endswith("TestCase") for node in walk(tree)):
        # A suite that does not import a name was written below a prompt, and shares its constants.
        called = {dotted_name(getattr(node, "func", None)) for node in walk(tree)}
        unused = (n for n in {*names} - called if not n.endswith(("Error", "Exception")))
        flow.helpers.update(_RESULT + name for name in unused)
    known = flow.inputs | {tag for tag in equated if _is_constant(tag[1:])}
    pairs = [[_select_results(side) - known for side in pair] for pair in flow.meetings]
    met = {tag for first, second in pairs if first and second for tag in first ^ second}
    return {tag[1:] for tag in (met - checked | flow.helpers) - _EFFECT}


def may_expect_objects(tree: Any, imported: Collection[str]) -> bool:
    """Return whether a test uses an attribute that no plain value has, other than of an import or itself."""
    nodes = [node for node in walk(tree) if type(node) is _ast.Attribute]
    names = {n.attr for n in nodes if dotted_name(n).partition(".")[0] not in (*imported, "self")}
    return bool(names.difference(*list_plain_attributes()))


class _ChangeFlow(_Flow):
    def __init__(
        self, functions: Sequence[Any], line: int, is_program: Callable[[str], bool]
    ) -> None:
        super().__init__(functions)
        self.pinned: set[str] = set()
        """The tags of what the test compares with a value of its own, so the program cannot choose it."""
        self.equated: set[str] = set()
        """Those of what it expects a result to equal."""
        self._line, self._is_program, self._is_after = line, is_program, False
        self._direct: dict[str, list[str] | None] = {}
        """The variables that hold a result as the program has returned it, with the call's arguments."""
        self._control = _NO_TAGS
        """The tags of what decides whether the current statement runs, and how often."""

    def visit(self, node: Any) -> Tags:
        is_simple = isinstance(node, _ast.stmt) and not hasattr(node, "body")
        end_line = node.end_lineno if is_simple else getattr(node, "lineno", 0)
        self._is_after |= not self._calls and end_line >= self._line
        was_asserting = self._is_asserting
        self._is_asserting &= not isinstance(node, _COMPREHENSIONS)  # it may have no elements
        tags, self._is_asserting = super().visit(node), was_asserting
        if was_asserting and not tags.isdisjoint((_RESULT, _FILES)):  # it could be skipped
            self._meet([_EFFECT, self._control - {_RESULT, _FILES, _LISTING}])
        return tags

    def _read(self, name: str) -> Tags:
        if name not in self._values and self._is_program(name):
            return _EFFECT
        tags = super()._read(name)
        is_assigned = any(prefix in self._values for prefix in _list_prefixes(name))
        return tags if is_assigned or not self._is_after else tags | {name}

    def _bind(self, target: Any, tags: Tags, source: Any = None) -> None:
        """Until the change, only results are followed: any other variable can be looked up then."""
        name, tags = dotted_name(target), tags | self._control
        self._direct[name] = self._list_arguments(source) if name else None
        if tags or not name or (self._is_after and target.lineno != self._line):
            super()._bind(target, tags, source)
        else:
            self._values.pop(name, None)

    def _visit_for(self, node: Any) -> None:
        """Visit a ``for``, ``if`` or ``while``. The next round of a ``for`` comes after the change."""
        outer, was_after, target = self._control, self._is_after, getattr(node, "target", None)
        tags = self.visit(node.iter if target else node.test)
        self._bind(target, _open_objects(tags))
        self._control |= tags
        self.visit([node.body, node.orelse])
        if self._is_after != was_after and target:
            self._bind(target, _NO_TAGS)
            self.visit(node.body)
        self._control = outer

    _visit_if = _visit_while = _visit_for

    def _list_arguments(self, node: Any) -> list[str] | None:
        """Return the variables that were passed for a result, or None if the node is not just a result."""
        if (callee := dotted_name(getattr(node, "func", None))) and self._is_program(callee):
            return [*map(dotted_name, [*node.args, *(keyword.value for keyword in node.keywords)])]
        return self._direct.get(dotted_name(node))

    def _compare(self, left: Any, right: Any, *, is_equality: bool) -> Tags:
        sides = [(node, self.visit(node)) for node in (left, right)]
        for (node, tags), (other, other_tags) in (sides, sides[::-1]):
            if is_equality and dotted_name(node) in tags & {*(self._list_arguments(other) or ())}:
                return _NO_TAGS  # the program could as well return the variable unchanged
            if is_equality and not other_tags.isdisjoint((_RESULT, _FILES)):
                self.equated |= tags
            elif is_equality and _RESULT not in tags:
                is_whole = type(node) in (_ast.Name, _ast.Attribute, _ast.Subscript)
                if is_whole and self._is_asserting and not self._control and _FILES not in tags:
                    self.pinned |= tags - other_tags
            elif is_equality and not other_tags and self._direct.get(dotted_name(node)) is not None:
                self._values[dotted_name(node)] = _NO_TAGS  # from here on, it is a known value
        return self._meet([tags for _, tags in sides])

    def _call_result(self, method: str, function: Tags, operands: Sequence[Tags]) -> Tags:
        """A plain result's own method compares, as in ``f(items).issuperset(items)``."""
        is_check = hasattr(frozenset, method) or hasattr(str, method)
        return self._meet([function, *operands]) if is_check else function

    def _call_library(self, name: str, function: Tags, operands: Sequence[Tags]) -> Tags:
        tags = super()._call_library(name, function, operands)
        if name in _FILE_FUNCTIONS and self._is_after and _RESULT not in tags:
            tags |= {_FILES, _LISTING} if name in _LISTING_FUNCTIONS else {_FILES}
            return self._meet([tags] * (1 + (name == "cmp")))
        if name == "len":
            return frozenset(t if t[0] in (_RESULT, _SIZE, _FILES[0]) else _SIZE + t for t in tags)
        return tags - {_RESULT} if name == "range" else tags


class ExpectedValues:
    """Tells whether the running test is going to compare a result with what the program has just changed.

    Args:
        parse: returns the tree of a file that a frame names, or None if it is not one of the tests'.
        is_own: returns whether the tests have defined a class.
    """

    def __init__(self, parse: Callable[[str], Any], is_own: Callable[[Any], bool]) -> None:
        self._parse, self._is_own = parse, is_own
        self.program_names: Collection[str] = ()
        """Those that the test takes from the program without importing them."""
        self._sources: dict[tuple[Any, int], dict[str, bool]] = {}
        """By code and line, what the test reads from there on to compare it with a result, and if with ==."""

    def depend_on_files(self, *, is_late: bool = False) -> bool:
        """``is_late`` is as for ``select_dependencies``."""
        return any(_FILES in sources for _, sources in self._list_sources(is_late=is_late))

    def depend_on_listings(self) -> bool:
        return any(_LISTING in sources for _, sources in self._list_sources(is_late=False))

    def select_dependencies(
        self, changed: Sequence[Any], *, equated: bool = False, is_late: bool = False
    ) -> list[Any]:
        """Return those of the changed containers and objects that an expected value is computed from.

        With ``equated``, it counts only if a result has to equal that value, and it is more than a length.
        With ``is_late``, they were changed before the running test function started.
        """
        paths = [
            _look_up(frame, name)
            for frame, sources in self._list_sources(is_late=is_late)
            for name, is_equated in sources.items()
            if is_equated or not equated
        ]
        level = [path[-1] for path in paths]
        seen: set[int] = set()
        while level:
            unseen = {id(value): value for value in level if id(value) not in seen}
            seen.update(unseen)
            holders = [value for value in unseen.values() if self._is_holder(value)]
            level = [*gc.get_referents(*holders), *map(_find_base, holders)]
        seen.update(id(holder) for path in paths for holder in path)
        return [value for value in changed if id(_find_base(value)) in seen]

    def _is_holder(self, value: Any) -> bool:
        if type(value) in (int, float, str):
            return False
        kind = value if type(value) is type else type(value)
        is_holder = issubclass(type(value), (tuple, list, dict, type(sys.implementation)))
        return is_holder or is_plain(value) or self._is_own(kind)

    def _list_frames(self) -> list[Any]:
        frames: list[Any] = [sys._getframe()]
        while frames[-1].f_back:
            frames.append(frames[-1].f_back)
        return [frame for frame in frames if self._parse(frame.f_code.co_filename)]

    def find_test_frame(self) -> Any:
        """Return the frame of the running test function or of its ``setUp``, or None."""
        frames = reversed(self._list_frames())
        return next(
            (f for f in frames if _is_test(f.f_code.co_name) or f.f_code.co_name in _SETUP_METHODS),
            None,
        )

    def _list_sources(self, *, is_late: bool) -> list[tuple[Any, dict[str, bool]]]:
        frames = self._list_frames()
        callers, found = {frame.f_code.co_name for frame in frames}, []
        for frame in [self.find_test_frame()] if is_late else frames:
            if (key := (frame.f_code, 0 if is_late else frame.f_lineno)) not in self._sources:
                self._sources[key] = self._find_sources(frame, key[1], callers)
            found.append((frame, self._sources[key]))
        return found

    def _find_sources(self, frame: Any, line: int, callers: Collection[str]) -> dict[str, bool]:
        def is_program(name: str) -> bool:
            is_named = name.partition(".")[0] in self.program_names
            # Any deeper, the program may have put its own object there.
            value = _look_up(frame, name)[: 1 + name.startswith("self.")][-1]
            is_module = type(value).__name__ == "ProgramModule"
            is_caller = name.rpartition(".")[2] in callers
            return is_handle(value) or is_module or is_caller or (is_named and value is _MISSING)

        functions = _list_functions(tree := self._parse(frame.f_code.co_filename))
        scopes = [
            f for f in functions if f.name == frame.f_code.co_name and spans(f, frame.f_lineno)
        ]
        if not scopes and frame.f_code.co_name != "<module>":  # its caller covers a comprehension
            return {}
        flow = _ChangeFlow(functions, line, is_program)
        flow.visit([tree, *scopes][-1].body)
        for function in functions if frame.f_code.co_name in _SETUP_METHODS else ():
            if _is_test(function.name):
                flow.call(function, [])
        pairs = (sides for pair in flow.meetings for sides in (pair, pair[::-1]))
        sources = (second for first, second in pairs if _RESULT in first or _FILES in first)
        tags = _NO_TAGS.union(*sources) - flow.pinned - _EFFECT
        return {
            tag.lstrip(_SIZE): tag in flow.equated and tag[0] != _SIZE
            for tag in sorted(tags)  # a length comes before its variable
            if flow.pinned.isdisjoint(_list_prefixes(tag.lstrip(_SIZE)))
        }


def _find_base(value: Any) -> Any:
    """Return the array that a NumPy view shows, or else the value."""
    base = value.base if type(value).__name__ == "ndarray" and is_plain(value) else None
    return value if base is None else base


def _look_up(frame: Any, name: str) -> list[Any]:
    """Return the values along a result of ``_name_place``, as far as that runs no code."""
    root, *keys = name.split(".")
    path = [frame.f_locals.get(root, frame.f_globals.get(root, _MISSING))]
    for key in keys:
        if is_handle(value := path[-1]) or type(value).__name__ == "ProgramModule":
            break
        is_item, name = key[:1] == "[", key[1:] if key[:1] == "[" else key
        members = (
            (value if type(value) is dict else {}) if is_item else getattr(value, "__dict__", {})
        )
        if not is_item and "_mock_children" in members:
            returned = members.get("_mock_return_value")  # only a callable mock has one
            members = {**members["_mock_children"], **members, "return_value": returned}
        if is_item and type(value) in (list, tuple) and name.isdecimal() and int(name) < len(value):
            path.append(value[int(name)])
        elif name in members:
            path.append(members[name])
        else:
            break
    return path
