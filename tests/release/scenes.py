"""Runs tests that mostly wait for real servers concurrently. ``@scene`` turns a function that takes a
directory into a test. The first such test of a module starts all selected scenes, a few at a time; each
test then waits for its own.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

MAX_CONCURRENT_SCENES = 4
"""Scenes mostly wait, so two cores can run more than two."""


def scene(play: Callable[..., None]) -> Callable[..., None]:
    """Turn ``play`` into a test. It takes a directory first; other parameters come from ``parametrize``."""

    def test(request: pytest.FixtureRequest, stage: Stage, **_: Any) -> None:
        stage.wait_for(request.node)

    _, *parameters = inspect.signature(play).parameters.values()
    fixtures = [inspect.Parameter(n, inspect.Parameter.KEYWORD_ONLY) for n in ("request", "stage")]
    named = [p.replace(kind=inspect.Parameter.KEYWORD_ONLY) for p in parameters]
    test.__signature__ = inspect.Signature([*fixtures, *named])  # type: ignore[attr-defined]
    test.__name__, test.__doc__, test.__module__ = play.__name__, play.__doc__, play.__module__
    test.play = play  # type: ignore[attr-defined]  # for the stage
    return test


class Stage:
    """Runs the scenes of one module in a thread pool."""

    def __init__(self, items: list[pytest.Item], directory: Callable[[], Path]) -> None:
        self._threads = ThreadPoolExecutor(MAX_CONCURRENT_SCENES, thread_name_prefix="scene")
        self._futures: dict[str, Future[None]] = {}
        for item in items:
            play = getattr(getattr(item, "function", None), "play", None)
            if play is not None:
                arguments = dict(item.callspec.params) if hasattr(item, "callspec") else {}
                self._futures[item.nodeid] = self._threads.submit(play, directory(), **arguments)

    def wait_for(self, item: pytest.Item) -> None:
        """Until that scene has ended; raises what it raised."""
        self._futures[item.nodeid].result()

    def end(self) -> None:
        """Begin no other, and wait for those that are under way."""
        self._threads.shutdown(cancel_futures=True)
