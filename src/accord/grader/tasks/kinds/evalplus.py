"""Tests that compare a function with a canonical solution, as in HumanEval+ and MBPP+."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, ClassVar

import msgspec

from accord.grader.replies.extraction import Code, extract_code
from accord.grader.replies.messages import Reply
from accord.grader.replies.tags import USUAL_TAGS, ReasoningTags
from accord.grader.tasks import proofs, script_analysis
from accord.grader.tasks.contents import ContentStore, Fields
from accord.grader.tasks.kinds.base import Files, RunMode, choose_memory, read_guest_file
from accord.grader.tasks.kinds.functions import (
    FunctionTests,
    build_chunked_tester,
    write_chunked_test,
)
from accord.grader.tasks.scaffolds import Scaffold

_TIMEOUT_SECONDS = 60.0
_MEMORY_BYTES = 4 << 30
"""EvalPlus's own memory limit, which is used only for tests that are not isolated.

Only problems whose results are too large to send between sandboxes need that much. Reserving it for
every sample would let fewer samples run at a time.
"""
_SUITE_MODULE = "evalplus_suite"
_RECORDER_PATHS = ("evalplus_recorder.py", f"{_SUITE_MODULE}.py")
_CASE_NAMES = ("base", "plus")
_RECORD_RESULTS = """\
import json, evalplus_recorder, evalplus_suite
suites = {{case: evalplus_suite.load(f"{{case}}.json") for case in ("base", "plus")}}
print("\\n" + json.dumps(evalplus_recorder.record(suites, is_predictable={is_predictable})))
"""
_REPEAT_FIRST_RESULT = """
def {name}(*args, solve={name}, results=[]):
    if not results:
        results.append(solve(*args))
    return results[0]
"""


class EvalPlusTests(FunctionTests, frozen=True, kw_only=True):
    """Lists of arguments, for each of which a program must return what ``canonical_solution`` returns."""

    has_base_inputs: ClassVar[bool] = True

    task_id: int | str
    prompt: str
    entry_point: str
    canonical_solution: str
    base_input: list[list[Any]]
    plus_input: list[list[Any]] | Annotated[dict[str, Any], msgspec.Meta(max_length=0)]
    atol: float

    @property
    def function(self) -> str:
        return script_analysis.read_entry_name(self.entry_point)

    @property
    def scaffold(self) -> Scaffold:
        return Scaffold(entry_points=(self.function,), prompt=self.prompt)

    def extract_code(
        self,
        reply: Reply,
        language: str,
        tags: ReasoningTags = USUAL_TAGS,
        *,
        is_whole: bool | None = None,
    ) -> Code:
        return extract_code(reply, self.scaffold.target, tags)

    @property
    def seconds(self) -> float:
        return _TIMEOUT_SECONDS

    def choose_limits(self, mode: RunMode) -> dict[str, float]:
        seconds = self.choose_seconds(mode)
        # The canonical solution runs between the calls, without isolation also in the same process.
        if mode.isolation is None or mode.isolation.isolated:
            return {"wall": 2 * seconds, "cpu": seconds, **choose_memory(mode, None)}
        return {"wall": 2 * seconds, "cpu": 2 * seconds, **choose_memory(mode, _MEMORY_BYTES)}

    def write_program(self, code: str, language: str, mode: RunMode) -> Files:
        return {"main.py": self.scaffold.assemble(code), "caller.py": read_guest_file("caller.py")}

    def build_tester(self, mode: RunMode, store: ContentStore) -> Fields:
        inputs = self._write_inputs(mode.results)
        data = {path: store.add_shared(text) for path, text in inputs.items()}
        return build_chunked_tester(
            _SUITE_MODULE, self.function, data, self.choose_seconds(mode), store
        )

    def list_whole_cases(self) -> list[Fields]:
        return [
            {"name": name, "test": write_chunked_test(_SUITE_MODULE, f"load('{name}.json')")}
            for name in _CASE_NAMES
        ]

    @property
    def fixed_isolation(self) -> None:
        return None

    def list_required_names(self) -> Sequence[str]:
        return (self.function,)

    def write_constant_program(self) -> str:
        return self.canonical_solution + _REPEAT_FIRST_RESULT.format(name=self.function)

    def write_recorder(self) -> Files:
        program = _RECORD_RESULTS.format(is_predictable=self._is_predictable())
        modules = {path: read_guest_file(path) for path in _RECORDER_PATHS}
        return {"main.py": program} | modules | self._write_inputs({})

    def _is_predictable(self) -> bool:
        """Return whether the solution always gives the same results, and an empty program none."""
        is_empty = proofs.gives_no_result(self.scaffold.assemble(""), self.function)
        return is_empty and proofs.is_deterministic(self.prompt + self.canonical_solution)

    def list_sources(self) -> Sequence[str]:
        return self.prompt, self.canonical_solution

    def list_required_modules(self, solution: str) -> set[str]:
        return script_analysis.list_foreign_imports([self.scaffold.assemble(solution)])

    def _write_inputs(self, results: Mapping[str, list[str]]) -> Files:
        """Return the file of each test case, for ``guest/evalplus_suite.py``."""
        fields = msgspec.structs.asdict(self)
        inputs = {case: fields.pop(f"{case}_input") for case in _CASE_NAMES}
        return {
            f"{case}.json": json.dumps({**fields, "inputs": items, "results": results.get(case)})
            for case, items in inputs.items()
        }
