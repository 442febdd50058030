"""The in-process gateway, here with real sockets or processes beside it."""

from tests.unit.conftest import site

__all__ = ["site"]
