"""Statements keep their meaning on the page, and cannot run scripts or take long."""

from __future__ import annotations

import re
from typing import Any

import pytest

from accord.apps.problems.catalog.statement import render_statement
from accord.core.model.user import Role
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import PROBLEMS, put_problem
from tests.unit.gateway.http.test_auth import ACCEPT_HTML


@pytest.mark.parametrize(
    ("markdown", "html"),
    [
        (r"$\binom{n}{k}$", '<mfrac linethickness="0">'),
        (r"$x \pmod{m}$", "<mi>mod</mi>"),
        ("$a_i *\nb_j * c$", "<msub><mi>b</mi><mi>j</mi></msub>"),
        (r"$$\begin{cases}1 & \mbox{if $x$}\end{cases}$$", "</mtext><mi>x</mi>"),
        (r"$\sum_{\substack{i\\j}}$", "<mtable"),
        ("$`n`$2", "</math>2"),
        ("|a|\n|-|\n|$|x|$|", "<td><math>"),
        ('<table><tr><td colspan="2">$x$</td></tr></table>', '<td colspan="2"><math>'),
        ("    echo $a$b", "<code>echo $a$b\n</code>"),
        (r"\$a\$ and $5 or $6", "$a$ and $5 or $6"),
    ],
)
def test_formulas_become_mathml_and_other_dollars_stay(markdown: str, html: str) -> None:
    rendered = render_statement(markdown)
    assert (html in rendered.html, rendered.warnings) == (True, ()), rendered


def test_what_cannot_be_shown_is_reported_and_no_command_is_dropped() -> None:
    html, warnings = render_statement(r"$a \unknown b$ ![](gone.png) <video></video>")
    assert r"<code>a \unknown b</code>" in html
    assert all(word in " ".join(warnings) for word in ("unknown", "gone.png", "video"))


@pytest.mark.parametrize(
    "markdown",
    [
        "<script>a()</script><img src=x onerror=a()><svg onload=a()><style>b{}</style>",
        "[x](javascript:a()) <a href=' dAta:text/html,x'>y</a> <form action=/x>",
        '<a href="java\ue000script:a()">x</a> <a href="java\ue0007\ue001script:a()">y</a>',
        '<a href="&#1;java&#57344;script:a()">x</a> <a href="da&#57344;ta:text/html,x">y</a>',
        r'<img alt="$\text{" onerror="a()}$"> <a title="&#57344;0&#57345;">$\text{" onclick="a()}$</a>',
        r"$\text{</math><script>a()</script>}$ $\color{red;position:fixed}x$ $<script>\bad$",
        r'$\operatorname{<script>}$ $\tag{<script>}$ $\eqref{"><script>}$',
    ],
)
def test_no_statement_contains_active_content(markdown: str) -> None:
    tags = re.findall(r'<(?:"[^"]*"|[^">])*>', render_statement(markdown).html)
    for tag in tags:
        assert not re.match("<(script|svg|style|form)", tag), tag
        assert not re.search(r"\bon\w+=", re.sub('"[^"]*"', "", tag)), tag
        assert not re.search("javascript:|data:text|position", tag.lower()), tag


@pytest.mark.parametrize(
    "markdown",
    [
        r"$\def\a#1{\a{#1#1}}\a x$",
        "$" + "{" * 1990 + "$ $" + "x^{" * 660 + "$",
        "$abc$" + "&#57344;0&#57345;" * 99,
        "<div>" * 12_000,
        f'<p><a title="{"a" * 9000}">' + "<p>x" * 2000,
        "|a" * 500 + "\n" + "|-" * 500 + "\n" + "x\n" * 100,
    ],
    ids=[
        "macro",
        "nested formula",
        "forged placeholders",
        "nested HTML",
        "unclosed link",
        "wide table",
    ],
)
def test_no_statement_becomes_much_longer(markdown: str) -> None:
    assert len(render_statement(markdown).html) < 3 * len(markdown) + 100


@pytest.mark.parametrize("newline", ["\n", "\r"])
def test_huge_table_is_refused_before_it_is_rendered(
    newline: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("cmarkgfm.markdown_to_html_with_extensions")
    markdown = newline.join(["|a" * 500, "|-" * 500, *"x" * 1000])
    assert "too many elements" in render_statement(markdown).warnings[0]


def test_pictures_and_attachments_are_served_harmlessly_to_the_audience(auth_site: Site) -> None:
    tina, sam = auth_site.token("tina", Role.TEACHER), auth_site.token("sam", Role.SUBMITTER)
    files: dict[str, Any] = {
        "statement": "![A](a%20b.svg) [tool](tool.html) ![B](gone.png)",
        "pictures": {"a b.svg": "<svg><script>a()</script></svg>"},
        "attachments": {"tool.html": "<script>a()</script>", "empty": ""},
    }
    assert "gone.png" in put_problem(auth_site, tina, **files)["warnings"][-1]
    page = auth_site.get("/problems/sum", token=sam, headers=ACCEPT_HTML).text
    urls = {*re.findall(f'"({PROBLEMS}/sum/files/[^"]*)"', page)}
    assert (len(urls), "gone.png" in page) == (3, False)
    for url in urls:
        response = auth_site.get(url, token=sam)
        assert response.text in ("", *files["pictures"].values(), "<script>a()</script>")
        assert response.headers["Content-Security-Policy"].startswith("sandbox;")
        assert response.headers["Content-Disposition"].startswith("attachment;")
    put_problem(auth_site, tina, audience={}, **files)
    assert {auth_site.get(url, token=sam).status_code for url in urls} == {404}
