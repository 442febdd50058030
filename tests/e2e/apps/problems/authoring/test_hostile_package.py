"""A downloaded package reaches neither the terminal nor a PDF parser of the teacher who pushes it."""

from __future__ import annotations

import pytest

from tests.support.command_line import accord

PDF = (
    "%PDF-1.1\n1 0 obj<</Type/Catalog/Pages 2 0 R>>endobj\n"
    "2 0 obj<</Type/Pages/Kids[3 0 R]/Count 1>>endobj\n"
    "3 0 obj<</Type/Page/Parent 2 0 R/MediaBox[0 0 9 9]>>endobj\ntrailer<</Root 1 0 R>>\n"
)


@pytest.mark.requires("pdftocairo")
def test_push_converts_pdf_in_a_sandbox_and_escapes_names(server, client, tmp_path):
    files = {
        "problem.yaml": "name: a",
        "data/secret/1.in": "1",
        "data/secret/1.ans": "1",
        "statement/problem.en.pdf": PDF,
        "statement/problem.\x1b]0;title.pdf": PDF,
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    pushed = accord(server, "problem", "push", str(tmp_path), "--name", "pdf", PATH="/nowhere")
    assert pushed.returncode == 0, pushed.stderr
    assert rb"not \x1b]0;title" in pushed.stderr
    problem = client.problem("pdf")
    assert (problem.statement.count("![Page"), [*problem.attachments]) == (1, ["problem.en.pdf"])
    assert not [warning for warning in problem.warnings if "picture" in warning]
