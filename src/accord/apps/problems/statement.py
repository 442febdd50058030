"""The statement of a problem as HTML: Markdown, and formulas in TeX."""

from __future__ import annotations

import functools
import re
from collections import deque
from collections.abc import Mapping

from markupsafe import Markup, escape

_HEADINGS = 2
"""Levels by which headings of a statement are below those of the page."""
_HEADING = re.compile("(</?h)([1-6])>")
_FORMULA = re.compile(
    r"(?P<code>```.*?```|`[^`\n]*`)|(?P<tex>\$\$[^$`]+\$\$|(?<!\\)\$(?! )[^$`\n]+(?<! )\$(?!\d))",
    re.DOTALL,
)
"""Code in which nothing is a formula, or a formula. In "$5 or $6" there is none."""
_PLACE = re.compile("\ue000(\\d{1,6})\ue001")
_TOKEN = re.compile(r"\\sqrt\[[^\[\]]*\]|\\[a-zA-Z]+|\\.|.", re.DOTALL)
_SCRIPTS = {"_": "<sub>{}</sub>", "^": "<sup>{}</sup>"}
_FORMS = {**dict.fromkeys(("frac", "dfrac", "tfrac"), "{}/{}"), "sqrt": "√({})"}
_MORE = {"ne": "≠", "land": "∧", "lor": "\u2228", "neg": "¬", "bmod": "mod", "gcd": "gcd"}
_DOUBLE = str.maketrans("CNQRZ", "\u2102\u2115\u211a\u211d\u2124")
_NESTING = re.compile(r"\{|\\(?:[dt]?frac|sqrt|mathbb)")
_LONGEST, _DEEPEST = 1000, 50
"""Characters of a formula that is not shown as it is written, and what may be nested in it."""


def statement(text: str) -> Markup:
    r"""Return Markdown as HTML that can do no harm, whoever wrote it. The library leaves out HTML and links
    to scripts, and takes time in proportion to the text.

    >>> statement("# Sum\n[a](javascript:alert) <b>b</b>")
    Markup('<h3>Sum</h3>\n<p><a href="">a</a> <!-- raw HTML omitted -->b<!-- raw HTML omitted --></p>\n')
    >>> statement(r"Up to $n_1 \le 10^{9}$, for $5 or $6, not `$a$`.")
    Markup('<p>Up to <i>n<sub>1</sub> ≤ 10<sup>9</sup></i>, for $5 or $6, not <code>$a$</code>.</p>\n')
    """
    import cmarkgfm  # only this needs it

    formulas: dict[int, str] = {}

    def put_aside(found: re.Match[str]) -> str:
        if found["code"]:
            return found[0]
        number = len(formulas)
        formulas[number] = formula(found["tex"].strip("$"))
        return f"\ue000{number}\ue001"

    def put_back(found: re.Match[str]) -> str:
        return formulas.pop(int(found[1]), "")  # once: the text may name it as often as it likes

    html = cmarkgfm.github_flavored_markdown_to_html(_FORMULA.sub(put_aside, text), options=0)
    return Markup(_PLACE.sub(put_back, _HEADING.sub(_lower, html)))  # noqa: S704  # see above


def _lower(found: re.Match[str]) -> str:
    return f"{found[1]}{min(6, int(found[2]) + _HEADINGS)}>"


@functools.lru_cache(4096)
def formula(tex: str) -> str:
    r"""Return a formula as HTML: signs, and what is above and below the line. It takes time in proportion to
    the text, whoever wrote it.

    >>> formula(r"\frac{a_i}{2} < \sum_{j=1}^n x^{2^k}")
    '<i>a<sub>i</sub>/2 &lt; ∑<sub>j=1</sub><sup>n</sup> x<sup>2<sup>k</sup></sup></i>'
    """
    if len(tex) > _LONGEST or len(_NESTING.findall(tex)) > _DEEPEST:
        return f"<code>{escape(tex)}</code>"
    return f"<i>{_group(deque(_TOKEN.findall(tex)))}</i>"


def _group(tokens: deque[str]) -> str:
    """Return what comes before the end of a group, as HTML."""
    found = []
    while tokens and (first := tokens.popleft()) != "}":
        found.append(_shown(first, tokens))
    return "".join(found)


def _shown(first: str, tokens: deque[str]) -> str:
    """Return a token with its arguments, as HTML. Unknown commands are left out."""
    if first == "{":
        return _group(tokens)
    if first in _SCRIPTS:
        return _SCRIPTS[first].format(_argument(tokens))
    if not first.startswith("\\"):
        return str(escape(first))
    name = first[1:].partition("[")[0]
    if form := _FORMS.get(name):
        return form.format(*(_argument(tokens) for _ in range(form.count("{}"))))
    if name == "mathbb":
        return _argument(tokens).translate(_DOUBLE)
    return str(escape(_signs().get(name, "")))


def _argument(tokens: deque[str]) -> str:
    while tokens and tokens[0].isspace():
        tokens.popleft()
    return _shown(tokens.popleft(), tokens) if tokens and tokens[0] not in "}_^" else ""


@functools.cache
def _signs() -> Mapping[str, str]:
    """Return the signs for which commands of TeX stand, such as ≤ for ``le``. The parser of the library takes
    exponential time, so only its table is used.
    """
    from pylatexenc.latex2text import get_default_latex_context_db

    found = {
        one.macroname: one.simplify_repl
        for one in get_default_latex_context_db().iter_macro_specs()
    }
    return {
        name: sign for name, sign in found.items() if isinstance(sign, str) and "%" not in sign
    } | _MORE
