"""An executor's identity on its machine: instance key, directory lock and name."""

from __future__ import annotations

import stat

import pytest

from accord.config import ExecutorSettings
from accord.core.model.errors import Corrupt, Invalid, NameTaken
from accord.core.model.ids import RegistrationId
from accord.core.scheduling.executor import Isolation
from accord.core.scheduling.matching import ExecutorResources
from accord.executor import host_info
from tests.support.clock import FakeIds

CAPACITY = ExecutorResources(slots=3, cores=4, memory=1 << 30)


def test_the_key_is_made_once_and_only_its_owner_reads_it(tmp_path):
    ids = FakeIds()
    first = host_info.load_instance_key(tmp_path, ids)
    assert host_info.load_instance_key(tmp_path, ids) == first
    assert stat.S_IMODE((tmp_path / "instance_key").stat().st_mode) == 0o600


def test_partially_written_key_is_ignored(tmp_path):
    (tmp_path / "instance_key.new").write_text("ha")
    assert host_info.load_instance_key(tmp_path, FakeIds()) != "ha"


def test_empty_key_error_explains_the_fix(tmp_path):
    (tmp_path / "instance_key").write_text("")
    with pytest.raises(Corrupt, match="Remove it"):
        host_info.load_instance_key(tmp_path, FakeIds())


def test_a_directory_serves_one_process_at_a_time(tmp_path):
    first = host_info.lock_data_directory(tmp_path)
    with pytest.raises(NameTaken, match="Another executor runs on"):
        host_info.lock_data_directory(tmp_path)
    first.release()
    first.release()
    host_info.lock_data_directory(tmp_path).release()


def test_the_name_is_the_configured_one_else_the_host_s(monkeypatch):
    assert host_info.executor_name(ExecutorSettings(name="one")) == "one"
    monkeypatch.setattr("socket.gethostname", lambda: "host-7")
    assert host_info.executor_name(ExecutorSettings()) == "host-7"
    monkeypatch.setattr("socket.gethostname", lambda: "_bad name_")
    assert host_info.executor_name(ExecutorSettings()) == "executor"
    with pytest.raises(Invalid, match=r"node\.name"):
        host_info.executor_name(ExecutorSettings(name="no good"))


def test_the_benchmark_is_the_configured_one_else_measured_once():
    def benchmark_of(**settings):
        return host_info.executor_info(
            ExecutorSettings(name="one", **settings),
            CAPACITY,
            key="k",
            registration=RegistrationId("s"),
            languages={},
            isolation=Isolation(level="bwrap+cgv2"),
        ).benchmark

    assert benchmark_of(benchmark=3.5) == 3.5
    assert 0.01 < benchmark_of() < 100
    assert benchmark_of() == benchmark_of() == host_info.measure_core_speed()


def test_executor_info_describes_this_machine():
    info = host_info.executor_info(
        ExecutorSettings(name="one", tags=("gpu",), owner="me"),
        CAPACITY,
        key="k",
        registration=RegistrationId("s"),
        languages={"c": "gcc 12"},
        isolation=Isolation(level="bwrap+cgv2"),
    )
    assert (info.name, info.slots, info.tags, info.owner) == ("one", 3, ("gpu",), "me")
    assert (info.cores, info.memory) == (4, 1 << 30)
    assert "Linux" in info.os
    assert info.cpu
    assert info.version
