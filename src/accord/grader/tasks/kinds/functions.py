"""What the kinds that call a Python program's functions have in common."""

from __future__ import annotations

import math
from abc import abstractmethod
from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from accord.core.model.languages import FIXED_HASH_ENV
from accord.core.model.result import TestIsolation
from accord.grader.errors import DataError
from accord.grader.tasks.contents import Content, ContentStore, Fields
from accord.grader.tasks.files import FileTree, place_files
from accord.grader.tasks.kinds.base import (
    RunMode,
    Stage,
    Tests,
    choose_stop_rules,
    read_guest_file,
    read_language,
)

FIRST_SUITE_LINE = 2
"""In the code from ``write_chunked_test``."""


class FunctionTests(Tests, frozen=True, kw_only=True):
    """Tests that run as a task's function tests."""

    @abstractmethod
    def build_tester(self, mode: RunMode, store: ContentStore) -> Fields:
        """Return the fields of a task's ``interactor`` that depend on the kind."""

    @abstractmethod
    def list_whole_cases(self) -> list[Fields]:
        """Return the test cases that decide whether a program passes."""

    def list_part_cases(self, mode: RunMode) -> list[Fields]:
        """Return a test case for each test that counts for partial credit, the smallest first."""
        return self.list_whole_cases()

    def list_part_positions(self) -> Sequence[int]:
        """Return where the row has each of those tests."""
        return range(self.count_cases())

    def choose_tester_limits(self, mode: RunMode) -> dict[str, float]:
        """Return the limits of the test's own process, about which a solution's time says nothing."""
        return self.choose_limits(replace(mode, max_seconds=math.inf))

    def describe_interface(self, isolation: TestIsolation) -> Fields:
        """Return the fields that say what an isolated test case may use of the program."""
        return {"interface": isolation.used_interface or (), "write_back": isolation.write_back}

    def choose_language(self, name: str) -> str:
        if (language := read_language(name)) != "python":
            raise DataError(f"Its problem's tests call Python functions, but it is in {language}.")
        return language

    def build_suite(self, mode: RunMode, store: ContentStore) -> Fields:
        tester: Fields = {
            "protocol": "python",
            "limits": self.choose_tester_limits(mode),
            "env": FIXED_HASH_ENV,
        }
        tester |= self.build_tester(mode, store)
        access: Fields = {}
        if mode.isolation is None:
            tester["reference"] = True
        elif not mode.isolation.isolated:
            access = {"unisolated": mode.isolation.reason}
        else:
            access = self.describe_interface(mode.isolation)
            tester["entry_points"] = mode.isolation.entry_points or tester["entry_points"]

        fields = choose_stop_rules(mode)
        if files := self._select_files(mode):
            copied, linked = place_files(tester.get("source", {}).get("files", {}), files)
            tester |= {"source": {"files": copied}} if copied else {}
            fields |= {"checker_files": linked} if linked else {}

        cases = [case | access for case in self._list_cases(mode)]
        listed = store.add_cases(cases, has_few_tasks=mode.has_few_tasks)
        return {"cases": listed, "interactor": tester, **fields}

    def _select_files(self, mode: RunMode) -> FileTree:
        """Return the row's files that the tests need a copy of. With none, their tester can stay alive."""
        is_beside_program = mode.isolation and not mode.isolation.isolated
        return mode.files.tests if is_beside_program or not self.may_open_files else mode.files.all

    @property
    def may_open_files(self) -> bool:
        """False if their source shows that they use none of the row's files."""
        return False

    @property
    def reads_files(self) -> bool:
        return False

    def count_cases(self) -> int:
        return len(self.list_whole_cases())

    def list_positions(self, stage: Stage) -> Sequence[int]:
        if stage is Stage.TOGETHER:
            return range(self.count_cases())
        return _arrange_parts(self.list_part_positions(), stage)

    def _list_cases(self, mode: RunMode) -> list[Fields]:
        if mode.stage is Stage.TOGETHER:
            return self.list_whole_cases()
        return _arrange_parts(self.list_part_cases(mode), mode.stage)


def _arrange_parts[T](parts: Sequence[T], stage: Stage) -> list[T]:
    first, *rest = parts
    return [*rest, first] if stage is Stage.APART_AFTER_TIMEOUT else [first, *rest]


def build_chunked_tester(
    module: str, function: str, data: Mapping[str, Content], seconds: float, store: ContentStore
) -> Fields:
    """Return a tester that calls a function in chunks, by the suite in a module of ``guest``.

    ``seconds`` is the time limit of the import and of each call. The suite may lower it for a call.
    """
    code = {path: store.add(read_guest_file(path)) for path in ("chunks.py", f"{module}.py")}
    return {
        "modules": ["caller"],
        "watchdog": seconds,
        "entry_points": [function, "accord_call_all", "accord_take_results"],
        "source": {"files": {**code, **data}},
    }


def write_chunked_test(module: str, *suites: str) -> str:
    """Return a test for that tester. Each suite is an expression in ``module``, and gets a line."""
    checks = (f"chunks.check(caller, {module}.{suite})" for suite in suites)
    return "\n".join([f"import caller, chunks, {module}", *checks])


def write_stubs(names: Collection[str], methods: Collection[str], result: str) -> str:
    """Return functions, or classes with these methods, that all return the expression ``result``."""
    lines = []
    for name in names:
        if methods and name[0].isupper():
            lines += [f"class {name}:", "    def __init__(*args, **keywords): ..."]
            lines += [f"    def {method}(*args, **keywords): return {result}" for method in methods]
        else:
            lines.append(f"def {name}(*args, **keywords): return {result}")
    return "\n".join(lines)
