"""Boot's health checks on a cluster node. A service that is waiting for another one is not hung."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from accord.apps.sign_in.settings import OidcSettings
from accord.boot.data_dir import DataLayout
from accord.boot.process import ServiceSpec
from accord.boot.services import (
    HEARTBEAT_TIMEOUT_SECONDS,
    HeartbeatMonitor,
    embedded_services,
    node_services,
    service_environment,
    write_configuration,
)
from accord.config import GatewaySettings, NodeSettings, Settings
from accord.core.model.errors import Invalid, NoResponse
from tests.support.clock import FakeClock

TIMEOUT_ERROR = NoResponse(tried="127.0.0.1:7001: timed out")


class JudicatorWithoutStore:
    """A judicator whose store is down, so calls that need the store time out."""

    gone = False

    def ping(self) -> None:
        raise TIMEOUT_ERROR

    def blob_size(self, _digest: str) -> None:
        raise TIMEOUT_ERROR if self.gone else Invalid


def main_service(
    directory: Path, role: str, judicator: object = None, port: int = 7000
) -> ServiceSpec:
    """Return the service that implements the node's role."""
    settings = Settings(
        node=NodeSettings(role=role, name="a", host="127.0.0.1"),
        gateway=GatewaySettings(host="127.0.0.1", port=port),
    )
    return node_services(settings, DataLayout(directory), lambda: judicator)[-1]  # type: ignore[arg-type, return-value]  # a partial fake


def test_judicator_stays_healthy_while_its_store_is_down(tmp_path):
    judicator = JudicatorWithoutStore()
    service = main_service(tmp_path, "judicator", judicator)
    assert service.healthy
    assert not service.ready()
    assert service.healthy()
    judicator.gone = True
    assert not service.healthy()


def test_executor_heartbeat_is_immune_to_wall_clock_jumps(tmp_path):
    clock, heartbeat_file = FakeClock(), tmp_path / "sign"
    heartbeat = HeartbeatMonitor(heartbeat_file, clock)
    assert not heartbeat.is_alive()
    for mtime in (1000, 5000, 2000):  # the machine's clock is set forward, and back
        heartbeat_file.touch()
        os.utime(heartbeat_file, (mtime, mtime))
        assert heartbeat.is_alive()
        clock.advance(HEARTBEAT_TIMEOUT_SECONDS - 1)
        assert heartbeat.is_alive()
    clock.advance(1)
    assert not heartbeat.is_alive()


def test_services_get_short_dns_timeouts_unless_already_configured():
    assert service_environment({"ACCORD_TOKEN": "x"}) == {"RES_OPTIONS": "timeout:1 attempts:2"}
    assert service_environment({"RES_OPTIONS": "rotate"}) == {"RES_OPTIONS": "rotate"}


def test_only_the_judicator_gets_the_key_of_the_bucket(tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "marker")
    services = embedded_services(Settings(), DataLayout(tmp_path), lambda: pytest.fail("unused"))
    assert [service.name for service in services if "marker" in service.env.values()] == [
        "judicator"
    ]


@pytest.mark.parametrize("service", ["judicator", "gateway", "executor"])
def test_only_the_judicator_gets_secret_settings(tmp_path, service):
    layout = DataLayout(tmp_path)
    layout.config_file(service).parent.mkdir(parents=True, exist_ok=True)
    write_configuration(
        OidcSettings(client_secret="marker").apply_to(Settings()), layout, [service]
    )
    assert ("marker" in layout.config_file(service).read_text()) == (service == "judicator")
