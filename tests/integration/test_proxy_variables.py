"""A malformed proxy variable, in everything that uses one. Parsers take parts of its password for a host."""

import os
import traceback

import pytest

from accord.apps.sign_in.http import fetch_json
from accord.client import AccordClientError, Client, environments, images
from accord.core.model.errors import Unavailable
from accord.programs import conda_forge, debian
from accord.stores import s3

MALFORMED_URLS = [
    "http://ann:hunter2#1@localhost:1",
    "http://ann:27182/hunter2@localhost:1",
    "http://ann:27182?hunter2@localhost:1",
    "http://ann:27182\\hunter2@localhost:1",
    "http://ann:a@hunter2/b@localhost:1",
    "http://ann:[hunter2]@localhost:1",
    "http:/ann:hunter2@localhost:1",
    "ann:hunter2://a@localhost:1",
    "http://ann:hunter2@localhost:port",
    "http://ann:hunter2@",
    "http://ann:hunter2",
]


def call_gateway(_directory):
    with Client("https://gateway.invalid") as client:
        client.health()


def call_provider(_directory):
    fetch_json("https://provider.invalid")


def call_bucket(_directory):
    s3.Bucket(s3.BucketLocation(bucket="b", endpoint="https://s3.invalid")).delete("a")


PROGRAMS = {
    "pip": lambda directory: environments.install_packages(["--no-index", "a"], directory, None),
    "skopeo": lambda directory: images._pull("r.invalid/a:1", "amd64", directory),
    "apt": lambda _directory: debian._run("false"),
    "rattler": lambda directory: conda_forge.install_packages(["=="], directory / "prefix"),
}


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch):
    for name in list(os.environ):
        if name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    monkeypatch.setattr(s3, "_MAX_ATTEMPTS", 1)


def assert_explained(use, directory, caplog):
    with pytest.raises((AccordClientError, Unavailable)) as raised:
        use(directory)

    text = "".join(traceback.format_exception(raised.value))
    text += "".join(getattr(record, "reason", "") for record in caplog.records)
    assert "hunter2" not in text
    assert "27182" not in text
    assert "Percent-encode" in text


@pytest.mark.parametrize("url", MALFORMED_URLS)
@pytest.mark.parametrize("use", [call_gateway, call_provider, call_bucket])
def test_a_request_fails_with_advice_and_without_the_password(
    use, url, monkeypatch, tmp_path, caplog
):
    monkeypatch.setenv("https_proxy", url)
    assert_explained(use, tmp_path, caplog)


@pytest.mark.parametrize("use", [call_gateway, call_bucket])
def test_an_unsupported_scheme_does_not_reveal_the_password(use, monkeypatch, tmp_path, caplog):
    monkeypatch.setenv("HTTPS_PROXY", "socks5://ann:hunter2@localhost:1")
    assert_explained(use, tmp_path, caplog)


@pytest.mark.parametrize("variable", ["http_proxy", "HTTPS_PROXY", "ALL_PROXY"])
@pytest.mark.parametrize("program", PROGRAMS)
def test_no_program_is_started_that_could_print_the_password(
    program, variable, monkeypatch, tmp_path, caplog
):
    monkeypatch.setenv(variable, MALFORMED_URLS[0])
    assert_explained(PROGRAMS[program], tmp_path, caplog)
