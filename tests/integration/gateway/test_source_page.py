"""The task page, with source highlighted by a Pygments subprocess."""

from __future__ import annotations

import re

from accord.core.model.result import Verdict
from tests.support.builders import make_result, make_step_result
from tests.support.site import Site


def test_page_highlights_source_and_marks_the_error_line(site: Site) -> None:
    task = site.submit(language="cpp", source="int main() {\n  return x;\n}\n")
    stderr = b"main.cpp:2:10: error: 'x' was not declared\n"
    compiled = make_step_result(b"", stderr, exit_code=1)
    result = make_result(verdict=Verdict.COMPILE_ERROR, compile=compiled, execute=None)
    site.executor.finish(site.executor.take(), result)
    page = site.get(f"/tasks/{task['id']}").text
    assert '<span class="kt">int</span>' in page
    (faulty,) = re.findall(r'<span id="main.cpp:2" class="faulty">(.*?)\n</span>', page)
    assert "return" in faulty
    assert '<a href="#main.cpp:2"' in page
