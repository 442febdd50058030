"""One cluster for this directory, and a fresh namespace for each test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from accord import __version__
from tests.release.kubernetes.cluster import Cluster, open_cluster
from tests.release.kubernetes.installation import Installation


@pytest.fixture(scope="package")
def cluster() -> Iterator[Cluster]:
    with open_cluster() as running:
        running.load_image(__version__)
        yield running


@pytest.fixture
def installation(cluster: Cluster, tmp_path) -> Iterator[Installation]:
    """The empty namespace ``accord``. Its pods and their logs are printed at the end."""
    new = Installation(cluster, tmp_path)
    new.delete_namespace()
    cluster.control("volumes", 3)
    yield new
    new.print_state()
    new.delete_namespace()
