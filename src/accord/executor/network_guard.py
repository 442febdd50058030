"""Check that programs with network cannot reach this machine or the judicator.

Such a box shares the machine's network, so only a firewall that knows the boxes by their uids can keep it
off.
"""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Sequence

from accord.config import is_loopback
from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB, Limits
from accord.executor.toolchains import environment
from accord.ports.sandbox import Command, Sandbox
from accord.sandbox.launch.code_bundle import read_source

PATIENCE = 3.0
"""Seconds for a connection: a firewall may just drop what it does not let through."""
_LIMITS = Limits(wall=120.0, memory=512 * MIB)


def check_guarded(sandbox: Sandbox, judicators: Sequence[str], uids: range) -> None:
    """Raise SandboxError where a program with network reaches this machine's loopback or a judicator."""
    remote = [a for a in judicators if not is_loopback(a.rpartition(":")[0])]
    for address in remote:
        _check_there(address)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        loopback = f"127.0.0.1:{listener.getsockname()[1]}"
        found = _reached(sandbox, [loopback, *remote])
    if found:
        what = "this machine's loopback" if found[0] == loopback else f"the judicator at {found[0]}"
        raise SandboxError(
            f"sandbox.network is on, but programs with network can reach {what}. They could take over "
            f"the platform. {_advice(uids)} If you trust all users, set sandbox.network_unguarded "
            "to start the executor anyway."
        )


def _advice(uids: range) -> str:
    if os.geteuid() != 0:
        return (
            "Run the executor as root. Otherwise, programs have the uid of the executor, and a "
            "firewall cannot tell them apart."
        )
    return f"Use a firewall that blocks connections of the uids {uids[0]} to {uids[-1]} to it."


def _check_there(address: str) -> None:
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), PATIENCE).close()
    except OSError as error:
        raise SandboxError(
            f"Cannot check whether the firewall protects the judicator at {address}, because it does "
            f"not answer: {error}."
        ) from error


def _reached(sandbox: Sandbox, addresses: Sequence[str]) -> list[str]:
    """Return which of these addresses a box with network reaches."""
    said = bytearray()
    probe = read_source("accord.sandbox.guest.network_probe")
    argv = ("python3", "-c", probe, str(PATIENCE), *addresses)
    command = Command(argv=argv, env=environment(), limits=_LIMITS)
    box = sandbox.open(0, 16 * MIB, network=True)
    try:
        box.run(command, said.extend, lambda _: None, threading.Event())
    finally:
        box.close()
    *found, end = said.decode(errors="replace").split() or [""]
    if end != "tried":
        raise SandboxError(
            "Cannot check what programs with network can reach, because python3 did not run."
        )
    return found
