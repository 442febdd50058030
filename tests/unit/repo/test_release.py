"""Everything that names the version agrees on it."""

import re

from accord import __version__
from tests.support.paths import ROOT


def test_the_manifests_name_the_image_of_this_version():
    for name in ("compose.yaml", "deploy/docker-stack.yml", "deploy/helm/accord/Chart.yaml"):
        text = (ROOT / name).read_text()
        assert set(re.findall(r"(?:\baccord:|^version: |^appVersion: )([\w.]+)", text, re.M)) == {
            __version__
        }, name


def test_the_changelog_has_a_section_for_this_version():
    assert f"\n## {__version__}\n" in (ROOT / "CHANGELOG.md").read_text()
