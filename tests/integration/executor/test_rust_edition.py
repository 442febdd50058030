"""The command that compiles Rust, run by a real shell."""

from __future__ import annotations

import subprocess

import pytest

from accord.executor.toolchain_health import read_support_file


@pytest.mark.parametrize(("error", "code"), [("only allowed in Rust 2024", 0), ("a typo", 1)])
def test_rust_takes_the_newest_edition_only_for_programs_that_need_it(tmp_path, error, code):
    rustc = tmp_path / "rustc"  # the installed one may predate this edition
    rustc.write_text(f'#!/bin/bash\n[[ $* == *2024 ]] || ! echo "error: {error}"')
    rustc.chmod(0o755)
    env = {"PATH": f"{tmp_path}:/usr/bin:/bin"}
    completed = subprocess.run(
        ["bash", "-c", read_support_file("rust.sh")], cwd=tmp_path, env=env, check=False
    )
    assert completed.returncode == code
