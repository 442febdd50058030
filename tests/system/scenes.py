"""Tests that mostly wait for real servers, played side by side.

``@scene`` makes a test of a function that takes a folder. The first test of a module that runs starts
all of its scenes that were selected, a few at a time; each test then waits for its own.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

AT_ONCE = 4
"""Most of their time is waiting, so that two cores bear more than two."""


def scene(play: Callable[..., None]) -> Callable[..., None]:
    """The test of that scene. Parameters other than ``folder`` come from ``parametrize``."""

    def test(request: pytest.FixtureRequest, stage: Stage, **_: Any) -> None:
        stage.wait_for(request.node)

    given = [p for name, p in inspect.signature(play).parameters.items() if name != "folder"]
    asked = [inspect.Parameter(n, inspect.Parameter.KEYWORD_ONLY) for n in ("request", "stage")]
    named = [p.replace(kind=inspect.Parameter.KEYWORD_ONLY) for p in given]
    test.__signature__ = inspect.Signature([*asked, *named])  # type: ignore[attr-defined]
    test.__name__, test.__doc__, test.__module__ = play.__name__, play.__doc__, play.__module__
    test.play = play  # type: ignore[attr-defined]  # for the stage
    return test


class Stage:
    """The scenes of one module, under way."""

    def __init__(self, items: list[pytest.Item], folder: Callable[[], Path]) -> None:
        self._threads = ThreadPoolExecutor(AT_ONCE, thread_name_prefix="scene")
        self._played: dict[str, Future[None]] = {}
        for item in items:
            play = getattr(getattr(item, "function", None), "play", None)
            if play is not None:
                given = dict(item.callspec.params) if hasattr(item, "callspec") else {}
                self._played[item.nodeid] = self._threads.submit(play, folder(), **given)

    def wait_for(self, item: pytest.Item) -> None:
        """Until that scene has ended; raises what it raised."""
        self._played[item.nodeid].result()

    def end(self) -> None:
        """Begin no other, and wait for those that are under way."""
        self._threads.shutdown(cancel_futures=True)
