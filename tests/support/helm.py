"""Helm, and the chart that it renders."""

from __future__ import annotations

import functools
import json
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from tests.support.conda_programs import install_for_tests
from tests.support.paths import ROOT

CHART = ROOT / "deploy" / "helm" / "accord"
GUIDE = ROOT / "docs" / "howto" / "administration" / "kubernetes.md"


def find_example(text: str) -> Any:
    """Return the values in the guide's only block of YAML that contains this text."""
    blocks = re.findall(r"```yaml\n(.*?)```", GUIDE.read_text("utf-8"), re.DOTALL)
    (block,) = (block for block in blocks if text in block)
    return yaml.safe_load(block)


@functools.cache
def install_helm() -> Path:
    """Return the path of Helm. Skips the test if it cannot be installed."""
    return install_for_tests("helm-4", "kubernetes-helm 4.*") / "helm"


def run_helm(values: Mapping[str, Any], *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a command that takes the chart and these values, and needs no cluster."""
    argv = [str(install_helm()), *arguments, str(CHART), "--values=-", "--kube-version=1.33.0"]
    return subprocess.run(
        argv, input=json.dumps(values), capture_output=True, text=True, check=False
    )


def render_chart(values: Mapping[str, Any], namespace: str = "accord") -> dict[str, Any]:
    """Return the chart's objects by ``KIND/NAME``."""
    result = run_helm(values, "template", "accord", f"--namespace={namespace}")
    assert result.returncode == 0, result.stderr
    objects = [item for item in yaml.safe_load_all(result.stdout) if item]
    by_name = {f"{item['kind']}/{item['metadata']['name']}": item for item in objects}
    assert len(by_name) == len(objects), "two objects have the same name"
    return by_name
