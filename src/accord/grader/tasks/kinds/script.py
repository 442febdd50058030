"""Tests that are Python code, as in HumanEval, MBPP, BigCodeBench, LeetCodeDataset and KodCode."""

from __future__ import annotations

import ast
from collections.abc import Sequence
from typing import ClassVar

from accord.client.http.json_values import encode_text
from accord.core.grading.function_tests import HELPERS_PATH
from accord.core.grading.syntax_trees import list_read_names
from accord.core.model.result import TestIsolation
from accord.grader import python_source
from accord.grader.replies.extraction import Code, extract_code
from accord.grader.replies.messages import Reply
from accord.grader.replies.tags import USUAL_TAGS, ReasoningTags
from accord.grader.tasks import proofs, script_analysis
from accord.grader.tasks.contents import ContentStore, Fields
from accord.grader.tasks.excerpts import PUBLIC_CODE, PublicTest
from accord.grader.tasks.kinds.base import Files, RunMode, choose_memory, make_unisolated
from accord.grader.tasks.kinds.functions import FunctionTests, write_stubs
from accord.grader.tasks.scaffolds import Scaffold
from accord.grader.tasks.splitting import Part, order_parts, split_scripts
from accord.sandbox.guest.runtime.accord_isolation import allowlist


class ScriptTests(FunctionTests, frozen=True, kw_only=True):
    """Scripts, each of which a program must pass."""

    names_reply: ClassVar[bool] = True

    scripts: tuple[str, ...]
    public_count: int = 0
    """How many of the first scripts the model may see."""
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

    @property
    def reads_files(self) -> bool:
        return True

    @property
    def may_open_files(self) -> bool:
        modules = [self.needs.module or "main"]
        sources = (encode_text(source) for source in (*self.scripts, self.helpers))
        return any(allowlist.list_libraries(source, modules) is None for source in sources)

    def list_whole_cases(self) -> list[Fields]:
        return [{"test": script} for script in self.scripts]

    def list_part_cases(self, mode: RunMode) -> list[Fields]:
        parts = self._split()
        return [
            {"test": parts[position].test, "checker_args": parts[position].checker_args}
            for position in self._order(parts)
        ]

    def list_part_positions(self) -> Sequence[int]:
        return self._order(self._split())

    def count_tests(self) -> int:
        return len(self._split())

    def _split(self) -> list[Part]:
        return split_scripts(self.scripts, self.scaffold.entry_points)

    def _order(self, parts: Sequence[Part]) -> list[int]:
        """Return the positions of the parts: the public ones first, and then by size."""
        return sorted(order_parts(parts), key=lambda n: parts[n].script >= self.public_count)

    def list_required_names(self) -> Sequence[str]:
        names = self.scaffold.entry_points
        if len(names) != 1 or self.needs.obstacle:
            return ()
        return (*names, *self.needs.interface) if names == ("Solution",) else names

    def find_public_test(self, case_index: int, failed_line: int) -> PublicTest | None:
        return PUBLIC_CODE if case_index < self.public_count else None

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

    def list_sources(self) -> Sequence[str]:
        return (*self.scripts, self.helpers)

    def list_required_modules(self, solution: str) -> set[str]:
        sources = [self.scaffold.assemble(solution), *self.scripts, self.helpers]
        return script_analysis.list_foreign_imports(sources) - {self.needs.module}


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
            if not list_read_names(operand):
                return python_source.unparse(operand)
    return "True"
