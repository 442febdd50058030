"""Languages: the definitions that supply a task's default commands, and say how to install a toolchain.

Each is a TOML file, which docs/reference/languages.md describes. The built-in ones are in
``language_definitions``. Those that administrators add are stored with their toolchains (``installations``).
Commands run in the working directory. A list is a program and its arguments; a string is a bash script.
"""

from __future__ import annotations

import importlib.resources
import re
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Annotated

import msgspec

from accord.core.model.errors import Invalid

ANY_HOST = "any"
HOST_SELECTORS = ("host", ANY_HOST)
"""The version names that select a toolchain from the executor's own machine. With ``any``, the tasks of
a problem or batch may use different ones.
"""
DEFAULT_SELECTOR = "default"
"""The version name with which a problem's owner resets its toolchain to the server's current default."""
TOOLCHAINS_DIR = "/toolchains"
"""The directory in a sandbox that holds the installed toolchain, in a subdirectory named after the
language.
"""
FIXED_HASH_ENV = {"PYTHONHASHSEED": "0"}
"""Gives Python the same string hashes in each run. With any other seed, a program loses the fork server."""
HELPER_DIR = ".accord"
"""The directory of a language's helper file (``Preset.helper_file``), relative to the working directory."""

CommandLine = str | tuple[str, ...]

_VARIANT_PATTERN = re.compile(r"[a-z0-9][a-z0-9.]{0,31}")
_BUILT_IN_FIELDS = ("helper_file", "library", "mounts", "canary")
"""The fields that only built-in languages may set. Executors read them from the definitions shipped
with Accord, so they would have no effect in an added language.
"""
_RESERVED_API_NAMES: Mapping[str, tuple[object, ...]] = {
    "judge0.ids": (10, 21, 25, 29, 30, 31, 32, 33, 43, 44, 89),
    "piston.names": (
        *("dash", "csharp.net", "c#.net", "cs.net", "c#-dotnet", "cs-dotnet", "csharp-dotnet"),
        *("dotnet-c#", "dotnet-cs", "dotnet-csharp"),
    ),
    "sandboxfusion.names": (
        *("cpp", "csharp", "go", "go_test", "java", "jest", "junit", "kotlin_script"),
        *("nodejs", "pytest", "scala", "typescript"),
    ),
}
"""The language names and ids that an added language must not use. Accord's Judge0, Piston and
SandboxFusion APIs handle them in code, and would ignore the definition.
"""

_Name = Annotated[str, msgspec.Meta(pattern=r"^[a-z][a-z0-9_]{0,31}\Z")]
_Alias = Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9_.+#-]{1,32}\Z")]
_FileName = Annotated[str, msgspec.Meta(pattern=r"^\w[\w.+-]{0,99}\Z")]
_Suffix = Annotated[str, msgspec.Meta(pattern=r"^\.[\w+-]{1,20}\Z")]
_Package = Annotated[str, msgspec.Meta(pattern=r"^\w[\w .*+,<=>!~-]*\Z")]
_Command = Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]
_Variables = Mapping[Annotated[str, msgspec.Meta(pattern=r"^(?!PATH\Z)[A-Za-z_]\w*\Z")], str]


class _Table(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The base of all TOML tables in a language definition. An unknown key is an error."""


class BenchmarkLibraries(_Table, frozen=True, kw_only=True):
    """The libraries that code benchmarks assume for a language, which ``--benchmark-libraries`` adds."""

    probes: Mapping[str, str] = {}
    """For each library's name, a bash command that succeeds if programs can use it."""
    conda: tuple[_Package, ...] = ()
    """The packages from conda-forge."""
    debian: tuple[_Package, ...] = ()
    """The Debian packages without machine code, for what conda-forge lacks. They are unpacked into the
    toolchain's directory, without their dependencies.
    """
    env: _Variables = {}
    """Environment variables, in which ``$TOOLCHAIN`` stands for the toolchain's directory."""


class InstallRecipe(_Table, frozen=True, kw_only=True):
    """How ``accord language install`` builds a toolchain."""

    conda: tuple[_Package, ...] = ()
    """The packages from conda-forge. A requested version applies to the first."""
    default_version: str = ""
    """The version of the first package if none is requested. By default it is the newest."""
    variants: Mapping[_Name, tuple[_Package, ...]] = {}
    """The packages of other implementations that take the same commands, by name."""
    debian: tuple[_Package, ...] = ()
    """The Debian packages, for a language that conda-forge lacks."""
    provides: tuple[_Name, ...] = ()
    """The other built-in languages that the packages from conda-forge contain, in the same version."""
    setup: str = ""
    """A bash script that runs after the packages are installed. It runs in a sandbox, in the
    toolchain's directory.
    """
    path: tuple[str, ...] = ("bin",)
    """The toolchain's directories that come first on PATH."""
    env: _Variables = {}
    """Environment variables, in which ``$TOOLCHAIN`` stands for the toolchain's directory."""
    benchmark_libraries: BenchmarkLibraries = BenchmarkLibraries()


class ApiCommands(_Table, frozen=True, kw_only=True):
    """The commands of a language in another system's API that Accord implements, such as Judge0's.

    If ``run`` is empty, the language's default commands are used.
    """

    compile: str = ""
    run: str = ""


class Judge0Entry(ApiCommands, frozen=True, kw_only=True):
    """A language in Judge0's API."""

    ids: tuple[Annotated[int, msgspec.Meta(ge=1, le=1_000_000)], ...]
    title: str = ""
    """The name in Judge0's list of languages, with ``{}`` for the version."""
    file: _FileName | None = None


class PistonEntry(ApiCommands, frozen=True, kw_only=True):
    """A language in Piston's API. In its commands, MAIN is the first file and FILES are all source files."""

    names: Annotated[tuple[_Alias, ...], msgspec.Meta(min_length=1)]
    """The name, followed by its aliases."""
    suffix: str = ""
    """Piston appends this to the names of source files."""


class SandboxFusionEntry(ApiCommands, frozen=True, kw_only=True):
    """A language in the API of SandboxFusion and ScaleBox."""

    names: tuple[str, ...]


class PrebuiltLibrary(_Table, frozen=True, kw_only=True):
    """Compiler work that is done once per machine instead of once per program, such as precompiled
    headers.
    """

    command_pattern: str
    """A regex for the compile commands that can use the library."""
    build_script: str
    """The script that builds the library in the working directory, unless the compiler ships one. Its
    arguments are the matched flags.
    """
    wrapper_script: str
    """The script that runs the compile command (``$@``) with the library's read-only directory (``$0``)."""
    flags_pattern: str = ""
    """A regex for flags that need a separate build. Among flags with the same first letter, the last wins."""
    wait_for_build: bool = False
    """True if compile steps wait until the library is built. Otherwise they run without it."""


class Preset(_Table, frozen=True, kw_only=True):
    """The commands that compile and run programs of one language."""

    name: _Name
    title: Annotated[str, msgspec.Meta(min_length=1, max_length=50)]
    file: _FileName
    """The file name of a single-file source."""
    suffixes: tuple[_Suffix, ...] = ()
    """Suffixes of files in this language."""
    aliases: tuple[_Alias, ...] = ()
    """Alternative names of the language."""
    compile: tuple[str, ...] = ()
    compile_all: CommandLine = ()
    """The compile command for a multi-file program. If empty, the program must contain ``file``."""
    helper_file: str = ""
    """A file in ``sandbox/guest/language_support`` that the compile step needs."""
    library: PrebuiltLibrary | None = None
    run: _Command
    probe: _Command
    """A command that prints the version on its first line."""
    mounts: tuple[str, ...] = ()
    """Host directories to mount in the sandbox if they exist. ``~`` is the executor's home directory."""
    env: _Variables = {}
    """Extra environment variables. A leading ``~`` in a value is the executor's home directory."""
    sample: str = ""
    """A program that prints ``sample_output`` when it reads ``sample_input``."""
    sample_input: str = "6 7\n"
    sample_output: str = "6 times 7 is 42\n"
    canary: str = ""
    """A correct program that shows whether a toolchain works. By default it is the sample."""
    install: InstallRecipe = InstallRecipe()
    judge0: Judge0Entry | None = None
    piston: PistonEntry | None = None
    sandboxfusion: SandboxFusionEntry | None = None

    def compile_command(self, files: Iterable[str] | None) -> CommandLine:
        """Return the compile command for these files. Pass None if their names are not known yet."""
        if self.compile_all and (files is None or self._source_files(files) != [self.file]):
            return self.compile_all
        return self.compile

    def compiles_in_place(self, path: str) -> bool:
        """Return whether the default compile command finds a program whose only source file is ``path``.

        >>> [PRESETS[name].compiles_in_place(f"src/a.{name}") for name in ("c", "go", "nim")]
        [True, False, False]
        """
        # Rust starts from main.rs, Go compiles only the working directory, and some skip hidden paths.
        is_hidden = self.name in ("c", "cpp", "go") and "/." in f"/{path}"
        is_searched = not (is_hidden or self.name == "rust" or (self.name == "go" and "/" in path))
        has_suffix = path.endswith(self.suffixes)
        return path == self.file or (bool(self.compile_all) and has_suffix and is_searched)

    def run_command(self, path: str) -> tuple[str, ...]:
        """Return the default run command for a program whose source file is ``path``.

        >>> PRESETS["python"].run_command("job.py")
        ('python3', './job.py')
        """
        if path == self.file:
            return self.run
        return tuple(word.replace(self.file, f"./{path}") for word in self.run)

    def missing_file(self, files: Iterable[str]) -> str:
        """Return the name or glob of a required file that is not among ``files``, or an empty string."""
        if self.compile_all:
            return "" if self._source_files(files) else f"*{self.suffixes[0]}"
        return "" if self.file in files else self.file

    def _source_files(self, files: Iterable[str]) -> list[str]:
        return [path for path in files if path.endswith(self.suffixes)]


def _convert_preset(fields: object, origin: str) -> Preset:
    try:
        preset = msgspec.convert(fields, Preset)
    except msgspec.ValidationError as error:
        reason = str(error).replace("`$.", "`").replace(" - at ", " at ")
        raise Invalid(f"{origin}: {reason}. Correct the definition.") from error

    if not preset.sample.strip():
        raise _bad_field(origin, "sample", "is missing. Add a program that tests the toolchain")
    if not preset.file.endswith(preset.suffixes):
        raise _bad_field(origin, "suffixes", f"lacks the suffix of {preset.file}. Add it")
    if preset.compile_all and not preset.compile:
        raise _bad_field(origin, "compile_all", "needs `compile` for a single file. Add that")

    if preset.install.conda and preset.install.debian:
        raise _bad_field(origin, "install.debian", "excludes `install.conda`. Remove one of them")
    if preset.install.default_version and not preset.install.conda:
        raise _bad_field(origin, "install.default_version", "needs `install.conda`. Remove it")

    for api in ("judge0", "piston", "sandboxfusion"):
        entry = getattr(preset, api)
        for field in ("compile", "file", "suffix"):
            if getattr(entry, field, None) and not entry.run:
                raise _bad_field(origin, f"{api}.{field}", f"needs `{api}.run`. Add that")
    return preset


def _bad_field(origin: str, field: str, problem: str) -> Invalid:
    return Invalid(f"{origin}: `{field}` {problem}.", field=field)


def _load_built_in_presets() -> dict[str, Preset]:
    directory = importlib.resources.files(__package__) / "language_definitions"
    files = sorted(directory.iterdir(), key=lambda file: file.name)
    presets = (
        _convert_preset(tomllib.loads(file.read_text(encoding="utf-8")), file.name)
        for file in files
        if file.name.endswith(".toml")
    )
    return {preset.name: preset for preset in presets}


PRESETS: Mapping[str, Preset] = _load_built_in_presets()
"""The built-in languages by name."""


def parse_definition(text: str, origin: str) -> Preset:
    """Return the language that an administrator has defined. Raises Invalid with ``origin`` and the field."""
    try:
        return convert_definition(tomllib.loads(text), origin)
    except RecursionError as error:
        raise Invalid(f"{origin} is nested too deeply. Correct it.") from error
    except tomllib.TOMLDecodeError as error:
        raise Invalid(f"{origin} is not valid TOML: {error}. Correct it.") from error


def convert_definition(fields: object, origin: str) -> Preset:
    """Return the language with the fields of a parsed definition. Raises Invalid with ``origin``."""
    preset = _convert_preset(fields, origin)
    check_names_are_free(preset, PRESETS, origin)
    for field in _BUILT_IN_FIELDS:
        if getattr(preset, field):
            raise _bad_field(origin, field, "is only for built-in languages. Remove it")
    if preset.install.provides:
        raise _bad_field(origin, "install.provides", "is only for built-in languages. Remove it")
    return preset


def check_names_are_free(new: Preset, presets: Mapping[str, Preset], origin: str) -> None:
    """Raise Invalid if another language has one of the names. ``new`` may replace its earlier definition."""
    others = [p for p in presets.values() if p.name != new.name or p.name in PRESETS]
    owners = {(api, name): other.name for other in others for api, _, name in _list_names(other)}
    for api, field, name in _list_names(new):
        if name in _RESERVED_API_NAMES.get(field, ()):
            raise _bad_field(origin, field, f"has {name!r}, which is built in. Choose another")
        if owner := owners.get((api, name)):
            problem = f"has {name!r}, which belongs to the language {owner}. Choose another"
            raise _bad_field(origin, field, problem)


def _list_names(preset: Preset) -> Iterator[tuple[str, str, object]]:
    """Yield each name of a language as (the API in which it must be unique, its field, the name)."""
    for api, field, names in (
        ("accord", "name", [preset.name]),
        ("accord", "aliases", preset.aliases),
        ("accord", "install.variants", list(preset.install.variants)),
        ("judge0", "judge0.ids", preset.judge0.ids if preset.judge0 else ()),
        ("piston", "piston.names", preset.piston.names if preset.piston else ()),
        ("sandboxfusion", "sandboxfusion.names", getattr(preset.sandboxfusion, "names", ())),
    ):
        for name in names:
            yield api, field, name


def check_variant(variant: str) -> None:
    """Raise Invalid unless a toolchain may be installed as ``LANGUAGE@variant``."""
    if not _VARIANT_PATTERN.fullmatch(variant) or variant in (*HOST_SELECTORS, DEFAULT_SELECTOR):
        raise Invalid(
            f"A toolchain cannot be named {variant[:50]!r}. After the @, write a version such as 21, "
            f"or lowercase letters and digits other than host, any and default.",
            field="name",
        )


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
    suffix: name for name in sorted(PRESETS, reverse=True) for suffix in PRESETS[name].suffixes
}
"""The language of each file suffix. If several languages share one, the alphabetically first gets
it: .cs means csharp, not dotnet.
"""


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
    candidates = [PRESETS[name] for name in set(LANGUAGE_BY_SUFFIX.values())]
    by_main_file = [candidate.name for candidate in candidates if candidate.file in paths]
    matches = by_main_file or [
        candidate.name for candidate in candidates if not candidate.missing_file(paths)
    ]
    return matches[0] if len(matches) == 1 else None


def parse_language(
    text: str, list_presets: Callable[[], Mapping[str, Preset]] = lambda: PRESETS
) -> tuple[Preset, str]:
    """Return the language and the version that a user has named. Raises Invalid, listing the languages.

    ``list_presets`` returns all languages. It is called only if the language is not built in.

    >>> [(preset.name, version) for preset, version in map(parse_language, ["C++", "java@21", "pypy"])]
    [('cpp', ''), ('java', '21'), ('python', 'pypy')]
    """
    name, _, version = text.strip().partition("@")
    name = name.lower()
    if name in PRESETS:
        return PRESETS[name], version
    if match := _match_name(name, version, PRESETS):
        return match
    presets = list_presets()
    if match := _match_name(name, version, presets):
        return match
    raise Invalid(
        f"There is no language {text[:80]!r}. There are: {', '.join(sorted(presets))}. To add "
        "another: accord language install FILE.toml",
        field="language",
    )


def _match_name(
    name: str, version: str, presets: Mapping[str, Preset]
) -> tuple[Preset, str] | None:
    for preset in presets.values():
        if name == preset.name or name in preset.aliases:
            return preset, version
        if name in preset.install.variants and not version:
            return preset, name
    return None


def get_preset(language: str) -> Preset:
    """Return the built-in language with this name or alias. Raises Invalid, listing the available ones."""
    return parse_language(language)[0]


def install_hint(toolchain: str, isolation: str = "") -> str:
    """Return how to install a language, or one version of it, on a machine with this isolation level.

    >>> install_hint("ruby")
    'To install it: accord language install ruby'
    """
    if isolation in ("none", "landlock"):  # installed toolchains are mounts, which need namespaces
        return "Install it with the machine's package manager, such as apt-get, and restart Accord"
    return f"To install it: accord language install {toolchain}"
