"""``accord up`` does not start a server that nobody could use."""

from __future__ import annotations

import pytest

from tests.support.command_line import accord


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["--gateway-tokens"], "gateway.tokens requires a token"),
        (["--gateway-host", "192.0.2.1"], "Listening on 192.0.2.1 allows access"),
    ],
)
def test_server_that_requires_tokens_does_not_start_without_one(tmp_path, options, reason):
    result = accord(None, "up", *options, "--data", str(tmp_path / "data"))
    message = " ".join(result.stderr.decode().split())
    assert result.returncode
    assert reason in message
    assert "accord token create" in message
