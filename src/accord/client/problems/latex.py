"""Converts LaTeX problem statements to Markdown. Formulas stay in TeX."""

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
"""The argument spec and Markdown template of each macro."""
_SECTION_ENVIRONMENTS = ("Input", "Output", "Interaction")
"""LaTeX environments that become section headings."""


def latex_to_markdown(text: str) -> str:
    """Convert a statement to Markdown. Images are dropped, but their captions are kept."""
    from pylatexenc import latex2text, latexwalker
    from pylatexenc.macrospec import MacroSpec, std_environment

    parser_context = latexwalker.get_default_latex_context_db()
    parser_context.add_context_category(
        "problems",
        prepend=True,
        macros=[MacroSpec(name, arguments) for name, (arguments, _) in _MACROS.items()],
        environments=[std_environment(name, None) for name in _SECTION_ENVIRONMENTS],
    )
    text_context = latex2text.get_default_latex_context_db()
    text_context.add_context_category(
        "problems",
        prepend=True,
        macros=[
            latex2text.MacroTextSpec(name, template) for name, (_, template) in _MACROS.items()
        ],
        environments=[
            *(
                latex2text.EnvironmentTextSpec(n, f"\n\n## {n}\n\n%s\n\n")
                for n in _SECTION_ENVIRONMENTS
            ),
            latex2text.EnvironmentTextSpec(
                "verbatim", lambda node: f"\n\n```{node.nodeargd.verbatim_text.rstrip()}\n```\n\n"
            ),
        ],
    )
    text = re.sub(r"\\(begin|end)\{lstlisting\}(\[.*?\])?", r"\\\1{verbatim}", text)
    nodes, _, _ = latexwalker.LatexWalker(text, latex_context=parser_context).get_latex_nodes()
    writer = latex2text.LatexNodes2Text(latex_context=text_context, math_mode="verbatim")
    return re.sub(r"[ \t]*\n(?:[ \t]*\n)+", "\n\n", writer.nodelist_to_text(nodes)).strip() + "\n"
