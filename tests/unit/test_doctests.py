"""Run the doctests."""

import doctest
import importlib

import pytest

from tests.support.paths import ROOT

SOURCE = ROOT / "src"
MODULES = [
    ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
    for root, package in ((SOURCE, "accord"), (ROOT, "tests/support/chaos"))
    for path in sorted((root / package).rglob("*.py"))
    if b">>> " in path.read_bytes()
]


@pytest.mark.parametrize("name", [*MODULES, "examples.run"])
def test_module_doctests_pass(name):
    module = importlib.import_module(name)
    assert doctest.testmod(module, verbose=False, optionflags=doctest.ELLIPSIS).failed == 0
