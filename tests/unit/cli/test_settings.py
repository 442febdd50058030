"""Every setting is an option, a variable and a line of TOML, and all three mean the same."""

from __future__ import annotations

import socket
from typing import Any

import pytest
from msgspec.structs import replace

from accord.boot.services import with_node_defaults
from accord.cli import settings
from accord.cli.admin.node import _SETTING_GROUPS_BY_ROLE
from accord.cli.admin.up import _apply_join_settings
from accord.config import JudicatorSettings, NodeSettings, Settings, app_tables, load
from accord.core.model.errors import Invalid
from tests.support.paths import ROOT

SAMPLE = ROOT / "docs" / "reference" / "accord.toml"


def parse_settings(*arguments: str, groups: tuple[str, ...] = ("node", "etcd", "executor")) -> Any:
    """Return the settings that these arguments set."""
    return settings.run_with_setting_options(
        arguments, groups, lambda setting_values: setting_values, "accord node run executor"
    )


def test_the_sample_file_has_every_setting_at_its_default():
    text = SAMPLE.read_text(encoding="utf-8")
    assert text == settings.sample_config()
    assert load(SAMPLE, {}, {}) == Settings()
    for setting in settings.iter_settings():
        assert f"\n{setting.name} = " in text


def test_every_setting_has_a_meaning():
    assert [setting.option for setting in settings.iter_settings() if not setting.description] == []


def test_every_setting_of_a_service_is_an_option_of_some_role():
    offered = {group for groups in _SETTING_GROUPS_BY_ROLE.values() for group in groups}
    offered |= {name for name, table in app_tables().items() if offered & set(table.ROLES)}
    assert offered == {setting.group for setting in settings.iter_settings() if setting.group}


def test_options_and_variables_say_the_same():
    options = parse_settings(
        *("--etcd-client-port", "2999", "--executor-tags", "lab,gpu", "--no-node-tls")
    )
    variables = {
        "ACCORD_ETCD_CLIENT_PORT": "2999",
        "ACCORD_EXECUTOR_TAGS": "lab, gpu",
        "ACCORD_NODE_TLS": "false",
    }
    loaded = load(None, {}, options)
    assert loaded == load(None, variables, {})
    assert (loaded.etcd.client_port, loaded.executor.tags) == (2999, ("lab", "gpu"))
    assert not loaded.node.tls


def test_a_table_is_json_outside_of_a_file():
    table = '[{"name": "python@3.12", "mounts": ["/opt/python3.12"]}]'
    loaded = load(None, {"ACCORD_EXECUTOR_LANGUAGES": table}, {}).executor.languages
    assert (
        loaded == load(None, {}, parse_settings("--executor-languages", table)).executor.languages
    )
    assert [setting.name for setting in loaded] == ["python@3.12"]
    with pytest.raises(Invalid, match="JSON"):
        load(None, {"ACCORD_EXECUTOR_LANGUAGES": "python@3.12"}, {})


def test_the_help_has_a_section_for_each_service(capsys):
    parse_settings("--help", groups=_SETTING_GROUPS_BY_ROLE["judicator"])
    help_text = capsys.readouterr().out
    for group in _SETTING_GROUPS_BY_ROLE["judicator"]:
        assert f"─ {group} ─" in help_text


@pytest.mark.parametrize(("given", "used"), [("127.0.0.1", "127.0.0.1"), ("", "0.0.0.0")])  # noqa: S104  # compared, not bound
def test_explicit_judicator_host_is_used_as_given(tmp_path, given, used):
    settings = Settings(data=str(tmp_path), judicator=JudicatorSettings(host=given))
    assert _apply_join_settings(settings, None, join=True).judicator.host == used
    node = replace(settings, node=NodeSettings(role="judicator", host="10.0.0.1"))
    assert with_node_defaults(node).judicator.host == used


@pytest.mark.parametrize("host", ["2001:db8::1", "only-ipv6.example"])
def test_a_judicator_whose_address_may_be_ipv6_listens_on_it(tmp_path, monkeypatch, host):
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: True)
    settings = Settings(data=str(tmp_path))
    assert _apply_join_settings(settings, host, join=True).judicator.host == "::"
    node = replace(settings, node=NodeSettings(role="judicator", host=host))
    assert with_node_defaults(node).judicator.host == "::"
