"""Settings: one group per concern, each field with its unit, default and reason.

A file (TOML), the environment (``ACCORD_GROUP_FIELD``) and the command line (``--group-field``) say
the same things; the later wins. ``load`` merges them and checks the whole once.
"""

from __future__ import annotations

import ast
import functools
import importlib.util
import ipaddress
import re
import socket
import sys
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, get_args, get_origin

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS
from accord.core.model.limits import CAPS, Limits
from accord.core.model.policy import Policy
from accord.core.model.spec import ISOLATION_LEVELS
from accord.core.scheduling.executor import FASTEST, base_of
from accord.core.scheduling.reputation import MOST_ASKED, AuditPolicy, TrustPolicy
from accord.ports.sandbox import Mount

_ADDRESS = re.compile(r"(\[[0-9a-fA-F:.]+\]|[^\s:/=,\[\]]+):[0-9]{1,5}")
_MEMBER = re.compile(r"[^\s=,]+=" + _ADDRESS.pattern)
_ORIGIN = re.compile(r"https?://[^/\s]+")
_POOL = re.compile(r"[a-z]([a-z0-9-]{0,38}[a-z0-9])?")
_TARGET = re.compile(r"([a-z0-9-]+/)?[A-Za-z0-9][A-Za-z0-9._-]*")
_TOOLCHAIN = re.compile(r"[a-z]+@[A-Za-z0-9][A-Za-z0-9._-]{0,31}")


def misconfigured(message: str) -> Invalid:
    """Return the error for settings with which Accord cannot work."""
    return Invalid(message, field="configuration")


POLICY = Policy(retry_jitter=0.2)
"""The default of ``policy``. The core itself adds no random pauses, so that its tests are exact."""


class JudicatorSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The judicator's process."""

    name: str = "judicator"
    """The name of the judicator in the cluster."""
    socket: str = ""
    """The path of the Unix socket of ``accord up``. Empty: ``run/judicator.socket`` in the data directory."""
    host: str = "127.0.0.1"
    """The address to listen on for the other nodes of a cluster. The default is all addresses, if
    ``node.host`` is not a loopback address."""
    port: int = 7001
    """The port for the other nodes of a cluster, and for machines that join ``accord up``."""
    join: bool = False
    """Let other machines join ``accord up`` and run its tasks. ``accord up --join`` sets it."""
    lease: float = 15.0
    """An executor is lost after so many seconds without a report."""
    reconnect: float = 3.0
    """An executor is lost after so many seconds without a connection."""
    term: float = 10.0
    """Seconds after which a leader that does not answer is replaced."""
    sweep: float = 1.0
    """The longest pause between two runs of a background job of the leader, in seconds."""
    finish_bytes: int = 256 << 20
    """The highest number of bytes of results that a finishing task gets."""
    blob_grace: float = 86400.0
    """Seconds after which an uploaded blob is deleted if no task uses it."""
    upload_space: int = 16 << 30
    """Bytes on disk for uploads that are not finished. One user can use half of them, so this also limits
    the size of an upload. Executors have as many again for results."""
    user_storage: int = 0
    """Bytes that one user can store: tasks, results and files together. 0: a quarter of the disk."""
    disk_reserve: int = 0
    """Bytes on disk that are kept for results, logs and deleting. New tasks are refused if less is free. 0: a
    twentieth of the disk, at most 1 GiB."""
    webhooks: tuple[str, ...] = ()
    """Addresses that webhooks of tasks and batches can call, with all below them, such as
    ``https://example.org/hooks/``. Empty: none."""
    weakest_isolation: str = "bwrap+poll"
    """The weakest isolation that is allowed for tasks that do not ask for one."""
    metrics_port: int = 0
    """The port for the metrics of this process. 0: no metrics."""
    metrics_host: str = "127.0.0.1"
    """The address to listen on for metrics. Other machines need a token."""


class LanguageSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One more version of a language."""

    name: str
    """The name of the language, ``@``, and the version: ``python@3.12``."""
    mounts: tuple[str, ...] = ()
    """Directories of the host that its tasks can read. Programs in them, or in their ``bin``, come first
    on PATH. ``~`` is the home directory of the executor."""
    env: Mapping[str, str] = {}
    """More environment variables."""
    probe: tuple[str, ...] = ()
    """The command that prints the version in its first line. Empty: the usual command of the language."""


class ExecutorSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The executor's process."""

    name: str = ""
    """The name of the executor. It must be unique in the cluster. Empty: the name of the host."""
    owner: str = ""
    """The owner of the machine. Tasks can ask for replicas on machines of different owners."""
    slots: int = 0
    """How many tasks run at the same time, at most 1,000. 0: one per core."""
    tags: tuple[str, ...] = ()
    """Tags, such as ``gpu``. Tasks can ask for them."""
    poll: float = 5.0
    """How long a request for tasks waits if there are none, in seconds."""
    drain: float = 30.0
    """Seconds that running tasks get to finish after SIGTERM. Other executors then run the rest."""
    first_uid: int = 200_000
    """If the executor runs as root, slot n uses this user id plus n. Judges use the same plus 1,000."""
    lease: float = 15.0
    """Must be the same as the lease of the judicator, in seconds."""
    cache_bytes: int = 1 << 30
    """Bytes on disk for the cache of inputs and compiled programs. 0: no cache."""
    environment_bytes: int = 4 << 30
    """Bytes on disk for the environments of tasks. What was used longest ago makes room."""
    languages: tuple[LanguageSettings, ...] = ()
    """More versions of languages; see docs/howto/toolchains.md."""
    benchmark: float = 0.0
    """The speed of one core, for credit. A typical core has 1. 0: the executor measures it at its start."""
    metrics_port: int = 0
    """The port for the metrics of this process. 0: no metrics."""
    metrics_host: str = "127.0.0.1"
    """The address to listen on for metrics. Other machines need a token."""


class SandboxSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The box."""

    kind: str = "auto"
    """The kind of box: ``bwrap``, ``bwrap-root`` or ``landlock``. ``auto`` takes the first of these that
    works here. ``unsafe-none`` runs programs without a box: they can do everything that their user
    can do."""
    bwrap: str = ""
    """The path of bubblewrap. Empty: search PATH, then use the one that came with the package."""
    scratch: str = ""
    """The directory for boxes of the kinds ``landlock`` and ``unsafe-none``. Every user must be able to
    create folders there. Empty: the directory for temporary files."""
    mounts: tuple[Mount, ...] = ()
    """More directories of the host that all boxes can see, such as toolchains or data."""
    network: bool = False
    """Allow the network for tasks that ask for it (``policy.network_allowed`` must be on too). The
    executor starts only if a firewall protects the platform from such tasks."""
    network_unguarded: bool = False
    """Start without this protection. A program with network can then take over the platform."""
    cgroup: str = "auto"
    """How memory and CPU time are measured: ``auto``, ``v2``, ``v1`` or ``poll``."""
    warm: bool = True
    """Start Python programs as forks of a Python that has started in their box. This takes a third of the
    time."""
    archive_bytes: int = 512 << 20
    """The highest number of bytes of an unpacked zip file."""
    archive_entries: int = 20_000
    """The highest number of files and folders in a zip file."""
    kept_files: int = 1_000
    """The highest number of files that one replica can keep."""
    kept_bytes: int = 256 << 20
    """The highest number of bytes of all kept files of one replica."""


_HELD = 1024
DOORS = ("sandboxfusion", "piston", "judge0", "mcp")


class GatewaySettings(msgspec.Struct, frozen=True, kw_only=True):
    """The gateway's process."""

    host: str = "127.0.0.1"
    """The address to listen on for the website and the API. Other machines need a token."""
    port: int = 7000
    """The port of the website and the API."""
    processes: int = 1
    """The number of worker processes."""
    concurrency: int = 500
    """How many requests one process handles at the same time. With tokens, one user can use a fifth of
    them. If there are more connections, whoever has the most loses the oldest ones."""
    tokens: bool = False
    """Users need a token. This is always on if other machines can reach the gateway."""
    tls: bool = False
    """Use HTTPS with a certificate that Accord makes for itself. Browsers warn about it once."""
    certificate: str = ""
    """The file with the certificate for HTTPS, as PEM. If it is replaced, the new one is used within a
    minute."""
    key: str = ""
    """The file with the private key of the certificate. Empty: it is in the same file."""
    largest_body: int = 64 << 20
    """The largest request in bytes. Larger ones get the status 413. A JSON document has at most 4 MiB."""
    doors: tuple[str, ...] = ()
    """APIs of other services that run code, for programs that use these: ``sandboxfusion``, ``piston``,
    ``judge0`` and ``mcp``."""
    origins: tuple[str, ...] = ()
    """Other websites whose pages can use the API with a token, such as ``https://editor.example.org``."""
    debug: bool = True
    """Start the debug service: the same API for administrators, with more details in its answers."""
    debug_host: str = "127.0.0.1"
    """The address to listen on for the debug service. Other machines need a token."""
    debug_port: int = 0
    """The port of the debug service. 0: the port of the website plus two."""

    @property
    def secure(self) -> bool:
        """True if browsers reach the website by HTTPS."""
        return self.tls or bool(self.certificate)

    @property
    def fronted(self) -> bool:
        """True if another process takes the connections (``gateway.proxy``)."""
        return self.secure or bool(self.doors)

    @property
    def held(self) -> int:
        """How many requests of doors may wait at the same time, in addition to ``concurrency``."""
        return _HELD * self.processes if "sandboxfusion" in self.doors else 0


class NodeSettings(msgspec.Struct, frozen=True, kw_only=True):
    """A node of a cluster: which machine it is to the others."""

    role: str = ""
    """``judicator``, ``executor`` or ``gateway``. ``accord node`` sets it. Empty: the whole platform on
    this machine."""
    name: str = ""
    """The name of the node. It must be unique in the cluster. Empty: the name of the host."""
    host: str = ""
    """The name or address at which other nodes reach this one. Empty: the name of the host."""
    leave_on_stop: bool = False
    """Leave the cluster forever when the node is stopped."""
    join: str = ""
    """The join token for the first start, or the path of a file that has it. ``accord token create --node
    ROLE`` creates one."""
    judicators: tuple[str, ...] = ()
    """Addresses of judicators as ``host:port``. Empty: those in the join token, and later those that the
    node knows."""
    authority: str = ""
    """The folder with the certificate authority of ``accord cluster init``, for judicators that start at
    the same time. Empty: it is in the data directory."""
    certificate_days: float = 90.0
    """How long certificates of nodes are valid, in days. Nodes renew them after two thirds of this time."""
    tls: bool = True
    """Use TLS between nodes. Without TLS, a cluster works only on one machine, and every user of this machine
    can do everything in it."""


class EtcdSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The node's etcd: a member on judicators, a gateway to the members elsewhere. A judicator that is told
    of no other begins a cluster of its own.
    """

    program: str = ""
    """The path of etcd. Empty: search PATH, then use the extra ``cluster-test``."""
    client_port: int = 2379
    """The port for clients. On gateways, only their own machine can use it."""
    peer_port: int = 2380
    """The port for other members of etcd."""
    members: tuple[str, ...] = ()
    """All first judicators as ``name=host:peer_port``. The list must be the same on each of them."""
    join: tuple[str, ...] = ()
    """Addresses of judicators as ``host:client_port``. One that answers is enough. With this setting, the
    node never starts a new cluster."""
    discover: str = ""
    """A DNS name with the addresses of all judicators. They must use the same ports."""
    initial_size: int = 0
    """How many judicators start the cluster together if ``discover`` is set. 0: one starts it, and the
    others join."""


class MongodbSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The mongod of a judicator's node."""

    program: str = ""
    """The path of mongod. Empty: search PATH, then use the extra ``cluster-test``."""
    port: int = 27017
    """The port of MongoDB."""
    cache: float = 0.25
    """Memory for the cache of MongoDB, in GiB."""
    key: str = ""
    """A file with the key that all members share. Empty: the first member creates a key."""
    patience: float = 20.0
    """How long the first members wait for the other ones at the start, in seconds. Later members join the
    running cluster."""
    replace_after: float = 60.0
    """A new member can replace a member that has not answered for so many seconds."""
    hung: float = 30.0
    """MongoDB is restarted if it has not answered for so many seconds."""


class Pool(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a pool."""

    name: str
    """The unique name of the pool. The names of its executors begin with it."""
    scaler: str = "local"
    """``local`` starts processes on this machine. ``kubernetes`` and ``swarm`` use a cluster. With ``none``,
    another program such as KEDA reads the wanted number, and starts and stops the executors."""
    target: str = ""
    """The Deployment of ``kubernetes`` as ``NAMESPACE/NAME``, or the service that ``swarm`` copies. Empty:
    the name of the pool, in the namespace of the judicator."""
    slots: int = 0
    """Slots of each ``local`` executor. 0: like ``executor.slots``."""
    minimum: int = 0
    """The number of executors that stay if there are no tasks."""
    maximum: int = 1
    """The highest number of executors, including drained ones."""
    cooldown: float = 60.0
    """Seconds to wait before executors are stopped."""
    patience: float = 300.0
    """Seconds to wait for a new or lost executor before another one is started."""
    tasks_per_slot: int = 1
    """Start a new slot for so many waiting tasks. Use a higher number for short tasks."""
    dry_run: bool = False
    """Only show the decisions, and do not start or stop executors."""


class ScalingSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Executors that come and go with the work."""

    pools: tuple[Pool, ...] = ()
    """The pools of executors that Accord starts and stops; see docs/howto/scale.md."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """All of them."""

    data: str = ""
    """The data directory. Empty: ``$XDG_DATA_HOME/accord``."""
    log_level: str = "info"
    """The lowest level of log entries: ``debug``, ``info``, ``warning`` or ``error``."""
    node: NodeSettings = NodeSettings()
    etcd: EtcdSettings = EtcdSettings()
    mongodb: MongodbSettings = MongodbSettings()
    judicator: JudicatorSettings = JudicatorSettings()
    executor: ExecutorSettings = ExecutorSettings()
    sandbox: SandboxSettings = SandboxSettings()
    gateway: GatewaySettings = GatewaySettings()
    caps: Limits = CAPS
    """The highest limits that tasks can ask for."""
    policy: Policy = POLICY
    trust: TrustPolicy = TrustPolicy()
    """Rules for the trust in executors."""
    audits: AuditPolicy = AuditPolicy()
    """Rules for audits of executors that gave wrong results."""
    scaling: ScalingSettings = ScalingSettings()


def load(path: Path | None, env: Mapping[str, str], overrides: Mapping[str, Any]) -> Settings:
    """Merge file, environment and overrides, and check the whole. Raises Invalid, naming the setting."""
    layers = [("the environment", _from_env(env)), ("the command line", overrides)]
    if path is not None:
        layers.insert(0, (str(path), _read(path)))
    values: dict[str, Any] = {}
    for source, layer in layers:
        _check(source, layer)
        _merge(values, layer)
    if "caps" in values:  # a cap that is set leaves the others, which are not Limits' own defaults
        values["caps"] = msgspec.structs.asdict(CAPS) | values["caps"]
    if "policy" in values:  # likewise
        values["policy"] = {"retry_jitter": POLICY.retry_jitter} | values["policy"]
    settings = msgspec.convert(values, Settings, strict=False)
    if settings.judicator.weakest_isolation not in ISOLATION_LEVELS:
        known = ", ".join(ISOLATION_LEVELS)
        raise misconfigured(f"judicator.weakest_isolation must be one of {known}.")
    if settings.executor.lease > settings.judicator.lease:
        raise misconfigured(
            f"executor.lease ({settings.executor.lease:g}) must not be more than judicator.lease "
            f"({settings.judicator.lease:g}), else executors are lost between two signs of life."
        )
    if settings.judicator.socket and not settings.judicator.socket.startswith("/"):
        raise misconfigured("judicator.socket must be a path that begins with /.")
    if settings.gateway.debug_port == settings.gateway.port:
        raise misconfigured("gateway.debug_port must be another than gateway.port.")
    if unknown := set(settings.gateway.doors) - set(DOORS):
        known = ", ".join(DOORS)
        raise misconfigured(f"gateway.doors: {min(unknown)!r} must be one of {known}.")
    for origin in settings.gateway.origins:
        if not _ORIGIN.fullmatch(origin):
            raise misconfigured(
                f"gateway.origins: {origin!r} must look like https://editor.example.org."
            )
    _check_trust(settings)
    _check_node(settings.node)
    _check_etcd(settings.etcd)
    _check_languages(settings.executor.languages)
    _check_pools(settings)
    return settings


SCALERS = {"local": "", "kubernetes": "kubernetes", "swarm": "docker", "none": ""}
"""The scalers that may start a pool's executors, each with the module that it needs."""


def _check_pools(settings: Settings) -> None:
    names = [pool.name for pool in settings.scaling.pools]
    for pool in settings.scaling.pools:
        wrong = _wrong_of_pool(pool, in_cluster=bool(settings.node.role))
        if names.count(pool.name) > 1:
            wrong = "there are two of that name"
        if wrong:
            raise misconfigured(f"scaling.pools, {pool.name!r}: {wrong}.")


def _wrong_of_pool(pool: Pool, *, in_cluster: bool) -> str:
    """Return what is wrong with a pool, for a person; empty if nothing is."""
    if not _POOL.fullmatch(pool.name):
        return "name must be at most 40 small letters, digits and -, and begin with a letter"
    if pool.scaler not in SCALERS:
        return f"scaler must be one of {', '.join(SCALERS)}"
    if not 0 <= pool.minimum <= pool.maximum:
        return "minimum must lie between 0 and maximum"
    if pool.cooldown < 0 or pool.patience <= 0 or pool.slots < 0:
        return "cooldown and slots must not be negative, and patience must be more than 0"
    if pool.tasks_per_slot < 1:
        return "tasks_per_slot must be at least 1"
    if pool.target and not (pool.scaler in _TARGETS and _TARGET.fullmatch(pool.target)):
        return (
            "target is a Deployment or service, as NAME or NAMESPACE/NAME, for those scalers alone"
        )
    if in_cluster and pool.scaler == "local":
        return (
            "the scaler local is for a platform of one machine (accord up). In a cluster start more "
            "nodes, or choose another scaler"
        )
    if SCALERS[pool.scaler] and importlib.util.find_spec(SCALERS[pool.scaler]) is None:
        return f"its scaler needs a client. Install it: pip install 'accord[{pool.scaler}]'"
    return ""


def check_alone(settings: Settings) -> None:
    """Raise Invalid where a platform of one machine has pools that only a cluster can have."""
    for pool in settings.scaling.pools:
        if pool.scaler in _TARGETS:
            raise misconfigured(
                f"scaling.pools, {pool.name!r}: the scaler {pool.scaler} is for a cluster: no other machine "
                "reaches the judicator of accord up. Start judicators with accord node, or choose the scaler "
                "local."
            )


_TARGETS = ("kubernetes", "swarm")
"""Scalers that are told what to scale."""


def _check_languages(given: Sequence[LanguageSettings]) -> None:
    names = [one.name for one in given]
    for name in names:
        if not _TOOLCHAIN.fullmatch(name) or base_of(name) not in PRESETS:
            raise misconfigured(
                f"executor.languages: {name!r} must be a language, @, and letters, digits or dots, "
                "such as python@3.12."
            )
        if names.count(name) > 1:
            raise misconfigured(f"executor.languages has {name} twice.")


def _check_node(node: NodeSettings) -> None:
    for given in node.judicators:
        if not _ADDRESS.fullmatch(given):
            raise misconfigured(f"node.judicators: {given!r} must look like 10.0.0.1:7001.")
    if not node.certificate_days > 0:
        raise misconfigured("node.certificate_days must be more than 0.")


def _check_etcd(etcd: EtcdSettings) -> None:
    forms = {"members": (_MEMBER, "n1=10.0.0.1:2380"), "join": (_ADDRESS, "10.0.0.1:2379")}
    for name, (form, example) in forms.items():
        for given in getattr(etcd, name):
            if not form.fullmatch(given):
                raise misconfigured(f"etcd.{name}: {given!r} must look like {example}.")
    if etcd.members and (etcd.join or etcd.discover):
        raise misconfigured(
            "etcd.members is for judicators that begin together. Leave it out where etcd.join or "
            "etcd.discover says how the others are found."
        )
    if etcd.initial_size and not etcd.discover:
        raise misconfigured("etcd.initial_size needs etcd.discover.")


def _check_trust(settings: Settings) -> None:
    trust, benchmark = settings.trust, settings.executor.benchmark
    for name in ("daily_quota", "quarantine_after"):
        if getattr(trust, name) < 1:
            raise misconfigured(f"trust.{name} must be at least 1.")
    if not 0 <= trust.check_floor <= 1:
        raise misconfigured("trust.check_floor must lie between 0 and 1.")
    if not 0 <= settings.audits.sample <= MOST_ASKED:
        raise misconfigured(f"audits.sample must lie between 0 and {MOST_ASKED}.")
    if not 0 <= benchmark <= FASTEST:
        raise misconfigured(f"executor.benchmark must lie between 0 and {FASTEST:g}.")


@functools.lru_cache(maxsize=256)  # each request asks
@functools.lru_cache(maxsize=64)  # a gateway asks at each request
def is_loopback(host: str) -> bool:
    """Return whether only this machine can reach what listens at ``host``.

    >>> [is_loopback(h) for h in ("127.0.0.1", "[::1]", "localhost", "0.0.0.0", "example.org")]
    [True, True, True, False, False]
    """
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"


def debug_service(gateway: GatewaySettings) -> GatewaySettings | None:
    """Return the debug service of a gateway as a gateway of its own; None where there is to be none. It
    needs tokens wherever the site does.

    >>> found = debug_service(GatewaySettings(host="10.0.0.1", port=80))
    >>> found.host, found.port, found.tokens
    ('127.0.0.1', 82, True)
    """
    if not gateway.debug:
        return None
    hosts = (gateway.host, gateway.debug_host)
    return msgspec.structs.replace(
        gateway,
        host=gateway.debug_host,
        port=gateway.debug_port or gateway.port + 2,
        tokens=gateway.tokens or not all(map(is_loopback, hosts)),
    )


def reachable(host: str) -> str:
    """Return the host by which this machine reaches what listens on ``host``.

    >>> reachable("0.0.0.0"), reachable("::"), reachable("10.1.2.3")
    ('127.0.0.1', '::1', '10.1.2.3')
    """
    return {"0.0.0.0": "127.0.0.1", "::": "::1", "localhost": "127.0.0.1"}.get(host, host)  # noqa: S104  # compared, not bound


def address(host: str, port: int) -> str:
    """Return ``host:port``, with brackets around an address of IPv6.

    >>> address("::1", 7001)
    '[::1]:7001'
    """
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def network_url(settings: GatewaySettings) -> str:
    """Return the site's URL for other machines where it listens on all addresses; empty where it does not, or
    this machine has no network.
    """
    if settings.host not in ("0.0.0.0", "::"):  # noqa: S104  # compared, not bound
        return ""
    host = network_address(six=":" in settings.host)
    scheme = "https" if settings.secure else "http"
    return f"{scheme}://{address(host, settings.port)}" if host else ""


def network_address(*, six: bool = False) -> str:
    """Return the address of this machine on its way to others; empty if it has no network."""
    with socket.socket(socket.AF_INET6 if six else socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("2001:db8::1" if six else "192.0.2.1", 9))  # which sends nothing
        except OSError:
            return ""
        return str(probe.getsockname()[0])


def own_judicator(settings: Settings) -> str:
    """Return the address at which this machine reaches its own judicator: a path, in a cluster ``host:port``.

    >>> own_judicator(Settings(data="/data"))
    '/data/run/judicator.socket'
    """
    judicator = settings.judicator
    if settings.node.role:
        return address(reachable(judicator.host), judicator.port)
    return judicator.socket or str(Path(settings.data) / "run" / "judicator.socket")


def dump(settings: Settings) -> str:
    return msgspec.json.format(msgspec.json.encode(settings), indent=2).decode()


def _read(path: Path) -> dict[str, Any]:
    try:
        text = path.read_text(encoding="utf-8")
        parsed = msgspec.json.decode(text) if path.suffix == ".json" else tomllib.loads(text)
    except OSError as error:
        raise misconfigured(f"Cannot read {path}: {error.strerror}.") from error
    except (tomllib.TOMLDecodeError, msgspec.DecodeError, UnicodeDecodeError) as error:
        raise misconfigured(f"{path} cannot be parsed: {error}.") from error
    if not isinstance(parsed, dict):
        raise misconfigured(f"{path} must hold a table.")
    return parsed


def _check(source: str, layer: Mapping[str, Any]) -> None:
    """Raise Invalid where a setting is unknown or has a wrong value; every setting may be absent."""
    unknown = _unknown(layer, Settings)
    if unknown:
        raise misconfigured(f"There is no setting {unknown}, which is in {source}.")
    try:
        msgspec.convert(layer, Settings, strict=False)
    except msgspec.ValidationError as error:
        raise misconfigured(f"The configuration in {source} is not valid: {error}.") from error


def _unknown(values: Mapping[str, Any], kind: type[msgspec.Struct]) -> str | None:
    """Return the first name in ``values`` that ``kind`` does not have, None where it has them all."""
    known = {field.name: field.type for field in msgspec.structs.fields(kind)}
    for name, value in values.items():
        if name not in known:
            return name
        kind_of = known[name]
        parts = value if isinstance(value, list) else [value]
        if get_origin(kind_of) is tuple:
            kind_of = get_args(kind_of)[0]
        for part in parts if _is_group(kind_of) else ():
            below = _unknown(part, kind_of) if isinstance(part, Mapping) else None
            if below:
                return f"{name}.{below}"
    return None


def _is_group(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, msgspec.Struct)


def _from_env(env: Mapping[str, str]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for field in msgspec.structs.fields(Settings):
        prefix = f"ACCORD_{field.name.upper()}"
        if not _is_group(field.type):
            if prefix in env:
                found[field.name] = env[prefix]
            continue
        kinds = {one.name: one.type for one in msgspec.structs.fields(field.type)}
        for variable, value in env.items():
            if variable.startswith(prefix + "_"):
                name = variable[len(prefix) + 1 :].lower()
                found.setdefault(field.name, {})[name] = from_text(kinds.get(name), value)
    return found


def from_text(kind: Any, text: str) -> Any:
    """Return the value that the text of a variable or an option stands for, if the setting has that type.

    A list of words is separated by commas, a list of tables is JSON; of the rest ``load`` makes
    numbers and such.

    >>> from_text(tuple[str, ...], "lab, gpu"), from_text(tuple[str, ...], ""), from_text(int, "7")
    (['lab', 'gpu'], [], '7')
    """
    if get_origin(kind) is not tuple:
        return text
    if get_args(kind)[0] is str:
        return [word.strip() for word in text.split(",") if word.strip()]
    try:
        return msgspec.json.decode(text or "[]")
    except msgspec.DecodeError as error:
        raise misconfigured(
            f"{text!r} is not valid JSON, which this setting needs here: {error}."
        ) from error


def _merge(into: dict[str, Any], more: Mapping[str, Any]) -> None:
    for key, value in more.items():
        if isinstance(value, Mapping) and isinstance(into.get(key), dict):
            _merge(into[key], value)
        else:
            into[key] = dict(value) if isinstance(value, Mapping) else value


def field_docs(type_: type[msgspec.Struct]) -> dict[str, str]:
    """Return the docstring under each field of a struct, on one line; empty where there is none."""
    found: dict[str, str] = {}
    for cls in reversed(type_.__mro__[: type_.__mro__.index(msgspec.Struct)]):
        body = _classes(str(sys.modules[cls.__module__].__file__))[cls.__name__].body
        for node, following in zip(body, [*body[1:], None], strict=True):
            if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
                text = ""
                if isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant):
                    text = " ".join(str(following.value.value).split())
                found[node.target.id] = text
    return found


@functools.cache
def _classes(path: str) -> dict[str, ast.ClassDef]:
    tree = ast.parse(Path(path).read_text(encoding="utf-8"))
    return {node.name: node for node in tree.body if isinstance(node, ast.ClassDef)}
