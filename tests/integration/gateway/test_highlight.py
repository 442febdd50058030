"""Source code is highlighted by a Pygments subprocess."""

from __future__ import annotations

from accord.gateway.web.widgets import highlight


def test_busy_highlighter_falls_back_to_plain_text() -> None:
    with highlight._pygments_lock:  # as if busy with a pathological source
        assert highlight.highlight_lines("a.py", "if 1 < 2: pass") == ["if 1 &lt; 2: pass"]
    assert "<span" in highlight.highlight_lines("a.py", "if 1 < 2: pass")[0]
