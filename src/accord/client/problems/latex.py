"""The statement of a problem package: LaTeX as Markdown. Formulas stay in TeX."""

from __future__ import annotations

import re

_MACROS = {
    "emph": ("{", "*%s*"),
    "textit": ("{", "*%s*"),
    "textbf": ("{", "**%s**"),
    "texttt": ("{", "`%s`"),
    "item": ("", "\n- "),
    "section": ("*[{", "\n\n## %(3)s\n\n"),
    "subsection": ("*[{", "\n\n### %(3)s\n\n"),
    "href": ("{{", "[%(2)s](%(1)s)"),
    "illustration": ("{{{", "%(3)s"),
    "includegraphics": ("[{", ""),
    "problemname": ("{", ""),
    "nextsample": ("", ""),
    "remainingsamples": ("", ""),
}
"""The arguments of each macro, and the text that it becomes."""
_SECTIONS = ("Input", "Output", "Interaction")
"""Environments of problem packages that are sections."""


def markdown(text: str) -> str:
    """Return the text of a statement. Pictures are left out, but not their captions."""
    from pylatexenc import latex2text, latexwalker
    from pylatexenc.macrospec import MacroSpec, std_environment

    syntax = latexwalker.get_default_latex_context_db()
    syntax.add_context_category(
        "problems",
        prepend=True,
        macros=[MacroSpec(name, arguments) for name, (arguments, _) in _MACROS.items()],
        environments=[std_environment(name, None) for name in _SECTIONS],
    )
    texts = latex2text.get_default_latex_context_db()
    texts.add_context_category(
        "problems",
        prepend=True,
        macros=[latex2text.MacroTextSpec(name, said) for name, (_, said) in _MACROS.items()],
        environments=[
            *(latex2text.EnvironmentTextSpec(n, f"\n\n## {n}\n\n%s\n\n") for n in _SECTIONS),
            latex2text.EnvironmentTextSpec(
                "verbatim", lambda node: f"\n\n```{node.nodeargd.verbatim_text.rstrip()}\n```\n\n"
            ),
        ],
    )
    text = re.sub(r"\\(begin|end)\{lstlisting\}(\[.*?\])?", r"\\\1{verbatim}", text)
    nodes, _, _ = latexwalker.LatexWalker(text, latex_context=syntax).get_latex_nodes()
    writer = latex2text.LatexNodes2Text(latex_context=texts, math_mode="verbatim")
    return re.sub(r"[ \t]*\n(?:[ \t]*\n)+", "\n\n", writer.nodelist_to_text(nodes)).strip() + "\n"
