"""Language presets: declarative entries that supply a task's default commands.

Commands run in the working directory. A list is a program and its arguments; a string is a bash script.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from accord.core.model.errors import Invalid

HELPER_DIR = ".accord"
"""Holds a language's helper file (``Preset.helper_file``), relative to the working directory."""

CommandLine = str | tuple[str, ...]


class PrebuiltLibrary(msgspec.Struct, frozen=True, kw_only=True):
    """Compiler work that is done once per machine instead of once per program, such as precompiled
    headers.
    """

    command_pattern: str
    """A regex for the compile commands that can use it."""
    build_script: str
    """Builds it in the working directory, or does nothing if the compiler ships it. Gets the matched
    flags.
    """
    wrapper_script: str
    """Runs the compile command (``$@``) with the library. ``$0`` is the library's read-only directory."""
    flags_pattern: str = ""
    """A regex for flags that need a separate build. Among flags with the same first letter, the last wins."""
    wait_for_build: bool = False
    """True if compile steps wait until it is built. Otherwise they run without it."""


class Preset(msgspec.Struct, frozen=True, kw_only=True):
    """The commands that compile and run programs of one language."""

    name: str
    title: str
    file: str
    """The file name of a single-file source."""
    suffixes: tuple[str, ...] = ()
    """Suffixes of files in this language."""
    aliases: tuple[str, ...] = ()
    """Alternative names of the language."""
    package: str = ""
    """The Debian packages that an executor needs, separated by spaces."""
    compile: tuple[str, ...] = ()
    compile_all: CommandLine = ()
    """The compile command for a multi-file program. If empty, the program must contain ``file``."""
    helper_file: str = ""
    """A file in ``executor/aids`` that the compile step needs."""
    library: PrebuiltLibrary | None = None
    run: tuple[str, ...]
    probe: tuple[str, ...]
    """A command that prints the version on its first line."""
    mounts: tuple[str, ...] = ()
    """Host directories to mount in the sandbox if they exist. ``~`` is the executor's home directory."""
    env: Mapping[str, str] = {}
    """Extra environment variables. A leading ``~`` in a value is the executor's home directory."""

    def compile_command(self, files: Iterable[str] | None) -> CommandLine:
        """Return the compile command for these files. Pass None if their names are not known yet."""
        if self.compile_all and (files is None or self._source_files(files) != [self.file]):
            return self.compile_all
        return self.compile

    def missing_file(self, files: Iterable[str]) -> str:
        """Return the name or glob of a required file that is not among ``files``, or an empty string."""
        if self.compile_all:
            return "" if self._source_files(files) else f"*{self.suffixes[0]}"
        return "" if self.file in files else self.file

    def _source_files(self, files: Iterable[str]) -> list[str]:
        return [path for path in files if path.endswith(self.suffixes)]


def _compile_all_script(compiler: str, pattern: str) -> str:
    """Return a script that compiles all files matching ``pattern``, except those that others #include."""
    included = rf"""sed -nE 's/^\s*#\s*include\s*"(.*\.c[a-z+]*)".*/\1:*\/\1/p' {pattern}"""
    return (
        "shopt -s globstar nullglob; "
        f'GLOBIGNORE=$({included} | paste -sd:); {compiler} {pattern} -lm "$@"'
    )


JAVA_STARTUP_FLAGS = ("-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
"""These speed up short-lived Java programs such as compilers."""
_JAVA_COMMAND = ("java", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-XX:CompileThresholdScaling=5")
"""Short programs spend a third of their time JIT-compiling methods that they rarely call again. These
flags delay the JIT by a few thousand calls, which does not affect long programs.
"""
_JAVA_COMPILER = ("java", *JAVA_STARTUP_FLAGS, f"{HELPER_DIR}/Compile.java")
_BUILD_JAVA_ARCHIVE_SCRIPT = f"""set -e
echo 'class Main {{ public static void main(String[] a) {{ System.out.println("" + 1); }} }}' > Main.java
javac -d /tmp/compile {HELPER_DIR}/Compile.java
jar cf {HELPER_DIR}/compile.jar -C /tmp/compile .
touch -d @1000000000 {HELPER_DIR}/compile.jar
java {" ".join(JAVA_STARTUP_FLAGS)} -XX:ArchiveClassesAtExit=compile.jsa -cp {HELPER_DIR}/compile.jar Compile
mv {HELPER_DIR}/compile.jar .
echo "$(dirname "$(realpath "$(command -v java)")")/../lib/modules" > headers
rm -r {HELPER_DIR} Main.* main.*"""
"""The JVM accepts the class data archive only if the jar's path, size and mtime are unchanged."""
_C_FLAGS = ("-O2", "-fopenmp", "-Wl,--as-needed", "-DONLINE_JUDGE")
"""OpenMP is linked only if used. Contest programs often read local files unless ONLINE_JUDGE is defined."""
_PRECOMPILE_CPP_HEADERS_SCRIPT = """set -e
mkdir -p bits/stdc++.h.gch
echo '#include <bits/stdc++.h>' > /tmp/all.cpp
g++ "$@" -M /tmp/all.cpp | grep -o '/[^ ]*' | grep -v ^/tmp/ > headers
g++ -print-prog-name=cc1plus >> headers
cp "$(grep /bits/stdc++.h$ headers)" bits/
g++ "$@" -x c++-header bits/stdc++.h -o bits/stdc++.h.gch/all"""

_RARE_GO_PACKAGES_PATTERN = (
    "(^|/)(vendor|internal)(/|$)"
    "|^(cmd|debug|go|image|net|testing|plugin|expvar|simd|database|crypto/(tls|x509))(/|$)"
)
"""Standard library packages that are slow to compile and rarely used in a sandbox."""
_MCS = ("mcs", "-optimize", "-unsafe", "-r:System.Numerics.dll", "-out:main.exe")
_KOTLINC = ("kotlinc", "-jvm-target", "1.8", "-include-runtime", "-d", "main.jar")
_RUSTC = ("bash", f"{HELPER_DIR}/rust.sh")

PRESETS: Mapping[str, Preset] = {
    preset.name: preset
    for preset in (
        Preset(
            name="c",
            title="C",
            file="main.c",
            suffixes=(".c",),
            aliases=("gcc",),
            package="gcc libc6-dev",
            compile=("gcc", *_C_FLAGS, "-std=gnu17", "-o", "main", "main.c", "-lm"),
            compile_all=_compile_all_script(
                f"gcc {' '.join(_C_FLAGS)} -std=gnu17 -o main", "**/*.c"
            ),
            run=("./main",),
            probe=("gcc", "--version"),
        ),
        Preset(
            name="cpp",
            title="C++",
            file="main.cpp",
            suffixes=(".cc", ".cpp", ".cxx", ".c++", ".C"),
            aliases=("c++", "g++", "cxx", "cplusplus"),
            package="g++",
            compile=("g++", *_C_FLAGS, "-std=gnu++20", "-o", "main", "main.cpp"),
            library=PrebuiltLibrary(
                command_pattern=r"(^|[ /])[gc]\+\+ ",
                flags_pattern=r"(?<!\S)-(?:std=(?:c|gnu)\+\+(?:1[147]|2[03])|O[0-3s]|g|fopenmp)(?!\S)",
                build_script=_PRECOMPILE_CPP_HEADERS_SCRIPT,
                wrapper_script='CPLUS_INCLUDE_PATH=$0${CPLUS_INCLUDE_PATH:+:$CPLUS_INCLUDE_PATH} exec "$@"',
            ),
            compile_all=_compile_all_script(
                f"g++ {' '.join(_C_FLAGS)} -std=gnu++20 -o main", "**/*.{cc,cpp,cxx,c++,C}"
            ),
            run=("./main",),
            probe=("g++", "--version"),
        ),
        Preset(
            name="python",
            title="Python",
            file="main.py",
            suffixes=(".py",),
            aliases=("python3", "py", "py3"),
            package="python3",
            run=("python3", "main.py"),
            probe=("python3", "--version"),
        ),
        Preset(
            name="javascript",
            title="JavaScript",
            file="main.js",
            suffixes=(".js", ".mjs", ".cjs"),
            aliases=("js", "node", "nodejs", "node.js"),
            package="nodejs",
            run=("node", "main.js"),
            probe=("node", "--version"),
        ),
        Preset(
            name="typescript",
            title="TypeScript",
            file="main.ts",
            suffixes=(".ts",),
            aliases=("ts",),
            package="nodejs node-typescript",
            compile=(
                *("tsc", "--target", "es2021", "--lib", "es2022", "--module", "commonjs"),
                *("--moduleDetection", "force", "--experimentalDecorators"),
                *(
                    "--esModuleInterop",
                    "--typeRoots",
                    HELPER_DIR,
                    f"{HELPER_DIR}/node.d.ts",
                    "main.ts",
                ),
            ),
            helper_file="node.d.ts",
            run=("node", "main.js"),
            probe=("tsc", "--version"),
        ),
        Preset(
            name="java",
            title="Java",
            file="Main.java",
            suffixes=(".java",),
            package="default-jdk-headless",
            compile=_JAVA_COMPILER,
            compile_all=_JAVA_COMPILER,
            helper_file="Compile.java",
            library=PrebuiltLibrary(
                command_pattern=f"{HELPER_DIR}/Compile.java$",
                build_script=_BUILD_JAVA_ARCHIVE_SCRIPT,
                wrapper_script=f'ln -s "$0/compile.jar" {HELPER_DIR}/ && '
                'exec "${@:1:$#-1}" -XX:SharedArchiveFile="$0/compile.jsa" '
                f"-cp {HELPER_DIR}/compile.jar Compile",
            ),
            run=(*_JAVA_COMMAND, "-DONLINE_JUDGE=true", "@class.path.txt", "@main.class.txt"),
            probe=("javac", "-version"),
        ),
        Preset(
            name="kotlin",
            title="Kotlin",
            file="main.kt",
            suffixes=(".kt",),
            aliases=("kt",),
            package="kotlin",
            compile=(*_KOTLINC, "main.kt"),
            compile_all=(*_KOTLINC, "."),
            run=(*_JAVA_COMMAND, "-jar", "main.jar"),
            probe=("bash", "-c", "kotlinc -version 2>&1 | grep -o 'kotlinc-.*'"),  # after warnings
            env={"JAVA_OPTS": f"-Xmx1024M {' '.join(JAVA_STARTUP_FLAGS)}"},
        ),
        Preset(
            name="csharp",
            title="C#",
            file="main.cs",
            suffixes=(".cs",),
            aliases=("c#", "cs", "mono"),
            package="mono-mcs",
            compile=(*_MCS, "main.cs"),
            compile_all=(*_MCS, "-recurse:*.cs"),
            run=("mono", "main.exe"),
            probe=("mcs", "--version"),
        ),
        Preset(
            name="go",
            title="Go",
            file="main.go",
            suffixes=(".go",),
            aliases=("golang",),
            package="golang-go",
            compile=("go", "build", "-o", "main"),
            compile_all=("go", "build", "-o", "main"),
            library=PrebuiltLibrary(
                command_pattern="go ",
                build_script="export GOCACHE=/box; "
                'test -e "$(go env GOROOT)/pkg/$(go env GOOS)_$(go env GOARCH)/fmt.a" || '
                f"go build $(go list std | grep -Ev '{_RARE_GO_PACKAGES_PATTERN}'); rm -f trim.txt",
                # Go locks a file in its cache, so make a writable tree of symlinks.
                wrapper_script=(
                    'cp -rs "$0" "$GOCACHE" && '
                    'printf "%(%s)T" -1 > "$GOCACHE/trim.txt" && exec "$@"'
                ),
                wait_for_build=True,
            ),
            run=("./main",),
            probe=("go", "version"),
            mounts=("/usr/local/go",),
            env={
                "GOCACHE": "/tmp/go-build",
                "GOPATH": "/tmp/go",
                "GO111MODULE": "auto",
                "GOTOOLCHAIN": "local",
            },
        ),
        Preset(
            name="rust",
            title="Rust",
            file="main.rs",
            suffixes=(".rs",),
            aliases=("rs", "rustc"),
            package="rustc",
            compile=_RUSTC,
            compile_all=_RUSTC,
            helper_file="rust.sh",
            run=("./main",),
            probe=("rustc", "--version"),
            mounts=("~/.cargo/bin", "~/.rustup"),
            env={"RUSTUP_HOME": "~/.rustup", "CARGO_HOME": "~/.cargo"},
        ),
        Preset(
            name="ruby",
            title="Ruby",
            file="main.rb",
            suffixes=(".rb",),
            aliases=("rb",),
            package="ruby",
            run=("ruby", "main.rb"),
            probe=("ruby", "--version"),
            env={"RUBY_THREAD_VM_STACK_SIZE": str(32 << 20)},  # 300,000 calls instead of 10,000
        ),
        Preset(
            name="perl",
            title="Perl",
            file="main.pl",
            suffixes=(".pl",),
            aliases=("pl",),
            package="perl",
            run=("perl", "main.pl"),
            probe=("perl", "-e", "print $^V"),
        ),
        Preset(
            name="php",
            title="PHP",
            file="main.php",
            suffixes=(".php",),
            package="php-cli php-mbstring php-bcmath php-gmp",
            run=(
                *("php", "-d", "memory_limit=-1", "-d", "display_errors=stderr"),
                *("-d", "log_errors=0", "-d", "zend.assertions=1", "main.php"),
            ),
            probe=("php", "--version"),
        ),
        Preset(
            name="lua",
            title="Lua",
            file="main.lua",
            suffixes=(".lua",),
            package="lua5.4",
            run=("lua", "main.lua"),
            probe=("lua", "-v"),
        ),
        Preset(
            name="r",
            title="R",
            file="main.R",
            suffixes=(".R", ".r"),
            aliases=("rscript",),
            package="r-base-core",
            run=("Rscript", "main.R"),
            probe=("Rscript", "--version"),
        ),
        Preset(
            name="sql",
            title="SQL (SQLite)",
            file="main.sql",
            suffixes=(".sql",),
            aliases=("sqlite", "sqlite3"),
            package="sqlite3",
            run=("sqlite3", "-batch", "-bail", ":memory:", ".read main.sql"),
            probe=("sqlite3", "--version"),
        ),
        Preset(
            name="bash",
            title="Bash",
            file="main.sh",
            suffixes=(".sh", ".bash"),
            aliases=("sh", "shell"),
            package="bash",
            run=("bash", "main.sh"),
            probe=("bash", "--version"),
        ),
    )
}

_FILE_MANAGER_METADATA = ("__MACOSX", ".DS_Store", "Thumbs.db", "desktop.ini")
"""Entries that file managers add to a zip archive."""


def strip_top_directory(paths: Iterable[str]) -> list[str]:
    """Return the paths relative to their single top-level directory, or an empty list if there is none.

    >>> strip_top_directory(["app/main.py", "app/lib/a.py", "__MACOSX/app/._main.py"])
    ['main.py', 'lib/a.py']
    """
    parts = [path.partition("/") for path in paths]
    entries = [(top, rest) for top, _, rest in parts if top not in _FILE_MANAGER_METADATA]
    has_single_top = len({top for top, _ in entries}) == 1 and all(rest for _, rest in entries)
    return [rest for _, rest in entries] if has_single_top else []


LANGUAGE_BY_SUFFIX: Mapping[str, str] = {
    suffix: preset.name for preset in PRESETS.values() for suffix in preset.suffixes
}

_PRESET_BY_NAME: Mapping[str, Preset] = {
    name: preset for preset in PRESETS.values() for name in (preset.name, *preset.aliases)
}


def language_from_suffix(path: str) -> str | None:
    """Guess the language from a file name. Case matters only for ``.C`` and ``.c``.

    >>> language_from_suffix("prog.C"), language_from_suffix("PROG.PY"), language_from_suffix("Makefile")
    ('cpp', 'python', None)
    """
    suffix = path[path.rfind(".") :] if "." in path else ""
    return LANGUAGE_BY_SUFFIX.get(suffix) or LANGUAGE_BY_SUFFIX.get(suffix.lower())


def language_from_files(paths: Iterable[str]) -> str | None:
    """Guess the language of a multi-file program. Return None unless exactly one fits.

    >>> language_from_files(["run.sh", "main.py", "lib.c"])
    'python'
    >>> language_from_files(["util.c", "prog.c", "util.h"])
    'c'
    """
    paths = list(paths)
    by_main_file = [candidate.name for candidate in PRESETS.values() if candidate.file in paths]
    matches = by_main_file or [
        candidate.name for candidate in PRESETS.values() if not candidate.missing_file(paths)
    ]
    return matches[0] if len(matches) == 1 else None


def get_preset(language: str) -> Preset:
    """Return the preset with this name or alias. Raises Invalid, listing the available ones."""
    match = _PRESET_BY_NAME.get(language.strip().lower())
    if match is None:
        available = ", ".join(sorted(PRESETS))
        message = f"There is no language {language[:80]!r}. There are: {available}."
        raise Invalid(message, field="language")
    return match


def install_hint(language: str) -> str:
    """Return how to install a language, or an empty string if it has no preset.

    >>> install_hint("ruby")
    'On Debian: apt-get install ruby'
    """
    preset = PRESETS.get(language)
    return f"On Debian: apt-get install {preset.package}" if preset else ""
