"""Tests that are Python code, as in HumanEval, MBPP, BigCodeBench, LeetCodeDataset and KodCode."""

from __future__ import annotations

import ast
from collections.abc import Sequence

from accord.core.grading.function_tests import HELPERS_PATH
from accord.core.model.result import TestIsolation
from accord.grader import python_source
from accord.grader.replies.extraction import Code, extract_code
from accord.grader.replies.messages import Reply
from accord.grader.replies.tags import USUAL_TAGS, ReasoningTags
from accord.grader.tasks import proofs, script_analysis
from accord.grader.tasks.contents import ContentStore, Fields
from accord.grader.tasks.kinds.base import Files, RunMode, choose_memory, make_unisolated
from accord.grader.tasks.kinds.functions import FunctionTests, write_stubs
from accord.grader.tasks.scaffolds import Scaffold
from accord.grader.tasks.splitting import Part, order_parts, split_scripts


class ScriptTests(FunctionTests, frozen=True, kw_only=True):
    """Scripts, each of which a program must pass."""

    scripts: tuple[str, ...]
    scaffold: Scaffold
    needs: script_analysis.Needs
    helpers: str
    """The tests' own copy of what they use from the scaffold and the solution."""
    seconds: float
    memory_bytes: int | None = None

    def extract_code(
        self,
        reply: Reply,
        language: str,
        tags: ReasoningTags = USUAL_TAGS,
        *,
        is_whole: bool | None = None,
    ) -> Code:
        return extract_code(reply, self.scaffold.target, tags)

    def choose_limits(self, mode: RunMode) -> dict[str, float]:
        return {"wall": self.choose_seconds(mode), **choose_memory(mode, self.memory_bytes)}

    def write_program(self, code: str, language: str, mode: RunMode) -> Files:
        return {"main.py": self.scaffold.assemble(code)}

    def build_tester(self, mode: RunMode, store: ContentStore) -> Fields:
        tester: Fields = {"entry_points": self.scaffold.entry_points}
        if self.helpers:
            tester["source"] = store.add_source({HELPERS_PATH: self.helpers})
        if self.needs.module:
            tester["modules"] = [self.needs.module]
        return tester

    def list_whole_cases(self) -> list[Fields]:
        return [{"test": script} for script in self.scripts]

    def list_part_cases(self, mode: RunMode) -> list[Fields]:
        parts = self._split()
        return [
            {"test": parts[position].test, "checker_args": parts[position].checker_args}
            for position in order_parts(parts)
        ]

    def list_part_positions(self) -> Sequence[int]:
        return order_parts(self._split())

    def count_tests(self) -> int:
        return len(self._split())

    def _split(self) -> list[Part]:
        return split_scripts(self.scripts, self.scaffold.entry_points)

    def describe_interface(self, isolation: TestIsolation) -> Fields:
        if isolation.used_interface is None:  # no solution has shown it
            return {"interface": self.needs.interface, "write_back": self.needs.write_back or None}
        return super().describe_interface(isolation)

    @property
    def fixed_isolation(self) -> TestIsolation | None:
        return make_unisolated(self.needs.obstacle) if self.needs.obstacle else None

    def list_empty_programs(self) -> list[str]:
        if self.scaffold.target.prompt:  # without code, its function already does nothing
            return [""]
        return ["", write_stubs(self.scaffold.entry_points, self.needs.interface, "None")]

    def rejects_empty_programs(self) -> bool:
        if len(self.scaffold.entry_points) != 1 or self.needs.module:
            return False
        (function,) = self.scaffold.entry_points
        is_empty = proofs.gives_no_result(self.scaffold.assemble(""), function)
        return is_empty and proofs.needs_result(self.scripts[0], function)

    def write_constant_program(self) -> str:
        result = _find_expected_literal("\n".join(self.scripts))
        return write_stubs(self.scaffold.entry_points, self.needs.interface, result)

    def write_setup_check(self) -> Files | None:
        if not (self.scaffold.prompt or self.scaffold.setup):
            return None
        # The tests import the program, so its main guard must not run.
        return {"main.py": "import solution", "solution.py": self.scaffold.assemble("")}

    def list_required_modules(self, solution: str) -> set[str]:
        sources = [self.scaffold.assemble(solution), *self.scripts, self.helpers]
        return script_analysis.list_foreign_imports(sources)


def _find_expected_literal(script: str) -> str:
    """Return the first literal with which a script compares something, or else True.

    >>> _find_expected_literal("assert f(1) == [2]"), _find_expected_literal("assert f(1)")
    ('[2]', 'True')
    """
    for node in ast.walk(python_source.parse(script)):
        match node:
            case ast.Assert(test=ast.Compare(ops=[ast.Eq() | ast.Is()]) as comparison):
                operands = [comparison.left, *comparison.comparators]
            case ast.Call(func=ast.Attribute(attr="assertEqual")):
                operands = node.args[:2]
            case ast.Assert(test=ast.UnaryOp(op=ast.Not())):
                return "False"
            case _:
                continue
        for operand in operands:
            if not python_source.list_read_names(operand):
                return python_source.unparse(operand)
    return "True"
