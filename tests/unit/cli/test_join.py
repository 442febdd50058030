"""``accord node join`` never changes the data directory of a server."""

from __future__ import annotations

import pytest

from accord.cli.connection import data_dir_layout
from accord.cli.errors import CliError
from accord.entrypoints.cli import build_app
from accord.tls.authority import create_authority


def test_join_refuses_the_data_directory_of_a_server(tmp_path):
    data_dir_layout(tmp_path).create_dirs()
    create_authority(tmp_path / "node", 1_700_000_000.0)

    with pytest.raises(CliError, match="data directory of a server"):
        build_app()(["node", "join", "--data", str(tmp_path)], standalone_mode=False)
