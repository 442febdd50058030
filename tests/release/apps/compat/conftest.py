"""The same server as in the system tests of the compatible APIs."""

from tests.system.apps.compat import conftest as fixtures

server = fixtures.server
