"""A network namespace for each node, where packets can be dropped. Needs root, ``ip`` and ``nft``."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from accord.core.model.errors import Unavailable

REQUIRED_TOOLS = ("ip", "nft", "nsenter")
_NETNS_DIR = Path("/run/netns")


def run_tool(*argv: str, stdin: str | None = None) -> None:
    """Run a system tool. Raises Unavailable with its stderr if it fails."""
    process = subprocess.run(argv, input=stdin, capture_output=True, text=True, check=False)
    if process.returncode != 0:
        raise Unavailable(f"{' '.join(argv)}: {process.stderr.strip()}")


def probe_namespaces() -> str:
    """Try to create a network namespace. Return why that fails, or an empty string if it works."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    absent = [tool for tool in REQUIRED_TOOLS if shutil.which(tool) is None]
    if absent:
        return f"network namespaces need {', '.join(absent)} (Debian: iproute2, nftables)"
    network = Network()
    try:
        network.ensure_host("trial")
        network.heal()
    except Unavailable as error:
        return f"no network namespaces here: {error.message}"
    finally:
        with contextlib.suppress(Unavailable):  # setup may have failed partway
            network.remove()
    return ""


class Network:
    """A Linux bridge with one network namespace per named host."""

    def __init__(self) -> None:
        self._subnet = _find_free_subnet()
        self._bridge = f"acb{self._subnet}"
        self._hosts: dict[str, str] = {}
        self._drop_rules: list[str] = []

    @property
    def bridge_address(self) -> str:
        return f"10.213.{self._subnet}.254"

    def ensure_host(self, name: str) -> str:
        """Return a host's IP address, creating the host if needed. Raises Unavailable."""
        if name not in self._hosts:
            self._add_host(name)
        return self._hosts[name]

    def namespace_path(self, name: str) -> str:
        return str(_NETNS_DIR / f"{self._bridge}-{name}")

    def _add_host(self, name: str) -> None:
        number = len(self._hosts) + 1
        address, namespace = f"10.213.{self._subnet}.{number}", f"{self._bridge}-{name}"
        self._hosts[name] = address  # first, so that remove() cleans up a partial setup
        if number == 1:
            run_tool("ip", "link", "add", self._bridge, "type", "bridge")
            run_tool("ip", "addr", "add", f"{self.bridge_address}/24", "dev", self._bridge)
            run_tool("ip", "link", "set", self._bridge, "up")
        link = f"{self._bridge}v{number}"
        run_tool("ip", "netns", "add", namespace)
        run_tool(
            "ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", namespace
        )
        run_tool("ip", "link", "set", link, "master", self._bridge, "up")
        run_tool("ip", "-n", namespace, "addr", "add", f"{address}/24", "dev", "eth0")
        run_tool("ip", "-n", namespace, "link", "set", "eth0", "up")
        run_tool("ip", "-n", namespace, "link", "set", "lo", "up")

    def partition(
        self, name: str, others: Sequence[str], ports: Sequence[int] = (), *, one_way: bool = False
    ) -> None:
        """Silently drop packets between a host and ``others``: all, or only those to or from ``ports``.

        If ``one_way``, the host's own packets still arrive.
        """
        port_set = f"{{ {', '.join(map(str, ports))} }}" if ports else ""
        actions = (
            [f"tcp {end} {port_set} drop" for end in ("sport", "dport")] if ports else ["drop"]
        )
        address = self._hosts[name]
        for other in (self._hosts[o] for o in others):
            for a, b in [(other, address)] + ([] if one_way else [(address, other)]):
                self._drop_rules += [f"ip saddr {a} ip daddr {b} {end}" for end in actions]
        self._apply_rules()

    def heal(self) -> None:
        """Remove all partitions."""
        self._drop_rules.clear()
        self._apply_rules()

    def _apply_rules(self) -> None:
        hook = "type filter hook forward priority 0; policy accept;"
        lines = [
            f"table bridge {self._bridge} {{",
            "chain cut {",
            hook,
            *self._drop_rules,
            "}",
            "}",
        ]
        run_tool("nft", "-f", "-", stdin="\n".join([*self._delete_table_commands(), *lines, ""]))

    def _delete_table_commands(self) -> list[str]:
        """Return nft commands that delete the table. Adding it first avoids an error if it does not exist."""
        return [f"add table bridge {self._bridge}", f"delete table bridge {self._bridge}"]

    def remove(self) -> None:
        """Remove the namespaces and the bridge, even after a partial setup. Raises Unavailable."""
        hosts, self._hosts = self._hosts, {}
        for number, name in enumerate(hosts, 1):
            link = f"{self._bridge}v{number}"
            # Deleting the namespace removes it only asynchronously.
            if _interface_path(link).exists():
                run_tool("ip", "link", "del", link)
            if Path(self.namespace_path(name)).exists():
                run_tool("ip", "netns", "del", f"{self._bridge}-{name}")
        if hosts and _interface_path(self._bridge).exists():
            run_tool("ip", "link", "del", self._bridge)
            run_tool("nft", "-f", "-", stdin="\n".join([*self._delete_table_commands(), ""]))


def _find_free_subnet() -> int:
    """Return a subnet number that none of our bridges uses."""
    return next(n for n in range(os.getpid() % 200, 255) if not _interface_path(f"acb{n}").exists())


def _interface_path(name: str) -> Path:
    return Path("/sys/class/net", name)
