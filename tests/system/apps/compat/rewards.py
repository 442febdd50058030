"""The reward function of verl, which trains models, as it comes from the registry."""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.absent import absent


def reward_of_verl() -> Callable[..., tuple[float, list[dict[str, Any]]]]:
    """Return ``compute_score``. The rest of verl wants gigabytes of other packages, and is not imported."""
    verl = importlib.util.find_spec("verl")
    if verl is None or verl.origin is None:
        absent("verl is not there. make test-system installs it.")
    folder = Path(verl.origin).parent / "utils" / "reward_score" / "sandbox_fusion"
    name = "verl_reward"
    spec = importlib.util.spec_from_file_location(
        name, folder / "__init__.py", submodule_search_locations=[str(folder)]
    )
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    found: Callable[..., tuple[float, list[dict[str, Any]]]] = module.compute_score
    return found


def right_program(number: int) -> tuple[str, dict[str, list[str]]]:
    """Return the answer of a model and its tests, another one for each number."""
    program = f"a, b = map(int, input().split())\nprint(a * b + {number})"
    cases = {"inputs": ["6 7"], "outputs": [f"{42 + number}\n"]}
    return f"Here it is:\n```python\n{program}\n```", cases
