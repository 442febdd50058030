"""Inspects Python source without running it: which names it defines, reads and imports."""

from __future__ import annotations

import ast
import copy
import functools
import itertools
import os
import re
import symtable
import sys
import threading
import warnings
from collections.abc import Collection, Iterator
from contextlib import contextmanager

from accord.core.grading.syntax_trees import is_cheap_to_parse, list_nodes, list_read_names

_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
_PARSER_ERRORS = (SyntaxError, ValueError, RecursionError, MemoryError)
_FIRST_STATEMENT_PATTERN = re.compile(r"^([ \t]*+)[^\s#]", re.MULTILINE)

_parser_lock = threading.Lock()
if sys.platform != "win32":
    os.register_at_fork(
        before=_parser_lock.acquire,
        after_in_parent=_parser_lock.release,
        after_in_child=_parser_lock.release,
    )


@contextmanager
def _ignore_warnings() -> Iterator[None]:
    """Silence the parser, since data sets are full of invalid escapes. That is not thread-safe by itself."""
    with _parser_lock, warnings.catch_warnings(action="ignore"):
        yield


@functools.lru_cache(maxsize=4)
def parse(code: str) -> ast.Module:
    """Return the code's tree, which is empty if it is not valid Python. Do not change the tree."""
    try:
        with _ignore_warnings():
            return ast.parse(code)
    except _PARSER_ERRORS:
        return ast.Module([], [])


def unparse(tree: ast.AST) -> str:
    """Return source that also compiles in a sandbox whose Python is older than this one.

    Since PEP 701, ``ast.unparse`` may put the outer quotes or a backslash into an f-string's field.
    Python 3.11 rejects both, so an f-string whose fields contain strings is written as calls.

    >>> print(unparse(parse('''print(f"{x}", f"x: {d['x']!r:>9}")''')))
    print(f'{x}', ''.join(['x: ', '{!r:{}}'.format(d['x'], f'>9')]))
    """
    if any(map(_has_string_in_field, ast.walk(tree))):
        tree = _FStringExpander().visit(copy.deepcopy(tree))
    return ast.unparse(tree)


def _has_string_in_field(node: ast.AST) -> bool:
    return isinstance(node, ast.JoinedStr) and any(
        isinstance(inner, ast.JoinedStr)
        or (isinstance(inner, ast.Constant) and isinstance(inner.value, str | bytes))
        for field in ast.walk(node)
        if isinstance(field, ast.FormattedValue)
        for inner in ast.walk(field.value)
    )


class _FStringExpander(ast.NodeTransformer):
    def visit_JoinedStr(self, node: ast.JoinedStr) -> ast.expr:
        if not _has_string_in_field(node):
            return node
        parts = [self.visit(value) for value in node.values]
        return _call_string_method("", "join", [ast.List(parts, ast.Load())])

    def visit_FormattedValue(self, node: ast.FormattedValue) -> ast.expr:
        template = "" if node.conversion == -1 else f"!{chr(node.conversion)}"
        arguments = [self.visit(node.value)]
        if node.format_spec:
            template += ":{}"
            arguments.append(self.visit(node.format_spec))
        return _call_string_method(f"{{{template}}}", "format", arguments)


def _call_string_method(text: str, method: str, arguments: list[ast.expr]) -> ast.Call:
    return ast.Call(ast.Attribute(ast.Constant(text), method, ast.Load()), arguments, [])


def find_syntax_error(code: str) -> str:
    """Return why code is not valid Python, or an empty string."""
    try:
        with _ignore_warnings():
            symtable.symtable(code, "<code>", "exec")
    except _PARSER_ERRORS as error:
        return str(error) or "it is nested too deeply"
    return ""


def is_valid_untrusted(code: str) -> bool:
    """Return whether a model's code parses. Code that could keep the parser busy is taken as invalid."""
    return is_cheap_to_parse(code) and not find_syntax_error(code)


def find_untrusted_syntax_error(code: str) -> SyntaxError | None:
    """Return why a model's code does not compile. Code that could keep the parser busy is not parsed."""
    try:
        if is_cheap_to_parse(code):
            with _ignore_warnings():
                compile(code, "<reply>", "exec", dont_inherit=True)
    except _PARSER_ERRORS as error:
        return error if isinstance(error, SyntaxError) else None
    return None


def defines(code: str, names: Collection[str]) -> bool:
    """Return whether a line of code defines one of these global names. The code need not parse."""
    name = f"(?:{'|'.join(map(re.escape, names))})"
    pattern = rf"^(?:(?:async +def|def|class) +{name}\b|{name} *=(?!=))"
    return bool(names) and re.search(pattern, code, re.MULTILINE) is not None


def is_indented(code: str) -> bool:
    """Return whether the first statement is indented, as the body of a function is."""
    first = _FIRST_STATEMENT_PATTERN.search(code)
    return bool(first and first[1])


@functools.lru_cache(maxsize=256)
def add_empty_body(prompt: str) -> str:
    """Return a prompt as valid Python, or an empty string if it lacks more than the body of a function."""
    candidates = (prompt, f"{prompt.rstrip()} ...", f"{prompt.rstrip()}\n        ...")
    return next(itertools.filterfalse(find_syntax_error, candidates), "")


def list_definitions(code: str) -> set[str]:
    """Return the names of the top-level functions and classes."""
    return {node.name for node in parse(code).body if isinstance(node, _DEFINITIONS)}


def list_undefined_names(code: str) -> set[str]:
    r"""Return the global names that code reads but does not define; none if it is not valid Python.

    >>> sorted(list_undefined_names("import os\ndef check(f): assert close(f(os), N)\nN = 1\ncheck(half)"))
    ['close', 'half']
    """
    try:
        with _ignore_warnings():
            scopes = [symtable.symtable(code, "<test>", "exec")]
    except _PARSER_ERRORS:
        return set()
    defined = {s.get_name() for s in scopes[0].get_symbols() if s.is_assigned() or s.is_imported()}
    for scope in scopes:  # the loop appends nested scopes
        scopes += scope.get_children()
    symbols = (symbol for scope in scopes for symbol in scope.get_symbols())
    names = {s.get_name() for s in symbols if s.is_referenced() and s.is_global()} - defined
    return {name for name in names if not name.startswith("__")}


def list_bound_names(statement: ast.AST, *, with_modules: bool = True) -> set[str]:
    r"""Return the global names that a statement defines. An ``import *`` defines ``*``.

    >>> sorted(list_bound_names(parse("import a\nfrom b import c\nif a: d = 1"), with_modules=False))
    ['c', 'd']
    """
    if isinstance(statement, _DEFINITIONS):
        return {statement.name}
    if isinstance(statement, ast.Import) and not with_modules:
        return set()
    if isinstance(statement, ast.alias):
        return {statement.asname or statement.name.partition(".")[0]}
    if isinstance(statement, ast.Name):
        return {statement.id} if isinstance(statement.ctx, ast.Store) else set()
    children = ast.iter_child_nodes(statement)
    return set[str]().union(*(list_bound_names(c, with_modules=with_modules) for c in children))


def list_standard_modules(tree: ast.AST) -> set[str]:
    """Return the names of standard modules that code reads only to get their attributes.

    >>> list_standard_modules(parse("select(math.pi, stack.pop(), map(copy, copy.x))"))
    {'math'}
    """
    owners = {node.value for node in list_nodes(tree) if isinstance(node, ast.Attribute)}
    names = [node for node in list_nodes(tree) if isinstance(node, ast.Name)]
    values = {name.id for name in names if name not in owners}
    return ({name.id for name in names} - values) & sys.stdlib_module_names


def list_imports(tree: ast.AST) -> set[str]:
    r"""Return the top-level modules that code imports, except in a ``try`` statement that may do without.

    >>> sorted(list_imports(parse("import a.b\ndef f(): from c import d\ntry: import e\nexcept: ...")))
    ['a', 'c']
    """
    if isinstance(tree, ast.Import):
        return {alias.name.partition(".")[0] for alias in tree.names}
    if isinstance(tree, ast.ImportFrom):
        return {tree.module.partition(".")[0]} if tree.module and not tree.level else set()
    if isinstance(tree, ast.expr) or (isinstance(tree, ast.Try) and tree.handlers):
        return set()
    return set[str]().union(*map(list_imports, ast.iter_child_nodes(tree)))


def extract_helpers(tree: ast.Module, wanted: Collection[str], excluded: Collection[str]) -> str:
    r"""Return the top-level statements that define the wanted names, and those that they need in turn.

    >>> tree = parse("import os, re\nimport math\ndef f(): ...\ndef close(x): return math.isclose(f(), x)")
    >>> print(extract_helpers(tree, {"f", "close"}, excluded={"f"}))
    import math
    def close(x):
        return math.isclose(f(), x)
    """
    kept: set[int] = set()
    bindings = [list_bound_names(statement) for statement in tree.body]
    pending = {*wanted} - {*excluded}
    seen = set(excluded)
    while pending:
        seen |= pending
        found = {n for n, bound in enumerate(bindings) if bound & (pending | {"*"})} - kept
        kept |= found
        pending = set[str]().union(*(list_read_names(tree.body[n]) for n in found)) - seen
    return "\n".join(unparse(tree.body[n]) for n in sorted(kept))
