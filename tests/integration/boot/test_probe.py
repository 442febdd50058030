"""The readiness endpoint of a node."""

import httpx
import pytest

from accord.boot.errors import BootError
from accord.boot.probe import serve_probes
from accord.cli.admin.launcher import find_free_ports


def test_a_probe_gets_the_current_fault_and_a_used_port_is_refused():
    (port,) = find_free_ports(1)
    faults = iter(["The node is starting.", ""])
    with serve_probes(port, lambda: next(faults)), httpx.Client(trust_env=False) as client:
        responses = [client.get(f"http://127.0.0.1:{port}/") for _ in range(2)]
        with pytest.raises(BootError, match=r"node\.probe_port"), serve_probes(port, str):
            pytest.fail("It serves.")
    assert [(response.status_code, response.text) for response in responses] == [
        (503, "The node is starting.\n"),
        (200, "It works.\n"),
    ]
