"""Statements of packages, converted by the real pandoc."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from accord.apps.problems.authoring.packages.statements import Statement, read_statement
from accord.apps.problems.catalog.statement import render_statement

TEX = "problem_statement/problem.en.tex"


pytestmark = pytest.mark.requires("pandoc")


def read(root: Path, files: dict[str, str]) -> tuple[Statement, str]:
    """Return a package's statement, and its HTML on the website."""
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text, encoding="utf-8")
    statement = read_statement(root, {})
    paths = (f"{kind}/{n}" for kind in ("pictures", "attachments") for n in statement.fields[kind])
    html, warnings = render_statement(statement.fields["statement"], "/files", frozenset(paths))
    assert warnings == ()
    return statement, html


def test_latex_keeps_its_text_tables_formulas_and_pictures(tmp_path: Path) -> None:
    text = r"""\problemname{M\"ors}\newcommand{\most}{10^5}
    \noindent{Print} \verb|$A_%| or \texttt{? $a_1$ --x} for 5\$ or 6\$, $n$2, $n \le \most$. % secret
    \begin{Input}\input{input}\end{Input}
    \begin{tabular}{|l|p{3cm}|}\hline in & out \\ \hline $|x|$ & 2 \\ \hline\end{tabular}

    \begin{tabular}{cc}\multicolumn{2}{c}{$\frac{a}{b}$} \\ 1 & 2\end{tabular}
    \begin{figure}[h]\centering\includegraphics[width=.4\textwidth]{a}\includegraphics{b.pdf}
    \caption{Two $y$.}\label{two}\end{figure} See \ref{two}. \illustration{0.3}{a.png}{By me}"""
    others = {"input.tex": "Included.", "a.png": "", "b.pdf": "", "solution.png": ""}
    files = {TEX: text, **{f"problem_statement/{name}": data for name, data in others.items()}}

    statement, html = read(tmp_path, files)

    assert (statement.fields["title"], statement.notes) == ("Mörs", [])
    assert statement.fields["pictures"].keys() == {"a.png", "b.pdf.svg"}
    assert (html.count("<table"), html.count('src="/files/pictures/'), "secret" in html) == (
        2,
        3,
        False,
    )
    for part in (
        "Print <code>$A_%</code>",
        "</code><math><msub>",
        "--x</code> for 5$ or 6$,",
        "</math>2",
        "<msup><mn>10</mn><mn>5</mn></msup>",
        "<h2>Input</h2>\n<p>Included.",
        'colspan="2"><math><mfrac>',
        'width="40%"',
        "Figure 1: Two <math>",
        "See 1.",
        "By me",
    ):
        assert part in html


def test_each_dropped_part_is_reported(tmp_path: Path) -> None:
    text = r"\mine{x} \includegraphics{gone} \begin{tikzpicture}\draw;\end{tikzpicture}"
    statement, _ = read(tmp_path, {TEX: text, "problem_statement/problem.sv.tex": ""})
    assert all(word in " ".join(statement.notes) for word in ("mine", "gone", "tikzpicture", "sv"))


def test_statement_reads_no_file_outside_the_package(tmp_path: Path) -> None:
    (secret := tmp_path / "secret.tex").write_text("SECRET")
    (tmp_path / "secret.png").write_text("SECRET")
    text = rf"""\input{{{secret}}} \input{{../../secret}} \verbatiminput{{../.git/config}}
    \newcommand{{\sneak}}{{\input}} \sneak{{{secret}}} \includegraphics{{../../secret.png}}"""
    statement, html = read(tmp_path / "package", {TEX: text, ".git/config": "SECRET"})
    assert ("SECRET" in html, statement.fields["pictures"], len(statement.notes)) == (False, {}, 5)


@pytest.mark.parametrize(
    "text", [r"Text \input{problem.en.tex} % hint", r"Text \begin{itemize} % hint"]
)
def test_broken_latex_is_shown_as_source_without_its_comments(tmp_path: Path, text: str) -> None:
    statement, html = read(tmp_path, {TEX: text})
    assert ("Text \\" in html, "hint" in html, "source" in statement.notes[0]) == (
        True,
        False,
        True,
    )


def test_markdown_keeps_the_pictures_that_it_uses(tmp_path: Path) -> None:
    pictures = {f"statement/{name}": "" for name in ("img/a b.png", "c.svg", "solution.png")}
    text = '![A](img/a%20b.png) <img src="./c.svg">'
    statement, html = read(tmp_path, {"statement/problem.en.md": text, **pictures})
    assert (len(statement.fields["pictures"]), html.count('src="/files/')) == (2, 2)


def test_polygon_sections_are_joined(tmp_path: Path) -> None:
    sections = json.dumps({"legend": r"Say \t{YES}.", "input": "$n$", "tutorial": "secret"})
    _, html = read(tmp_path, {"statements/english/problem-properties.json": sections})
    assert ("<code>YES</code>" in html, "<h2>Input" in html, "secret" in html) == (
        True,
        True,
        False,
    )
