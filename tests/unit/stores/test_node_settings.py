"""The settings files that ``accord cluster up`` of earlier releases has written."""

import json

import pytest

from accord import config
from accord.core.model.errors import Invalid
from accord.stores.old_formats.node_settings import convert_node_settings, migrate_node_settings


def load(tmp_path, **groups):
    values = json.loads(config.dump(config.Settings()))
    for name, settings in groups.items():
        values[name] |= settings
    path = tmp_path / "node.json"
    path.write_text(json.dumps(values))
    migrate_node_settings(path)
    return config.load(path, {}, {})


def test_removed_settings_of_0_1_are_dropped_if_they_have_their_defaults(tmp_path):
    node = {"certificate_days": 90.0, "name": "executor-1"}
    settings = load(tmp_path, node=node, executor={"name": "executor-1"}, caps={"file": 1 << 30})
    assert settings.executor.name == "executor-1"


def test_a_removed_setting_that_was_changed_is_refused_by_name(tmp_path):
    with pytest.raises(Invalid, match=r"no setting node\.certificate_days"):
        load(tmp_path, node={"certificate_days": 30.0})


def test_a_setting_that_has_moved_keeps_its_value(tmp_path):
    settings = load(tmp_path, judicator={"max_users_per_teacher": 7})
    assert settings.apps["courses"] == {"max_users_per_teacher": 7}


@pytest.mark.parametrize("value", [False, True])
def test_isolate_tests_is_dropped_from_a_generated_file_and_refused_elsewhere(tmp_path, value):
    load(tmp_path, gateway={"isolate_tests": value})

    path = tmp_path / "accord.toml"
    path.write_text(f"[gateway]\nisolate_tests = {json.dumps(value)}\n")
    with pytest.raises(Invalid, match=r"no setting gateway\.isolate_tests.*Remove it"):
        config.load(path, {}, {})


def test_a_command_reads_the_settings_with_which_an_earlier_version_has_started(tmp_path):
    path = tmp_path / "judicator.settings.json"
    path.write_text(json.dumps({"gateway": {"isolate_tests": False, "port": 7100}}))

    settings = config.load(path, {}, {}, convert=convert_node_settings)

    assert settings.gateway.port == 7100
