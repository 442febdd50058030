"""The networks of one run. Containers cannot reach each other, so a created network has at most one member.

For that member it is the default network, or none if it is internal.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Mapping, Set

import msgspec

from accord.apps.docker.config import NETWORK_ADVICE, Endpoint, NetworkConfig
from accord.apps.docker.container import make_id
from accord.apps.docker.errors import BadRequest, Conflict, Missing, Unsupported
from accord.client.workspace_model import HOST_NAME_PATTERN
from accord.ports.clock import Clock

_BRIDGE = "bridge"
_NONE = "none"
_DEFAULT_MODES = ("", "default")
_RESERVED_NAMES = (_BRIDGE, _NONE, "default", "host")
_HOST_NAME_PATTERN = re.compile(HOST_NAME_PATTERN)
_SHORT_ID_CHARS = 12


class Network(msgspec.Struct, frozen=True, kw_only=True):
    """A network, as Docker identifies it."""

    id: str
    config: NetworkConfig
    created_at: float

    @property
    def name(self) -> str:
        return self.config.name

    @property
    def is_predefined(self) -> bool:
        return self.name in (_BRIDGE, _NONE)


class Attachment(msgspec.Struct, frozen=True, kw_only=True):
    """A container's place on one network."""

    network: Network
    aliases: tuple[str, ...] = ()


class Membership(msgspec.Struct, frozen=True, kw_only=True):
    """A container's networks. ``mode`` is the ``NetworkMode`` that its client has asked for."""

    mode: str = "default"
    attachments: tuple[Attachment, ...] = ()

    @property
    def networks(self) -> list[Network]:
        return [attachment.network for attachment in self.attachments]

    @property
    def has_route(self) -> bool:
        """Whether the container can reach anything but itself."""
        return any(
            network.name != _NONE and not network.config.internal for network in self.networks
        )

    def list_host_names(self, container_name: str, container_id: str) -> list[str]:
        """Return the names for which Docker's DNS would give the container its own address."""
        names = []
        for attachment in self.attachments:
            if attachment.network.is_predefined:
                continue
            for name in (container_name, container_id[:_SHORT_ID_CHARS], *attachment.aliases):
                names += [name, f"{name}.{attachment.network.name}"]
        return list(filter(_HOST_NAME_PATTERN.fullmatch, dict.fromkeys(names)))


class Networks:
    """The table of networks, and of their members. Thread-safe. Its methods raise DaemonError."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.RLock()
        self._by_name: dict[str, Network] = {}
        self._memberships: dict[str, Membership] = {}
        """By the ID of the container."""

        self._add(NetworkConfig(name=_BRIDGE))
        self._add(NetworkConfig(name=_NONE, driver="null"))

    def create(self, config: NetworkConfig) -> Network:
        with self._lock:
            if config.name in self._by_name or config.name in _RESERVED_NAMES:
                raise Conflict(f"network with name {config.name} already exists")
            return self._add(config)

    def _add(self, config: NetworkConfig) -> Network:
        network = Network(id=make_id(), config=config, created_at=self._clock.now())
        self._by_name[network.name] = network
        return network

    def list_all(self) -> list[Network]:
        with self._lock:
            return list(self._by_name.values())

    def find(self, name: str) -> Network:
        """Return a network by its name, or by the start of its ID."""
        networks = self.list_all()
        matches = [network for network in networks if network.name == name]
        matches = matches or [network for network in networks if network.id.startswith(name)]
        if len(matches) != 1:
            raise Missing(f"network {name} not found")
        return matches[0]

    def remove(self, network: Network) -> None:
        """Forget a network. As in Docker, a stopped member stays, but cannot start again."""
        if network.is_predefined:
            raise BadRequest(f"{network.name} is a pre-defined network and cannot be removed")
        with self._lock:
            if self._by_name.get(network.name) is network:
                del self._by_name[network.name]

    def resolve(self, mode: str, endpoints: Mapping[str, Endpoint]) -> Membership:
        """Return the networks of a new container, from its ``NetworkMode`` and ``EndpointsConfig``."""
        # With only the default mode, Docker takes the networks from the endpoints.
        is_default = mode in _DEFAULT_MODES
        requested = dict(endpoints) if is_default and endpoints else {mode: Endpoint(), **endpoints}

        attachments = {}
        for name, endpoint in requested.items():
            attachment = self._attach(name, endpoint)
            attachments[attachment.network.name] = attachment

        if _NONE in attachments and len(attachments) > 1:
            raise BadRequest("A container on the network none cannot be on another one.")
        return Membership(mode=mode or "default", attachments=tuple(attachments.values()))

    def _attach(self, name: str, endpoint: Endpoint) -> Attachment:
        if name == "host" or name.startswith("container:"):
            raise Unsupported(f"the network {name}", NETWORK_ADVICE)

        network = self.find(_BRIDGE if name in _DEFAULT_MODES else name)
        if network.is_predefined and endpoint.aliases:
            raise BadRequest("network-scoped aliases are only supported for user-defined networks")
        for alias in endpoint.aliases:
            if not _HOST_NAME_PATTERN.fullmatch(alias):
                raise Unsupported(f"the network alias {alias!r}", "Use a host name.")
        return Attachment(network=network, aliases=endpoint.aliases)

    def check_vacant(self, membership: Membership, lost_ids: Set[str]) -> None:
        """Raise Unsupported if a new container would be a second member. Lost ones never run again."""
        for network in membership.networks:
            if not network.is_predefined and self.list_members(network) - lost_ids:
                raise Unsupported(
                    f"a second container on the network {network.name}",
                    "Remove the first one, or run programs that talk to each other in one container.",
                )

    def join(self, container_id: str, membership: Membership) -> None:
        """Make a container a member until it leaves. The caller serializes this with ``check_vacant``."""
        with self._lock:
            self._memberships[container_id] = membership

    def leave(self, container_id: str) -> None:
        """Idempotent."""
        with self._lock:
            self._memberships.pop(container_id, None)

    def get_membership(self, container_id: str) -> Membership:
        """Return a container's networks. It has none once it has left."""
        with self._lock:
            return self._memberships.get(container_id, Membership())

    def list_members(self, network: Network) -> set[str]:
        """Return the IDs of a network's containers, whether or not they run."""
        with self._lock:
            return {
                container_id
                for container_id, membership in self._memberships.items()
                if network in membership.networks
            }
