"""``accord config`` shows each setting's source, and hides secrets."""

import json

import pytest

from accord.client import Client
from tests.unit.cli import test_cli

accord = test_cli.accord
URL = "http://127.0.0.1:9"


def show(accord, *options):
    rows = json.loads(accord("config", "show", "--json", *options)[1])
    return {row["name"]: (row["value"], row["source"]) for row in rows}


def test_a_saved_address_is_used_until_it_is_deleted(accord, monkeypatch, tmp_path):
    assert "No Accord server responds" in accord("config", "set", "url", "127.0.0.1:9/")[2]
    assert Client().url == URL
    assert show(accord)["url"] == (URL, str(tmp_path / "state" / "accord" / "url"))
    (tmp_path / "a.py").touch()
    code, _, err = accord("run", str(tmp_path / "a.py"), "--stdin", str(tmp_path / "a.py"))
    assert (code, URL in err, "accord config delete url" in err) == (69, True, True)
    with monkeypatch.context() as patch:
        patch.setenv("ACCORD_URL", "http://other")
        assert show(accord)["url"] == ("http://other", "ACCORD_URL")
    accord("config", "delete", "url")
    assert show(accord)["url"][0] != URL


@pytest.mark.parametrize("words", ["url ftp://a", "url a:b", "url http://", "gateway.port 1"])
def test_only_a_valid_url_is_saved(accord, tmp_path, words):
    assert accord("config", "set", *words.split())[0] == 2
    assert not (tmp_path / "state" / "accord" / "url").exists()


def test_each_setting_has_its_source(accord, monkeypatch, tmp_path):
    file = tmp_path / "accord.toml"
    file.write_text('[gateway]\nport = 1\n[caps]\nmemory = "4G"\n[workspaces]\nsingle_user = true')
    monkeypatch.setenv("ACCORD_GATEWAY_PORT", "7100")
    shown = show(accord, "--config", str(file))
    assert shown["gateway.port"] == (7100, "ACCORD_GATEWAY_PORT")
    assert shown["caps.memory"] == ("4G", str(file))
    assert shown["workspaces.single_user"] == (True, str(file))
    assert "caps.disk" not in shown
    assert show(accord, "caps.disk") == {"caps.disk": ("16G", "default")}
    assert accord("config") == accord("config", "show")


@pytest.mark.parametrize("name", ["TOKEN", "NODE_JOIN", "JUDICATOR_WEBHOOK_SECRET", "URL"])
def test_secrets_are_hidden(accord, monkeypatch, name):
    monkeypatch.setenv("ACCORD_URL", URL)
    secret = "http://a:hunter2@b" if name == "URL" else "whsec_" + "hunter22" * 4
    monkeypatch.setenv(f"ACCORD_{name}", secret)
    code, out, err = accord("config", "show", "--all")
    assert (code, "hunter2" in out) == (0, False), err
