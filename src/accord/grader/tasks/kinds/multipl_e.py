"""MultiPL-E's problems, and the commands of its harness (``evaluation/src/eval_*.py``).

A sample is put between a prompt and its tests, and passes if that program ends without an error. The harness
neither optimizes nor turns assertions off, and the tests depend on that.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from typing import ClassVar

import msgspec

from accord.core.model.languages import PRESETS, TOOLCHAINS_DIR, CommandLine
from accord.core.model.limits import MIB
from accord.core.model.result import TestIsolation
from accord.grader import python_source
from accord.grader.errors import DataError
from accord.grader.replies.extraction import Code, Target, extract_code
from accord.grader.replies.messages import Reply
from accord.grader.replies.tags import USUAL_TAGS, ReasoningTags
from accord.grader.tasks.contents import ContentStore, Fields
from accord.grader.tasks.kinds.base import Files, RunMode, Tests, choose_memory, make_unisolated

_MEMORY_BYTES = 1024 * MIB
_IMPORT_PATTERN = re.compile(
    r"^(?:#include.*|(?:import|using) [^(\n]*|from .* import .*|<\?php)$", re.MULTILINE
)


class Commands(msgspec.Struct, frozen=True, kw_only=True):
    """How the harness runs a language."""

    aliases: tuple[str, ...] = ()
    """The harness's names for the language, apart from Accord's."""
    file: str = ""
    """The name of the program's file, if it is not the language's usual one."""
    compile: CommandLine = ()
    run: CommandLine = ()
    """The command, if it is not the language's usual one."""
    env: Mapping[str, str] = {}
    seconds: float = 15.0
    canary: str = ""
    """A correct program for these commands, if the language's sample is not one."""
    library_markers: Mapping[str, str] = {}
    """For some of the language's benchmark libraries, a text by which a problem shows that it uses them."""


def _fail_on_stderr(command: str, pattern: str) -> str:
    """Return a script for tests that only print their failures."""
    return (
        f"{command} 2>.stderr; code=$?; cat .stderr >&2; "
        f"! grep -qaE {shlex.quote(pattern)} .stderr && exit $code; exit 1"
    )


_JAVATUPLES_JAR = "usr/share/java/javatuples.jar"
COMMANDS: Mapping[str, Commands] = {
    "bash": Commands(aliases=("sh",)),
    "cpp": Commands(
        compile=("g++", "-std=c++17", "-o", "main", "main.cpp"),
        library_markers={"Boost": "<boost/"},
    ),
    "csharp": Commands(
        aliases=("cs",),
        # Mono's own compiler, mcs, lacks local functions and other parts of C# 7.
        compile=(
            "csc",
            "/nologo",
            "/d:DEBUG",
            "-r:System.Numerics.dll",
            "/out:main.exe",
            "main.cs",
        ),
        run=_fail_on_stderr("mono main.exe", "DEBUG ASSERTION FAILED|TraceListener.Fail"),
        env={"MONO_TRACE_LISTENER": "Console.Error"},
        seconds=5.0,
    ),
    "d": Commands(
        aliases=("dlang", "humaneval_to_dlang.py"),
        compile=("ldc2", "-unittest", "-of=main", "main.d"),
    ),
    "dart": Commands(run=("dart", "main.dart")),
    "elixir": Commands(seconds=5.0),
    "go": Commands(
        aliases=("go_test.go",),
        file="main_test.go",
        compile=("go", "test", "-c", "-o", "main", "main_test.go"),
        run=("./main", "-test.paniconexit0"),
        seconds=30.0,
        canary='package canary\nimport "testing"\nfunc TestNothing(t *testing.T) {}\n',
    ),
    "haskell": Commands(aliases=("hs",), run=("runghc", "main.hs")),
    "java": Commands(
        file="Problem.java",
        compile=(
            "javac",
            "-J-XX:+UseSerialGC",
            "-J-XX:TieredStopAtLevel=1",
            "-encoding",
            "UTF8",
            "Problem.java",
        ),
        run=("java", "-XX:+UseSerialGC", "-ea", "Problem"),
        env={"CLASSPATH": f".:/{_JAVATUPLES_JAR}:{TOOLCHAINS_DIR}/java/{_JAVATUPLES_JAR}"},
        canary="class Problem { public static void main(String[] args) {} }",
        library_markers={"javatuples": "org.javatuples"},
    ),
    "javascript": Commands(aliases=("js",), seconds=5.0),
    "julia": Commands(aliases=("jl",), seconds=5.0),
    "lua": Commands(library_markers={"luaunit": "luaunit"}),
    "ocaml": Commands(aliases=("ml",), run=("ocaml", "main.ml")),
    "perl": Commands(aliases=("pl",), library_markers={"Test::Deep": "Test::Deep"}),
    "php": Commands(),
    "python": Commands(aliases=("py", "notypes.py")),
    "r": Commands(aliases=("humaneval_to_r.py",), seconds=5.0),
    "racket": Commands(
        aliases=("rkt",),
        run=_fail_on_stderr("racket main.rkt", "."),
        library_markers={"rackunit": "rackunit"},
    ),
    "ruby": Commands(aliases=("rb",), seconds=5.0, library_markers={"test-unit": "test/unit"}),
    "rust": Commands(aliases=("rs",), compile=("rustc", "-o", "main", "main.rs"), seconds=5.0),
    "scala": Commands(compile=PRESETS["scala"].compile, env={"ACCORD_SCALA_SYNTAX": "2"}),
    "typescript": Commands(
        aliases=("ts",), compile=("tsc", "--target", "esnext", "main.ts"), canary="console.log(1);"
    ),
}
"""The commands by Accord's name of the language."""
LANGUAGE_BY_ALIAS = {
    alias: name for name, commands in COMMANDS.items() for alias in (name, *commands.aliases)
}


class MultiplETests(Tests, frozen=True, kw_only=True):
    """A problem in MultiPL-E's format. ``language`` is Accord's name for it."""

    is_never_isolated: ClassVar[bool] = True

    language: str
    prompt: str
    tests: str

    def choose_language(self, name: str) -> str:
        return self.language

    def extract_code(
        self,
        reply: Reply,
        language: str,
        tags: ReasoningTags = USUAL_TAGS,
        *,
        is_whole: bool | None = None,
    ) -> Code:
        """Return everything that comes before the tests. By default, bare code may repeat the prompt."""
        names = tuple(sorted(python_source.list_definitions(self.prompt)))
        code = extract_code(
            reply, Target(language=self.language, names=names, prompt=self.prompt), tags
        )
        if code.refusal and reply != "":
            return code
        if code.is_fenced and not python_source.is_indented(code.text):
            return Code(self._fit_to_tests(code.text), is_fenced=True)
        if is_whole is None:
            is_whole = code.text.startswith(self.prompt.strip())
        return Code(code.text if is_whole else self.prompt + code.text)

    def check_copy(self, prompt: object, tests: object) -> None:
        if (prompt, tests) != (self.prompt, self.tests):
            raise DataError(
                "Its prompt or tests differ from the problem's. To use its own, name only the samples."
            )

    @property
    def seconds(self) -> float:
        return self._commands.seconds

    def choose_limits(self, mode: RunMode) -> dict[str, float]:
        return {"wall": self.choose_seconds(mode), **choose_memory(mode, _MEMORY_BYTES)}

    def write_program(self, code: str, language: str, mode: RunMode) -> Files:
        return {self._file: f"{code}\n{self.tests}"}

    def build_suite(self, mode: RunMode, store: ContentStore) -> Fields:
        return self._build_steps()

    def count_cases(self) -> int:
        return 1

    @property
    def fixed_isolation(self) -> TestIsolation:
        return make_unisolated("MultiPL-E's tests are part of the sample's program.")

    def list_empty_programs(self) -> list[str]:
        return [self.prompt]

    def write_constant_program(self) -> None:
        return None

    def list_required_modules(self, solution: str) -> set[str]:
        trees = map(python_source.parse, (self.prompt, self.tests))
        return set[str]().union(*map(python_source.list_imports, trees))

    def list_benchmark_libraries(self) -> list[str]:
        markers = self._commands.library_markers
        return [name for name, marker in markers.items() if marker in self.prompt + self.tests]

    def build_canary(self, language: str) -> Fields:
        source = self._commands.canary or PRESETS[self.language].sample
        return {"source": {"files": {self._file: source}}, **self._build_steps()}

    @property
    def _commands(self) -> Commands:
        return COMMANDS[self.language]

    @property
    def _file(self) -> str:
        return self._commands.file or PRESETS[self.language].file

    def _build_steps(self) -> Fields:
        """Return the fields ``execute`` and ``compile`` of a task."""
        preset = PRESETS[self.language]
        commands = self._commands
        steps = {"execute": {"command": commands.run or preset.run, "env": commands.env}}
        if preset.compile:  # without a command of its own, the task would get the language's
            steps["compile"] = {"command": commands.compile or ("true",), "env": commands.env}
        return steps

    def _fit_to_tests(self, code: str) -> str:
        """Give a whole function the prompt's imports, and drop the closing braces that the tests have."""
        for _ in range(self.tests.count("}") - self.tests.count("{")):
            code = code.rstrip().removesuffix("}")
        imports = [line for line in _IMPORT_PATTERN.findall(self.prompt) if line not in code]
        return "\n".join([*imports, code])
