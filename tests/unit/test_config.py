"""Where a setting comes from, and how a wrong one is refused."""

from __future__ import annotations

import msgspec
import pytest

from accord.config import POLICY, check_alone, load
from accord.core.model.errors import Invalid
from accord.core.model.limits import CAPS


@pytest.fixture
def file(tmp_path):
    """Writes a configuration file; gives its path."""

    def write(text):
        path = tmp_path / "accord.toml"
        path.write_bytes(text if isinstance(text, bytes) else text.encode())
        return path

    return write


def test_the_command_line_wins_over_the_environment_and_that_over_the_file(file):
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
def test_an_unknown_setting_is_refused_by_name_and_file(file, text, name):
    path = file(text)
    with pytest.raises(Invalid) as refused:
        load(path, {}, {})
    assert name in refused.value.message
    assert str(path) in refused.value.message


def test_an_unknown_setting_in_the_environment_is_refused():
    with pytest.raises(Invalid, match=r"gateway\.prot, which is in the environment"):
        load(None, {"ACCORD_GATEWAY_PROT": "1"}, {})


def test_a_variable_that_only_begins_like_a_setting_is_none_of_ours():
    env = {"ACCORD_DATA": "/data", "ACCORD_DATA_HOME": "x", "ACCORD_GATEWAY": "x"}
    assert load(None, env, {}).data == "/data"


@pytest.mark.parametrize("text", ["port = ", b"\xff\xfe", "[gateway]\nport = 'x'", "gateway = 1"])
def test_what_cannot_be_read_is_refused_with_the_files_name(file, text):
    path = file(text)
    with pytest.raises(Invalid, match=r"accord\.toml"):
        load(path, {}, {})


def test_an_executor_that_would_be_lost_between_two_signs_of_life_is_refused():
    with pytest.raises(Invalid, match=r"executor\.lease \(15\).*judicator\.lease \(5\)"):
        load(None, {"ACCORD_JUDICATOR_LEASE": "5"}, {})
    env = {"ACCORD_JUDICATOR_LEASE": "5", "ACCORD_EXECUTOR_LEASE": "5"}
    assert load(None, env, {}).judicator.lease == 5


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("[trust]\ndaily_quota = 0", "trust.daily_quota"),
        ("[trust]\nquarantine_after = 0", "trust.quarantine_after"),
        ("[trust]\ncheck_floor = 1.5", "trust.check_floor"),
        ("[executor]\nbenchmark = -1.0", "executor.benchmark"),
        ("[executor]\nbenchmark = 5000.0", "executor.benchmark"),
    ],
)
def test_what_no_policy_of_trust_can_be_is_refused(file, text, name):
    with pytest.raises(Invalid, match=name):
        load(file(text), {}, {})


def test_a_cap_that_is_set_leaves_the_others(file):
    caps = load(file("[caps]\nmemory = 1_000_000_000\n"), {}, {}).caps
    assert caps == msgspec.structs.replace(CAPS, memory=1_000_000_000)


def test_a_policy_that_is_set_leaves_back_offs_apart(file):
    policy = load(file("[policy]\nretry_first = 9.0"), {}, {}).policy
    assert (policy.retry_first, policy.retry_jitter) == (9.0, POLICY.retry_jitter)
    assert load(file("[policy]\nretry_jitter = 0.0"), {}, {}).policy.retry_jitter == 0


def test_the_socket_of_one_machine_is_a_path_and_no_port():
    with pytest.raises(Invalid, match=r"judicator\.socket"):
        load(None, {"ACCORD_JUDICATOR_SOCKET": "0.0.0.0:7001"}, {})


def test_the_debug_service_cannot_have_the_site_s_port(file):
    with pytest.raises(Invalid, match=r"gateway\.debug_port"):
        load(file("[gateway]\nport = 7100\ndebug_port = 7100"), {}, {})


def test_trust_is_a_group_of_its_own(file):
    settings = load(file("[trust]\nprobation = 9\n"), {"ACCORD_TRUST_REST": "5"}, {})
    assert (settings.trust.probation, settings.trust.rest) == (9, 5.0)


def test_more_toolchains_of_a_language_are_a_list_of_tables(file):
    text = "[[executor.languages]]\nname = 'python@3.12'\nmounts = ['/opt/python3.12']\n"
    (found,) = load(file(text), {}, {}).executor.languages
    assert (found.name, found.mounts) == ("python@3.12", ("/opt/python3.12",))


@pytest.mark.parametrize("name", ["python", "python@", "cobol@1", "python@../x", "Python@3", ""])
def test_a_toolchain_has_the_name_of_a_language_and_another(file, name):
    with pytest.raises(Invalid, match="languages"):
        load(file(f"[[executor.languages]]\nname = '{name}'\n"), {}, {})


def test_two_toolchains_of_one_name_are_refused(file):
    twice = "[[executor.languages]]\nname = 'c@14'\n" * 2
    with pytest.raises(Invalid, match="c@14 twice"):
        load(file(twice), {}, {})


@pytest.mark.parametrize(
    ("etcd", "said"),
    [
        ({"join": ["10.0.0.1"]}, "must look like 10.0.0.1:2379"),
        ({"join": ["http://10.0.0.1:2379"]}, "must look like"),
        ({"members": ["10.0.0.1:2380"]}, "must look like n1=10.0.0.1:2380"),
        ({"members": ["a=b:1"], "join": ["c:1"]}, "begin together"),
        ({"initial_size": 3}, "needs etcd.discover"),
    ],
)
def test_etcds_settings_that_cannot_be_meant_are_refused(etcd, said):
    with pytest.raises(Invalid, match=said):
        load(None, {}, {"etcd": etcd})


def test_etcds_members_may_have_addresses_of_both_families():
    given = {"members": ["a=[fd00::1]:2380", "b=host.example:2380"]}
    assert len(load(None, {}, {"etcd": given}).etcd.members) == 2


@pytest.mark.parametrize(
    ("pool", "role", "why"),
    [
        ({"name": "Lab"}, "", "small letters"),
        ({"scaler": "cloud"}, "", "one of local, kubernetes, swarm, none"),
        ({"minimum": 2, "maximum": 1}, "", "between 0 and maximum"),
        ({"cooldown": -1}, "", "must not be negative"),
        ({"tasks_per_slot": 0}, "", "at least 1"),
        ({"target": "x"}, "", "for those scalers alone"),
        ({"scaler": "kubernetes", "target": "a/b/c"}, "judicator", "NAMESPACE/NAME"),
        ({"scaler": "local"}, "judicator", "for a platform of one machine"),
    ],
)
def test_a_pool_that_cannot_be_is_refused_with_what_to_change(pool, role, why):
    given = {"scaling": {"pools": [{"name": "lab", **pool}]}, "node": {"role": role}}
    with pytest.raises(Invalid, match=why):
        load(None, {}, given)


def test_a_pool_of_a_cluster_is_refused_where_a_platform_starts_and_not_by_every_command(
    monkeypatch,
):
    monkeypatch.setattr(
        "importlib.util.find_spec", lambda _: object()
    )  # Docker's client is optional
    settings = load(None, {"ACCORD_SCALING_POOLS": '[{"name": "lab", "scaler": "swarm"}]'}, {})
    with pytest.raises(Invalid, match="for a cluster"):
        check_alone(settings)


def test_a_scaler_without_its_client_says_what_to_install(monkeypatch):
    monkeypatch.setattr("importlib.util.find_spec", lambda _: None)
    pools = [{"name": "lab", "scaler": "kubernetes"}]
    with pytest.raises(Invalid, match=r"pip install 'accord\[kubernetes\]'"):
        load(None, {}, {"scaling": {"pools": pools}, "node": {"role": "judicator"}})
