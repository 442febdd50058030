"""How results are shown in Python: as one line by ``repr``, and as HTML in a notebook.

Names, output and messages are untrusted. All text reaches the HTML through ``_escape``.
"""

from __future__ import annotations

import html
from collections.abc import Iterable, Mapping, Sequence

_MAX_REPR_VALUE_CHARS = 40
_MAX_CELL_CHARS = 400
_MAX_TEXT_CHARS = 4000
_CELL_STYLE = "text-align:left;vertical-align:top;padding:2px 8px;overflow-wrap:break-word"
_TEXT_STYLE = "margin:2px 8px;max-height:20em;overflow:auto;white-space:pre-wrap"


def format_repr(result: object, *names: str) -> str:
    r"""Return one line with the class and those of the named attributes that have a value.

    >>> from types import SimpleNamespace
    >>> format_repr(SimpleNamespace(code=0, out="1\n", err=""), "code", "out", "err")
    "<SimpleNamespace code=0 out='1\\n'>"
    """
    words = [type(result).__name__]
    for name in names:
        if _has_value(value := getattr(result, name)):
            words.append(f"{name}={_shorten(repr(value), _MAX_REPR_VALUE_CHARS)}")
    return f"<{' '.join(words)}>"


def render_html(
    title: str,
    fields: Mapping[str, object],
    *,
    columns: Sequence[str] = (),
    rows: Sequence[Sequence[object]] = (),
    texts: Mapping[str, str] | None = None,
) -> str:
    """Return a title, the ``fields`` that have a value, a table of ``rows``, and ``texts`` by name."""
    field_rows = (
        _render_cells("th", [name]) + _render_cells("td", [value])
        for name, value in fields.items()
        if _has_value(value)
    )
    parts = [f"<strong>{_escape(title, _MAX_CELL_CHARS)}</strong>", _render_table(field_rows)]
    if rows:
        body = (_render_cells("td", row) for row in rows)
        parts.append(_render_table([_render_cells("th", columns), *body]))
    parts += [
        f"<details open><summary>{_escape(name, _MAX_CELL_CHARS)}</summary>"
        # A browser drops the first newline after <pre>, which must not be the program's.
        f'<pre style="{_TEXT_STYLE}">\n{_escape(text, _MAX_TEXT_CHARS)}</pre></details>'
        for name, text in (texts or {}).items()
        if text
    ]
    # Without these classes, Jupyter typesets the text between two dollar signs.
    return f'<div class="tex2jax_ignore mathjax_ignore">{"".join(parts)}</div>'


def _render_table(rows: Iterable[str]) -> str:
    body = "".join(f"<tr>{row}</tr>" for row in rows)
    return f'<table style="margin:4px 0">{body}</table>'


def _render_cells(tag: str, values: Iterable[object]) -> str:
    texts = (_escape("" if value is None else str(value), _MAX_CELL_CHARS) for value in values)
    return "".join(f'<{tag} style="{_CELL_STYLE}">{text}</{tag}>' for text in texts)


def _has_value(value: object) -> bool:
    return bool(value) or isinstance(value, int | float)


def _shorten(text: str, max_chars: int) -> str:
    """Replace the middle of a long text, because an error is often at its end.

    >>> _shorten("0123456789", 7)
    '01...89'
    """
    kept = (max_chars - len("...")) // 2
    return text if len(text) <= max_chars else f"{text[:kept]}...{text[-kept:]}"


def _escape(text: str, max_chars: int) -> str:
    """Return shortened text as HTML, with control characters spelled out."""
    characters = (
        c if c.isprintable() or c in "\n\t" else c.encode("unicode_escape").decode()
        for c in _shorten(text.replace("\r\n", "\n"), max_chars)
    )
    return html.escape("".join(characters))
