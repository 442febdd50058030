"""The source of a submission: its file names and its size.

The name of a single file matters to the problem's included code, which may import it.
"""

from __future__ import annotations

import io
import re
import zipfile
from functools import partial
from typing import Any

from accord.apps.problems.model.problem import ProblemVersion, restore_source_name
from accord.core.grading.included_code import FILE_NAME_PATTERN
from accord.core.model.errors import Corrupt, Invalid, NotFound
from accord.core.model.spec import Source, Spec, contents_in
from accord.core.model.task import Task
from accord.core.model.units import format_size
from accord.gateway.api.intake.contents import FilePart, is_content
from accord.gateway.api.languages import find_language
from accord.gateway.api.responses import read_content
from accord.gateway.http.auth import current_services
from accord.gateway.http.fairness import run_in_thread

_MAX_ZIP_TAIL_BYTES = 1 << 20
"""How much of the end of an archive is read for its directory, which is enough for about 10,000 files."""


def adapt_source(document: dict[str, Any], version: ProblemVersion) -> tuple[dict[str, Any], str]:
    """Return a submission in a form that is valid as a task, and the name of its file if it has just one.

    A single file is stored under the language's usual name. The executor gives it its own name back if the
    problem has included code. Raises Invalid for an unknown language; other errors are left to the parser.
    """
    source = document.get("source")
    language = document.get("language")
    if not isinstance(language, str):
        return document, ""
    preset = find_language(language)[0]
    name = source.name.rpartition("/")[2] if isinstance(source, FilePart) else ""
    if isinstance(source, dict) and not is_content(source):
        files = source.get("files", {})
        if isinstance(files, dict) and len(files) == 1 and source.keys() == {"files"}:
            ((name, content),) = files.items()
            source = {"files": {preset.file: content}}
        elif isinstance(files, dict) and preset.name in version.driver_languages:
            # A task must have a main file, but this problem supplies the main program. So add an
            # empty placeholder if the submission has none.
            source = (
                source if preset.compile_all else {**source, "files": {preset.file: "", **files}}
            )
    is_usable = name.endswith(preset.suffixes) and re.fullmatch(FILE_NAME_PATTERN, name)
    return {**document, "source": source}, name if is_usable else ""


def check_source_size(spec: Spec, version: ProblemVersion) -> None:
    """Raise Invalid if the submission exceeds the problem's limit.

    For a zip archive, the compressed size counts.
    """
    size = sum(content.size for _, content in contents_in(spec.source))
    if version.max_source_bytes is not None and size > version.max_source_bytes:
        raise Invalid(
            f"This problem allows at most {format_size(version.max_source_bytes)}. Shorten the program.",
            field="source",
        )


def list_submitted_paths(task: Task) -> list[str]:
    """Return the paths of a submission's files, with those inside its archive, sorted."""
    source = restore_source_name(task.spec) or Source()
    paths = list(source.files)
    if source.zip:
        start = max(0, source.zip.size - _MAX_ZIP_TAIL_BYTES)
        try:
            tail = read_content(
                current_services().judicator, source.zip, start, _MAX_ZIP_TAIL_BYTES
            )
        except (NotFound, Corrupt):
            tail = b""
        paths += run_in_thread(partial(_list_zip_paths, tail))
    return sorted(paths)


def _list_zip_paths(tail: bytes) -> list[str]:
    try:
        with zipfile.ZipFile(io.BytesIO(tail)) as archive:
            return [name for name in archive.namelist() if not name.endswith("/")]
    except (zipfile.BadZipFile, NotImplementedError, OverflowError, ValueError):
        return ["(a zip archive that cannot be listed)"]
