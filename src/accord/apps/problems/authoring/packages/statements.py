"""Reads what solvers see of a problem package: its statement, pictures and attachments.

A statement may be Markdown, LaTeX or a PDF. Whatever cannot be shown is reported in a note.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

from accord.apps.problems.authoring.packages.latex import LatexConverter
from accord.client.files.nesting import parse_nested
from accord.client.files.text import read_text

_STATEMENT_PATTERNS = (
    "problem.*",
    "statement.*",
    "problem_statement/problem.*",
    "statement/problem.*",
)
_PICTURE_SUFFIXES = (".png", ".jpg", ".jpeg", ".gif", ".svg", ".webp")
_PICTURE_NAME_PATTERN = re.compile(
    r"""\]\(<([^<>\n]+)>|\]\(([^\s()]+)|^ *\[[^\]\n]+\]: *(\S+)|src=["']([^"'\n]+)""", re.MULTILINE
)
"""Matches the target of a Markdown picture, of a reference to one, or of an ``img`` element."""
_POLYGON_SECTIONS = {
    "legend": "",
    "input": "Input",
    "output": "Output",
    "interaction": "Interaction",
    "scoring": "Scoring",
    "notes": "Notes",
}
_INSTALL_ADVICE = (
    "Install it (apt install pandoc) where you run accord problem push, or for an upload in the "
    "browser on the executors, and push again."
)
_MAX_PDF_PAGES = 20


@dataclass(frozen=True)
class Statement:
    """A package's statement."""

    fields: dict[str, Any]
    """The problem's ``title``, ``statement``, ``pictures`` and ``attachments``.

    A picture may be ``{"pdf": PATH, "page": NUMBER}``, which ``push`` converts in a sandbox.
    """
    notes: list[str]
    """Warnings about what was left out."""


def read_statement(root: Path, meta: Mapping[str, Any]) -> Statement:
    """Read the statement, preferring English.

    The caller must have checked that the package's symbolic links are safe to follow.

    ``meta`` may have the title as ``name``, possibly by language.
    """
    sources = _find_sources(root)
    readable = [language for language, paths in sources.items() if paths.keys() - {".pdf"}]
    language = min(readable or sources or ["en"], key=lambda code: (code[:2] != "en", code))
    paths = sources.get(language, {})
    source = next((paths[s] for s in (".md", ".tex", ".json", ".pdf") if s in paths), None)

    reader = _Reader(root, source.parent if source else root)
    if others := sorted(sources.keys() - {language}):
        reader.warn(f"Only the statement in {language} is shown, not {', '.join(others)}.")

    names = meta.get("name") or ""
    title = str(names.get(language, "") if isinstance(names, Mapping) else names)
    title, text = reader.read(source, title) if source else (title, "")
    for path in sorted(root.glob("data/sample/*.interaction")):
        text = f"{text.strip()}\n\n{_fence(read_text(path))}"

    attachments = {
        path.relative_to(root / "attachments").as_posix(): path
        for path in sorted((root / "attachments").rglob("*"))
        if path.is_file() and not path.name.startswith(".")
    }
    if pdf := paths.get(".pdf"):
        attachments[pdf.name] = pdf

    fields = {
        "title": title,
        "statement": text.strip() + "\n" if text.strip() else "",
        "pictures": reader.pictures,
        "attachments": attachments,
    }
    return Statement(fields, reader.notes)


def _find_sources(root: Path) -> dict[str, dict[str, Path]]:
    """Return the statement's files by language and suffix."""
    found = [
        (path.name.partition(".")[2].rpartition(".")[0] or "en", path)
        for pattern in _STATEMENT_PATTERNS
        for path in sorted(root.glob(pattern))
        if path.suffix in (".md", ".tex", ".pdf")
    ]
    for pattern in (
        "statements/*/problem-properties.json",
        "statement-sections/*/legend.tex",
        "statements/*/*.pdf",
        "statements/.pdf/*/problem.pdf",
    ):
        found += [
            (path.parent.name, path)
            for path in sorted(root.glob(pattern))
            if path.suffix != ".pdf" or path.stem in ("problem", "statement")
        ]

    sources: dict[str, dict[str, Path]] = {}
    for language, path in found:
        if not path.is_file():
            continue
        paths = sources.setdefault(language, {})
        if (
            (other := paths.get(path.suffix))
            and other.parent == path.parent == root
            and other != path
        ):
            raise ValueError(f"{other} and {path.name} are both statements. Remove one.")
        paths[path.suffix] = path
    return sources


class _Reader:
    """Converts a statement to Markdown, and collects its pictures. Names are relative to ``directory``."""

    def __init__(self, root: Path, directory: Path) -> None:
        self._root = root
        self._directory = directory
        self.pictures: dict[str, Path | dict[str, Any]] = {}
        self.notes: list[str] = []

    def warn(self, note: str) -> None:
        if note not in self.notes:
            self.notes.append(note)

    def read(self, path: Path, title: str) -> tuple[str, str]:
        """Return the title, which is the statement's own unless one is given, and the Markdown."""
        if path.suffix == ".pdf":
            return title, self._read_pdf(path)
        if path.suffix == ".md":
            return self._read_markdown(read_text(path), title)
        is_polygon = path.name in ("legend.tex", "problem-properties.json")
        return self._read_latex(_join_polygon(path) if is_polygon else read_text(path), title)

    def _read_markdown(self, text: str, title: str) -> tuple[str, str]:
        for match in _PICTURE_NAME_PATTERN.finditer(text):
            name = unquote(match[match.lastindex or 0])
            if name.lower().endswith(_PICTURE_SUFFIXES) and (path := self._find(name)):
                stored = self._store(path, path)
                if stored != os.path.normpath(name):
                    text = text.replace(
                        match[0], match[0].replace(match[match.lastindex or 0], stored)
                    )
        text = re.sub(r"\{\{(?:nextsample|remainingsamples)\}\}", "", text)
        heading = re.match(r"\s*# +(.+)\n", text)
        if heading and title in ("", heading[1].strip()):
            return heading[1].strip(), text[heading.end() :]
        return title, text

    def _read_latex(self, text: str, title: str) -> tuple[str, str]:
        converter = LatexConverter(self._read_file, self._add_picture, self.warn)
        plain_name = re.search(r"%% *plainproblemname: *(.+)", text)
        name = re.search(r"\\problemname\{((?:[^{}]|\{(?:[^{}]|\{[^{}]*\})*\})*)\}", text)
        own_title = name[1] if name else ""
        if plain_name:
            own_title = plain_name[1].strip()

        try:
            if not (title or plain_name) and re.search(r"[\\${~]|--", own_title):
                own_title = converter.to_text(own_title)
            has_body = text.replace(name[0] if name else "", "").strip()
            return title or own_title, converter.to_markdown(text) if has_body else ""
        except FileNotFoundError:
            self.warn(
                "The statement is shown as LaTeX source, because pandoc is not installed. "
                f"{_INSTALL_ADVICE}"
            )
        except (ValueError, RecursionError) as error:
            self.warn(f"The statement is shown as LaTeX source, because {error}.")

        # Comments may hold hints that solvers must not see.
        return title or own_title, _fence(re.sub(r"(\\.)|%.*", r"\1", text))

    def _read_pdf(self, path: Path) -> str:
        text = f"[Open the statement as a PDF]({quote(path.name)})\n"
        for page in range(1, _MAX_PDF_PAGES + 1):
            picture = {"pdf": path, "page": page}
            name = self._store(path.with_name(f"page-{page}.svg"), picture)
            text += f"\n![Page {page} of the statement]({quote(name)})\n"
        return text

    # -- files ---------------------------------------------------------------------------

    def _find(self, name: str) -> Path | None:
        """Return the file that a statement names, unless it is hidden or outside the package."""
        root = Path(os.path.normpath(self._root.absolute()))
        path = Path(os.path.normpath(self._directory.absolute() / name))
        if "\0" in name or not path.is_relative_to(root):
            return None
        is_hidden = any(part.startswith(".") for part in path.relative_to(root).parts)
        # Unlike Path.is_file, os.path.isfile never raises.
        return path if not is_hidden and os.path.isfile(path) else None  # noqa: PTH113

    def _read_file(self, name: str) -> str | None:
        path = self._find(name)
        return read_text(path) if path else None

    def _add_picture(self, name: str) -> str | None:
        candidates = (self._find(name + suffix) for suffix in ("", *_PICTURE_SUFFIXES, ".pdf"))
        path = next(filter(None, candidates), None)
        if path is None:
            self.warn(f"The statement's picture {name} is not in the package.")
        elif path.suffix.lower() in _PICTURE_SUFFIXES:
            return self._store(path, path)
        elif path.suffix.lower() == ".pdf":
            return self._store(path.with_name(f"{path.name}.svg"), {"pdf": path, "page": 1})
        else:
            self.warn(f"The statement's picture {name} cannot be shown. Convert it to PNG.")
        return None

    def _store(self, path: Path, content: Path | dict[str, Any]) -> str:
        """Add a picture, and return a name for it that is safe in Markdown and in a URL."""
        name = re.sub(r"[^A-Za-z0-9._-]", "_", path.name)
        while self.pictures.setdefault(name, content) != content:
            name = f"_{name}"
        return name


def _join_polygon(path: Path) -> str:
    """Return the LaTeX of a Polygon statement, from its JSON file or from one of its section files."""
    if path.suffix == ".json":
        try:
            sections = dict(parse_nested(json.loads, read_text(path)))
        except (ValueError, TypeError) as error:
            raise ValueError(f"{path} is not a JSON object. Export the package again.") from error
    else:
        files = (path.with_name(f"{name}.tex") for name in _POLYGON_SECTIONS)
        sections = {file.stem: read_text(file) for file in files if file.is_file()}
    return "\n\n".join(
        (f"\\section*{{{heading}}}\n" if heading else "") + str(sections[name])
        for name, heading in _POLYGON_SECTIONS.items()
        if sections.get(name)
    ).replace("\r\n", "\n")


def _fence(text: str) -> str:
    fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", text))])
    return f"{fence}\n{text.rstrip()}\n{fence}\n"
