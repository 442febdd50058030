"""Finds and reads the statement of a problem package."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any


def read_statement(root: Path, meta: Mapping[str, Any]) -> tuple[str, str]:
    """Return the title and the Markdown statement, preferring English."""
    paths_by_language = {
        path.name.partition(".")[2].rpartition(".")[0] or "en": path
        for pattern in (
            "problem.*",
            "statement.*",
            "problem_statement/problem.*",
            "statement/problem.*",
        )
        for path in root.glob(pattern)
        if path.suffix in (".md", ".tex")
    }
    language = "en" if "en" in paths_by_language else min(paths_by_language, default="en")
    names = meta.get("name") or ""
    title = names.get(language, "") if isinstance(names, Mapping) else str(names)
    text = paths_by_language[language].read_text(encoding="utf-8") if paths_by_language else ""
    if paths_by_language and paths_by_language[language].suffix == ".tex":
        from accord.client.problems.latex import latex_to_markdown

        title_match = re.search(r"%% *plainproblemname: *(.+)|\\problemname\{(.+)\}", text)
        title = title or (
            latex_to_markdown(title_match[1] or title_match[2]).strip() if title_match else ""
        )
        text = latex_to_markdown(text)
    elif heading := re.match(r"\s*# +(.+)\n", text):
        title, text = title or heading[1].strip(), text[heading.end() :]
    for path in sorted(root.glob("data/sample/*.interaction")):
        text += f"\n```\n{path.read_text(encoding='utf-8').rstrip()}\n```\n"
    return title, text.strip() + "\n" if text else ""
