"""Verifies that programs with network access cannot reach this host or a judicator.

Such a sandbox shares the host's network, so only a firewall that matches sandbox uids can block it.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Sequence

from accord.config import is_loopback
from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB, Limits
from accord.executor.toolchains import sandbox_env
from accord.ports.sandbox import Command, SandboxProvider
from accord.sandbox.launch.code_bundle import read_source

CONNECT_TIMEOUT_SECONDS = 3.0
"""The timeout of a probe's connection attempt. It is needed because a firewall may drop packets
silently.
"""
_PROBE_LIMITS = Limits(wall=120.0, memory=512 * MIB)


def check_firewall(provider: SandboxProvider, judicators: Sequence[str], uids: range) -> None:
    """Raise SandboxError if a program with network access can reach the host's loopback or a judicator."""
    remote = [a for a in judicators if not is_loopback(a.rpartition(":")[0])]
    for address in remote:
        _require_reachable(address)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        loopback = f"127.0.0.1:{listener.getsockname()[1]}"
        reachable = _reachable_from_sandbox(provider, [loopback, *remote])
    if reachable:
        target = (
            "this machine's loopback"
            if reachable[0] == loopback
            else f"the judicator at {reachable[0]}"
        )
        raise SandboxError(
            f"sandbox.network is on, but programs with network can reach {target}. They could take over "
            f"the cluster. {_firewall_advice(provider, uids)} If you trust all users, set "
            "sandbox.network_unguarded to start the executor anyway."
        )


def _firewall_advice(provider: SandboxProvider, uids: range) -> str:
    if not provider.switches_uid:
        return (
            "Run the executor as root. Otherwise, programs have the uid of the executor, and a "
            "firewall cannot tell them apart."
        )
    return f"Use a firewall that blocks connections of the uids {uids[0]} to {uids[-1]} to it."


def _require_reachable(address: str) -> None:
    """Raise SandboxError if the judicator is down: the probe could not tell that from a firewall."""
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), CONNECT_TIMEOUT_SECONDS).close()
    except OSError as error:
        raise SandboxError(
            f"Cannot check whether the firewall protects the judicator at {address}, because it does "
            f"not respond: {error}."
        ) from error


def _reachable_from_sandbox(provider: SandboxProvider, addresses: Sequence[str]) -> list[str]:
    stdout = bytearray()
    probe = read_source("accord.sandbox.guest.network_probe")
    argv = ("python3", "-c", probe, str(CONNECT_TIMEOUT_SECONDS), *addresses)
    command = Command(argv=argv, env=sandbox_env(), limits=_PROBE_LIMITS)
    sandbox = provider.open(0, 16 * MIB, network=True)
    try:
        sandbox.run(command, stdout.extend, lambda _: None, threading.Event())
    finally:
        sandbox.close()
    *reachable, end_marker = stdout.decode(errors="replace").split() or [""]
    if end_marker != "tried":
        raise SandboxError(
            "Cannot check what programs with network can reach, because python3 did not run."
        )
    return reachable
