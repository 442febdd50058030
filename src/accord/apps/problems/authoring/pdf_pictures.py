"""Convert the PDF pages of a statement to pictures when a problem is pushed.

A PDF is untrusted, so the conversion runs as a task, in a sandbox.
"""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from accord.client import Client, Conflict

_MISSING_EXIT_CODE = 127
_WALL_SECONDS = 60
_MEMORY_BYTES = 512 << 20
_DEADLINE_SECONDS = 300
"""The deadline of the conversion task, including the wait for an executor."""
_PAGE_PATTERN = re.compile(r"\n!\[Page \d+ of the statement\]\((\S+)\)\n")
"""Matches the Markdown picture that stands for a page of a PDF statement. The PDF may not have that
page.
"""


def convert_pdf_pictures(
    client: Client, problem: Mapping[str, Any], report: Callable[[str], None]
) -> Mapping[str, Any]:
    """Return the problem with each picture that is a PDF page converted to SVG. Pages that do not
    exist or cannot be converted are left out.
    """
    pictures = problem.get("pictures")
    pages_by_pdf: dict[Path, dict[str, int]] = {}
    for name, picture in pictures.items() if isinstance(pictures, dict) else ():
        match picture:
            case {"pdf": Path() as pdf, "page": int(page)}:
                pages_by_pdf.setdefault(pdf, {})[name] = page
    if not (pages_by_pdf and pictures):
        return problem
    pictures = dict(pictures)
    for pdf, pages in pages_by_pdf.items():
        converted = _convert(client, pdf, {*pages.values()}, report)
        for name, page in pages.items():
            del pictures[name]
            if page in converted:
                pictures[name] = converted[page]
    if isinstance(text := problem.get("statement"), str):
        text = _PAGE_PATTERN.sub(lambda match: match[0] if match[1] in pictures else "", text)
        problem = {**problem, "statement": text}
    return {**problem, "pictures": pictures}


def _convert(
    client: Client, pdf: Path, pages: set[int], report: Callable[[str], None]
) -> dict[int, Any]:
    """Return the uploaded SVG of each page that exists."""
    caps = client.health()["caps"] or {}
    task = client.run(
        {"in.pdf": client.upload(pdf)},
        name="Convert a statement's PDF",
        execute=f"command -v pdftocairo || exit {_MISSING_EXIT_CODE}; "
        f"for n in {' '.join(map(str, sorted(pages)))}; do "
        "pdftocairo -svg -f $n -l $n in.pdf part || break; mv part $n.svg; done",
        limits={
            "wall": min(_WALL_SECONDS, caps["wall"]),
            "cpu": min(_WALL_SECONDS, caps["cpu"]),
            "memory": min(_MEMORY_BYTES, int(caps["memory"])),
        },
        outputs=["*.svg"],
        deadline=_DEADLINE_SECONDS,
    )

    names = {file["name"] for file in task.outputs}
    converted = {
        page: client.upload(io.BytesIO(client.file(task.id, name)))
        for page in pages
        if (name := f"outputs/{page}.svg") in names
    }

    if task.exit_code == _MISSING_EXIT_CODE:
        report(
            f"{pdf.name} is not shown in the statement, because pdftocairo is not installed on the "
            "executors. Install it there (apt install poppler-utils), and push again"
        )
    elif task.status != "success" or not converted:
        report(
            f"{pdf.name} could not be converted in full ({task.display_status}). Convert it to PNG"
        )

    # If a redundant run of the task is still going, the task is left to expire as usual.
    with suppress(Conflict):
        client.purge(task.id)
    return converted
