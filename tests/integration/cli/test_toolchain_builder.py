"""What the packages of a toolchain can do to the machine that installs them."""

import subprocess
from pathlib import Path

import pytest

from accord.cli.errors import CliError
from accord.cli.user.toolchain_builder import BuildRequest, build_toolchain
from accord.core.model.languages import PRESETS
from accord.programs import debian

CONTROL = "Package: test\nVersion: 1\nArchitecture: all\nMaintainer: none\nDescription: none\n"


@pytest.mark.requires("dpkg-deb")
def test_a_debian_package_cannot_write_through_the_link_of_another(tmp_path, monkeypatch):
    for name in ("outside", "staging", "a/DEBIAN", "b/DEBIAN", "b/link"):
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name).chmod(0o755)
    (tmp_path / "a/link").symlink_to(tmp_path / "outside")
    (tmp_path / "b/link/escaped").touch()

    def download_packages(_names: list[str], root: Path) -> list[str]:
        root.mkdir()
        for name in ("a", "b"):
            (tmp_path / name / "DEBIAN/control").write_text(CONTROL)
            subprocess.run(["dpkg-deb", "-b", tmp_path / name, root / f"{name}.deb"], check=True)
        return []

    monkeypatch.setattr(debian, "download_packages", download_packages)
    with pytest.raises(CliError):  # these packages contain no compiler
        build_toolchain(BuildRequest(preset=PRESETS["pascal"], variant=""), tmp_path / "staging")
    assert not any((tmp_path / "outside").iterdir())
