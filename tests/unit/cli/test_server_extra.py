"""Which installations can run a server."""

import sys

from accord.cli import server_extra


def test_a_python_that_is_too_old_for_the_server_is_named(monkeypatch):
    assert server_extra.has_server_extra()
    monkeypatch.setattr(server_extra, "_MIN_PYTHON_VERSION", (3, sys.version_info.minor + 1))

    assert not server_extra.has_server_extra()
    assert f"needs Python 3.{sys.version_info.minor + 1} " in server_extra.server_extra_hint()
