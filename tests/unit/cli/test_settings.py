"""Every setting is an option, a variable and a line of TOML, and all three mean the same."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.cli import settings
from accord.cli.admin.node import _GROUPS
from accord.config import Settings, load
from accord.core.model.errors import Invalid
from tests.support.paths import ROOT

SAMPLE = ROOT / "docs" / "reference" / "accord.toml"


def given(*arguments: str, groups: tuple[str, ...] = ("node", "etcd", "executor")) -> Any:
    """What these arguments set."""
    return settings.parse(arguments, groups, lambda given: given, "accord node executor")


def test_the_sample_file_has_every_setting_at_its_default():
    text = SAMPLE.read_text(encoding="utf-8")
    assert text == settings.sample()
    assert load(SAMPLE, {}, {}) == Settings()
    for one in settings.settings():
        assert f"\n{one.name} = " in text


def test_every_setting_has_a_meaning():
    assert [one.option for one in settings.settings() if not one.meaning] == []


def test_every_setting_of_a_service_is_an_option_of_some_role():
    assert {group for groups in _GROUPS.values() for group in groups} == set(settings.groups())


def test_options_and_variables_say_the_same():
    options = given(
        *("--etcd-client-port", "2999", "--executor-tags", "lab,gpu", "--node-leave-on-stop")
    )
    variables = {
        "ACCORD_ETCD_CLIENT_PORT": "2999",
        "ACCORD_EXECUTOR_TAGS": "lab, gpu",
        "ACCORD_NODE_LEAVE_ON_STOP": "true",
    }
    found = load(None, {}, options)
    assert found == load(None, variables, {})
    assert (found.etcd.client_port, found.executor.tags) == (2999, ("lab", "gpu"))
    assert found.node.leave_on_stop


def test_a_table_is_json_outside_of_a_file():
    table = '[{"name": "python@3.12", "mounts": ["/opt/python3.12"]}]'
    found = load(None, {"ACCORD_EXECUTOR_LANGUAGES": table}, {}).executor.languages
    assert found == load(None, {}, given("--executor-languages", table)).executor.languages
    assert [one.name for one in found] == ["python@3.12"]
    with pytest.raises(Invalid, match="JSON"):
        load(None, {"ACCORD_EXECUTOR_LANGUAGES": "python@3.12"}, {})


def test_the_help_has_a_section_for_each_service(capsys):
    given("--help", groups=_GROUPS["judicator"])
    shown = capsys.readouterr().out
    for group in _GROUPS["judicator"]:
        assert f"─ {group} ─" in shown


@pytest.mark.parametrize("kind", settings.groups().values())
def test_every_default_can_be_written_as_toml(kind: type[msgspec.Struct]):
    for field in msgspec.structs.fields(kind):
        assert settings._toml(field.default)
