"""Judge0's languages, with its file names and commands (``db/languages/active.rb``)."""

from __future__ import annotations

import msgspec

from accord.apps.compat.runner import CSHARP_PROJECT, Runner

MULTI_FILE_ID = 89
"""The language of a zip archive with its own compile and run scripts."""
UNKNOWN_ALIAS_ID = -1
"""What the official client sends to Judge0 CE for its default language, Python for ML."""
ABSENT_SHARED_LANGUAGES = {70: "Python 2", 84: "Visual Basic.Net", 87: "F#"}
"""Those that both flavors have and Accord does not, by their ID in CE."""


class Language(msgspec.Struct, frozen=True):
    """A language, and its IDs in each of Judge0's two flavors."""

    title: str
    """Its name, with ``{}`` for the version."""
    ids: tuple[int, ...]
    extra_ids: tuple[int, ...]
    runner: Runner


def _runner(language: str | None, file: str, run: str, compile_: str = "") -> Runner:
    """Split plain commands into words. The compiler's options are appended, or go in place of ``"$@"``."""
    commands = {
        name: command if '"$@"' in command else tuple(command.split())
        for name, command in (("run", run), ("compile", compile_))
    }
    return Runner(language=language, file=file, **commands)  # type: ignore[arg-type]  # both are commands


_PYTHON = _runner("python", "script.py", "python3 script.py")
_JAVA = _runner("java", "Main.java", "java -XX:+UseSerialGC Main", "javac Main.java")
_KOTLIN = _runner(
    "kotlin", "Main.kt", "java -cp Main.jar MainKt", "kotlinc Main.kt -include-runtime -d Main.jar"
)
_TYPESCRIPT = _runner("typescript", "script.ts", "node script.js", "tsc --skipLibCheck script.ts")
_PROJECT = _runner(
    None,
    "",
    '[ -f run.sh ] && exec bash run.sh "$@"; exec bash run "$@"',
    'for f in compile.sh compile; do [ ! -f $f ] || exec bash $f "$@"; done',
)

LANGUAGES = (
    Language("Bash ({})", (46,), (), _runner("bash", "script.sh", "bash script.sh")),
    Language(
        "C (GCC {})",
        (103, 50, 48, 49, 75, 110),
        (1,),
        _runner("c", "main.c", "./a.out", "gcc main.c"),
    ),
    Language(
        "C++ (GCC {})",
        (105, 52, 53, 54, 76),
        (2,),
        _runner("cpp", "main.cpp", "./a.out", "g++ main.cpp"),
    ),
    Language(
        "C# (Mono {})", (51,), (22,), _runner("csharp", "Main.cs", "mono Main.exe", "mcs Main.cs")
    ),
    Language(
        "C# (.NET or Mono {})",
        (),
        (30, 29, 21),
        msgspec.structs.replace(CSHARP_PROJECT, file="Main.cs"),
    ),
    Language(
        "Executable", (44,), (), _runner(None, "a.out", 'chmod +x a.out && exec ./a.out "$@"')
    ),
    Language(
        "Go ({})",
        (107, 60, 95, 106),
        (),
        _runner("go", "main.go", "./main", 'go build "$@" main.go'),
    ),
    Language("Java (OpenJDK {})", (62, 91), (4,), _JAVA),
    Language(
        "JavaScript (Node.js {})",
        (102, 63, 93, 97),
        (),
        _runner("javascript", "script.js", "node script.js"),
    ),
    Language("Kotlin ({})", (111, 78), (), _KOTLIN),
    Language(
        "Lua ({})", (64,), (), _runner("lua", "script.lua", "lua luac.out", 'luac "$@" script.lua')
    ),
    Language("Multi-file program", (MULTI_FILE_ID,), (MULTI_FILE_ID,), _PROJECT),
    Language("Perl ({})", (85,), (), _runner("perl", "script.pl", "perl script.pl")),
    Language("PHP ({})", (98, 68), (), _runner("php", "script.php", "php script.php")),
    Language("Plain Text", (43,), (), _runner(None, "text.txt", "cat text.txt")),
    Language("Python ({})", (113, 71, 92, 100, 109), (), _PYTHON),
    Language("Python for ML ({})", (), (33, 32, 31, 25, 10), _PYTHON),
    Language("R ({})", (99, 80), (), _runner("r", "script.r", "Rscript script.r")),
    Language("Ruby ({})", (72,), (), _runner("ruby", "script.rb", "ruby script.rb")),
    Language("Rust ({})", (108, 73), (), _runner("rust", "main.rs", "./main", "rustc main.rs")),
    Language(
        "SQL (SQLite {})",
        (82,),
        (),
        _runner("sql", "script.sql", 'exec sqlite3 db.sqlite "$@" < script.sql'),
    ),
    Language("TypeScript ({})", (101, 74, 94), (), _TYPESCRIPT),
)
LANGUAGE_BY_ID = {id_: entry for entry in LANGUAGES for id_ in (*entry.ids, *entry.extra_ids)}
"""The flavors' IDs do not overlap, so each flavor accepts all of them."""
LANGUAGE_BY_ID[UNKNOWN_ALIAS_ID] = LANGUAGE_BY_ID[33]


def language_name(language: Language, versions: dict[str, list[str]]) -> str:
    """Return a language's name with the default one of the ``installed_versions``."""
    return language.title.format(versions.get(language.runner.language or "", ["missing"])[0])
