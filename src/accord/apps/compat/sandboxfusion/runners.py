"""The task that runs a program as SandboxFusion does (``sandbox/runners/major.py`` and ``minor.py``).

SandboxFusion neither optimizes nor turns assertions off, and benchmarks depend on that.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Collection, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

import msgspec

from accord.apps.compat.common import MAX_OUTPUT_BYTES, build_limits
from accord.apps.compat.runner import (
    CSHARP_PROJECT,
    MISSING_TOOL_EXIT_CODE,
    NODE_ENV,
    Runner,
    define_runner,
    iter_presets,
)
from accord.core.model.errors import Invalid
from accord.core.model.languages import HELPER_DIR, PRESETS, TOOLCHAINS_DIR
from accord.core.model.limits import MIB

_CPUS_PER_PROGRAM = 4
"""The CPU time limit as a multiple of the wall time limit.

SandboxFusion limits only elapsed time, so threads may use several times as much CPU time.
"""
_JAR_DIRS = ("/usr/share/java", f"{TOOLCHAINS_DIR}/java/usr/share/java")
_ANY_JAR_DIR = f"{{{','.join(_JAR_DIRS)}}}"
_JUNIT_CLASS_PATH = (
    f"shopt -s globstar nullglob; jars=(. **/*.jar {_ANY_JAR_DIR}/"
    "{junit-{jupiter,platform}-*[a-z],opentest4j*[a-z],opentest4j,apiguardian-api,picocli,"
    "univocity-parsers}.jar); "
    'IFS=:; export CLASSPATH="${jars[*]}"; '
)
_PUBLIC_CLASS_PATTERN = re.compile(r"\bpublic\s+(?:abstract\s+|final\s+)?class\s+(\w{1,200})")
_OPENSSL_FLAGS = (
    "$(for l in crypto ssl; do [[ $(g++ -print-file-name=lib$l.so) == /* ]] && echo -l$l; done)"
)
_GO_ENV = {"GOPATH": f"/tmp/go:/usr/share/gocode:{TOOLCHAINS_DIR}/go/usr/share/gocode"}  # noqa: S108 - in the sandbox
_TRANSPILE = f"node {HELPER_DIR}/transpile.js"


def _require(test: str, name: str) -> str:
    """Return the start of a compile script that needs a tool."""
    message = f"{name} is not installed on the executor. See: accord doctor"
    return (
        f"{{ {test}; }} &>/dev/null || {{ echo '{message}' >&2; exit {MISSING_TOOL_EXIT_CODE}; }}; "
    )


RUNNERS: Mapping[str, Runner] = {
    "cpp": Runner(
        language="cpp",
        file="main.cpp",
        compile=f"g++ -std=c++17 main.cpp -o test {_OPENSSL_FLAGS} -lpthread",
        run=("./test",),
    ),
    "csharp": msgspec.structs.replace(CSHARP_PROJECT, hides_compile=True),
    "go": Runner(
        language="go",
        file="main.go",
        compile=("go", "build", "-o", "out", "main.go"),
        run=("./out",),
        env=_GO_ENV,
    ),
    "go_test": Runner(
        language="go",
        file="main_test.go",
        compile="go test -c -o out main_test.go",
        run="./out -test.paniconexit0 && printf 'ok  \\tcommand-line-arguments\\n'",
        hides_compile=True,
        env=_GO_ENV,
    ),
    "java": Runner(
        language="java",
        file="Main.java",
        compile=("javac", "Main.java"),
        run=("java", "-XX:+UseSerialGC", "-ea", "Main"),
    ),
    "jest": Runner(
        language="typescript",
        file="main.test.ts",
        compile=f"{_require('command -v jest', 'Jest')}{_TRANSPILE} .ts .js",
        run=(
            *("jest", "--runInBand", "--config"),
            json.dumps(
                {
                    "testPathIgnorePatterns": [r"\.ts$"],
                    "testResultsProcessor": f"./{HELPER_DIR}/jest_report.js",
                }
            ),
        ),
        hides_compile=True,
        scripts=("transpile.js", "jest_report.js"),
        env=NODE_ENV,
    ),
    "junit": Runner(
        language="java",
        file="Main.java",
        compile=_require(PRESETS["java"].install.benchmark_libraries.probes["JUnit 5"], "JUnit 5")
        + f"{_JUNIT_CLASS_PATH}exec javac *.java",
        run=f"{_JUNIT_CLASS_PATH}exec java -XX:+UseSerialGC org.junit.platform.console.ConsoleLauncher "
        "--class-path . --scan-class-path .",
    ),
    "kotlin_script": Runner(
        language="kotlin",
        file="main.kts",
        run=("kotlinc", "-script", "main.kts"),
        hides_compile=True,
    ),
    "nodejs": Runner(language="javascript", file="main.js", run=("node", "main.js"), env=NODE_ENV),
    "pytest": Runner(
        language="python",
        file="main.py",
        compile=_require("python3 -c 'import _pytest'", "pytest"),
        run=("python3", "-m", "pytest", "main.py"),
        hides_compile=True,
    ),
    "scala": Runner(
        language="scala",
        file="Main.scala",
        compile=PRESETS["scala"].compile,
        run=PRESETS["scala"].run,
        env={"ACCORD_SCALA_SYNTAX": "2"},  # SandboxFusion has Scala 2.11
    ),
    "typescript": Runner(
        language="typescript",
        file="main.ts",
        compile=f"{_TRANSPILE} .ts",
        run=("node", "main.js"),
        hides_compile=True,
        scripts=("transpile.js",),
        env=NODE_ENV,
    ),
}
"""The commands that Accord's language definitions cannot express, by SandboxFusion's language name."""


class RequestLimits(msgspec.Struct, frozen=True):
    """What a request allows a program."""

    compile_seconds: float = 10.0
    run_seconds: float = 10.0
    memory_mib: float = -1
    """The memory limit in MiB. Zero or less means no limit."""


class Program(NamedTuple):
    """A program that is ready to be submitted."""

    runner: Runner
    fields: dict[str, Any]
    """The fields of the task that runs the program."""


def check_language(name: str, field: str = "language") -> str:
    """Return the name if Accord runs this language of SandboxFusion. Raises Invalid."""
    _find_runner(name, field)
    return name


def _find_runner(name: str, field: str = "language") -> Runner:
    if name in RUNNERS:
        return RUNNERS[name]
    supported = list(RUNNERS)
    for preset in iter_presets():
        if entry := preset.sandboxfusion:
            if name in entry.names:
                return define_runner(preset, entry)
            supported += entry.names
    raise Invalid(
        f"Accord does not run {name[:50]!r}. There are: {', '.join(sorted(supported))}. To add "
        "another: accord language install FILE.toml",
        field=field,
    )


def build_program(
    language: str,
    code: str,
    resources: RequestLimits,
    files: Mapping[str, Any] = MappingProxyType({}),
    wrapper: str = "",
) -> Program:
    """Return the task for code in a language of SandboxFusion.

    ``files`` are task contents by relative path. ``wrapper`` is a bash script that gets the run command
    as ``"$@"``.
    """
    runner = _find_runner(language)
    if language == "php":
        code = code.lstrip() if code.lstrip().startswith("<?php") else f"<?php\n{code.lstrip()}"
    if language == "java":
        tuples = (f"{directory}/javatuples.jar" for directory in _JAR_DIRS)
        jars = [".", *tuples, *(path for path in files if path.endswith(".jar"))]
        runner = msgspec.structs.replace(runner, env={"CLASSPATH": ":".join(jars)})
    elif language == "junit":
        match = _PUBLIC_CLASS_PATTERN.search(code)
        runner = msgspec.structs.replace(runner, file=f"{match[1] if match else 'Main'}.java")
    else:
        runner = _avoid_name_clash(runner, files)

    limits = build_limits(
        wall=resources.run_seconds,
        cpu=resources.run_seconds * _CPUS_PER_PROGRAM,
        memory=resources.memory_mib * MIB,
        output=MAX_OUTPUT_BYTES,
        processes=math.inf,
        open_files=1024,
    )
    # The original does not apply compile_timeout to a compiler that is part of the run.
    seconds = None if runner.hides_compile else resources.compile_seconds
    compile_limits = build_limits(wall=seconds, cpu=(seconds or 0) * _CPUS_PER_PROGRAM)

    runner = runner.wrap(wrapper, limits) if wrapper else runner
    source = {} if language == "junit" and not code else {runner.file: code}
    return Program(runner, runner.task_fields({**files, **source}, limits, compile_limits))


def _avoid_name_clash(runner: Runner, paths: Collection[str]) -> Runner:
    """Rename the program if a file of the request has its name. SandboxFusion picks a random one."""
    stems = {path.partition(".")[0].removesuffix("_test") for path in paths}
    if "main" not in stems or not runner.file.startswith("main"):
        return runner
    stem = next(name for n in range(len(stems) + 1) if (name := f"program{n}") not in stems)

    def rename(text: str) -> str:
        return re.sub(r"\bmain(?=\.|_test\.)", stem, text)

    commands = {
        name: rename(command) if isinstance(command, str) else tuple(map(rename, command))
        for name, command in (("compile", runner.compile), ("run", runner.run))
    }
    return msgspec.structs.replace(runner, file=rename(runner.file), **commands)
