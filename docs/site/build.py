"""Builds the documentation site with Sphinx: python docs/site/build.py OUTPUT.

The pages are plain Markdown that also reads well on a forge. This script stages a copy for Sphinx: it adds
the pages from the repository's root, adjusts their links, and derives the navigation from docs/README.md.
Any warning fails the build, and leaves the previous site in place.
"""

from __future__ import annotations

import argparse
import gc
import hashlib
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path

from sphinx.cmd.build import build_main

CONFIG_DIR = Path(__file__).resolve().parent
DOCS = CONFIG_DIR.parent
ROOT = DOCS.parent
INDEX = DOCS / "README.md"
PAGES = {
    **{page: page.relative_to(DOCS) for page in sorted(DOCS.rglob("*.md"))},
    INDEX: Path("index.md"),
    ROOT / "README.md": Path("overview.md"),
    ROOT / "CHANGELOG.md": Path("changelog.md"),
    ROOT / "CONTRIBUTING.md": Path("contributing.md"),
    ROOT / "SECURITY.md": Path("security.md"),
    ROOT / "examples" / "README.md": Path("examples.md"),
}
"""The path of each page in the site, by its path in the repository."""

LINK = re.compile(
    r'\[(?P<text>[^\[\]]*)\]\((?P<path>[^)#:\s]+)(?P<anchor>#[^)\s]*)?(?: "[^"]*")?\)'
)
CODE_BLOCK_OR_LINK = re.compile(rf"```.*?```|{LINK.pattern}", re.DOTALL)
SECTION_TITLE = re.compile(r"^(?:## |\*\*)([^*\n]+)\**$", re.MULTILINE)
ACCESSIBILITY_FIXES = {
    '<p class="caption" role="heading">': '<p class="caption" role="heading" aria-level="2">',
    '<aside class="sidebar-drawer"': '<aside aria-label="Pages" class="sidebar-drawer"',
    '<aside class="toc-drawer': '<aside aria-label="On this page" class="toc-drawer',
    '<div id="search-results">': '<h1 class="visually-hidden">Search</h1><div id="search-results">',
    # What scrolls sideways must be reachable by keyboard.
    "<pre>": '<pre tabindex="0">',
    '<div class="table-wrapper': '<div tabindex="0" class="table-wrapper',
    # Sphinx lays out a signature's parameters as definitions without terms.
    "<dl>\n<dd>": '<dl role="presentation">\n<dd>',
}
"""Replacements for the markup of Sphinx and its theme that axe reports."""
INLINE_SCRIPT = re.compile(r"<script>(.*?)</script>", re.DOTALL)


def rewrite_links(page: Path) -> str:
    """Return the page with links that work in the site. A link to source code becomes its text."""

    def rewrite(match: re.Match[str]) -> str:
        if match["path"] is None:
            return match[0]
        target = (page.parent / match["path"]).resolve()
        if not target.exists():
            sys.exit(f"{page.relative_to(ROOT)} links to {match['path']}, which does not exist.")
        if target not in PAGES and not (target.is_relative_to(DOCS) and target.is_file()):
            return match["text"]
        path = os.path.relpath(PAGES.get(target) or target.relative_to(DOCS), PAGES[page].parent)
        return f"[{match['text']}]({path}{match['anchor'] or ''})"

    return CODE_BLOCK_OR_LINK.sub(rewrite, page.read_text(encoding="utf-8"))


def make_navigation() -> str:
    """Return a toctree for each section of the index, and a last one for the pages that it omits."""
    _, *parts = SECTION_TITLE.split(INDEX.read_text(encoding="utf-8"))
    sections = {
        title: [(DOCS / link["path"]).resolve() for link in LINK.finditer(text)]
        for title, text in zip(parts[::2], parts[1::2], strict=True)
    }
    unlisted = {page: path for page, path in PAGES.items() if page != INDEX}
    navigation = ""
    for title, pages in [*sections.items(), ("More", list(PAGES))]:
        if entries := "".join(f"{unlisted.pop(page)}\n" for page in pages if page in unlisted):
            navigation += f"\n```{{toctree}}\n:caption: {title}\n:hidden:\n\n{entries}```\n"
    return navigation


def stage_sources(source_dir: Path) -> None:
    shutil.copytree(DOCS, source_dir, ignore=shutil.ignore_patterns("*.md", "*.py", "site"))
    for page, path in PAGES.items():
        text = rewrite_links(page) + (make_navigation() if page == INDEX else "")
        (source_dir / path).write_text(text, encoding="utf-8")


def extract_inline_scripts(site_dir: Path) -> None:
    """Move the theme's inline scripts into files, because the gateway's security policy blocks them."""
    for page in site_dir.rglob("*.html"):
        html = page.read_text(encoding="utf-8")
        for code in INLINE_SCRIPT.findall(html):
            script = site_dir / "_static" / f"{hashlib.sha256(code.encode()).hexdigest()[:12]}.js"
            script.write_text(code, encoding="utf-8")
            tag = f'<script src="{os.path.relpath(script, page.parent)}"></script>'
            html = html.replace(f"<script>{code}</script>", tag)
        page.write_text(html, encoding="utf-8")


def fix_accessibility(site_dir: Path) -> None:
    for page in site_dir.rglob("*.html"):
        html = page.read_text(encoding="utf-8")
        for markup, replacement in ACCESSIBILITY_FIXES.items():
            html = html.replace(markup, replacement)
        page.write_text(html, encoding="utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("output", type=Path, help="a new directory, or an earlier site to replace")
    options = parser.parse_args()
    if options.output.exists() and not (options.output / "searchindex.js").exists():
        parser.error(f"{options.output} exists and is not a site. Remove it or choose another.")
    with tempfile.TemporaryDirectory() as temp_dir:
        source_dir, site_dir = Path(temp_dir, "source"), Path(temp_dir, "site")
        stage_sources(source_dir)
        arguments = ["--fail-on-warning", "--quiet", "--conf-dir", str(CONFIG_DIR)]
        arguments += ["--doctree-dir", f"{temp_dir}/doctrees", str(source_dir), str(site_dir)]
        gc.set_threshold(100_000)  # collections would scan Sphinx's many nodes again and again
        if exit_code := build_main(arguments):
            sys.exit(exit_code)
        extract_inline_scripts(site_dir)
        fix_accessibility(site_dir)
        if options.output.exists():
            shutil.rmtree(options.output)
        shutil.copytree(site_dir, options.output, ignore=shutil.ignore_patterns(".*", "*.map"))


if __name__ == "__main__":
    main()
