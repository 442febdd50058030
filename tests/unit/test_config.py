"""Precedence and validation of settings."""

from __future__ import annotations

import re

import msgspec
import pytest

from accord.apps.autoscale.settings import ScalingSettings
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.cli.settings import iter_settings
from accord.config import (
    DEFAULT_POLICY,
    INTERNAL_FIELDS,
    check_single_machine,
    dump,
    find_size_unit,
    is_duration,
    load,
)
from accord.core.model.errors import Invalid
from accord.core.model.limits import DEFAULT_MAX_LIMITS


@pytest.fixture
def file(tmp_path):
    """Return a function that writes a configuration file and returns its path."""

    def write(text):
        path = tmp_path / "accord.toml"
        path.write_bytes(text if isinstance(text, bytes) else text.encode())
        return path

    return write


def test_command_line_overrides_environment_which_overrides_file(file):
    path = file("[gateway]\nport = 1\nhost = 'a'\n[executor]\nslots = 1\n")
    env = {"ACCORD_GATEWAY_PORT": "2", "ACCORD_EXECUTOR_SLOTS": "2", "ACCORD_URL": "http://x"}
    settings = load(path, env, {"gateway": {"port": 3}})
    assert (settings.gateway.port, settings.gateway.host, settings.executor.slots) == (3, "a", 2)


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("nonsense = 1", "nonsense"),
        ("[gateway]\nprot = 1", "gateway.prot"),
        ("[caps]\nmemry = 1", "caps.memry"),
        ("[policy]\nretry = 1", "policy.retry"),
        ("[[sandbox.mounts]]\nsource = '/a'\nwriteable = true", "writeable"),
        ("[[scaling.pools]]\nname = 'lab'\nmaximun = 2", "scaling.pools.maximun"),
    ],
)
def test_unknown_setting_error_names_the_setting_and_the_file(file, text, name):
    path = file(text)
    with pytest.raises(Invalid) as refused:
        load(path, {}, {})
    assert name in refused.value.message
    assert str(path) in refused.value.message


def test_an_unknown_setting_in_the_environment_is_refused():
    with pytest.raises(Invalid, match=r"gateway\.prot, which is in the environment"):
        load(None, {"ACCORD_GATEWAY_PROT": "1"}, {})


def test_unrelated_variable_with_a_setting_prefix_is_ignored():
    env = {"ACCORD_DATA": "/data", "ACCORD_DATA_HOME": "x", "ACCORD_GATEWAY": "x"}
    assert load(None, env, {}).data == "/data"


@pytest.mark.parametrize("text", ["port = ", b"\xff", "[gateway]\nport = 'x'", "gateway = 1"])
def test_unparsable_file_error_names_the_file(file, text):
    path = file(text)
    with pytest.raises(Invalid, match=r"accord\.toml"):
        load(path, {}, {})


def test_settings_that_must_agree_are_derived():
    env = {"ACCORD_JUDICATOR_LEASE": "5", "ACCORD_SANDBOX_NETWORK": "true"}
    settings = load(None, env, {"node": {"role": "judicator", "name": "j1"}})
    assert (settings.executor.lease, settings.judicator.name) == (5, "j1")
    assert settings.policy.network_allowed
    assert not load(None, env, {"policy": {"network_allowed": False}}).policy.network_allowed


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("[executor]\nname = 'a'", "no setting executor.name"),
    ],
)
def test_invalid_trust_settings_are_rejected(file, text, name):
    with pytest.raises(Invalid, match=name):
        load(file(text), {}, {})


@pytest.mark.parametrize(
    ("external_url", "oidc", "named"),
    [
        ("", {"issuer": "https://id.example", "client_id": "a"}, "gateway.external_url"),
        ("https://a.example", {"issuer": "http://id.example", "client_id": "a"}, "oidc.issuer"),
        ("https://a.example", {"admin_groups": ["it"]}, "oidc.client_id"),
    ],
)
def test_incomplete_or_unencrypted_single_sign_on_is_rejected(external_url, oidc, named):
    with pytest.raises(Invalid, match=named):
        load(None, {}, {"gateway": {"external_url": external_url}, "oidc": oidc})


def test_setting_one_cap_keeps_the_other_defaults(file):
    caps = load(file("[caps]\nmemory = 1_000_000_000\n"), {}, {}).caps
    assert caps == msgspec.structs.replace(DEFAULT_MAX_LIMITS, memory=1_000_000_000)


def test_setting_one_policy_field_keeps_the_default_jitter(file):
    policy = load(file("[policy]\nunsendable_after = 9.0"), {}, {}).policy
    assert (policy.unsendable_after, policy.retry_jitter) == (9.0, DEFAULT_POLICY.retry_jitter)


@pytest.mark.parametrize(
    ("group", "name"), [(group, name) for group, names in INTERNAL_FIELDS.items() for name in names]
)
def test_internal_field_is_not_a_setting(file, group, name):
    with pytest.raises(Invalid, match=f"no setting {group}.{name},"):
        load(file(f"[{group}]\n{name} = 1"), {}, {})
    with pytest.raises(Invalid, match=f"no setting {group}.{name},"):
        load(None, {f"ACCORD_{group}_{name}".upper(): "1"}, {})
    assert name not in [setting.name for setting in iter_settings([group])]


def test_dumped_settings_load_unchanged(tmp_path):
    settings = load(None, {"ACCORD_POLICY_UNSENDABLE_AFTER": "9"}, {})
    path = tmp_path / "settings.json"
    path.write_text(dump(settings))
    assert load(path, {}, {}) == settings


def test_local_socket_must_be_a_path():
    with pytest.raises(Invalid, match=r"judicator\.socket"):
        load(None, {"ACCORD_JUDICATOR_SOCKET": "0.0.0.0:7001"}, {})


def test_debug_port_must_differ_from_gateway_port(file):
    with pytest.raises(Invalid, match=r"gateway\.debug_port"):
        load(file("[gateway]\nport = 7100\ndebug_port = 7100"), {}, {})


def test_settings_that_must_match_are_derived():
    settings = load(None, {"ACCORD_NODE_NAME": "lab-3", "ACCORD_CAPS_DISK": "50G"}, {})
    assert (settings.executor.name, settings.caps.file) == ("lab-3", 50 << 30)


def test_extra_toolchains_load_from_an_array_of_tables(file):
    text = "[[executor.languages]]\nname = 'python@3.12'\nmounts = ['/opt/python3.12']\n"
    (toolchain,) = load(file(text), {}, {}).executor.languages
    assert (toolchain.name, toolchain.mounts) == ("python@3.12", ("/opt/python3.12",))


@pytest.mark.parametrize("name", ["python", "python@", "cobol@1", "python@../x", "Python@3", ""])
def test_toolchain_name_must_be_language_at_label(file, name):
    with pytest.raises(Invalid, match="languages"):
        load(file(f"[[executor.languages]]\nname = '{name}'\n"), {}, {})


def test_two_toolchains_of_one_name_are_refused(file):
    twice = "[[executor.languages]]\nname = 'c@14'\n" * 2
    with pytest.raises(Invalid, match="c@14 twice"):
        load(file(twice), {}, {})


@pytest.mark.parametrize(
    ("etcd", "message"),
    [
        ({"join": ["10.0.0.1"]}, "must look like 10.0.0.1:2379"),
        ({"join": ["http://10.0.0.1:2379"]}, "must look like"),
        ({"members": ["10.0.0.1:2380"]}, "must look like n1=10.0.0.1:2380"),
        ({"members": ["a=b:1"], "join": ["c:1"]}, "start a cluster together"),
        ({"initial_size": 3}, "needs etcd.discover"),
    ],
)
def test_invalid_etcd_settings_are_rejected(etcd, message):
    with pytest.raises(Invalid, match=message):
        load(None, {}, {"etcd": etcd})


def test_etcd_members_accept_ipv6_addresses_and_host_names():
    overrides = {"members": ["a=[fd00::1]:2380", "b=host.example:2380"]}
    assert len(load(None, {}, {"etcd": overrides}).etcd.members) == 2


@pytest.mark.parametrize(
    ("pool", "role", "reason"),
    [
        ({"name": "Lab"}, "", "lowercase letters"),
        ({"scaler": "cloud"}, "", "one of kubernetes, swarm, slurm, none"),
        ({"minimum": 2, "maximum": 1}, "", "between 0 and maximum"),
        ({"cooldown": -1}, "", "must not be negative"),
        ({"tasks_per_slot": 0}, "", "at least 1"),
        ({"target": "x"}, "", "for kubernetes or swarm"),
        ({"scaler": "kubernetes", "target": "a/b/c"}, "judicator", "NAMESPACE/NAME"),
        ({"scaler": "local"}, "", "remove the pool and raise executor.slots"),
    ],
)
def test_invalid_pool_error_says_what_to_change(pool, role, reason):
    overrides = {
        "scaling": {"pools": [{"name": "lab", "scaler": "none", **pool}]},
        "node": {"role": role},
    }
    with pytest.raises(Invalid, match=reason):
        load(None, {}, overrides)


def test_cluster_scaler_is_rejected_at_single_machine_startup_not_at_load(
    monkeypatch,
):
    # Docker's client is optional.
    monkeypatch.setattr("importlib.util.find_spec", lambda _: object())
    settings = load(None, {"ACCORD_SCALING_POOLS": '[{"name": "lab", "scaler": "swarm"}]'}, {})
    with pytest.raises(Invalid, match="accord up --join"):
        check_single_machine(settings)


@pytest.mark.parametrize("scaler", ["kubernetes", "swarm"])
def test_a_server_that_others_can_join_takes_a_cluster_scaler(monkeypatch, scaler):
    monkeypatch.setattr("importlib.util.find_spec", lambda _: object())
    pools = [{"name": "lab", "scaler": scaler}]
    check_single_machine(load(None, {}, {"scaling": {"pools": pools}, "judicator": {"join": True}}))


@pytest.mark.parametrize(
    ("pool", "reason"),
    [
        ({"slots": 4}, 'slots is for scaler = "slurm". Remove it'),
        ({"partition": "gpu"}, 'partition is for scaler = "slurm"'),
        ({"scaler": "slurm", "time_limit": 60}, "time_limit is in seconds, and must exceed 120"),
        ({"scaler": "slurm", "sbatch_options": ["--mem", "1G"]}, "one option with its value"),
        ({"scaler": "slurm"}, "accord up --join"),
    ],
)
def test_invalid_slurm_pool_error_says_what_to_change(pool, reason):
    with pytest.raises(Invalid, match=reason):
        check_single_machine(
            load(None, {}, {"scaling": {"pools": [{"name": "lab", "scaler": "none", **pool}]}})
        )


def test_a_server_that_can_get_no_executor_is_rejected():
    with pytest.raises(Invalid, match="Add --join"):
        check_single_machine(load(None, {}, {"executor": {"embedded": False}}))


def test_a_scaler_without_its_client_says_what_to_install(monkeypatch):
    monkeypatch.setattr("importlib.util.find_spec", lambda _: None)
    pools = [{"name": "lab", "scaler": "kubernetes"}]
    with pytest.raises(Invalid, match=r"pip install .*'kubernetes>="):
        load(None, {}, {"scaling": {"pools": pools}, "node": {"role": "judicator"}})


def test_sizes_and_times_take_units_in_every_source(file):
    path = file(
        '[policy]\ndelete_delay = "7d"\n[[scaling.pools]]\nname = "a"\nscaler = "none"\ncooldown = "2m"'
    )
    env = {"ACCORD_MONGODB_CACHE": "512M", "ACCORD_EXECUTOR_DRAIN": "12h"}
    settings = load(path, env, {"caps": {"memory": "256M", "disk": "8192", "wall": "1.5h"}})
    assert (settings.policy.delete_delay, ScalingSettings.of(settings).pools[0].cooldown) == (
        7 * 86400,
        120,
    )
    assert (settings.mongodb.cache, settings.executor.drain) == (0.5, 12 * 3600)
    assert (settings.caps.memory, settings.caps.disk, settings.caps.wall) == (256 << 20, 8192, 5400)


@pytest.mark.parametrize(
    ("name", "value", "advice"),
    [
        ("memory", "2h", "bytes, or a number with K, M"),
        ("wall", "1G", "seconds, or a number with ms"),
    ],
)
def test_a_wrong_unit_is_refused_with_the_accepted_forms(name, value, advice):
    with pytest.raises(Invalid, match=f"caps.{name} in the command line: '{value}'.*{advice}"):
        load(None, {}, {"caps": {name: value}})


def test_every_setting_that_is_a_size_or_a_time_takes_units():
    described = {
        (setting.group, setting.name)
        for setting in iter_settings()
        if setting.value_type in (int, float)
        and re.search(r"(?i)\b(bytes|GiB|seconds|days|this (time|long))\b", setting.description)
    }
    keys = [(setting.group, setting.name) for setting in iter_settings()]
    declared = {key for key in keys if is_duration(*key) or find_size_unit(*key) is not None}
    assert described == declared


@pytest.mark.parametrize("secret", ["", "password", "whsec_c2hvcnQ="])
def test_webhooks_need_a_valid_secret(secret):
    judicator = {"webhooks": ["https://example.org/"], "webhook_secret": secret}
    with pytest.raises(Invalid, match="webhook_secret"):
        load(None, {}, {"judicator": judicator})
    load(None, {}, {"judicator": judicator | {"webhook_secret": "whsec_" + "A" * 43 + "="}})


def test_the_settings_of_an_app_survive_a_dump_and_can_be_overridden(tmp_path):
    path = tmp_path / "node.json"
    path.write_text(dump(load(None, {"ACCORD_WORKSPACES_DISK_BYTES": "1G"}, {})))
    settings = WorkspaceSettings.of(load(path, {}, {"workspaces": {"idle_seconds": "2m"}}))
    assert (settings.disk_bytes, settings.idle_seconds) == (1 << 30, 120)
