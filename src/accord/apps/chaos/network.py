"""A network namespace for each node, where packets can be dropped. Needs root, ``ip`` and ``nft``."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from accord.core.model.errors import Unavailable

TOOLS = ("ip", "nft", "nsenter")
_SPACES = Path("/run/netns")


def run(*argv: str, text: str | None = None) -> None:
    """Run a tool of the system. Raises Unavailable with what it says where it fails."""
    done = subprocess.run(argv, input=text, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Unavailable(f"{' '.join(argv)}: {done.stderr.strip()}")


def missing() -> str:
    """Try such a network, and return why this machine cannot have one; empty if it can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    absent = [tool for tool in TOOLS if shutil.which(tool) is None]
    if absent:
        return f"network namespaces need {', '.join(absent)} (Debian: iproute2, nftables)"
    network = Network()
    try:
        network.address("trial")
        network.heal()
    except Unavailable as error:
        return f"no network namespaces here: {error.message}"
    finally:
        with contextlib.suppress(Unavailable):  # what could not be made cannot be removed
            network.remove()
    return ""


class Network:
    """A bridge with one host for each name."""

    def __init__(self) -> None:
        self._number = _unused()
        self._bridge = f"acb{self._number}"
        self._hosts: dict[str, str] = {}
        self._cuts: list[str] = []

    @property
    def outside(self) -> str:
        return f"10.213.{self._number}.254"

    def address(self, name: str) -> str:
        """Of a host, which is made where there is none of the name. Raises Unavailable."""
        if name not in self._hosts:
            self._add(name)
        return self._hosts[name]

    def space(self, name: str) -> str:
        return str(_SPACES / f"{self._bridge}-{name}")

    def _add(self, name: str) -> None:
        number = len(self._hosts) + 1
        address, space = f"10.213.{self._number}.{number}", f"{self._bridge}-{name}"
        self._hosts[name] = address  # from now on there is something to remove
        if number == 1:
            run("ip", "link", "add", self._bridge, "type", "bridge")
            run("ip", "addr", "add", f"{self.outside}/24", "dev", self._bridge)
            run("ip", "link", "set", self._bridge, "up")
        link = f"{self._bridge}v{number}"
        run("ip", "netns", "add", space)
        run("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", space)
        run("ip", "link", "set", link, "master", self._bridge, "up")
        run("ip", "-n", space, "addr", "add", f"{address}/24", "dev", "eth0")
        run("ip", "-n", space, "link", "set", "eth0", "up")
        run("ip", "-n", space, "link", "set", "lo", "up")

    def cut(self, name: str, others: Sequence[str], ports: Sequence[int] = ()) -> None:
        """Drop every packet between a host and others, or all to and from some ports, silently."""
        chosen = f"{{ {', '.join(map(str, ports))} }}" if ports else ""
        ends = [f"tcp {end} {chosen} drop" for end in ("sport", "dport")] if ports else ["drop"]
        one = self._hosts[name]
        for other in (self._hosts[o] for o in others):
            for a, b in ((one, other), (other, one)):
                self._cuts += [f"ip saddr {a} ip daddr {b} {end}" for end in ends]
        self._apply()

    def heal(self) -> None:
        """Let everything through again."""
        self._cuts.clear()
        self._apply()

    def _apply(self) -> None:
        hook = "type filter hook forward priority 0; policy accept;"
        lines = [f"table bridge {self._bridge} {{", "chain cut {", hook, *self._cuts, "}", "}"]
        run("nft", "-f", "-", text="\n".join([*self._afresh(), *lines, ""]))

    def _afresh(self) -> list[str]:
        """Remove the table, be it there or not."""
        return [f"add table bridge {self._bridge}", f"delete table bridge {self._bridge}"]

    def remove(self) -> None:
        """Remove all of it, also where only a part was made. Raises Unavailable."""
        hosts, self._hosts = self._hosts, {}
        for number, name in enumerate(hosts, 1):
            link = f"{self._bridge}v{number}"
            if _link(link).exists():  # it would go with its namespace, but some time later
                run("ip", "link", "del", link)
            if Path(self.space(name)).exists():
                run("ip", "netns", "del", f"{self._bridge}-{name}")
        if hosts and _link(self._bridge).exists():
            run("ip", "link", "del", self._bridge)
            run("nft", "-f", "-", text="\n".join([*self._afresh(), ""]))


def _unused() -> int:
    """Return a number that no bridge of ours has."""
    return next(n for n in range(os.getpid() % 200, 255) if not _link(f"acb{n}").exists())


def _link(name: str) -> Path:
    return Path("/sys/class/net", name)
