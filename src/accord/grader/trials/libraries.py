"""Checks that the server's toolchains have what a data set assumes, before anything is judged."""

from __future__ import annotations

import hashlib
import json
import re
import sys
from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from accord.client import Task, Unschedulable
from accord.core.model.languages import PRESETS
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.grader.errors import MissingLibrary, NoVerdict
from accord.grader.memo import Memo
from accord.grader.options import TaskOptions
from accord.grader.tasks.contents import Fields
from accord.grader.tasks.packages import NUMPY, find_packages
from accord.grader.tasks.problem import MAX_TRIED_SOLUTIONS, Problem
from accord.grader.trials.benchmark_libraries import build_library_check, format_install_command
from accord.grader.trials.provider import PackageProvider
from accord.grader.verdicts.runner import TaskRunner

_MAX_CACHED_ANSWERS = 10_000
_REFUSAL = "Nothing was judged, because correct samples would fail:"
_MAX_QUOTED_CHARS = 200
_HARNESS_MODULES = frozenset({NUMPY})
"""Every harness runs Python samples where these are installed, so a sample may rely on them."""
_IMPORT_PATTERN = re.compile(
    r"^[ \t]*(?:from[ \t]+(\w{1,100})(?:\.[\w.]*)?[ \t]+import\b|import[ \t]+([\w.][\w., \t]{0,200}))",
    re.MULTILINE,
)
_FAILED_IMPORT_PATTERN = re.compile(r"No module named '(\w+)'")
_FIND_MODULES = """\
import hashlib, importlib.util, json, os, sys
missing = [name for name in json.load(sys.stdin) if not importlib.util.find_spec(name)]
directories = filter(os.path.isdir, sys.path)
packages = [name for path in directories for name in os.listdir(path) if name.endswith("-info")]
digest = hashlib.sha256(repr((sys.version, sorted(packages))).encode()).hexdigest()
json.dump([missing, digest], sys.stdout)
"""


class LibraryChecker:
    """Asks the server about each language and module once. Thread-safe.

    Its methods raise the errors of the runner. MissingLibrary has the command that adds what is missing.
    """

    def __init__(self, runner: TaskRunner, options: TaskOptions, packages: PackageProvider) -> None:
        self._packages = packages
        self._runner = runner
        self._options = options
        self._identities: Memo[str] = Memo(_MAX_CACHED_ANSWERS)
        self._is_missing: Memo[bool] = Memo(_MAX_CACHED_ANSWERS)

    @property
    def key(self) -> str:
        """If set, a later process with the same key finds these tasks instead of running them again."""
        return self._packages.key

    @key.setter
    def key(self, key: str) -> None:
        self._packages.key = key

    def identify(self, language: str, problem: Problem) -> str:
        """Return a text that changes with the language's toolchain, or with Python's packages.

        Raises MissingLibrary if correct programs in that language would fail the problem.
        """
        language = problem.tests.choose_runtime(language)
        try:
            if language == "python":
                return self._identities.get(language, lambda: self._probe_python([])[1])
            libraries = problem.tests.list_benchmark_libraries()
            canary = problem.tests.build_canary(language)
            return self._identities.get(
                repr((language, libraries, canary)),
                lambda: self._probe_language(language, libraries, canary),
            )
        except Unschedulable as error:
            raise _language_error(language, f"cannot run ({str(error).rstrip('.')})") from error

    def list_provided(self, problem: Problem) -> list[str]:
        """Return the packages that the grader adds for a problem's trials, which depend on them."""
        solutions = (code.text for code in problem.solutions[:MAX_TRIED_SOLUTIONS])
        programs = (problem.tests.write_prelude(code) + code for code in solutions)
        packages = problem.packages | find_packages(*programs)
        return sorted(self._packages.provide(problem.solution_language, packages))

    def clear(self) -> None:
        """Forget what the server has answered."""
        self._identities.clear()
        self._is_missing.clear()

    def explain_lacks(self, problems: Sequence[Problem]) -> list[str]:
        """Return for each problem which of its Python modules are missing, or an empty string."""
        required = list(map(_list_required_modules, problems))
        missing = self._find_missing(set[str]().union(*required))
        return [self._explain_lack(modules & missing) for modules in required]

    def explain_failed_import(self, reason: str) -> str:
        """Return advice if a sample has failed for lack of a module, or else an empty string."""
        if not (failure := _FAILED_IMPORT_PATTERN.search(reason)):
            return ""
        if failure[1] in _HARNESS_MODULES:
            return self._explain_lack([failure[1]])
        # No command is given, because models invent modules, and anyone can publish a package of that name.
        return f"If replies may use {failure[1]}, name an environment that has it."

    def check_python(self, samples: Iterable[tuple[Problem, str]]) -> dict[str, int]:
        """Return the missing modules that only samples import, each with the number of those samples.

        Each sample is its problem and its code. Raises MissingLibrary if the data set assumes a module.
        """
        problems = {}
        imported: Counter[str] = Counter()
        for problem, code in samples:
            problems[problem.digest] = problem
            imported.update(_list_imports(problem, code))
        required = set[str]().union(*map(_list_required_modules, problems.values()))
        required |= imported.keys() & _HARNESS_MODULES
        missing = self._find_missing((required | imported.keys()) - {"__main__", "main"})
        if lack := self._explain_lack(required & missing):
            raise MissingLibrary(f"{_REFUSAL} {lack}")
        return {module: imported[module] for module in missing}

    def _find_missing(self, modules: Collection[str]) -> set[str]:
        def probe(unknown: list[str]) -> dict[str, bool]:
            missing, _ = self._probe_python(sorted(unknown))
            return {module: module in missing for module in unknown}

        answers = self._is_missing.get_many(modules, probe)
        missing = {name for name, is_missing in answers.items() if is_missing}
        return missing - self._packages.provide("python", missing)

    def _explain_lack(self, modules: Collection[str]) -> str:
        if not modules:
            return ""
        names = sorted(modules)
        return f"Python lacks {', '.join(names)}. {_advise(names, self._options.environment)}"

    def _run(self, fields: Fields) -> Task:
        # With the user's limits, so that the server rejects those here, and not for each problem.
        limits = {
            "wall": max(self._options.wall or 0, DEFAULT_EXECUTE_LIMITS.wall),
            "memory": self._options.memory or DEFAULT_EXECUTE_LIMITS.memory,
        }
        fields = fields | {"environment": self._options.environment, "limits": limits}
        key = self.key and hashlib.sha256(repr((self.key, fields)).encode()).hexdigest()
        return self._runner.run_task(fields, key)

    def _probe_python(self, modules: list[str]) -> tuple[list[str], str]:
        """Return those of the modules that are missing, and Python's identity."""
        source = {"files": {"main.py": _FIND_MODULES}}
        fields = {"language": "python", "source": source, "stdin": json.dumps(modules)}
        task = self._run({"name": "libraries of python", **fields})
        missing, packages = json.loads(_read_output(task))
        return missing, f"{_describe_runtime(task)}, with the packages {packages[:16]}"

    def _probe_language(self, language: str, libraries: list[str], canary: Fields) -> str:
        """Look for benchmark libraries, run a correct program, and return the toolchain's identity."""
        preset = PRESETS[language.partition("@")[0]]
        probes = {name: preset.install.benchmark_libraries.probes[name] for name in libraries}
        if probes and (missing := _read_output(self._run(build_library_check(preset, probes)))):
            raise _language_error(language, f"lacks {', '.join(missing.splitlines())}")
        name = f"canary of {language}"
        task = self._run(
            {"name": name, "language": language, "stdin": preset.sample_input} | canary
        )
        if not task.ok:
            message = " ".join((task.compile_stderr or task.stderr or task.display_status).split())
            fault = f"fails on a correct program ({message[:_MAX_QUOTED_CHARS]})"
            raise _language_error(language, fault)
        return _describe_runtime(task)


def _describe_runtime(task: Task) -> str:
    toolchain = task.toolchain
    name = (
        f"{toolchain['version']} {toolchain['digest'][:16]}".strip() if toolchain else "a toolchain"
    )
    return f"{name} in the sandbox {task.isolation}"


def _read_output(task: Task) -> str:
    if not task.ok:
        raise NoVerdict(f"The libraries could not be checked. See: accord show {task.id}")
    return task.stdout


def _list_required_modules(problem: Problem) -> set[str]:
    """Return the Python modules that a problem's prompt, tests and first solution import."""
    if problem.language != "python":
        return set()
    solution = problem.solutions[0].text if problem.solutions else ""
    return problem.tests.list_required_modules(solution) - problem.files.modules


def _list_imports(problem: Problem, code: str) -> set[str]:
    """Return the modules that a sample seems to import. It need not parse."""
    code = problem.tests.write_prelude(code) + code
    clauses = (
        part
        for match in _IMPORT_PATTERN.finditer(code)
        for part in (match[1] or match[2]).split(",")
    )
    names = (clause.split()[0].partition(".")[0] for clause in clauses if clause.strip())
    return set(filter(str.isidentifier, names)) - sys.stdlib_module_names - problem.files.modules


def _advise(modules: Collection[str], environment: str | None) -> str:
    """Return how to get modules. A command names only known ones: anyone can publish the others' names."""
    known = set(PRESETS["python"].install.benchmark_libraries.conda)
    unknown = [module for module in modules if module not in known]
    create = (
        f"accord env create benchmarks {'PACKAGES' if unknown else ' '.join(modules)}, then add "
        '--env benchmarks, or in Python environment="benchmarks"'
    )
    if environment:
        create = f"accord env create, to add them to the environment {environment}"

    if unknown:
        return (
            f'If the tests import the reply as {unknown[0]}, give the row "reply_file": "{unknown[0]}.py". '
            f"Put a helper module among the row's files. For published packages, run: {create}"
        )
    if environment:
        return f"Run: {create}"
    return f"Run: {format_install_command(['python'])}. Or, only for yourself: {create}"


def _language_error(language: str, fault: str) -> MissingLibrary:
    return MissingLibrary(
        f"{_REFUSAL} {language} {fault}. Run: {format_install_command([language])}"
    )
