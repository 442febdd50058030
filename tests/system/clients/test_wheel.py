"""The wheel that pip builds from a fresh checkout."""

import shutil
import subprocess
import sys
import zipfile

import pytest

from tests.support.missing_dependency import skip_missing_dependency
from tests.support.paths import ROOT


@pytest.mark.timeout(600)
def test_the_wheel_contains_the_editor_and_every_source_file(tmp_path):
    if shutil.which("npm") is None:
        skip_missing_dependency("There is no npm here. make deps-system installs it.")
    tracked = subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines()
    checkout = tmp_path / "checkout"
    for name in tracked:
        (checkout / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(ROOT / name, checkout / name)
    pip = [sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps"]
    subprocess.run([*pip, "--wheel-dir", tmp_path, checkout], check=True)
    with zipfile.ZipFile(next(tmp_path.glob("*.whl"))) as wheel:
        assert b"CodeMirror" in wheel.read("accord/gateway/web/static/editor.js")
        sources = {name.removeprefix("src/") for name in tracked if name.startswith("src/")}
        assert sources - set(wheel.namelist()) == set()
