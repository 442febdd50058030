"""Downloads NumPy from a directory that stands in for the package index."""

from __future__ import annotations

import io
import multiprocessing
import tarfile
import zipfile
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pytest

from accord.client.environments import PythonTarget
from accord.grader.trials.package_archives import CannotProvide, fetch_numpy, merge_archives

TARGET = PythonTarget("3.11", "aarch64", needs_interpreter=False)


@pytest.fixture
def index(tmp_path: Path, monkeypatch) -> Path:
    """An empty index, and an empty cache. Without a PATH, pip is used even if uv is installed."""
    (directory := tmp_path / "index").mkdir()
    variables = {
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": str(directory),
        "PIP_CONSTRAINT": "",
        "PATH": "",
    }
    for name, value in {**variables, "XDG_CACHE_HOME": str(tmp_path / "cache")}.items():
        monkeypatch.setenv(name, value)
    return directory


def add_wheel(index: Path) -> Path:
    path = index / "numpy-1.0-cp311-cp311-manylinux_2_28_aarch64.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        wheel.writestr("numpy/__init__.py", "")
        wheel.writestr("numpy.libs/blas.so", "")
        wheel.writestr(
            "numpy-1.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: numpy\nVersion: 1.0"
        )
        wheel.writestr("numpy-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: false")
        wheel.writestr("numpy-1.0.dist-info/RECORD", "")
    return path


def list_names(archive: bytes) -> list[str]:
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return tar.getnames()


def test_processes_share_one_download_for_the_servers_python(index, tmp_path, monkeypatch):
    wheel = add_wheel(index)
    monkeypatch.setenv("PIP_LOG", str(log := tmp_path / "pip.log"))

    with ProcessPoolExecutor(3, multiprocessing.get_context("spawn")) as pool:
        (archive,) = set(pool.map(fetch_numpy, [TARGET] * 3))
    wheel.unlink()

    assert {"numpy/__init__.py", "numpy.libs/blas.so"} <= set(list_names(archive))
    assert log.read_text().count("Successfully installed") == 1
    assert fetch_numpy(TARGET) == archive


def test_a_failure_does_not_outlast_its_cause(index):
    with pytest.raises(CannotProvide):
        fetch_numpy(TARGET)
    add_wheel(index)
    assert fetch_numpy(TARGET)


def test_a_merged_archive_leaves_the_bytecode_of_packages_to_the_executor():
    names = ["a/b.py", ".python/lib/__pycache__/os.pyc", "a/__pycache__/b.pyc"]
    with tarfile.open(fileobj=(own := io.BytesIO()), mode="w") as tar:
        for name in names:
            tar.addfile(tarfile.TarInfo(name))
    own.seek(0)

    merge_archives([own], merged := io.BytesIO())

    assert list_names(merged.getvalue()) == names[:2]
