"""The reward function of verl, a model training framework, as published on PyPI."""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.requirements import skip_missing_dependency


def load_verl_reward() -> Callable[..., tuple[float, list[dict[str, Any]]]]:
    """Return ``compute_score``. The rest of verl wants gigabytes of other packages, and is not imported."""
    verl = importlib.util.find_spec("verl")
    if verl is None or verl.origin is None:
        skip_missing_dependency("verl is not there. make test-gate installs it.")
    directory = Path(verl.origin).parent / "utils" / "reward_score" / "sandbox_fusion"
    name = "verl_reward"
    spec = importlib.util.spec_from_file_location(
        name, directory / "__init__.py", submodule_search_locations=[str(directory)]
    )
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    compute_score: Callable[..., tuple[float, list[dict[str, Any]]]] = module.compute_score
    return compute_score


def correct_completion(number: int) -> tuple[str, dict[str, list[str]]]:
    """Return a model's completion and its test cases, distinct for each number."""
    program = f"a, b = map(int, input().split())\nprint(a * b + {number})"
    cases = {"inputs": ["6 7"], "outputs": [f"{42 + number}\n"]}
    return f"Here it is:\n```python\n{program}\n```", cases
