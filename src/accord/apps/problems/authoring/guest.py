"""Runs in a sandbox: reads an untrusted package, and writes the result as an archive of regular files.

Only the standard library, PyYAML and the package readers are available there.
"""

from __future__ import annotations

import dataclasses
import json
import sys
import zipfile
from pathlib import Path

from accord.apps.problems.authoring.packages.package import read_package

INPUT_FILE = "package.zip"
OUTPUT_FILE = "result.zip"
DOCUMENT_FILE = "package.json"
"""The file in the result archive that holds the ``ProblemPackage``, with ``{PATH_KEY: NAME}`` for
each file or directory.
"""
PATH_KEY = "$path"
REFUSED_EXIT_CODE = 3
"""The exit code which means that the package is invalid, and stderr says why."""


def export_package(archive: zipfile.ZipFile) -> None:
    """Read a zipped package, and write it out as an archive of regular files.

    Raises ValueError for an invalid package.
    """
    Path("scratch").mkdir()
    package = read_package(INPUT_FILE, Path("scratch").absolute())
    names: dict[tuple[Path, str], str] = {}

    def encode(value: object) -> object:
        if isinstance(value, Path):
            key = value.resolve(), value.name  # test groups often link to the same files
            if key not in names:
                names[key] = f"files/{len(names)}/{value.name}"
                for path in (value, *value.rglob("*")) if value.is_dir() else (value,):
                    if path.is_file():
                        archive.write(path, Path(names[key], path.relative_to(value)))
            return {PATH_KEY: names[key]}
        if dataclasses.is_dataclass(value):
            return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
        return sorted(value) if isinstance(value, set | frozenset) else str(value)

    archive.writestr(DOCUMENT_FILE, json.dumps(package, default=encode))


if __name__ == "__main__":
    with zipfile.ZipFile(OUTPUT_FILE, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as result:
        try:
            export_package(result)
        except ValueError as error:
            sys.stderr.write(str(error))
            sys.exit(REFUSED_EXIT_CODE)
