"""The workflow, the issue forms and the pre-commit configuration are valid, and use the Makefile."""

import re
import subprocess
import sys

import pytest

from tests.support.conda_programs import install_for_tests
from tests.support.paths import ROOT

WORKFLOW = ROOT / ".github" / "workflows" / "ci.yml"


@pytest.mark.timeout(600)
def test_actionlint_accepts_the_workflows():
    actionlint = install_for_tests("actionlint", "actionlint >=1.7") / "actionlint"
    subprocess.run([actionlint, *WORKFLOW.parent.glob("*.yml")], cwd=ROOT, check=True)


def test_the_workflow_calls_the_same_targets_as_ci():
    def list_targets(path):
        return set(re.findall(r"^[^#\n]*\bmake ([a-z-]+)", path.read_text(), re.MULTILINE))

    extra = {"coverage", "dist", "test-release"}  # jobs of their own there
    assert list_targets(WORKFLOW) == list_targets(ROOT / ".ci" / "run") | extra


def test_the_issue_forms_match_the_schema_of_github():
    forms = sorted((ROOT / ".github" / "ISSUE_TEMPLATE").glob("*.yml"))
    check = ["check_jsonschema", "--builtin-schema", "vendor.github-issue-forms"]
    subprocess.run([sys.executable, "-m", *check, *forms], check=True)


def test_pre_commit_accepts_its_configuration(tmp_path, monkeypatch):
    monkeypatch.setenv("PRE_COMMIT_HOME", str(tmp_path))
    validate = ["pre_commit", "validate-config", ".pre-commit-config.yaml"]
    subprocess.run([sys.executable, "-m", *validate], cwd=ROOT, check=True)
