"""Reads from a function test's syntax tree how it uses the program.

The grader and the gateway decide with this how to isolate a test that no reference solution has run.
"""

from __future__ import annotations

import ast
from collections.abc import Collection

from accord.core.grading.syntax_trees import list_nodes, list_read_names

OPERATOR_OBSTACLE = "The test applies an operator to an object of the program."
PASSED_FUNCTION_OBSTACLE = "The test passes a function to the program."
_UNISOLATED_CALLS = frozenset(("eval", "exec", "open", "random.seed", "np.random.seed"))
_UNISOLATED_NAMES = frozenset(("patch", "mock", "Mock", "MagicMock", "tempfile", "asyncio"))
"""What a test does with these calls and names would not reach a program in another sandbox."""


class ProgramUsage:
    """How a test uses these entry points of a program. A name with a capital is taken to be a class."""

    def __init__(self, tree: ast.Module, entry_points: Collection[str]) -> None:
        self._tree = tree
        self._names = {*entry_points, *_list_parameters_of_check(tree)}
        self._classes = [name for name in entry_points if name[0].isupper()]

        self.members: set[str] = set()
        """The attributes and special methods that the test uses on the program's objects."""
        # The results of functions and of Solution's methods are data. An object must not stand in for them.
        if "Solution" in entry_points:
            self.members = _list_members(tree, entry_points)
        elif self._classes:
            self.members = _list_members(tree, self._names) | _list_fields(tree)

        callees = self._names | self.members
        self._calls = [
            node
            for node in list_nodes(tree)
            if isinstance(node, ast.Call) and _read_last_name(node.func) in callees
        ]

    def expects_changes(self) -> bool:
        """Return whether the test needs write-back."""
        return _expects_changes(self._tree, self._calls)

    def applies_operator(self) -> bool:
        """Return whether the test uses an object of the program as an operand, or in a with statement."""
        return bool(self.members) and _uses_operators(self._tree, self._classes)

    def passes_function(self) -> bool:
        """Return whether an argument for the program is a lambda, or a function of the test."""
        functions = {
            node.name for node in list_nodes(self._tree) if isinstance(node, ast.FunctionDef)
        }
        return any(
            isinstance(argument, ast.Lambda) or _read_last_name(argument) in functions
            for call in self._calls
            for argument in _list_arguments(call)
        )

    def list_unisolated_calls(self, fixed_files: Collection[str]) -> set[str]:
        """Return what the test calls whose effect would not reach a program in another sandbox.

        It may open ``fixed_files``, which the program cannot change.
        """
        called = {
            ast.unparse(node.func)
            for node in list_nodes(self._tree)
            if isinstance(node, ast.Call) and not _reads_fixed_file(node, fixed_files)
        }
        parts = {part for name in called for part in name.split(".")}
        return (called & _UNISOLATED_CALLS | parts & _UNISOLATED_NAMES) - self._names


def _expects_changes(tree: ast.Module, calls: Collection[ast.Call]) -> bool:
    """Return whether a test expects the program to change an argument in place.

    Such a test drops the result, or compares the argument with a literal. In ``f(xs) == sorted(xs)``, a
    change could only be a cheat.
    """
    variables = {
        call: {arg.id for arg in _list_arguments(call) if isinstance(arg, ast.Name)}
        for call in calls
    }
    passed = set[str]().union(*variables.values())

    for node in list_nodes(tree):
        match node:
            case ast.Expr(value=ast.Call() as call) if variables.get(call):
                return True
            case (
                ast.Compare(left=left, comparators=[right])
                | ast.Call(func=ast.Attribute(attr="assertEqual"), args=[left, right])
            ) if passed:
                names = sorted(map(list_read_names, (left, right)), key=len)
                if (
                    not names[0]
                    and names[1] & passed
                    and not any(part in variables for part in ast.walk(node))
                ):
                    return True
    return False


def _uses_operators(tree: ast.Module, classes: Collection[str]) -> bool:
    def is_new(node: ast.AST) -> bool:
        return isinstance(node, ast.Call) and _read_last_name(node.func) in classes

    assignments = (node for node in list_nodes(tree) if isinstance(node, ast.Assign))
    variables = {_read_last_name(node.targets[0]) for node in assignments if is_new(node.value)}
    return any(
        is_new(operand) or (isinstance(operand, ast.Name) and operand.id in variables)
        for node in list_nodes(tree)
        if isinstance(node, ast.BinOp | ast.withitem)
        or (isinstance(node, ast.Compare) and not isinstance(node.ops[0], ast.Is | ast.IsNot))
        for operand in ast.iter_child_nodes(node)
    )


def _reads_fixed_file(call: ast.Call, fixed_files: Collection[str]) -> bool:
    match call:
        case ast.Call(func=ast.Name(id="open"), args=[ast.Constant(value=str(path)), *_]):
            return path.removeprefix("./") in fixed_files
    return False


def _list_parameters_of_check(tree: ast.Module) -> list[str]:
    functions = (node for node in tree.body if isinstance(node, ast.FunctionDef))
    return [arg.arg for node in functions if node.name == "check" for arg in node.args.args]


def _list_arguments(call: ast.Call) -> list[ast.expr]:
    return [*call.args, *(argument.value for argument in call.keywords)]


def _read_last_name(node: ast.expr) -> str:
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""


def _list_fields(tree: ast.Module) -> set[str]:
    """Return the attributes that a test does not call. A helper may read them from any instance."""
    called = {node.func for node in list_nodes(tree) if isinstance(node, ast.Call)}
    attributes = (node for node in list_nodes(tree) if isinstance(node, ast.Attribute))
    return {node.attr for node in attributes if node not in called and node.attr[0] != "_"}


def _list_members(tree: ast.Module, classes: Collection[str]) -> set[str]:
    r"""Return the attributes that a test uses on these classes and their instances.

    >>> sorted(_list_members(ast.parse("s = Stack()\ns.push(1)\nassert s.pop().real"), ["Stack"]))
    ['pop', 'push']
    """
    variables = set(classes)

    def is_instance(node: ast.expr) -> bool:
        if isinstance(node, ast.Call):
            return _read_last_name(node.func) in classes
        is_part = isinstance(node, ast.Attribute) and is_instance(node.value)
        return is_part or _read_last_name(node) in variables

    for node in list_nodes(tree):
        if isinstance(node, ast.Assign) and is_instance(node.value):
            variables.update(filter(None, map(_read_last_name, node.targets)))
    members = set()
    for node in list_nodes(tree):
        if isinstance(node, ast.Attribute) and is_instance(node.value):
            members.add(node.attr)
        elif isinstance(node, ast.Subscript) and is_instance(node.value):
            members |= {"__getitem__", "__setitem__"}
    return members
