"""Render problem statements (Markdown with TeX formulas) as safe HTML."""

from __future__ import annotations

import functools
import re
from collections import deque
from collections.abc import Mapping

from markupsafe import Markup, escape

_HEADING_OFFSET = 2
"""A statement's headings are demoted below those of the page."""
_HEADING_PATTERN = re.compile("(</?h)([1-6])>")
_FORMULA_PATTERN = re.compile(
    r"(?P<code>```.*?```|`[^`\n]*`)|(?P<tex>\$\$[^$`]+\$\$|(?<!\\)\$(?! )[^$`\n]+(?<! )\$(?!\d))",
    re.DOTALL,
)
"""Matches a formula, or a code span so that it is skipped. "$5 or $6" does not match."""
_PLACEHOLDER_PATTERN = re.compile("\ue000(\\d{1,6})\ue001")
_TEX_TOKEN_PATTERN = re.compile(r"\\sqrt\[[^\[\]]*\]|\\[a-zA-Z]+|\\.|.", re.DOTALL)
_SCRIPT_TEMPLATES = {"_": "<sub>{}</sub>", "^": "<sup>{}</sup>"}
_COMMAND_TEMPLATES = {**dict.fromkeys(("frac", "dfrac", "tfrac"), "{}/{}"), "sqrt": "√({})"}
_EXTRA_SYMBOLS = {"ne": "≠", "land": "∧", "lor": "\u2228", "neg": "¬", "bmod": "mod", "gcd": "gcd"}
_BLACKBOARD_BOLD = str.maketrans("CNQRZ", "\u2102\u2115\u211a\u211d\u2124")
_NESTING_PATTERN = re.compile(r"\{|\\(?:[dt]?frac|sqrt|mathbb)")
_MAX_FORMULA_CHARS, _MAX_NESTING = 1000, 50
"""A formula that exceeds either limit is shown as source."""


def render_statement(text: str) -> Markup:
    r"""Render untrusted Markdown as safe HTML, in linear time. cmark-gfm drops raw HTML and script links.

    >>> render_statement("# Sum\n[a](javascript:alert) <b>b</b>")
    Markup('<h3>Sum</h3>\n<p><a href="">a</a> <!-- raw HTML omitted -->b<!-- raw HTML omitted --></p>\n')
    >>> render_statement(r"Up to $n_1 \le 10^{9}$, for $5 or $6, not `$a$`.")
    Markup('<p>Up to <i>n<sub>1</sub> ≤ 10<sup>9</sup></i>, for $5 or $6, not <code>$a$</code>.</p>\n')
    """
    import cmarkgfm  # only this needs it

    formulas: dict[int, str] = {}

    def extract_formula(match: re.Match[str]) -> str:
        if match["code"]:
            return match[0]
        number = len(formulas)
        formulas[number] = render_formula(match["tex"].strip("$"))
        return f"\ue000{number}\ue001"

    def restore_formula(match: re.Match[str]) -> str:
        return formulas.pop(int(match[1]), "")  # pop: forged placeholders must not multiply it

    html = cmarkgfm.github_flavored_markdown_to_html(
        _FORMULA_PATTERN.sub(extract_formula, text), options=0
    )
    html = _PLACEHOLDER_PATTERN.sub(restore_formula, _HEADING_PATTERN.sub(_demote_heading, html))
    return Markup(html)  # noqa: S704  # cmark-gfm has dropped raw HTML


def _demote_heading(match: re.Match[str]) -> str:
    return f"{match[1]}{min(6, int(match[2]) + _HEADING_OFFSET)}>"


@functools.lru_cache(4096)
def render_formula(tex: str) -> str:
    r"""Render the symbols, subscripts and superscripts of untrusted TeX as HTML, in linear time.

    >>> render_formula(r"\frac{a_i}{2} < \sum_{j=1}^n x^{2^k}")
    '<i>a<sub>i</sub>/2 &lt; ∑<sub>j=1</sub><sup>n</sup> x<sup>2<sup>k</sup></sup></i>'
    """
    if len(tex) > _MAX_FORMULA_CHARS or len(_NESTING_PATTERN.findall(tex)) > _MAX_NESTING:
        return f"<code>{escape(tex)}</code>"
    return f"<i>{_render_group(deque(_TEX_TOKEN_PATTERN.findall(tex)))}</i>"


def _render_group(tokens: deque[str]) -> str:
    """Consume and render tokens up to the closing brace."""
    parts = []
    while tokens and (token := tokens.popleft()) != "}":
        parts.append(_render_token(token, tokens))
    return "".join(parts)


def _render_token(token: str, tokens: deque[str]) -> str:
    """Render a token and consume its arguments. Unknown commands are dropped."""
    if token == "{":
        return _render_group(tokens)
    if token in _SCRIPT_TEMPLATES:
        return _SCRIPT_TEMPLATES[token].format(_render_argument(tokens))
    if not token.startswith("\\"):
        return str(escape(token))
    name = token[1:].partition("[")[0]
    if template := _COMMAND_TEMPLATES.get(name):
        return template.format(*(_render_argument(tokens) for _ in range(template.count("{}"))))
    if name == "mathbb":
        return _render_argument(tokens).translate(_BLACKBOARD_BOLD)
    return str(escape(_tex_symbols().get(name, "")))


def _render_argument(tokens: deque[str]) -> str:
    while tokens and tokens[0].isspace():
        tokens.popleft()
    return _render_token(tokens.popleft(), tokens) if tokens and tokens[0] not in "}_^" else ""


@functools.cache
def _tex_symbols() -> Mapping[str, str]:
    """Return the symbol for each TeX command, such as ≤ for ``le``.

    Only pylatexenc's table is used, because its parser can take exponential time.
    """
    from pylatexenc.latex2text import get_default_latex_context_db

    replacements = {
        macro.macroname: macro.simplify_repl
        for macro in get_default_latex_context_db().iter_macro_specs()
    }
    return {
        name: symbol
        for name, symbol in replacements.items()
        if isinstance(symbol, str) and "%" not in symbol
    } | _EXTRA_SYMBOLS
