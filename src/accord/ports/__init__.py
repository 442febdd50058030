"""Protocols: what the core's world must offer, and what judicator, executor and gateway ask of each other.
Each docstring is a contract, and has its tests in ``tests/support/suites``.
"""

import inspect


def method_names(port: type) -> frozenset[str]:
    """Return the names of the methods of a port."""
    found = inspect.getmembers(port, inspect.isfunction)
    return frozenset(name for name, _ in found if not name.startswith("_"))
