"""Language presets: small declarative entries that fill in a task's commands.

Commands run in the work directory. A list is a program with its arguments, a text is a script for bash.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from accord.core.model.errors import Invalid

AIDS = ".accord"
"""The folder in the work directory that holds the ``aid`` of a language."""

Words = str | tuple[str, ...]


class Library(msgspec.Struct, frozen=True, kw_only=True):
    """The work that a compiler would do for each program, done once on each machine."""

    command: str
    """A regular expression of the compile steps that can use it."""
    make: str
    """A script that writes it to the work directory, or nothing if the compiler has it. Its arguments are the
    ``flags``."""
    use: str
    """A script that runs the compile step (``$@``) with it. ``$0`` is its folder, which is read-only."""
    flags: str = ""
    """A regular expression of flags that need a library of their own. Of those with the same first letter
    the last counts."""
    waits: bool = False
    """True if the first compile steps wait for it. Otherwise they run without it."""


class Preset(msgspec.Struct, frozen=True, kw_only=True):
    """The commands that compile and run programs of one language."""

    name: str
    title: str
    file: str
    """The name that a single source gets."""
    suffixes: tuple[str, ...] = ()
    """Suffixes of files in this language."""
    aliases: tuple[str, ...] = ()
    """Other names that people use for it."""
    package: str = ""
    """Debian's package, or several, that an executor needs."""
    compile: tuple[str, ...] = ()
    compile_all: Words = ()
    """The compile step of several files. Empty: there must be a file of this name."""
    aid: str = ""
    """A file of Accord (in ``executor/aids``) that the compile step needs."""
    library: Library | None = None
    run: tuple[str, ...]
    probe: tuple[str, ...]
    """A command whose first line of output tells the version."""
    mounts: tuple[str, ...] = ()
    """Directories of the host to show in the box where they exist; ``~`` is the executor's
    home."""
    env: Mapping[str, str] = {}
    """More environment; ``~`` at the beginning of a value is the executor's home."""

    def compile_of(self, files: Iterable[str] | None) -> Words:
        """Return the compile step of a program of these files; None: nobody knows their names yet."""
        if self.compile_all and (files is None or self._own(files) != [self.file]):
            return self.compile_all
        return self.compile

    def lacks(self, files: Iterable[str]) -> str:
        """Return the file that a program of these files still needs; empty where it has all."""
        if self.compile_all:
            return "" if self._own(files) else f"*{self.suffixes[0]}"
        return "" if self.file in files else self.file

    def _own(self, files: Iterable[str]) -> list[str]:
        return [path for path in files if path.endswith(self.suffixes)]


def _all_files(compiler: str, pattern: str) -> str:
    """Return a script that compiles all files of that pattern, save those that others include."""
    included = rf"""sed -nE 's/^\s*#\s*include\s*"(.*\.c[a-z+]*)".*/\1:*\/\1/p' {pattern}"""
    return (
        "shopt -s globstar nullglob; "
        f'GLOBIGNORE=$({included} | paste -sd:); {compiler} {pattern} -lm "$@"'
    )


QUICK_JAVA = ("-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
"""Flags by which short programs in Java, such as compilers, take less time."""
_JAVA = ("java", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-XX:CompileThresholdScaling=5")
"""Short programs spend a third of their time on compiling methods that they hardly call again. With these
flags that begins some thousand calls later, which long programs do not notice."""
_JAVA_COMPILER = ("java", *QUICK_JAVA, f"{AIDS}/Compile.java")
_JAVA_ARCHIVE = f"""set -e
echo 'class Main {{ public static void main(String[] a) {{ System.out.println("" + 1); }} }}' > Main.java
javac -d /tmp/compile {AIDS}/Compile.java
jar cf {AIDS}/compile.jar -C /tmp/compile .
touch -d @1000000000 {AIDS}/compile.jar
java {" ".join(QUICK_JAVA)} -XX:ArchiveClassesAtExit=compile.jsa -cp {AIDS}/compile.jar Compile
mv {AIDS}/compile.jar .
echo "$(dirname "$(realpath "$(command -v java)")")/../lib/modules" > headers
rm -r {AIDS} Main.* main.*"""
"""The JVM accepts the archive only with the same jar file: its path, size and time of the last change."""
_C_FLAGS = ("-O2", "-fopenmp", "-Wl,--as-needed", "-DONLINE_JUDGE")
"""OpenMP is linked only to programs that use it. Programs for contests open files if no judge is defined."""
_CPP_HEADERS = """set -e
mkdir -p bits/stdc++.h.gch
echo '#include <bits/stdc++.h>' > /tmp/all.cpp
g++ "$@" -M /tmp/all.cpp | grep -o '/[^ ]*' | grep -v ^/tmp/ > headers
g++ -print-prog-name=cc1plus >> headers
cp "$(grep /bits/stdc++.h$ headers)" bits/
g++ "$@" -x c++-header bits/stdc++.h -o bits/stdc++.h.gch/all"""

_SELDOM_GO = (
    "(^|/)(vendor|internal)(/|$)"
    "|^(cmd|debug|go|image|net|testing|plugin|expvar|simd|database|crypto/(tls|x509))(/|$)"
)
"""Packages of Go's library that take long to compile, and that hardly any program in a box uses."""
_MCS = ("mcs", "-optimize", "-unsafe", "-r:System.Numerics.dll", "-out:main.exe")
_KOTLINC = ("kotlinc", "-jvm-target", "1.8", "-include-runtime", "-d", "main.jar")
_RUSTC = ("bash", f"{AIDS}/rust.sh")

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
            compile_all=_all_files(f"gcc {' '.join(_C_FLAGS)} -std=gnu17 -o main", "**/*.c"),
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
            library=Library(
                command=r"(^|[ /])[gc]\+\+ ",
                flags=r"(?<!\S)-(?:std=(?:c|gnu)\+\+(?:1[147]|2[03])|O[0-3s]|g|fopenmp)(?!\S)",
                make=_CPP_HEADERS,
                use='CPLUS_INCLUDE_PATH=$0${CPLUS_INCLUDE_PATH:+:$CPLUS_INCLUDE_PATH} exec "$@"',
            ),
            compile_all=_all_files(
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
                *("--esModuleInterop", "--typeRoots", AIDS, f"{AIDS}/node.d.ts", "main.ts"),
            ),
            aid="node.d.ts",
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
            aid="Compile.java",
            library=Library(
                command=f"{AIDS}/Compile.java$",
                make=_JAVA_ARCHIVE,
                use=f'ln -s "$0/compile.jar" {AIDS}/ && '
                'exec "${@:1:$#-1}" -XX:SharedArchiveFile="$0/compile.jsa" '
                f"-cp {AIDS}/compile.jar Compile",
            ),
            run=(*_JAVA, "-DONLINE_JUDGE=true", "-cp", ".", "@main.class.txt"),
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
            run=(*_JAVA, "-jar", "main.jar"),
            probe=("bash", "-c", "kotlinc -version 2>&1 | grep -o 'kotlinc-.*'"),  # after warnings
            env={"JAVA_OPTS": f"-Xmx1024M {' '.join(QUICK_JAVA)}"},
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
            compile=("go", "build", "-o", "main", "."),
            compile_all=("go", "build", "-o", "main", "."),
            library=Library(
                command="go ",
                make="export GOCACHE=/box; "
                'test -e "$(go env GOROOT)/pkg/$(go env GOOS)_$(go env GOARCH)/fmt.a" || '
                f"go build $(go list std | grep -Ev '{_SELDOM_GO}'); rm -f trim.txt",
                # it locks a file in this folder, and shares the rest
                use='cp -rs "$0" "$GOCACHE" && printf "%(%s)T" -1 > "$GOCACHE/trim.txt" && exec "$@"',
                waits=True,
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
            aid="rust.sh",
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

_ASIDE = ("__MACOSX", ".DS_Store", "Thumbs.db", "desktop.ini")
"""The names of what file managers put beside the files of a zip."""


def below_top(paths: Iterable[str]) -> list[str]:
    """Return the paths as they are in the one folder that has all of them; nothing where there is none.

    >>> below_top(["app/main.py", "app/lib/a.py", "__MACOSX/app/._main.py"])
    ['main.py', 'lib/a.py']
    """
    parts = [path.partition("/") for path in paths]
    own = [(top, below) for top, _, below in parts if top not in _ASIDE]
    alone = len({top for top, _ in own}) == 1 and all(below for _, below in own)
    return [below for _, below in own] if alone else []


SUFFIXES: Mapping[str, str] = {
    suffix: preset.name for preset in PRESETS.values() for suffix in preset.suffixes
}
"""The languages of suffixes."""

_NAMES: Mapping[str, Preset] = {
    name: preset for preset in PRESETS.values() for name in (preset.name, *preset.aliases)
}


def by_suffix(path: str) -> str | None:
    """Return the language that a file's name suggests. Only ``.C`` differs from ``.c``.

    >>> by_suffix("prog.C"), by_suffix("PROG.PY"), by_suffix("Makefile")
    ('cpp', 'python', None)
    """
    suffix = path[path.rfind(".") :] if "." in path else ""
    return SUFFIXES.get(suffix) or SUFFIXES.get(suffix.lower())


def by_files(paths: Iterable[str]) -> str | None:
    """Return the language of a program of several files, where they suggest one.

    >>> by_files(["run.sh", "main.py", "lib.c"]), by_files(["util.c", "prog.c", "util.h"])
    ('python', 'c')
    """
    paths = list(paths)
    named = [one.name for one in PRESETS.values() if one.file in paths]
    found = named or [one.name for one in PRESETS.values() if not one.lacks(paths)]
    return found[0] if len(found) == 1 else None


def preset(language: str) -> Preset:
    """Return the preset of that name or alias. Raises Invalid, listing those that there are."""
    found = _NAMES.get(language.strip().lower())
    if found is None:
        known = ", ".join(sorted(PRESETS))
        message = f"There is no language {language[:80]!r}. There are: {known}."
        raise Invalid(message, field="language")
    return found
