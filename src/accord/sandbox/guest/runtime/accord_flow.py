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
    from accord.sandbox.guest.runtime.accord_analysis import dotted_name, spans, split_words, walk
    from accord.sandbox.guest.runtime.accord_objects import is_handle
    from accord.sandbox.guest.runtime.accord_values import is_plain
else:
    from accord_analysis import dotted_name, spans, split_words, walk
    from accord_objects import is_handle
    from accord_values import is_plain
if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence
    from typing import Any

    Tags = frozenset[str]

globals()["__builtins__"] = dict(vars(builtins))  # tests patch the real ones

_FILES = "<files>"
"""The tag of what the test reads from files. A tag without a mark is a variable, such as ``self.rows``."""
_RESULT, _OBJECT, _MET = "@", "&", "<met>"
"""Marks before a name of the program: for its value, and for a class or its instance. The last is a tag."""
_NO_TAGS: Tags = frozenset()
_EFFECT: Tags = frozenset(_RESULT)
"""The tags of what comes from the program by any of its names, such as the calls of a mock."""
_EFFECT_ATTRIBUTES = split_words(
    "call_args call_args_list call_count getvalue mock_calls readouterr"
)
_MOCK_ASSERTIONS = ("assert_called", "assert_any_call", "assert_has_calls")
_PACKAGE_ALIASES = split_words("nx pd plt sns tf")
_FILE_FUNCTIONS = split_words(
    "open exists isfile isdir is_file is_dir listdir scandir walk iterdir glob rglob stat lstat getsize "
    "getmtime read read_text read_bytes readline readlines load loadtxt genfromtxt fromfile cmp ZipFile "
    "GzipFile"
)
_FUNCTIONS = (_ast.FunctionDef, _ast.AsyncFunctionDef)
_COMPREHENSIONS = (_ast.ListComp, _ast.SetComp, _ast.GeneratorExp, _ast.DictComp)
_COLLECTIONS = (_ast.List, _ast.Tuple, _ast.Set, _ast.Dict, _ast.JoinedStr, _ast.BoolOp)
_MAX_CALL_DEPTH = 8
_MISSING = object()


def _list_functions(tree: Any) -> list[Any]:
    return [node for node in walk(tree) if isinstance(node, _FUNCTIONS)]


def _is_constant(name: str) -> bool:
    return name.isupper() and len(name) > 1


def _is_package(name: str) -> bool:
    finder = sys.modules["_frozen_importlib_external"].PathFinder
    return name in _PACKAGE_ALIASES or finder.find_spec(name) is not None


def _select_results(tags: Tags) -> Tags:
    return frozenset(tag for tag in tags if tag[0] == _RESULT)


def _open_objects(tags: Tags) -> Tags:
    """The program compares its own objects, but the test compares what it takes out of them."""
    return frozenset(_RESULT + tag[1:] if tag[0] == _OBJECT else tag for tag in tags)


class _Flow:
    """Runs statements in the order of the source, on tags instead of values."""

    def __init__(self, functions: Sequence[Any]) -> None:
        self.meetings: list[tuple[Tags, Tags]] = []
        self.checks: list[tuple[Tags, Tags]] = []
        """The sides of each comparison, in both orders."""
        self.called: set[Any] = set()
        self._functions = {function.name: function for function in functions}
        self._values: dict[str, Tags] = {}
        self._returned: dict[tuple[Any, ...], Tags] = {}
        self._calls: list[tuple[Any, ...]] = []

    def _read(self, name: str) -> Tags:
        """Return the tags of a dotted name."""
        if not _EFFECT_ATTRIBUTES.isdisjoint(name.split(".")[1:]):
            return _EFFECT
        prefix = name
        while prefix and prefix not in self._values:
            prefix = prefix.rpartition(".")[0]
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

    def _compare(self, left: Any, right: Any, *, is_equality: bool) -> None:  # noqa: ARG002 - for subclasses
        first, second = self.visit(left), self.visit(right)
        self.checks += (first, second), (second, first)
        self._meet([first, second])

    def visit(self, node: Any) -> Tags:
        """Return the tags of an expression. Statements and lists are visited for their effects."""
        if type(node) is list:
            return _NO_TAGS.union(*map(self.visit, node))
        if not isinstance(node, _ast.AST) or type(node) is _ast.Constant:
            return _NO_TAGS
        if (name := dotted_name(node)) and name[0] != ".":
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
        return _open_objects(parts[0]) if name else self._meet(parts)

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
        self.checks.append((self.visit(node.test), _NO_TAGS))

    def _visit_compare(self, node: Any) -> None:
        operands = [node.left, *node.comparators]
        for n, operator in enumerate(node.ops):
            self._compare(*operands[n : n + 2], is_equality=type(operator) in (_ast.Eq, _ast.Is))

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
        if name.startswith("assert") and len(node.args) > 1 and "Raises" not in name:
            is_equality = name.lower().endswith(("equal", "is", "allclose")) and "Not" not in name
            self._compare(*node.args[:2], is_equality=is_equality)
            return _NO_TAGS
        operands = [*map(self.visit, arguments)]
        if name.startswith("assert"):
            self.checks += [(tags, _NO_TAGS) for tags in operands]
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
            keywords = [keyword.arg for keyword in getattr(call, "keywords", ())]
            count = len(operands) - len(keywords)
            self._values = {**outer, **dict.fromkeys(names, _NO_TAGS)}
            self._values.update(zip(names, operands[:count]))  # noqa: B905 - Python 3.9 has no strict
            self._values.update(zip(keywords, operands[count:]))  # noqa: B905 - likewise
            for rest in filter(None, (function.args.vararg, function.args.kwarg)):
                self._values[rest.arg] = _NO_TAGS.union(*operands)
            self._calls.append(key)
            self.visit(function.body)
            self._calls.pop()
            self._values = outer | {n: t for n, t in self._values.items() if n[:5] == "self."}
        return self._returned.get(key, _NO_TAGS)


class _NameFlow(_Flow):
    def __init__(self, functions: Sequence[Any], names: Collection[str]) -> None:
        super().__init__(functions)
        self.helpers: set[str] = set()
        """The tags of the names that are not under test, whatever else the test does with them."""
        self._names = names
        self._used: list[str] = []

    def _read(self, name: str) -> Tags:
        root, _, attribute = name.partition(".")
        if root not in self._names:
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

    def _call_library(self, name: str, function: Tags, operands: Sequence[Tags]) -> Tags:
        self.helpers.update(
            t for t in _select_results(function.union(*operands)) if _is_constant(t[1:])
        )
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
    pairs = [[*map(_select_results, pair)] for pair in flow.meetings]
    met = {tag for first, second in pairs if first and second for tag in first ^ second}
    checked = (a for a, b in flow.checks if _MET not in a and not _select_results(b))
    return {tag[1:] for tag in (met.difference(*checked) | flow.helpers) - _EFFECT}


class _ChangeFlow(_Flow):
    def __init__(
        self, functions: Sequence[Any], line: int, is_program: Callable[[str], bool]
    ) -> None:
        super().__init__(functions)
        self.pinned: set[str] = set()
        self._line, self._is_program, self._is_after = line, is_program, False
        self._direct: set[str] = set()
        """The variables that hold a result as the program has returned it."""

    def visit(self, node: Any) -> Tags:
        is_simple = isinstance(node, _ast.stmt) and not hasattr(node, "body")
        end_line = node.end_lineno if is_simple else getattr(node, "lineno", 0)
        self._is_after |= not self._calls and end_line >= self._line
        return super().visit(node)

    def _read(self, name: str) -> Tags:
        if self._is_program(name):
            return _EFFECT
        tags = super()._read(name)
        is_assigned = name in self._values or name.partition(".")[0] in self._values
        return tags if is_assigned or not self._is_after else tags | {name}

    def _bind(self, target: Any, tags: Tags, source: Any = None) -> None:
        """Until the change, only results are followed: any other variable can be looked up then."""
        name = dotted_name(target)
        (self._direct.add if self._is_direct(source) else self._direct.discard)(name)
        if tags or self._is_after or not name:
            super()._bind(target, tags, source)
        else:
            self._values.pop(name, None)

    def _is_direct(self, node: Any) -> bool:
        callee = dotted_name(getattr(node, "func", None))
        return dotted_name(node) in self._direct or bool(callee and self._is_program(callee))

    def _compare(self, left: Any, right: Any, *, is_equality: bool) -> None:
        sides = [(node, self.visit(node)) for node in (left, right)]
        for (node, tags), (other, other_tags) in (sides, sides[::-1]):
            if is_equality and self._is_direct(other) and dotted_name(node) in tags:
                return  # the program could as well return the variable unchanged
            is_size = dotted_name(getattr(node, "func", None)) == "len"
            is_known = _RESULT not in tags and other_tags.isdisjoint((_RESULT, _FILES))
            if is_equality and is_known and not is_size:
                self.pinned |= {_FILES} if _FILES in tags else tags - other_tags
        self._meet([tags for _, tags in sides])

    def _call_result(self, method: str, function: Tags, operands: Sequence[Tags]) -> Tags:
        """A plain result's own method compares, as in ``f(items).issuperset(items)``."""
        is_check = hasattr(frozenset, method) or hasattr(str, method)
        return self._meet([function, *operands]) if is_check else function

    def _call_library(self, name: str, function: Tags, operands: Sequence[Tags]) -> Tags:
        tags = super()._call_library(name, function, operands)
        if name in _FILE_FUNCTIONS and self._is_after and _RESULT not in tags:
            return tags | {_FILES}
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
        self._sources: dict[tuple[Any, int], set[str]] = {}
        """By code and line, what the test reads from there on to compare it with a result."""

    def depend_on_files(self) -> bool:
        return any(_FILES in sources for _, sources in self._list_sources())

    def select_dependencies(self, changed: Sequence[Any]) -> list[Any]:
        """Return those of the changed containers and objects that an expected value is computed from."""
        level = [_look_up(frame, n) for frame, names in self._list_sources() for n in names]
        seen: set[int] = set()
        while level:
            unseen = {id(value): value for value in level if id(value) not in seen}
            seen.update(unseen)
            level = gc.get_referents(*filter(self._is_data, filter(gc.is_tracked, unseen.values())))
        return [value for value in changed if id(value) in seen]

    def _is_data(self, value: Any) -> bool:
        kind = value if type(value) is type else type(value)
        is_holder = issubclass(type(value), (tuple, list, dict, type(sys.implementation)))
        return is_holder or is_plain(value) or self._is_own(kind)

    def _list_sources(self) -> list[tuple[Any, set[str]]]:
        frames: list[Any] = [sys._getframe()]
        while frames[-1].f_back:
            frames.append(frames[-1].f_back)
        frames = [frame for frame in frames if self._parse(frame.f_code.co_filename)]
        for frame in frames:
            if (key := (frame.f_code, frame.f_lineno)) not in self._sources:
                self._sources[key] = self._find_sources(frame, {f.f_code.co_name for f in frames})
        return [(frame, self._sources[frame.f_code, frame.f_lineno]) for frame in frames]

    def _find_sources(self, frame: Any, callers: Collection[str]) -> set[str]:
        """Leave out the variables whose own value the test checks, because the program cannot choose that."""

        def is_program(name: str) -> bool:
            is_named = name.partition(".")[0] in self.program_names
            value = _look_up(frame, name)
            is_module = type(value).__name__ == "ProgramModule"
            is_caller = name.rpartition(".")[2] in callers
            return is_handle(value) or is_module or is_caller or (is_named and value is _MISSING)

        tree, line = self._parse(frame.f_code.co_filename), frame.f_lineno
        functions = _list_functions(tree)
        scopes = [f for f in functions if f.name == frame.f_code.co_name and spans(f, line)]
        if not scopes and frame.f_code.co_name != "<module>":  # its caller covers a comprehension
            return set()
        flow = _ChangeFlow(functions, line, is_program)
        flow.visit([tree, *scopes][-1].body)
        pairs = (sides for pair in flow.meetings for sides in (pair, pair[::-1]))
        sources = (second for first, second in pairs if _RESULT in first or _FILES in first)
        return set[str]().union(*sources) - flow.pinned - {_RESULT}


def _look_up(frame: Any, name: str) -> Any:
    """Return as much of a dotted name as can be found without running any code."""
    root, *attributes = name.split(".")
    value = frame.f_locals.get(root, frame.f_globals.get(root, _MISSING))
    for attribute in attributes:
        members = None if is_handle(value) else getattr(value, "__dict__", None)
        if members is None or attribute not in members or type(value).__name__ == "ProgramModule":
            break
        value = members[attribute]
    return value
