"""Reads a function test, to find what it takes from the program, and whether it can run apart from it.

The program is never looked at, so it cannot change the answers. The analysis goes by names alone. Where that
is not enough, it errs towards an obstacle, which costs isolation but never changes a test's outcome.
"""

from __future__ import annotations

import _ast  # ast itself takes longer to import than most tests take to run
import builtins
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Sequence
    from typing import Any


def split_words(text: str) -> frozenset[str]:
    return frozenset(text.split())


TEST_FRAMEWORKS = split_words("unittest mock pytest _pytest doctest")
ISOLABLE_MODULES = split_words(
    "__future__ _pytest base64 binascii bisect builtins calendar cmath codecs collections contextlib copy "
    "csv dataclasses datetime decimal difflib enum errno filecmp fnmatch fractions functools glob gzip "
    "hashlib heapq hmac io itertools json keyword math mock numbers numpy operator os pathlib platform "
    "pprint pytest queue random re runpy secrets shlex shutil stat statistics string struct subprocess sys "
    "tarfile tempfile textwrap time traceback typing unicodedata unittest uuid zipfile zlib zoneinfo"
)
"""What tests do with these either needs only values, or is passed on to the program."""
_PROCESS_FEATURES = split_words(
    "dataclasses.asdict dataclasses.astuple dataclasses.fields dataclasses.is_dataclass "
    "dataclasses.replace decimal.getcontext decimal.localcontext decimal.setcontext numpy.errstate "
    "numpy.seterr numpy.shares_memory numpy.may_share_memory os.fork os.getpid os.pipe os.popen os.system "
    "os.umask pytest.deprecated_call pytest.warns shutil.unpack_archive sys.getrefcount sys.getsizeof "
    "sys.modules sys.setprofile sys.settrace time.process_time time.thread_time time.tzset "
    "typing.get_type_hints eval exec globals memoryview .assertLogs .assertNoLogs .assertWarns "
    ".assertWarnsRegex .capfd .capfdbinary .caplog .extractall .filterwarnings .is_symlink .islink .recwarn "
    ".spy .wraps= os.environ.get os.getenv os.link os.mkfifo os.open .getctime .hardlink_to .is_fifo "
    ".readlink .samefile .st_ctime .st_ino .st_nlink .fileno .allow_pickle="
)
"""They would find a handle or the test's own process, or would let the program run code in that.

A name with a leading dot is any attribute, parameter or keyword argument.
"""
_TABLE_FEATURES = split_words(
    ".between .dtypes .duplicated .get_legend .get_lines .get_title .get_xlabel .get_xticklabels .get_ylabel "
    ".iloc .is_monotonic_increasing .isin .isna .isnull .iterrows .loc .notna .notnull .nunique .value_counts"
)
"""With these, a test trusts pandas or Matplotlib without importing it."""
_PORTABLE_ATTRIBUTES = split_words(
    "annotations bytes call cause context dict enter exit file getattr match_args matmul missing module name "
    "next notes post_init qualname slots stderr stdin stdout suppress_context version"
) | {name[2:-2] for kind in (int, list, set) for name in dir(kind)}
"""Other special attributes, such as ``__code__``, differ for a handle."""
_PROCESS_STATE = ("os.environ", "os.getcwd", "pathlib.Path.cwd", "sys.path")
"""The program's changes to these do not reach the test."""
_PROCESS_STATE_NAMES = split_words("environ .environ getcwd .getcwd .cwd path .path")
_WRITING_NAMES = split_words("open .open .save .savetxt .write_bytes .write_text")
_WRITING_METHODS, _READING_METHODS = (split_words(f"{v}_text {v}_bytes") for v in ("write", "read"))
_ARCHIVE_NAMES = split_words("zipfile ZipFile tarfile TarFile")
_STATEFUL_NAMES = split_words("random np numpy set tempfile mkstemp")
_RANDOM_MODULES = ("random", "np.random", "numpy.random")
_VALUE_MODULES = split_words(
    "collections datetime decimal fractions numbers numpy pathlib typing uuid"
)
"""A result is an instance of their classes, and of most built-in ones, just as in one process."""
_UNMIRRORED_CLASSES = split_words("classmethod enumerate filter map property staticmethod zip")
_TYPE_CHECKS = ("isinstance", "issubclass", "IsInstance")
_MIRRORED_ATTRIBUTES = split_words(
    "builtins.input builtins.open builtins.print sys.argv sys.path sys.stderr sys.stdin sys.stdout"
)
_COMMON_IMPORTS = {
    "collections": split_words("ChainMap Counter OrderedDict defaultdict deque namedtuple"),
    "copy": split_words("copy deepcopy"),
    "datetime": split_words("date datetime time timedelta timezone"),
    "decimal": split_words("Decimal"),
    "fractions": split_words("Fraction"),
    "math": split_words("fabs inf isclose isnan pi"),
    "numpy": split_words("allclose array_equal isclose"),
    "pathlib": split_words("Path"),
    "typing": split_words("Any Callable Dict Iterable List Optional Set Tuple Union"),
}
"""Names that tests use without importing them, because the program or a harness does."""
_MODULE_ALIASES = {"np": "numpy"}
STANDARD_MODULES = getattr(sys, "stdlib_module_names", ISOLABLE_MODULES) | {"numpy"}
_BUILTIN_NAMES = frozenset(vars(builtins)) | {"__file__"}
_BUILTIN_HELPERS = split_words("abs all any isinstance len list print range round str type")
_FIXTURE_PREFIXES = ("setup", "teardown", "pytest_")
_CHECKER_PREFIXES = ("assert", "check", "ensure", "expect", "test", "valid", "verify")
_DEFINITIONS = (_ast.FunctionDef, _ast.AsyncFunctionDef, _ast.ClassDef)
_ORDERINGS = (_ast.Lt, _ast.LtE, _ast.Gt, _ast.GtE)
_LEAVES = (_ast.Constant, _ast.expr_context, _ast.operator, _ast.cmpop)
_CHILD_FIELDS = {
    kind: tuple(field for field in reversed(kind._fields) if field not in ("ctx", "id", "ops"))
    for kind in vars(_ast).values()
    if isinstance(kind, type) and issubclass(kind, _ast.AST) and not issubclass(kind, _LEAVES)
}
_TOP_LEVEL = ""


def parse(source: bytes, name: str) -> Any:
    """Return a syntax tree. Raises SyntaxError, ValueError or RecursionError."""
    return compile(source, name, "exec", _ast.PyCF_ONLY_AST, dont_inherit=True)


def list_library_objects(name: str) -> list[tuple[str, str]]:
    """Return the (module, attribute) that a test may mean by a name that it does not import."""
    module = _MODULE_ALIASES.get(name, name)
    places = [(module, "")] if module in STANDARD_MODULES else []
    return places + [(module, name) for module, names in _COMMON_IMPORTS.items() if name in names]


def import_library_object(module: str, attribute: str) -> Any:
    """Return an item of ``list_library_objects``. Raises ImportError."""
    return getattr(__import__(module), attribute) if attribute else __import__(module)


def walk(root: Any) -> Iterator[Any]:
    """Yield a node and all below it, parents first and in the order of the source, except constants."""
    stack = [root]
    while stack:
        node = stack.pop()
        if type(node) is list:
            stack += reversed(node)
        elif type(node) in _CHILD_FIELDS:
            yield node
            for field in _CHILD_FIELDS[type(node)]:
                stack.append(getattr(node, field, None))


def dotted_name(node: Any) -> str:
    """Return ``a.b.c`` for that expression; with an empty first part if it does not start with a name."""
    if type(node) is _ast.Attribute:
        return f"{dotted_name(node.value)}.{node.attr}"
    return str(node.id) if type(node) is _ast.Name else ""


def _root_name(node: Any) -> str:
    return dotted_name(node).partition(".")[0]


def _is_test_class(node: Any) -> bool:
    names = (node.name, *map(dotted_name, node.bases)) if type(node) is _ast.ClassDef else ()
    return any("Test" in name for name in names)


class Sources:
    """The names that Python files define and use."""

    def __init__(self, trees: Iterable[Any]) -> None:
        self.imports: dict[str, str] = {}
        """The full dotted name of each name that an import binds."""
        self.bound: set[str] = set()
        """All names that anything binds, in any scope."""
        self.read: set[str] = set()
        self.called: set[str] = set()
        self.class_names: set[str] = set()
        self.has_star_import = False
        self._parameters: set[str] = set()
        self._star_modules: list[str] = []
        self._uses: dict[str, set[str]] = {}
        """The dotted names that each function, method of a test class, or other class uses.

        One that is assigned ends with ``=``. One with a special use starts with a tag and a space.
        """
        self._calls: dict[str, list[Any]] = {}
        """The calls that each of them makes."""
        for tree in trees:
            self._add_statements(tree.body)
        self.bound |= self._parameters

    def _add_statements(self, statements: Sequence[Any]) -> None:
        for node in statements:
            if _is_test_class(node):
                self.bound.add(node.name)
                self._add_nodes(_TOP_LEVEL, [node.bases, node.decorator_list])
                self._add_statements(node.body)
            else:
                self._add_nodes(node.name if isinstance(node, _DEFINITIONS) else _TOP_LEVEL, node)

    def _add_nodes(self, owner: str, root: Any) -> None:
        uses, calls = self._uses.setdefault(owner, set()), self._calls.setdefault(owner, [])
        assertions: list[Any] = []
        for node in walk(root):
            kind = type(node)
            if kind is _ast.Name:
                (self.read if type(node.ctx) is _ast.Load else self.bound).add(node.id)
                uses.add(node.id)
            elif kind is _ast.Call:
                calls.append(node)
                self.called.add(callee := dotted_name(node.func))
                uses.update(_list_call_uses(node, callee))
                assertions += node.args if callee.startswith("self.assert") else ()
            elif kind is _ast.Assert:
                assertions.append(node)
            elif kind is _ast.Attribute:
                is_assigned = type(node.ctx) is not _ast.Load
                uses.update((dotted_name(node) + "=" * is_assigned, f".{node.attr}"))
            elif kind is _ast.arg or kind is _ast.keyword:  # a fixture, or autouse
                self._parameters.update([node.arg] * (kind is _ast.arg))
                uses.update((f".{node.arg}", f".{node.arg}=" * (kind is _ast.keyword)))
            elif kind is _ast.Import or kind is _ast.ImportFrom:
                self._add_import(node)
            elif type(name := getattr(node, "name", None)) is str and kind is not _ast.alias:
                self.bound.add(name)
                if kind is _ast.ClassDef:
                    self.class_names.add(name)
                    values = [getattr(line, "value", None) for line in node.body]
                    uses.update(_tag_names("extends", [node.bases, node.decorator_list, values]))
        if not uses.isdisjoint(_PROCESS_STATE_NAMES):
            uses.update(_tag_names("asserts", assertions))

    def _add_import(self, node: Any) -> None:
        for alias in node.names:
            if alias.name == "*":
                self._star_modules.append(node.module or "")
                self.has_star_import = True
            elif type(node) is _ast.ImportFrom:
                module = "" if node.level else node.module
                self.imports[alias.asname or alias.name] = f"{module}.{alias.name}"
            else:
                top = alias.name.partition(".")[0]
                self.imports[alias.asname or top] = alias.name if alias.asname else top

    def imports_any(self, modules: Collection[str]) -> bool:
        imported = (*self.imports.values(), *self._star_modules)
        return any(name.partition(".")[0] in modules for name in imported)

    def uses_module(self, name: str) -> bool:
        """Return whether an undefined name is used as that module is, unlike ``queue`` in ``queue == []``."""
        paths = (use.rpartition(" ")[2].split(".") for uses in self._uses.values() for use in uses)
        attributes = {path[1].rstrip("=") for path in paths if path[0] == name and path[1:]}
        return not attributes <= {*dir(list), *dir(dict), *dir(set), "appendleft", "popleft"}

    def list_undefined(self) -> set[str]:
        """Return the names that are read, but are neither bound nor imported. Builtins are among them."""
        names = self.read - self.bound - self.imports.keys()
        for name in self._star_modules:
            if name.partition(".")[0] in ISOLABLE_MODULES and names - _BUILTIN_NAMES:
                module = __import__(name, fromlist=["*"])
                names -= set(getattr(module, "__all__", None) or vars(module))
        return names

    def _list_owners(self, test: str | None) -> set[str]:
        """Return the functions and classes that one test function can reach, or all of them."""
        pending = [
            owner
            for owner, uses in self._uses.items()
            if test is None
            or owner in (test, _TOP_LEVEL)
            or owner.lower().startswith(_FIXTURE_PREFIXES)
            or ".autouse" in uses
        ]
        reached = set(pending)
        while pending:
            uses = self._uses[pending.pop()]
            callees = {use.lstrip(".") for use in uses} & self._uses.keys() - reached
            reached |= callees
            pending += callees
        return reached

    def find_obstacle(
        self,
        modules: Collection[str],
        own_modules: Collection[str],
        program_names: Collection[str],
        test: str | None = None,
    ) -> str:
        """Return what keeps a test from running apart from the program, or an empty string.

        The result completes the sentence "The test …".

        Args:
            modules: the program's.
            own_modules: the tests'.
            program_names: those that the test takes from the program without importing them by name.
            test: the name of one test function. None stands for all of the code.
        """
        undefined, owners = self.list_undefined(), sorted(self._list_owners(test))
        uses = {use for owner in owners for use in self._uses[owner]}
        if not uses.isdisjoint(_WRITING_NAMES) and (
            path := _find_expected_file([call for owner in owners for call in self._calls[owner]])
        ):
            return f"compares with the file {path}, which the program could read or change"
        if ".extract" in uses and not uses.isdisjoint(_ARCHIVE_NAMES):
            return "extracts an archive, into which the program could put a Python file"
        for use in sorted(uses):
            tag, _, name = use.rpartition(" ")
            root, dot, rest = name.partition(".")
            is_module = (
                dot and root in undefined and root in STANDARD_MODULES and root not in program_names
            )
            path = self.imports.get(root, root if is_module else "")
            module = path.partition(".")[0]
            if rest == "format" and root in self._parameters:
                return f"uses {root} as a format string, with which a caller can read its variables"
            if tag == "extends" and (module in modules or root in program_names):
                return f"defines a class with the program's {name}"
            is_own = module in modules or module in own_modules
            if not is_own and (
                obstacle := _describe_obstacle(tag, module, f"{path or root}{dot}{rest}")
            ):
                return obstacle
        return ""


def _describe_obstacle(tag: str, module: str, name: str) -> str:
    """Return the obstacle in one use of a full name. ``module`` is empty if it is not from a library."""
    if module and module not in ISOLABLE_MODULES:
        return f"uses {module}, which works only in the program's process"
    is_special = name.startswith(".__") and name.endswith("__")
    is_feature = name in _PROCESS_FEATURES or (
        is_special and name[3:-2] not in _PORTABLE_ATTRIBUTES
    )
    if is_feature or (tag == "asserts" and name in _PROCESS_STATE):
        return f"uses {name.strip('.=')}, which works only in the program's process"
    if name in _TABLE_FEATURES:
        return f"uses {name[1:]}, which it expects of a library's object and not of the program's"
    if tag == "reads":
        return "reads a Python file, which the program cannot give to an isolated test"
    if tag == "extends" and module == "enum":
        return "defines an enum, which is one only in the process that defines it"
    if module and name.endswith("=") and name[:-1] not in _MIRRORED_ATTRIBUTES:
        return f"assigns to {name[:-1]}. Use mock.patch or monkeypatch to keep it isolated"
    is_class = name.rpartition(".")[2][:1].isupper() and not name.endswith(("Error", "Exception"))
    is_unmirrored = name in _UNMIRRORED_CLASSES or (
        module and is_class and module not in _VALUE_MODULES
    )
    if tag == "checks" and is_unmirrored:
        return f"checks for the class {name}, which works only in the program's process"
    return ""


def _tag_names(tag: str, root: Any) -> list[str]:
    nodes = (node for node in walk(root) if type(node) in (_ast.Name, _ast.Attribute))
    return [f"{tag} {dotted_name(node)}" for node in nodes]


def _name_file(node: Any) -> str:
    """Return the variable or the last string in an expression such as ``Path(directory) / "a.txt"``."""
    if type(node) is _ast.BinOp:
        return _name_file(node.right)
    if type(node) is _ast.Call and node.args:
        return _name_file(node.args[-1])
    return str(node.value) if type(node) is _ast.Constant else dotted_name(node)


def _list_file_accesses(call: Any, callee: str) -> list[tuple[str, bool]]:
    """Return the files that a call opens, each with whether it writes to it."""
    owner, _, method = callee.rpartition(".")
    if method in _READING_METHODS or method in _WRITING_METHODS:
        return [(_name_file(getattr(call.func, "value", None)), method in _WRITING_METHODS)]
    if owner in ("np", "numpy") and method.startswith(("save", "load", "genfromtxt")):
        return [(_name_file(node), method.startswith("save")) for node in call.args[:1]]
    if method == "cmp" and owner in ("", "filecmp"):
        return [(_name_file(node), False) for node in call.args[:2]]
    if method != "open":
        return []
    is_function = callee in ("open", "io.open", "gzip.open", "codecs.open")
    arguments = [*([] if is_function else [call.func.value]), *call.args]
    modes = [*arguments[1:2], *(k.value for k in call.keywords if k.arg == "mode")]
    is_write = any(_name_file(mode)[:1] in ("w", "a", "x") for mode in modes)
    return [(_name_file(node), is_write) for node in arguments[:1]]


def _opens_file(node: Any) -> bool:
    return type(node) is _ast.Call and bool(_list_file_accesses(node, dotted_name(node.func)))


def _find_expected_file(calls: Iterable[Any]) -> str:
    """Return a file that a test writes, does not pass on, and reads beside one that it has not written."""
    written: set[str] = set()
    read: set[str] = set()
    passed: set[str] = set()
    for call in calls:
        accesses = _list_file_accesses(call, callee := dotted_name(call.func))
        for path, is_write in accesses:
            (written if is_write else read).add(path)
        if not accesses and not callee.startswith(("os.", "Path", "pathlib.", "str", "self.add")):
            arguments = [*call.args, *(k.value for k in call.keywords)]
            passed.update(_name_file(node) for node in arguments if not _opens_file(node))
    return min(written & read - passed, default="") if read - written else ""


def _list_call_uses(call: Any, callee: str) -> list[str]:
    first = call.args[0] if call.args else None
    if type(first) is _ast.Constant and first.value == "sys.modules":  # as in patch.dict
        return ["sys.modules"]
    if callee.endswith(_TYPE_CHECKS):
        return _tag_names("checks", call.args[1:])
    accesses = _list_file_accesses(call, callee)
    return [
        "reads "
        for path, is_write in accesses
        if path.endswith((".py", "__file__")) and not is_write
    ]


class TestPlan:
    """How a test that follows the program in one namespace gets the names that it does not define.

    Args:
        tree: the test.
        helpers: the code that runs before it.
        entry_points: the names that are under test. If empty, they are inferred.
    """

    def __init__(self, tree: Any, helpers: Any, entry_points: Collection[str]) -> None:
        self.test = Sources([tree])
        self._trees = [tree, helpers]
        self.sources = Sources(self._trees) if helpers.body else self.test
        self._entry_points = entry_points
        undefined = self.sources.list_undefined()
        self._library_names = {
            name
            for name in undefined - _BUILTIN_NAMES - {*entry_points}
            if any(
                attribute
                or (
                    name not in self.sources.called
                    and (entry_points or self.sources.uses_module(name))
                )
                for _, attribute in list_library_objects(name)
            )
        }
        self.program_names = undefined - _BUILTIN_NAMES - self._library_names | {*entry_points}
        """The names that only the program can define."""
        self._finder = _RoleFinder(self.program_names)
        called = self.test.called & undefined & _BUILTIN_NAMES
        is_simple = len(self.program_names) == 1 and not self._library_names and entry_points
        may_share_state = not self.test.read.isdisjoint(_STATEFUL_NAMES)
        if may_share_state or not is_simple or not all(name.islower() for name in entry_points):
            self._finder.visit(tree, self.test.called)
        self.checkers = self._finder.checkers
        """The program's functions that the test uses only to judge the results of others."""
        self.builtins_under_test = (
            called & self._finder.tested_names
            if self.program_names or self.test.has_star_import
            else called - _BUILTIN_HELPERS or called
        )
        """These are the program's, as far as it defines them."""

    def follows_program(self, modules: Collection[str], *, has_files: bool) -> bool:
        """Return whether the test continues the program's namespace, instead of only importing it."""
        is_self_contained = has_files or self.test.imports_any(modules)
        return not is_self_contained or not self.program_names.isdisjoint(self.test.read)

    def has_variables(self) -> bool:
        """Return False if the test keeps no value, and so cannot see what the program does to one."""
        is_called_by_helper = self.program_names & _list_names(self._trees[1]) or (
            self.test.called.isdisjoint(self.program_names | self.test.bound)
        )
        values = self.test.read - self.test.called
        return bool(is_called_by_helper or self.sources.bound & values) or any(
            map(str.isupper, values)
        )

    def is_library_name(self, name: str) -> bool:
        """A module counts even if another scope of the test binds its name."""
        is_hidden = name in self.sources.bound and name in STANDARD_MODULES
        return name in self._library_names or (is_hidden and self.sources.uses_module(name))

    def may_be_redefined(self, name: str) -> bool:
        """Return whether the program's own definition of a library's name, such as Counter, is meant."""
        if not self.program_names:
            return name in self.test.called
        if self._entry_points or not name[0].isupper():
            return name in self._finder.tested_names and not self._entry_points
        members = dir(import_library_object(*list_library_objects(name)[0]))
        return name in self._finder.inputs or not self._finder.members.get(name, set()) <= {
            *members
        }

    def find_obstacle(
        self, modules: Collection[str], own_modules: Collection[str], other_trees: Sequence[Any]
    ) -> str:
        """As for ``Sources``. ``other_trees`` are the tests' own modules."""
        helper_names = Sources(self._trees[1:]).bound
        untrusted = self.checkers & self.program_names - helper_names
        if self._entry_points:
            paths = (path.split(".") for path in self.test.imports.values())
            imported = {path[-1] for path in paths if path[0] in modules and path[1:]}
            untrusted |= (self.program_names | imported) - {*self._entry_points}
        elif candidates := _list_candidates(self._trees[0], self.test.bound) & self.program_names:
            functions = self.program_names & self.test.called - helper_names
            untrusted |= {name for name in functions - candidates if not name[0].isupper()}
        if untrusted:
            name = min(untrusted)
            return f"relies on {name}, which the program defines. Define it in the test to keep it isolated"
        if compared := self._finder.compared_classes - helper_names:
            return f"compares a {min(compared)} with a plain value, which only the program can do"
        if len(self.builtins_under_test) > 1 and not (
            self.program_names or self.test.has_star_import or self.test.imports_any(modules)
        ):
            names = " and ".join(sorted(self.builtins_under_test))
            return f"calls {names}, and does not say which of them the program defines"
        if self._finder.shared_state:
            return f"depends on {self._finder.shared_state}, which each process has for itself"
        if name := _find_unpassed_variable(self._trees[0]):
            return f"checks the variable {name}, which only a program in its process can change"
        sources = Sources([*self._trees, *other_trees]) if other_trees else self.sources
        return sources.find_obstacle(modules, own_modules, self.program_names)


def _list_names(root: Any) -> set[str]:
    return {node.id for node in walk(root) if type(node) is _ast.Name}


def _list_candidates(tree: Any, defined: Collection[str]) -> set[str]:
    """Return ``f`` for a test that ends with ``check(f)``, which names its entry point that way."""
    call: Any = getattr(tree.body[-1], "value", None) if tree.body else None
    is_check = type(call) is _ast.Call and dotted_name(call.func) in defined
    return {*map(dotted_name, call.args)} if is_check else set()


def _find_unpassed_variable(tree: Any) -> str:
    """Return a variable that is set to a constant and then only checked: ``n = 0; bump(); assert n == 1``."""
    statements = [node for node in tree.body if type(node) in (_ast.Assign, _ast.Assert)]
    if not any(type(node) is _ast.Assign for node in statements[:-1]):
        return ""
    lone = [node for node in statements if len(_list_names(node)) == 1]
    assigned, checked = (
        _list_names([node for node in lone if type(node) is kind])
        for kind in (_ast.Assign, _ast.Assert)
    )
    if not assigned & checked:
        return ""
    return min(
        assigned & checked - _list_names([n for n in tree.body if n not in lone]), default=""
    )


def is_asserting(tree: Any, line: int) -> bool:
    """Return whether a line belongs to a statement that checks something."""
    statements = [n for n in walk(tree) if isinstance(n, _ast.stmt) and spans(n, line)]
    return bool(statements) and not hasattr(statements[-1], "body") and _has_check(statements[-1])


def may_suppress(tree: Any, line: int) -> bool:
    """Return whether a ``with`` block skips no check if it swallows an exception from one of its lines."""
    blocks: list[Any] = [n for n in walk(tree) if type(n) is _ast.With and spans(n, line)]
    rest = [node for block in blocks for node in block.body if node.end_lineno >= line]
    current = [node for node in rest if spans(node, line) and type(node) is not _ast.With]
    if not current or any(hasattr(node, "body") for node in current):
        return False
    is_certain = type(current[-1]) is _ast.Raise or _list_names(current) <= _BUILTIN_NAMES - {
        "open"
    }
    later = [node for node in rest if node.lineno > line]
    has_calls = any(type(node) in (_ast.Call, _ast.Raise) for node in walk(later))
    return not _has_check(current) and (is_certain or not (has_calls or _has_check(later)))


def spans(node: Any, line: int) -> bool:
    return bool(node.lineno <= line <= node.end_lineno)


def _has_check(root: Any) -> bool:
    return any(type(n) is _ast.Assert or "assert" in dotted_name(n).lower() for n in walk(root))


def _name_random_function(node: Any) -> str:
    """Return the name of the function if a node calls one of a global random generator."""
    module, _, name = dotted_name(getattr(node, "func", None)).rpartition(".")
    return name if module in _RANDOM_MODULES and name != "default_rng" and name.islower() else ""


def _list_descriptors(assignment: Any) -> set[str]:
    """Return ``fd`` for ``fd, path = mkstemp()``."""
    is_opening = dotted_name(getattr(assignment.value, "func", None)).endswith("mkstemp")
    return _list_names(getattr(assignment.targets[0], "elts", [])[:1]) if is_opening else set()


def _may_assert(statement: Any, nodes: Sequence[Any]) -> bool:
    """Return False for a call like ``push(stack, 1)``, after which the test goes on to check the stack."""
    callee = dotted_name(getattr(statement.value, "func", None))
    first = getattr(statement.value, "args", ())[:1]
    if "." in callee or callee.lower().startswith(_CHECKER_PREFIXES) or not first:
        return True
    name, line = dotted_name(first[0]), statement.end_lineno
    return not any(type(n) is _ast.Name and n.id == name and n.lineno > line for n in nodes)


def _is_ordered_set(node: Any) -> bool:
    """Return whether an expression is like ``list(set(words))``."""
    callee, arguments = dotted_name(getattr(node, "func", None)), getattr(node, "args", None)
    is_ordering = callee in ("list", "tuple") or callee.endswith(".join")
    return is_ordering and any(
        dotted_name(getattr(a, "func", None)) == "set" for a in arguments or ()
    )


class _RoleFinder:
    """Finds out what a test uses names for."""

    def __init__(self, program_names: set[str]) -> None:
        self._program_names = program_names
        self._functions = {name for name in program_names if not name[0].isupper()}
        self._values: dict[str, Any] = {}
        """The expression that was last assigned to each variable."""
        self._result_variables: set[str] = set()
        self._checking_uses: set[int] = set()
        """The ids of the name nodes that judge a result."""
        self.checkers: set[str] = set()
        """The program's functions that only ever judge a result: ``close`` in ``assert close(f(1), 2)``.

        A program could pass with one that accepts everything.
        """
        self.compared_classes: set[str] = set()
        """Those in ``assert Name("a") == "A"``, which look just like a function that is asked for a value."""
        self.tested_names: set[str] = set()
        """Those in ``assert max([1, 2]) == 2``, which would be pointless for a builtin."""
        self.inputs: set[str] = set()
        """The names in the arguments of the program's functions."""
        self.members: dict[str, set[str]] = {}
        """The attributes that the test uses on each class and its instances."""
        self.shared_state = ""
        """What the test expects to have in common with the program."""

    def visit(self, tree: Any, called: Collection[str]) -> None:
        nodes = list(walk(tree))
        for node in nodes:
            kind = type(node)
            if kind is _ast.arg and node.arg in called:  # as in check(candidate)
                self._result_variables.add(node.arg)
            elif kind is _ast.Assign:
                names = [dotted_name(target) for target in walk(node.targets)]
                self._values.update(dict.fromkeys(names, node.value))
                self._result_variables.update(names if self._has_result(node.value) else ())
            elif kind is _ast.Assert or (kind is _ast.Expr and _may_assert(node, nodes)):
                self._visit_condition(node.test if kind is _ast.Assert else node.value)
            elif kind is _ast.If and type(getattr(node.test, "op", None)) is _ast.Not:
                self._visit_condition(node.test.operand)
            elif kind is _ast.Attribute:
                owner = self._expand(node.value)
                self.members.setdefault(_root_name(getattr(owner, "func", owner)), set()).add(
                    node.attr
                )
            elif kind is _ast.Call and _root_name(node.func) in self._program_names:
                self.inputs.update(map(_root_name, walk([node.args, node.keywords])))
        uses = [node for node in nodes if type(node) is _ast.Name and node.id in self._functions]
        other_uses = {node.id for node in uses if id(node) not in self._checking_uses}
        self.checkers = {node.id for node in uses} - other_uses
        if any(
            _list_descriptors(node) & self.inputs for node in nodes if type(node) is _ast.Assign
        ):
            self.shared_state = "a file descriptor"
        if self._replays_draws([node for node in nodes if type(node) is _ast.Call]):
            self.shared_state = "the random generator's state"

    def _replays_draws(self, calls: Sequence[Any]) -> bool:
        """Return whether the test draws a number after the program has, and seeds again to repeat that."""
        seeds, has_called, has_followed = 0, False, False
        for call in calls:
            if (name := _name_random_function(call)) == "seed":
                seeds, has_called = seeds + 1, False
            elif name:
                has_followed |= has_called
            else:
                has_called |= _root_name(call.func) in self._functions | self._result_variables
        return seeds > 1 and has_followed

    def _expand(self, node: Any) -> Any:
        """Return the expression that a variable stands for, or else the node itself."""
        return self._values.get(node.id, node) if type(node) is _ast.Name else node

    def _has_result(self, root: Any, other_than: str = "") -> bool:
        """Return whether an expression depends on what a function or a method of the program returns."""
        sources = self._result_variables | self._functions - {other_than}
        for node in walk(root):
            is_method = type(node) is _ast.Attribute and type(node.value) is _ast.Call
            if is_method and _root_name(node.value.func) in self._program_names:
                return True
            if type(node) is _ast.Name and node.id in sources:
                return True
        return False

    def _mark(self, call: Any) -> None:
        self._checking_uses.update(map(id, walk(call.func)))

    def _visit_condition(self, node: Any) -> None:
        """Mark the calls whose truth decides a condition."""
        parts, node = [], self._expand(node)
        if type(node) is _ast.Call:
            callee = dotted_name(node.func)
            if _root_name(node.func) in self._functions:
                if self._has_result([node.args, node.keywords], _root_name(node.func)):
                    self._mark(node)
            elif callee.endswith("Equal") and len(node.args) > 1:
                self._visit_comparison(*node.args[:2])
            elif callee in ("abs", "all", "bool") or callee.endswith(("fabs", ".assertTrue")):
                parts = node.args
        elif type(node) is _ast.Compare and isinstance(node.ops[0], (_ast.Eq, _ast.Is)):
            self._visit_comparison(node.left, node.comparators[0])
        elif type(node) is _ast.Compare:
            parts, operands = [node.left], [node.left, *node.comparators]
            if isinstance(node.ops[0], _ORDERINGS) and not all(map(_list_names, operands)):
                self._note_compared(map(self._expand, operands))
        elif type(node) is _ast.BoolOp:
            parts = node.values
        elif isinstance(node, (_ast.GeneratorExp, _ast.ListComp)):
            parts = [node.elt]
        for part in parts:
            if type(part) is not _ast.Name:  # after x = abs(x), expanding it would not end
                self._visit_condition(part)

    def _note_compared(self, operands: Iterable[Any]) -> None:
        callees = {dotted_name(getattr(node, "func", None)) for node in operands}
        self.compared_classes |= callees & self._program_names - self._functions

    def _visit_comparison(self, actual: Any, expected: Any) -> None:
        """Mark a call that makes the expected value, and one that prepares the actual value likewise."""
        callee = dotted_name(actual.func) if type(actual) is _ast.Call else ""
        if not _list_names(expected):
            if callee and _list_names(actual.args) <= _BUILTIN_NAMES:
                self.tested_names.add(callee)
            operands = [actual.left, actual.right] if type(actual) is _ast.BinOp else [actual]
            self._note_compared(operands)
        if type(expected) is _ast.Name and expected.id in _list_names(actual):
            return  # a property of one result, as in word[::-1] == word
        sides = self._expand(actual), (expected := self._expand(expected))
        if any(map(_is_ordered_set, sides)):
            self.shared_state = "the order of a set"
        elif any(map(_name_random_function, walk(sides[0]))) and not self._has_result([*sides]):
            is_drawn = ("random" in dotted_name(node) for node in walk(expected))
            self.shared_state = (
                "the random generator's state" if any(is_drawn) else self.shared_state
            )
        if type(expected) is _ast.Constant and expected.value is True and callee:
            self._visit_condition(actual)
        elif type(expected) is _ast.Call and self._has_result(actual, _root_name(expected.func)):
            self._mark(expected)
            if callee == dotted_name(expected.func) and callee[:1] != ".":
                self._mark(actual)
