"""Source code is coloured by a process of Pygments."""

from __future__ import annotations

from accord.gateway.web.widgets import highlight


def test_no_page_waits_for_the_colours_of_another() -> None:
    with highlight._turn:  # a text that was made to take long
        assert highlight.coloured("a.py", "if 1 < 2: pass") == ["if 1 &lt; 2: pass"]
    assert "<span" in highlight.coloured("a.py", "if 1 < 2: pass")[0]
