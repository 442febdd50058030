"""The program that compiles Java reads its sources as javac does."""

import subprocess

import pytest

from tests.support.paths import ROOT

COMPILER = ROOT / "src/accord/sandbox/guest/language_support/Compile.java"


@pytest.mark.requires("java", "javac")
def test_a_source_that_is_not_utf8_is_an_error_instead_of_garbled(tmp_path):
    source = 'class Main {\n  public static void main(String[] a) { System.out.print("café"); } }'
    (tmp_path / "Main.java").write_bytes(source.encode("cp1252"))

    result = subprocess.run(["java", COMPILER], cwd=tmp_path, capture_output=True, check=False)

    assert result.returncode == 1
    assert result.stderr.startswith(b"Main.java:2: error: unmappable character (0xE9)")
