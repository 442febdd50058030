"""``accord up`` does not start a server that nobody could use."""

from __future__ import annotations

import pytest

from accord.cli.errors import CliError
from accord.entrypoints.cli import build_app


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["--gateway-tokens"], "gateway.tokens requires a token"),
        (["--gateway-host", "192.0.2.1"], "Listening on 192.0.2.1 allows access"),
    ],
)
def test_server_that_requires_tokens_does_not_start_without_one(tmp_path, options, reason):
    with pytest.raises(CliError, match=f"{reason}.*accord token create"):
        build_app()(
            ["up", *options, "--data", str(tmp_path / "data")],
            prog_name="accord",
            standalone_mode=False,
        )
