"""The ports: Python Protocols for the infrastructure, and for the calls between judicator, executor
and gateway.

Each docstring is a contract, tested by the conformance suites in ``tests/support/suites``.
"""

import inspect


def method_names(port: type) -> frozenset[str]:
    """Return the names of the methods of a port."""
    functions = inspect.getmembers(port, inspect.isfunction)
    return frozenset(name for name, _ in functions if not name.startswith("_"))
