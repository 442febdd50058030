"""Recognizes a demonstration: code that makes up an input, or never reads one.

If in doubt, code is not a demonstration. Otherwise a reply's draft would be graded instead of its answer.
"""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Iterator

from accord.grader import python_source

_INPUT_NAMES = ("input", "stdin", "__stdin__", "fileinput")
_INPUT_MODULES = ("builtins", "__builtins__", "fileinput")
_OPEN_FUNCTIONS = ("open", "fdopen", "FileIO", "read", "read_text", "read_bytes")
_PATCH_FUNCTIONS = ("patch", "object", "setattr")
_OTHER_REPLACEMENT_PATTERN = re.compile(
    r"\bcin\.rdbuf\([^)]|(?:System\.setIn|Console\.SetIn)\(new (?:ByteArray|StringReader)"
)
_OTHER_READ_PATTERN = re.compile(r"(?i)\bcin\b|scan|getc|std_?in|System\.in|read|\bgets\b|input")


def is_demonstration(code: str, language: str) -> bool:
    """Return whether a whole program works without its real input.

    >>> is_demonstration("print(input())", "python")
    False
    >>> is_demonstration("sys.stdin = io.StringIO('1'); print(input())", "python")
    True
    """
    if language != "python":
        return bool(_OTHER_REPLACEMENT_PATTERN.search(code) or not _OTHER_READ_PATTERN.search(code))
    if not python_source.is_valid_untrusted(code):
        return False
    tree = python_source.parse(code)
    try:
        return not next(_InputTracer(tree).trace_program(), False)
    except RecursionError:
        return False


class _InputTracer:
    """Follows a program's statements in their order, and into each function when that is first named.

    Its methods yield True for each read of the input, and False for each replacement of it.
    """

    def __init__(self, tree: ast.Module) -> None:
        self._tree = tree
        self._input_names = set(_INPUT_NAMES)
        self._definitions = defaultdict(list)
        self._has_input_variable = False
        for node in ast.walk(tree):
            match node:
                case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                    self._definitions[node.name].append(node)
                case ast.alias(name=name, asname=str(alias)) if name in _INPUT_NAMES:
                    self._input_names.add(alias)
                case ast.arg(arg="input"):
                    self._has_input_variable = True
                case ast.For(target=target) | ast.comprehension(target=target):
                    self._has_input_variable |= "input" in python_source.list_bound_names(target)

    def trace_program(self) -> Iterator[bool]:
        yield from self._trace(self._tree)
        while self._definitions:  # they may be called without being named
            yield from self._trace_definitions(next(iter(self._definitions)))

    def _trace(self, node: ast.AST) -> Iterator[bool]:
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                return
            case ast.Name(id=name) | ast.Attribute(attr=name) if name in self._definitions:
                yield from self._trace_definitions(name)
                yield from self._trace_children(node)
            case ast.Assign(targets=[ast.Tuple(elts=targets)], value=ast.Tuple(elts=values)):
                for target, value in zip(targets, values, strict=False):
                    yield from self._trace_assignment(target, value)
            case ast.Assign(targets=[*_, target], value=value):
                yield from self._trace_assignment(target, value)
            case ast.If(test=ast.Compare(left=ast.Name(id="__name__"))):
                yield from self._trace_children(node)
            case ast.If():  # a replacement in it may be only for debugging
                yield from filter(None, self._trace_children(node))
            case ast.Call():
                yield from self._trace_call(node)
            case ast.Attribute(value=ast.Attribute(attr="stdin"), attr="write"):
                return  # it writes to another process's stdin
            case ast.Name(id="input") if self._has_input_variable:
                return
            case _ if _get_name(node) in self._input_names and not _is_field(node):
                yield True
            case _:
                yield from self._trace_children(node)

    def _trace_children(self, node: ast.AST) -> Iterator[bool]:
        for child in ast.iter_child_nodes(node):
            yield from self._trace(child)

    def _trace_definitions(self, name: str) -> Iterator[bool]:
        for node in self._definitions.pop(name, ()):
            for decorator in node.decorator_list:
                yield from self._trace(decorator)
            yield from self._trace_children(node)
            if isinstance(node, ast.ClassDef):
                yield from self._trace_definitions("__init__")

    def _trace_assignment(self, target: ast.expr, value: ast.expr) -> Iterator[bool]:
        name = "" if _is_field(target) else _get_name(target)
        if name and _get_name(value) in self._input_names:  # it may only be saved, to restore it
            self._input_names.add(name)
            return
        yield from self._trace(value)
        if name in _INPUT_NAMES and isinstance(value, ast.Call | ast.Lambda | ast.Attribute):
            yield False

    def _trace_call(self, call: ast.Call) -> Iterator[bool]:
        name = _get_name(call.func)
        constants = (arg.value for arg in call.args if isinstance(arg, ast.Constant))
        texts = [value for value in constants if isinstance(value, str)]
        if name in _PATCH_FUNCTIONS and any(t.rpartition(".")[2] in _INPUT_NAMES for t in texts):
            yield False
        elif name == "open" and "w" in texts:
            if "input.txt" in texts:
                yield False
        elif name in (*_OPEN_FUNCTIONS, "input") and name not in self._definitions:
            yield True
        yield from self._trace_children(call)


def _get_name(node: ast.AST) -> str:
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""


def _is_field(node: ast.AST) -> bool:
    """Return whether a node is an attribute that only happens to be named like the input."""
    if not isinstance(node, ast.Attribute):
        return False
    owner = _get_name(node.value)
    return owner == "self" or (node.attr == "input" and owner not in _INPUT_MODULES)
