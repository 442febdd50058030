"""Converts LaTeX statements to Markdown with pandoc. Formulas stay in TeX.

Pandoc runs with ``--sandbox``, so a statement cannot make it read a file. The files that a statement
includes are read here instead, through a function that stays inside the package.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections import Counter
from collections.abc import Callable
from html import escape
from typing import Any

_TIMEOUT_SECONDS = 60
_MAX_INCLUDES = 100
_MAX_SOURCE_CHARS = 1 << 20

_PREAMBLE = r"""
\newcommand{\problemname}[1]{}
\newcommand{\illustration}[3]{\par\includegraphics[width=#1\textwidth]{#2}\par\emph{#3}\par}
\newenvironment{Input}{\section*{Input}}{}
\newenvironment{Output}{\section*{Output}}{}
\newenvironment{Interaction}{\section*{Interaction}}{}
\newcommand{\t}[1]{\texttt{#1}}
\newcommand{\accordcaption}[2]{\par\emph{#1#2}\par}
\newenvironment{accordfloat}{\par}{\par}
\renewcommand{\fbox}[1]{#1}
\renewcommand{\framebox}[1]{#1}
\renewcommand{\resizebox}[3]{#3}
\renewcommand{\scalebox}[2]{#2}
\renewcommand{\raisebox}[2]{#2}
\renewcommand{\subfigure}[2][]{#2 \emph{#1}}
\renewcommand{\subfloat}[2][]{#2 \emph{#1}}
"""
"""Defines the commands of Kattis's problemset.cls and Polygon's olymp.sty for pandoc.

It also redefines box commands whose content pandoc would drop.
"""
_LAYOUT_COMMANDS = (
    "noindent|indent|centering|center|raggedright|raggedleft|[hv]fill|(?:small|med|big)skip|newpage|"
    "clearpage|tiny|scriptsize|footnotesize|small|normalsize|[lL]arge|LARGE|[hH]uge|nextsample|"
    "remainingsamples"
)
"""LaTeX commands that affect only the layout. They have no arguments, but pandoc would drop a group
that follows them.
"""
_HARMLESS_SKIP_PATTERN = re.compile(
    r"\\(?:(?:begin|end)\{[^{}]*\}$|[be]group|[hv]space|(?:text|line|column)width|setlength|label|"
    r"(?:no)?pagebreak|arraystretch|setcounter|addtolength|usepackage|[hv]skip|relax|protect|"
    r"(?:end)?minipage|-)|"
    r"[\d.]* *(?:[cm]m|in|pt|e[mx])?$"
)
_SKIPPED_PATTERN = re.compile(r"^\[INFO\] Skipped '(.*?)' at [^\n]*$", re.DOTALL | re.MULTILINE)
_SOURCE_PATTERN = re.compile(
    rf"""(?P<literal>
        \\begin\{{(?P<verbatim>[vV]erbatim\*?|lstlisting|minted)\}}.*?\\end\{{(?P=verbatim)\}}
        | \\verb\*?(?P<delimiter>[^a-zA-Z\s])[^\n]*?(?P=delimiter) | \\(?:url|href)\{{[^{{}}]*\}}
        | \\[\\%] | %[^\n]*)
    | \\(?P<include>input|include|verbatiminput|VerbatimInput|lstinputlisting)
        (?:\[[^\]]*\])?\{{(?P<file>[^{{}}]*)\}}
    | \\begin\{{(?:wrap|sub)?(?P<float>figure|table)\*?\}}(?:\[[^\]]*\])?
        (?:\{{[rlioRLIO]\}})?(?:\{{[\d.]+[^{{}}]*\}})?
    | (?P<float_end>\\end\{{(?:wrap|sub)?(?:figure|table)\*?\}})
    | (?P<caption>\\caption(?:of\{{\w+\}})?\*?(?:\[[^\]]*\])?)(?![a-zA-Z])
    | \\label\{{(?P<label>[^{{}}]*)\}}
    | \\(?:texttt|t)\{{(?P<code>(?:[^{{}}]|\{{[^{{}}]*\}})*)\}}
    | \\(?:{_LAYOUT_COMMANDS})(?![a-zA-Z])""",
    re.DOTALL | re.VERBOSE,
)
_PLAIN_PUNCTUATION = str.maketrans(
    {"\u2013": "--", "\u2014": "---", "\u2018": "`", "\u2019": "'", "\u201c": '"', "\u201d": '"'}
)
_PIXELS_PER_UNIT = {"cm": 37.8, "mm": 3.78, "in": 96.0, "pt": 1.33, "px": 1.0, "em": 16.0}
_PLACEHOLDER_PATTERN = re.compile("\ue000(\\d+)\ue001")
_DOLLAR = "\ue002"

Node = dict[str, Any]


class LatexConverter:
    """Converts one statement.

    Args:
        read_file: returns the text of an included file, or None if the package has none of that name.
        add_picture: stores a picture and returns its new name, or None if it cannot be shown.
        warn: receives a sentence about each part that is dropped.
    """

    def __init__(
        self,
        read_file: Callable[[str], str | None],
        add_picture: Callable[[str], str | None],
        warn: Callable[[str], None],
    ) -> None:
        self._read_file = read_file
        self._add_picture = add_picture
        self._warn = warn
        self._include_count = 0
        self._floats: list[str] = []
        """The kinds of the figures and tables that are open."""
        self._caption_counts: Counter[str] = Counter()
        self._numbers_by_label: dict[str, int] = {}
        self._formulas: list[tuple[str, bool]] = []
        """The statement's formulas, each with whether it is displayed on its own line."""

    def to_markdown(self, text: str) -> str:
        """Convert a LaTeX statement to Markdown.

        Raises FileNotFoundError without pandoc, and ValueError if pandoc rejects the statement.
        """
        source = re.sub(
            r"\\(?:auto|c|C)?ref\{([^{}]*)\}",
            lambda match: str(self._numbers_by_label.get(match[1], match[0])),
            _SOURCE_PATTERN.sub(self._prepare, text),
        )
        document = self._transform(self._parse(source))
        markdown, _ = _run_pandoc(json.dumps(document), "--from=json", "--to=gfm", "--wrap=none")
        return _PLACEHOLDER_PATTERN.sub(self._write_formula, markdown).replace(_DOLLAR, "&#36;")

    def to_text(self, text: str) -> str:
        """Convert a LaTeX title to plain text.

        Raises FileNotFoundError without pandoc, and ValueError if pandoc rejects it.
        """
        return _run_pandoc(text, "--from=latex", "--to=plain", "--wrap=none")[0].strip()

    # -- before pandoc -------------------------------------------------------------------

    def _prepare(self, match: re.Match[str]) -> str:
        """Return the replacement for a piece of LaTeX that pandoc would drop.

        For example, pandoc keeps a caption only if its figure consists of a single picture.
        """
        if match["literal"]:
            return match[0]
        if match["include"]:
            return self._include(
                match["file"], verbatim=match["include"] not in ("input", "include")
            )

        if match["float"]:
            self._floats.append(match["float"].title())
            return r"\begin{accordfloat}{}"
        if match["float_end"]:
            del self._floats[-1:]
            return r"\end{accordfloat}"

        if match["caption"]:
            if len(self._floats) != 1:
                return r"\accordcaption{}"
            self._caption_counts.update(self._floats)
            return rf"\accordcaption{{{self._floats[0]} {self._caption_counts[self._floats[0]]}: }}"
        if match["label"] is not None:
            if not self._floats:
                return match[0]
            self._numbers_by_label[match["label"]] = self._caption_counts[self._floats[0]]
            return ""

        if match["code"] is not None:
            parts = re.split(r"((?<!\\)\$[^$]+\$)", match["code"])
            return "".join(p if i % 2 else rf"\texttt{{{p}}}" for i, p in enumerate(parts) if p)
        return "{}"

    def _include(self, name: str, *, verbatim: bool) -> str:
        self._include_count += 1
        if self._include_count > _MAX_INCLUDES:
            raise ValueError(f"it includes more than {_MAX_INCLUDES} files, or itself")
        text = self._read_file(name if verbatim or "." in name[-5:] else f"{name}.tex")
        if text is None:
            self._warn(f"The statement includes {name}, which is not in the package.")
            return ""
        if len(text) > _MAX_SOURCE_CHARS:
            raise ValueError(f"the included file {name} is too large")
        if verbatim:
            return f"\\begin{{verbatim}}\n{text.rstrip()}\n\\end{{verbatim}}"
        return _SOURCE_PATTERN.sub(self._prepare, text)

    def _parse(self, source: str) -> Any:
        preamble = _PREAMBLE.replace("\n", "")  # so that pandoc's line numbers are the author's
        output, log = _run_pandoc(preamble + source, "--from=latex", "--to=json", "--verbose")
        for skipped in _SKIPPED_PATTERN.findall(log):
            if not _HARMLESS_SKIP_PATTERN.match(text := " ".join(skipped.split())):
                self._warn(f"The statement's {text[:60]} is not supported, and was left out.")
        for line in log.splitlines():
            if line.startswith("[WARNING] Could not load include"):
                self._warn(f"The statement is incomplete. {line.removeprefix('[WARNING] ')}.")
        return json.loads(output)

    # -- pandoc's syntax tree ------------------------------------------------------------

    def _transform(self, node: Any) -> Any:
        """Replace the nodes that pandoc's Markdown would not show as the author meant them."""
        if isinstance(node, list):
            children = [self._transform(child) for child in node]
            # A tuple holds the nodes that take the place of one node.
            return [
                n for child in children for n in (child if isinstance(child, tuple) else [child])
            ]
        if not isinstance(node, dict):
            return node

        node = {key: self._transform(value) for key, value in node.items()}
        match node.get("t"), node.get("c"):
            case "Math", [kind, tex]:
                self._formulas.append((tex, kind["t"] == "DisplayMath"))
                return {"t": "Str", "c": f"\ue000{len(self._formulas) - 1}\ue001"}
            case "Str", str(text):
                return {"t": "Str", "c": re.sub("[\ue000\ue001]", "", text).replace("$", _DOLLAR)}
            case "Code", [_, text]:
                return {"t": "Code", "c": [["", [], []], text.translate(_PLAIN_PUNCTUATION)]}
            case "CodeBlock", [_, text]:
                # Pandoc writes a fenced code block only if the block has a class.
                return {"t": "CodeBlock", "c": [["", ["text"], []], text]}
            case "Image", [[_, _, attributes], _, [name, _]]:
                return self._picture(name, dict(attributes).get("width", ""))
            case "Link", [[_, _, attributes], text, _] if "reference" in dict(attributes):
                return tuple(text)
            case "Underline", list(text):
                return _raw_html("<u>"), *text, _raw_html("</u>")
            case "Span", [[_, _, [["style", style]]], text] if style.startswith("color: "):
                return _raw_html(f'<font color="{escape(style[7:])}">'), *text, _raw_html("</font>")
            case "Div" | "Span", [_, content]:
                return tuple(content)
            case "Table", list():
                _keep_merged_cells(node["c"])
        return node

    def _picture(self, name: str, width: str) -> Node | tuple[()]:
        stored = self._add_picture(name)
        if stored is None:
            return ()
        size = re.fullmatch(r"(\d*\.?\d+)? *(?:(\\(?:text|line|column)width)|(%|[a-z]{2}))", width)
        attribute = ""
        if size and (size[2] or size[3] == "%"):
            attribute = f' width="{float(size[1] or 1) * (100 if size[2] else 1):.0f}%"'
        elif size and size[3] in _PIXELS_PER_UNIT:
            attribute = f' width="{float(size[1] or 1) * _PIXELS_PER_UNIT[size[3]]:.0f}"'
        return _raw_html(f'<img src="{escape(stored)}" alt="Picture"{attribute}>')

    def _write_formula(self, placeholder: re.Match[str]) -> str:
        number = int(placeholder[1])
        if number >= len(self._formulas):
            return ""
        source, is_displayed = self._formulas[number]
        tex = " ".join(re.sub(r"(\\.)|%.*", r"\1", source).split()).replace("`", r"\text{'}")
        tex += " {}" if tex.endswith("\\") else ""
        if is_displayed or not tex:
            padding = " " if tex.endswith("$") else ""
            return f"$${tex}{padding}$$" if tex else ""
        following = placeholder.string[placeholder.end() : placeholder.end() + 1]
        is_ambiguous = "$" in tex or following.isdigit() or following == "\ue000"
        return f"$`{tex}`$" if is_ambiguous else f"${tex}$"


def _raw_html(html: str) -> Node:
    return {"t": "RawInline", "c": ["html", html]}


def _keep_merged_cells(node: Any) -> None:
    """Give each merged cell a second block. Pandoc then writes HTML, since Markdown cannot merge cells."""
    match node:
        case [_, {"t": str()}, int(rows), int(columns), list(blocks)] if rows * columns > 1:
            blocks += [{"t": "Plain", "c": []}] * 2
        case list():
            for child in node:
                _keep_merged_cells(child)


def _run_pandoc(text: str, *options: str) -> tuple[str, str]:
    """Return pandoc's output and its log."""
    command = ["pandoc", "+RTS", "-M512M", "-RTS", "--sandbox", *options]
    try:
        result = subprocess.run(
            command, input=text.encode(), capture_output=True, timeout=_TIMEOUT_SECONDS, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise ValueError("pandoc did not finish; a command may be defined by itself") from error
    log = result.stderr.decode(errors="replace").replace("\r\n", "\n")
    if result.returncode:
        reason = log[max(0, log.find("Error")) :]
        raise ValueError(f"pandoc says: {' '.join(reason.split())[:200]}")
    return result.stdout.decode().replace("\r\n", "\n"), log
