"""The page of a task, with its source coloured by a process of Pygments."""

from __future__ import annotations

import re

from accord.core.model.result import Verdict
from tests.support.builders import a_result, a_step_result
from tests.support.site import Site


def test_a_page_shows_the_source_in_colours_and_marks_the_line_of_an_error(site: Site) -> None:
    made = site.submit(language="cpp", source="int main() {\n  return x;\n}\n")
    complaint = b"main.cpp:2:10: error: 'x' was not declared\n"
    compiled = a_step_result(b"", complaint, exit_code=1)
    end = a_result(verdict=Verdict.COMPILE_ERROR, compile=compiled, execute=None)
    site.executor.finish(site.executor.take(), end)
    page = site.get(f"/tasks/{made['id']}").text
    assert '<span class="kt">int</span>' in page
    (faulty,) = re.findall(r'<span class="faulty">(.*?)\n</span>', page)
    assert "return" in faulty
