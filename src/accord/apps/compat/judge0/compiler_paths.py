"""Lets the scripts of a multi-file program name compilers by their paths in Judge0's image.

Judge0 installs each version in a directory of its own, such as ``/usr/local/gcc-9.2.0`` (the Dockerfile of
judge0/compilers). Accord has one default version of each language, on the PATH of a task in that language.
"""

from __future__ import annotations

import itertools
import re
import zipfile
import zlib
from typing import IO

import msgspec

from accord.core.model.errors import Invalid

_MAX_SCRIPTS = 200
_MAX_SCRIPT_BYTES = 256 << 10
_SCRIPT_NAME_PATTERN = re.compile(r"compile|run|[Mm]akefile|CMakeLists\.txt|.*\.(sh|mk)")
_INSTALL_DIR = (
    rb"/usr/local/(?:bash|clojure|d|elixir|erlang|fbc|fpc|gcc|ghc|gnucobol|go|gprolog|groovy|kotlin|lua"
    rb"|mono|nasm|nim|node|ocaml|octave|openjdk|php|python|r|ruby|rust|sbcl|scala|swift)-?\d[\d.]{0,20}+"
)
_PATH_START = rb"""(?<![\w./~*})])(?<![^\s=]["'])"""
"""An absolute path does not continue a word, as those in ``${PWD}/files`` and ``"$PWD"/files`` do."""
_PROGRAM_PATH_PATTERN = re.compile(
    rb"(?P<shebang>\A#! ?)?%b(?:%b/(?:[\w.-]{1,30}/)?bin(?:64)?|/usr/local/bin(?=/(?:jar|javac?)\b))/"
    rb"(?P<program>[\w.+-]{1,50})" % (_PATH_START, _INSTALL_DIR)
)
_OTHER_PATH_PATTERN = re.compile(
    rb"%b(?:%b|/usr/local/dotnet-sdk|/usr/bin/clang(?:\+\+)?-7|/files/)[\w./+-]{0,100}"
    % (_PATH_START, _INSTALL_DIR)
)
"""The paths that have no replacement. Judge0's hosted service has libraries in ``/files``."""
_SEARCH_PATH_PATTERN = re.compile(rb"(?:\b(?:LD_LIBRARY_)?PATH=|-L|-rpath[,=])\S*")
"""A list of directories to search, in which a missing one does no harm."""
_PROGRAMS_BY_LANGUAGE = {
    "bash": ("bash",),
    "c": ("gcc",),
    "cpp": ("g++",),
    "csharp": ("mcs", "mono"),
    "elixir": ("elixir", "elixirc"),
    "erlang": ("erl", "erlc", "escript"),
    "fortran": ("gfortran",),
    "go": ("go",),
    "haskell": ("ghc",),
    "java": ("jar", "java", "javac"),
    "javascript": ("node",),
    "kotlin": ("kotlin", "kotlinc"),
    "lisp": ("sbcl",),
    "ocaml": ("ocaml", "ocamlc", "ocamlopt"),
    "pascal": ("fpc",),
    "php": ("php",),
    "python": ("python3",),
    "r": ("Rscript",),
    "ruby": ("ruby",),
    "rust": ("rustc",),
    "scala": ("scala", "scalac"),
}
_LANGUAGE_BY_PROGRAM = {
    program: language
    for language, programs in _PROGRAMS_BY_LANGUAGE.items()
    for program in programs
}
_INCLUDED_LANGUAGE = {"cpp": "c", "kotlin": "java", "scala": "java"}
"""The language whose programs come with the toolchain of another."""


class AdaptedScripts(msgspec.Struct, frozen=True):
    """The scripts that had Judge0's paths, with the programs' names in their place."""

    files: dict[str, bytes]
    language: str | None
    """The language whose toolchain has those programs."""


def adapt_scripts(archive: IO[bytes]) -> AdaptedScripts:
    """Read the shell scripts and build files of a checked zip archive, and replace Judge0's paths.

    Raises Invalid if no single toolchain has the programs that they name, or if they need another path
    of Judge0's.
    """
    files = {}
    languages: set[str] = set()
    for path, script in _read_scripts(archive).items():
        if matches := list(_PROGRAM_PATH_PATTERN.finditer(script)):
            languages.update(_find_language(match, path) for match in matches)
            files[path] = _PROGRAM_PATH_PATTERN.sub(_replace_path, script)
        if other := _OTHER_PATH_PATTERN.search(
            _SEARCH_PATH_PATTERN.sub(b"", files.get(path, script))
        ):
            raise _missing_path_error(other, path)

    languages -= {"bash", *map(_INCLUDED_LANGUAGE.get, languages)}
    if len(languages) > 1:
        raise Invalid(
            f"names Judge0's compilers for {' and '.join(sorted(languages))}, but a task has one "
            "toolchain. Name the programs without their directories, to use the executor's own",
            field="additional_files",
        )
    return AdaptedScripts(files, min(languages, default=None))


def _read_scripts(stream: IO[bytes]) -> dict[str, bytes]:
    """Return the scripts by path. If there are too many, those nearest to the top count."""
    try:
        with zipfile.ZipFile(stream) as archive:
            entries = sorted(archive.infolist(), key=lambda entry: entry.filename.count("/"))
            scripts = itertools.islice(filter(_is_script, entries), _MAX_SCRIPTS)
            return {entry.filename: _read_entry(archive, entry) for entry in scripts}
    except (zipfile.BadZipFile, zlib.error, EOFError, RuntimeError) as error:
        raise Invalid("cannot be read. Create it again", field="additional_files") from error


def _is_script(entry: zipfile.ZipInfo) -> bool:
    # Python does not bound the output of its other decompressors.
    is_bounded = entry.compress_type in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)
    is_named = _SCRIPT_NAME_PATTERN.fullmatch(entry.filename.rpartition("/")[2])
    return bool(is_named) and is_bounded and entry.file_size <= _MAX_SCRIPT_BYTES


def _read_entry(archive: zipfile.ZipFile, entry: zipfile.ZipInfo) -> bytes:
    with archive.open(entry) as file:
        return file.read(_MAX_SCRIPT_BYTES)  # the declared size may be false


def _find_language(match: re.Match[bytes], script_path: str) -> str:
    if (language := _LANGUAGE_BY_PROGRAM.get(match["program"].decode())) is None:
        raise _missing_path_error(match, script_path)
    return language


def _missing_path_error(match: re.Match[bytes], script_path: str) -> Invalid:
    return Invalid(
        f"{script_path[:100]} names {match[0].decode()}, which only Judge0 has. Name a program "
        "that this server has, without its directory, and put any other file into the archive",
        field="additional_files",
    )


def _replace_path(match: re.Match[bytes]) -> bytes:
    return (b"#!/usr/bin/env " if match["shebang"] else b"") + match["program"]
