"""Render problem statements (Markdown with TeX formulas) as safe HTML with MathML.

cmark-gfm renders the Markdown, nh3 removes everything but harmless HTML, and math-core renders formulas.
Formulas are taken out first, so that Markdown does not see their underscores and backslashes.
"""

from __future__ import annotations

import functools
import posixpath
import re
from html import escape
from typing import NamedTuple
from urllib.parse import quote, unquote

from markupsafe import Markup

_HEADING_OFFSET = 1
"""A statement's headings are demoted below the title of the page."""
_MAX_FORMULA_CHARS = 2000
"""The maximum length of a formula. It also bounds the depth of the formula parser's recursion."""
_MAX_TAGS = 10_000
"""The most HTML tags in a statement. Parsing deeply nested HTML takes quadratic time."""
_MAX_TABLE_CELLS = 50_000
"""The most table cells in a statement. A short row is filled up with cells, so a small text can be
a huge table. The number is estimated before rendering.
"""
_MAX_REPEATED_CHARS = 8 << 20
"""The most text that unclosed tags may add to a statement. An HTML parser repeats each unclosed
formatting tag, with its attributes, in all later blocks.
"""

_FORMULA_PATTERN = re.compile(
    r"""\$`(?P<quoted>[^`]{1,4000})`\$
    | (?P<skipped>```.*?```|`[^`\n]*`|\\[\\$])
    | \$\$(?P<display>(?:[^$`]|\$(?!\$)){1,4000})\$\$
    | \$(?P<inline>(?!\s)(?:[^$`\\\n]|\\.|\n(?!\n)){1,4000})(?<!\s)\$(?!\d)""",
    re.DOTALL | re.VERBOSE,
)
"""Matches a formula as GitHub writes it, or code so that it is skipped. "$5 or $6" does not match."""
_PLACEHOLDER_PATTERN = re.compile("\ue000(\\d{1,6})\ue001")
_CODE_PATTERN = re.compile(r"(<pre>.*?</pre>|<code>.*?</code>)", re.DOTALL)
_HEADING_PATTERN = re.compile("(</?h)([1-6])>")
_TAG_PATTERN = re.compile(r"<([a-z][a-z0-9]*)", re.IGNORECASE)
_FORMATTING_TAG_PATTERN = re.compile(
    r"""<(?:[abisu]|big|code|em|font|nobr|small|strike|strong|tt)[\s/]
    (?:=\s*+(?:"[^"]*"?|'[^']*'?|[^\s>]*)|[^>])*+""",
    re.IGNORECASE | re.VERBOSE,
)
_TEXT_PATTERN = re.compile(r"\\(text(?:rm|it|bf|tt)?|[mh]box)\s*\{([^{}]*)\}")
_SUBSTACK_PATTERN = re.compile(r"\\substack\{((?:[^{}]|\{[^{}]*\})*)\}")
_NUMBERING_PATTERN = re.compile(r"\\label\{[^{}]*\}|\\nonumber\b")
_DEFINITION_PATTERN = re.compile(r"\\(?:[a-z]*def|let|[a-z]*command|Declare[A-Za-z]*)\b")

_SCHEME_PATTERN = re.compile(r"([^/?#:]*):")
_LINK_SCHEMES = ("http", "https", "mailto")

_TAGS = frozenset(
    "a b blockquote br caption center code col colgroup dd del details div dl dt em figcaption "  # noqa: SIM905  # shorter
    "figure font h1 h2 h3 h4 h5 h6 hr i img kbd li ol p pre s samp small span strong sub summary sup "
    "table tbody td tfoot th thead tr tt u ul var".split()
)
_CELL_ATTRIBUTES = {"align", "colspan", "rowspan"}
_ATTRIBUTES = {
    "a": {"href", "title"},
    "font": {"color"},
    "img": {"alt", "height", "src", "title", "width"},
    "ol": {"start", "type"},
    "td": _CELL_ATTRIBUTES,
    "th": _CELL_ATTRIBUTES,
}


class RenderedStatement(NamedTuple):
    """A statement as HTML."""

    html: Markup
    warnings: tuple[str, ...]
    """Warnings for the statement's author about parts that are not shown as they were written."""


@functools.lru_cache(128)
def render_statement(
    text: str, files_url: str = "", files: frozenset[str] = frozenset()
) -> RenderedStatement:
    r"""Render untrusted Markdown as safe HTML, in bounded time.

    ``files`` has the paths ``pictures/NAME`` and ``attachments/NAME`` that exist under ``files_url``.

    >>> print(render_statement("# Sum\n<b onclick=a()>$n$</b>, $5 or $6, `$a$`").html.strip())
    <h2>Sum</h2>
    <p><b><math><mi>n</mi></math></b>, $5 or $6, <code>$a$</code></p>
    """
    # These libraries are imported here, because only this function needs them.
    import cmarkgfm
    import nh3

    formulas: dict[int, re.Match[str]] = {}
    warnings: list[str] = []

    def extract_formula(match: re.Match[str]) -> str:
        if match["skipped"]:
            return match[0]
        formulas[number := len(formulas)] = match
        return f"\ue000{number}\ue001"

    def restore_source(placeholder: re.Match[str]) -> str:
        # Each formula is used only once, so that forged placeholders cannot multiply it.
        formula = formulas.pop(int(placeholder[1]), None)
        return formula[0] if formula else ""

    def restore_mathml(placeholder: re.Match[str]) -> str:
        if (formula := formulas.pop(int(placeholder[1]), None)) is None:
            return ""
        tex = formula["quoted"] or formula["display"] or formula["inline"]
        try:
            return render_formula(tex, display=bool(formula["display"]))
        except ValueError as error:
            warnings.append(f"The formula {tex[:60]} is shown as TeX: {error}")
            return f"<code>{escape(tex)}</code>"

    def filter_attribute(_tag: str, name: str, value: str) -> str | None:
        value = _PLACEHOLDER_PATTERN.sub(restore_source, value).replace("\ue000", "")
        if name not in ("src", "href"):
            return value
        file_name = posixpath.normpath(unquote(value))
        for path in (f"pictures/{file_name}", f"attachments/{file_name}"):
            if path in files:
                return f"{files_url}/{quote(path)}"
        if name == "href":
            return value if _is_safe_link(value) else None
        if value.startswith("data:image/"):
            return value
        warnings.append(f"The picture {value[:100]} is not shown. Put it beside the statement.")
        return None

    markdown = _FORMULA_PATTERN.sub(extract_formula, text)
    if len(formulas) > _MAX_TAGS or _estimate_cells(markdown) > _MAX_TABLE_CELLS:
        return _show_as_source(text)

    html = cmarkgfm.markdown_to_html_with_extensions(
        markdown,
        cmarkgfm.Options.CMARK_OPT_FOOTNOTES | cmarkgfm.Options.CMARK_OPT_UNSAFE,
        ["table", "autolink", "strikethrough"],
    )
    tag_count = html.count("<")
    formatting_chars = sum(map(len, _FORMATTING_TAG_PATTERN.findall(html)))
    if tag_count > _MAX_TAGS or tag_count * formatting_chars > _MAX_REPEATED_CHARS:
        return _show_as_source(text)

    for tag in sorted({*map(str.lower, _TAG_PATTERN.findall(html))} - _TAGS - {"section"}):
        warnings.append(f"The HTML element {tag[:100]} is not allowed, and was removed.")
    html = nh3.clean(
        html,
        tags={*_TAGS},
        attributes=_ATTRIBUTES,
        attribute_filter=filter_attribute,
        url_schemes={"data", *_LINK_SCHEMES},
    )

    html = "".join(
        _PLACEHOLDER_PATTERN.sub(lambda match: escape(restore_source(match)), part)
        if index % 2
        else _PLACEHOLDER_PATTERN.sub(restore_mathml, part)
        for index, part in enumerate(_CODE_PATTERN.split(_HEADING_PATTERN.sub(_demote, html)))
    )
    return RenderedStatement(Markup(html), tuple(dict.fromkeys(warnings)))  # noqa: S704  # sanitized


def _show_as_source(text: str) -> RenderedStatement:
    warning = "The statement is shown as source, because it has too many elements. Shorten it."
    return RenderedStatement(Markup("<pre>{}</pre>").format(text), (warning,))


def _estimate_cells(markdown: str) -> int:
    """Estimate the maximum number of table cells in the text. A blank line ends a table."""
    cells = 0
    columns = 0
    for line in re.split(r"\r\n?|\n", markdown):
        columns = max(columns, line.count("|")) if line.strip(" \t") else 0
        cells += columns
    return cells


def _is_safe_link(url: str) -> bool:
    """Check the scheme as a browser reads it. nh3 has checked it only before placeholders were removed."""
    scheme = _SCHEME_PATTERN.match(re.sub(r"[\0- ]", "", url))
    return scheme is None or scheme[1].lower() in _LINK_SCHEMES


def _demote(heading: re.Match[str]) -> str:
    return f"{heading[1]}{min(6, int(heading[2]) + _HEADING_OFFSET)}>"


def render_formula(tex: str, *, display: bool = False) -> str:
    r"""Render untrusted TeX as MathML. Raises ValueError rather than drop a command.

    >>> render_formula(r"\frac{a}{2}")
    '<math><mfrac><mi>a</mi><mn>2</mn></mfrac></math>'
    """
    import math_core

    if len(tex) > _MAX_FORMULA_CHARS:
        raise ValueError(f"it has more than {_MAX_FORMULA_CHARS} characters.")
    if _DEFINITION_PATTERN.search(tex):  # a macro can double its argument again and again
        raise ValueError("formulas cannot define commands.")
    converter = math_core.LatexToMathML(
        allow_unreliable_rendering=True, fancy_error=False, max_expansions=200
    )
    tex = _TEXT_PATTERN.sub(_split_text, _NUMBERING_PATTERN.sub("", tex))
    tex = _SUBSTACK_PATTERN.sub(r"{\\begin{subarray}{c}\1\\end{subarray}}", tex)
    try:
        mathml = converter.convert_with_local_state(tex, displaystyle=display)
    except math_core.LatexError as error:
        raise ValueError(str(error).partition(": ")[2]) from error
    # The content security policy ignores style attributes, so statement.js applies them.
    return re.sub(r'(<[^<>]*) style="', r'\1 data-style="', mathml)


def _split_text(match: re.Match[str]) -> str:
    r"""Rewrite ``\mbox{if $x$}`` as ``{\text{if }{x}}``, because math-core has no formulas within text."""
    command = "text" if match[1].endswith("box") else match[1]
    parts = enumerate(re.split(r"(?<!\\)\$", match[2]))
    return (
        "{" + "".join(f"{{{p}}}" if i % 2 else f"\\{command}{{{p}}}" for i, p in parts if p) + "}"
    )
