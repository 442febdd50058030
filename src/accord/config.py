"""Settings, grouped by component.

A TOML file, the environment (``ACCORD_GROUP_FIELD``) and the command line (``--group-field``) can all set
the same values, in increasing order of precedence. ``load`` merges and validates them.
"""

from __future__ import annotations

import ast
import copy
import functools
import ipaddress
import math
import os
import pkgutil
import re
import socket
import sys
import tomllib
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Any, ClassVar, Self, get_args, get_origin
from urllib.parse import urlsplit

import msgspec

from accord.client.nesting import TooDeep, parse_nested
from accord.client.text import BadText, read_text
from accord.core.model import units
from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS
from accord.core.model.limits import DEFAULT_MAX_LIMITS, Limits
from accord.core.model.output_files import MAX_OUTPUT_FILES
from accord.core.model.policy import Policy
from accord.core.model.spec import ISOLATION_LEVELS
from accord.core.scheduling.executor import toolchain_language
from accord.core.scheduling.reputation import MAX_AUDIT_SAMPLE, AuditPolicy, TrustPolicy
from accord.ports.sandbox import Mount
from accord.system.cgroups import read_memory_limits

_ADDRESS_PATTERN = re.compile(r"(\[[0-9a-fA-F:.]+\]|[^\s:/=,\[\]]+):[0-9]{1,5}")
_ETCD_MEMBER_PATTERN = re.compile(r"[^\s=,]+=" + _ADDRESS_PATTERN.pattern)
_WEBHOOK_SECRET_PATTERN = re.compile(
    r"whsec_([A-Za-z0-9+/]{4}){8,}([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?"
)
_EXTERNAL_URL_PATTERN = re.compile(
    r"https?://([\w.-]+|\[[\da-fA-F:]+\])(:\d{1,5})?(/[\w~-][\w.~-]*)*/?", re.ASCII
)
_ORIGIN_PATTERN = re.compile(r"https?://[^/\s]+")
_URL_CREDENTIALS_PATTERN = re.compile(r"://\S*@")
_TOOLCHAIN_NAME_PATTERN = re.compile(r"[a-z]+@[A-Za-z0-9][A-Za-z0-9._-]{0,31}")


def config_error(message: str) -> Invalid:
    """Return the error to raise for invalid settings. Credentials in quoted URLs are left out."""
    return Invalid(_URL_CREDENTIALS_PATTERN.sub("://***@", message), field="configuration")


DEFAULT_POLICY = Policy(retry_jitter=0.2)
"""The default scheduling policy of a server, which adds jitter to retry delays.

``Policy`` itself defaults to no jitter, so that tests are deterministic.
"""

INTERNAL_FIELDS = {
    "judicator": ("name", "reconnect", "blob_grace", "disk_reserve"),
    "executor": ("name", "poll", "lease", "benchmark"),
    "sandbox": ("scratch", "fork_server", "max_archive_entries", "max_output_files"),
    "caps": ("file", "open_files"),
    "trust": TrustPolicy.__struct_fields__,
    "policy": (
        "initial_retry_delay",
        "anti_starvation_after",
        "retry_jitter",
        "grace",
        "priority_on_over",
        "priority_on_over_except_error",
        "comparison_timeout",
        "comparison_attempts",
    ),
}
"""Struct fields that are not settings, by group. A server uses their defaults, or what ``_derive``
computes. Only code that builds the structs itself, such as a test, can vary them.
"""

_SETTINGS_IN_BYTES = {
    "policy": ("min_transfer_rate",),
    "judicator": ("upload_space", "user_storage"),
    "executor": ("cache_bytes", "environment_bytes"),
    "sandbox": ("max_archive_bytes", "max_output_bytes"),
    "gateway": ("max_body_bytes",),
    "caps": ("memory", "output", "disk"),
}
_SETTINGS_IN_SECONDS = {
    "judicator": ("lease",),
    "executor": ("drain",),
    "gateway": ("shutdown_delay", "drain"),
    "caps": ("wall", "cpu"),
    "policy": ("unsendable_after", "delete_delay", "purge_after", "max_transfer_delay"),
}
_SIZE_UNITS = {
    **{(group, name): "" for group, names in _SETTINGS_IN_BYTES.items() for name in names},
    ("mongodb", "cache"): "G",
}
"""The settings that are sizes, by table and name, with their unit for ``units.parse_size``."""


class JudicatorSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of the judicator."""

    name: str = "judicator"
    """The judicator's name. In a cluster, it is copied from ``node.name``."""
    socket: str = ""
    """The path of the Unix socket of ``accord up``. Empty means ``run/judicator.d/socket`` in the
    data directory. Under root, its directory must be writable by the uid below
    ``executor.first_uid``.
    """
    host: str = ""
    """The address to listen on for other machines. Empty means all addresses, or 127.0.0.1 on a
    node whose ``node.host`` is a loopback address.
    """
    port: int = 7001
    """The port for the other nodes of a cluster, and for machines that join ``accord up``."""
    join: bool = False
    """Let other machines join ``accord up`` and run its tasks. ``accord up --join`` sets it."""
    lease: float = 15.0
    """Seconds without a report after which an executor is considered lost. Below 6, a judicator's restart
    can cause running tasks to be retried. If you lower it, do so on all nodes.
    """
    reconnect: float = 3.0
    """Seconds without a connection after which an executor is considered lost."""
    blob_grace: float = 86400.0
    """Seconds after which an uploaded blob is deleted if no task uses it."""
    upload_space: int = 16 << 30
    """Disk space for unfinished uploads, in bytes. One user can use half of it, which also limits the size
    of an upload. Executors get the same amount again for results.
    """
    user_storage: int = 0
    """The storage quota per user for tasks, results and files, in bytes. 0 means a quarter of the disk."""
    disk_reserve: int = 0
    """Disk space reserved for results, logs and deletions, in bytes. New tasks are rejected if less
    is free. 0 means 5% of the disk, at most 1 GiB.
    """
    webhooks: tuple[str, ...] = ()
    """The URL prefixes that webhooks of tasks and batches may call, such as
    ``https://example.org/hooks/``. Empty means none.
    """
    webhook_secret: str = ""
    """The secret that signs webhooks: ``whsec_`` and at least 24 random bytes in base64. All judicators need
    the same one. Required if ``webhooks`` is set.
    """
    token_dir: str = ""
    """A directory with API tokens that are added at each start, unless they are known or revoked. Each
    file is named ``USER.ROLE``, and holds at least 32 random letters and digits.
    """
    min_isolation: str = "bwrap+poll"
    """The minimum isolation level. A task can only ask for more. If it is not set, a server for one
    user accepts ``landlock``, and one with the backend ``unsafe-none`` accepts ``none``.
    """
    metrics_port: int = 0
    """The port for the metrics of this process. 0 means no metrics."""
    metrics_host: str = "127.0.0.1"
    """The address to listen on for metrics. Other machines need a token."""


class ToolchainSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An additional toolchain for a language."""

    name: str
    """The name of the language, ``@``, and the version: ``python@3.12``."""
    mounts: tuple[str, ...] = ()
    """Host directories that its tasks can read. They and their ``bin`` subdirectories come first on PATH.
    ``~`` is the executor's home directory.
    """
    env: Mapping[str, str] = {}
    """Additional environment variables."""
    probe: tuple[str, ...] = ()
    """The command that prints the version on its first line. Empty means the language's default."""


class ExecutorSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of the executor."""

    embedded: bool = True
    """Whether ``accord up`` runs tasks on its own machine. Its option is ``--no-executor``."""
    name: str = ""
    """The executor's name, copied from ``node.name``. If empty, the name of the host is used."""
    owner: str = ""
    """The owner of the machine. Tasks can ask for redundant runs on machines of different owners."""
    slots: int = 0
    """How many tasks run at the same time, at most 1,000. 0 means one per CPU, as far as the memory allows.
    Under the memory limit of a container or a Slurm job, a higher number is lowered to what fits.
    """
    tags: tuple[str, ...] = ()
    """Tags, such as ``gpu``. Tasks can ask for them."""
    poll: float = 5.0
    """How long a report waits for its response when there is no news, in seconds."""
    drain: float = 30.0
    """Seconds that running tasks and busy workspaces get to finish after SIGTERM. Other executors then run
    the remaining tasks. A workspace that still has processes is lost.
    """
    first_uid: int = 200_000
    """If the executor runs as root, each concurrent task gets its own UID, counting up from this
    one. Checkers add another 1,000. Executors on one machine need 3,000 UIDs each. Under a root
    ``accord up``, the judicator, gateway and proxy run under this UID minus 1.
    """
    lease: float = 15.0
    """The seconds without a report after which this executor counts as lost, copied from
    ``judicator.lease``.
    """
    cache_bytes: int = 32 << 30
    """Bytes for the cache of inputs and compiled programs, which never takes more than an eighth of its disk.
    0 means no cache.
    """
    environment_bytes: int = 0
    """Disk space for unpacked images and Python packages, in bytes. Tasks have one cache of this size, and
    workspaces and autograders another. With 0, the first has 20 GiB, and the second two thirds of the space
    that other files leave free. The least recently used layers are evicted first.
    """
    languages: tuple[ToolchainSettings, ...] = ()
    """Additional toolchains; see docs/howto/administration/toolchains.md."""
    benchmark: float = 0.0
    """The relative speed of one core, used to compute the credit that the executor earns for its
    work. A typical core is 1. If 0, it is measured at startup.
    """
    metrics_port: int = 0
    """The port for the metrics of this process. 0 means no metrics."""
    metrics_host: str = "127.0.0.1"
    """The address to listen on for metrics. Other machines need a token."""


class SandboxSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of the sandbox."""

    backend: str = "auto"
    """The sandbox backend: ``bwrap``, ``bwrap-root`` or ``landlock``. ``auto`` picks the first that works
    on this machine. ``unsafe-none`` runs programs without a sandbox, with all the privileges of their
    user, and turns on ``gateway.tokens``.
    """
    bwrap: str = ""
    """The path of bubblewrap. If empty, Accord searches PATH, then the directory of
    ``accord admin install``.
    """
    scratch: str = ""
    """The directory for ``landlock`` and ``unsafe-none`` sandboxes. It must be writable by all
    users. Empty means the system's temporary directory.
    """
    mounts: tuple[Mount, ...] = ()
    """Additional host directories that are visible in every sandbox, such as toolchains or data."""
    network: bool = False
    """Give network access to tasks that request it. The executor starts only if a firewall protects the
    cluster from such tasks. This also turns on ``policy.network_allowed``, unless that is set.
    """
    allowed_hosts: tuple[str, ...] = ()
    """The hosts that workspaces, and tasks that request the network, may reach:
    ``pypi.example``, ``*.example.org`` or ``mirror:3142``. Without a port, 80 and 443. A name may lead to a
    private address only if that is listed too, as ``10.0.0.5`` or ``10.0.0.0/24``. ``*`` allows all public
    hosts, and ``*:*`` all of their ports.
    """
    network_unguarded: bool = False
    """Give tasks network access even if no firewall protects the cluster. A program with network
    access can then take over the cluster.
    """
    cgroup: str = "auto"
    """How memory and CPU time are measured: ``auto``, ``v2``, ``v1`` or ``poll``."""
    fork_server: bool = True
    """Start Python programs by forking an interpreter that is already running in their sandbox. This takes
    a third of the time.
    """
    max_archive_bytes: int = 512 << 20
    """The maximum unpacked size of a zip file, in bytes."""
    max_archive_entries: int = 20_000
    """The maximum number of files and directories in a zip file."""
    max_output_files: int = MAX_OUTPUT_FILES
    """The maximum number of output files per run of a task."""
    max_output_bytes: int = 256 << 20
    """The maximum total size of the output files of one run, in bytes. More give ``output_limit``."""

    @property
    def has_network(self) -> bool:
        """True if tasks can get the host's network, or a route to some hosts."""
        return self.network or bool(self.allowed_hosts)


_MAX_HELD_REQUESTS_PER_PROCESS = 1024
COMPAT_APIS = ("sandboxfusion", "piston", "judge0", "mcp", "e2b")


_CORES_PER_GATEWAY_PROCESS = 4
_MEMORY_PER_GATEWAY_PROCESS_BYTES = 512 << 20
_MAX_DEFAULT_GATEWAY_PROCESSES = 8
"""The most gateway processes that start by default.

More would not help: a request costs the judicator over an eighth of the CPU time that it costs a
gateway, so eight gateway processes saturate it.
"""
_STREAM_DESCRIPTOR_SHARE = 0.8
_DESCRIPTORS_PER_STREAM = 2
_STREAM_MEMORY_SHARE = 0.25
_MEMORY_PER_STREAM_BYTES = 256 << 10
_MAX_STREAMS_PER_PROCESS = 15_000
"""Their calls share a connection to a judicator, and must stay below ``rpc.server.MAX_OPEN_CALLS``."""


def default_gateway_processes(cores: int, memory_limit: int = sys.maxsize) -> int:
    """Return the number of gateway processes for a machine. ``memory_limit`` is in bytes.

    >>> [default_gateway_processes(cores) for cores in (2, 8, 16, 64)]
    [1, 2, 4, 8]
    >>> default_gateway_processes(64, 1 << 30)
    2
    """
    by_memory = memory_limit // _MEMORY_PER_GATEWAY_PROCESS_BYTES
    return max(
        1, min(cores // _CORES_PER_GATEWAY_PROCESS, by_memory, _MAX_DEFAULT_GATEWAY_PROCESSES)
    )


def count_streams_per_process(descriptor_limit: int, memory: int, processes: int) -> int:
    """Return how many streams each process of a gateway serves. ``memory`` is the machine's, in bytes.

    The processes divide the descriptors too, because all streams pass through one proxy.

    >>> count_streams_per_process(20_000, 24 << 30, 1), count_streams_per_process(1 << 19, 1 << 30, 2)
    (8000, 512)
    """
    by_descriptors = _STREAM_DESCRIPTOR_SHARE * descriptor_limit / _DESCRIPTORS_PER_STREAM
    by_memory = _STREAM_MEMORY_SHARE * memory / _MEMORY_PER_STREAM_BYTES
    return min(int(min(by_descriptors, by_memory)) // processes, _MAX_STREAMS_PER_PROCESS)


@functools.cache
def _measure_stream_resources() -> tuple[int, int]:
    """Return the hard limit on a process's file descriptors, and the bytes of memory that it may use."""
    import resource  # Windows lacks it, and its clients import this module

    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return resource.getrlimit(resource.RLIMIT_NOFILE)[1], min(memory, _cgroup_memory_limit())


def _usable_cores() -> int:
    return len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1


@functools.cache
def _cgroup_memory_limit() -> int:
    """Return the lowest memory limit of this process's cgroups in bytes, or else a huge number."""
    return min(read_memory_limits(), default=sys.maxsize)


class GatewaySettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of the gateway."""

    host: str = "127.0.0.1"
    """The address to listen on for the website and the API. Other machines need a token."""
    port: int = 7000
    """The port of the website and the API."""
    external_url: str = ""
    """The URL at which a reverse proxy publishes the website and the API, such as
    ``https://example.org/accord``. It may have a path. Every request then needs a token.
    """
    processes: int = 0
    """The number of worker processes. 0 means one per four cores, at most eight, and at most one
    per 512 MiB of the memory limit of a container or a systemd unit.
    """
    concurrency: int = 500
    """The maximum number of concurrent requests per process. With tokens, one user can keep a fifth of
    this number open, in all processes together. Further requests wait for their turn. Requests that
    wait for a workspace do not count.
    """
    shutdown_delay: float = 0.0
    """Seconds for which the gateway still accepts connections after SIGTERM, while it reports that it is not
    ready. Give a load balancer the time to notice that, and to close its idle connections.
    """
    drain: float = 600.0
    """Seconds that accepted requests get to finish after that. The rest are cut off."""
    tokens: bool = False
    """Require an API token also from root and the account that started the server. Always on if other
    machines can reach the gateway.
    """
    tls: bool = False
    """Serve HTTPS with a self-signed certificate. Browsers warn about it once."""
    certificate: str = ""
    """The PEM file with the HTTPS certificate. A replaced file is picked up within a minute."""
    key: str = ""
    """The file with the private key of the certificate. If empty, it is in the same file."""
    max_body_bytes: int = 64 << 20
    """The maximum request body size, in bytes. Larger requests get status 413. JSON bodies are limited to
    4 MiB, except those for compatible APIs.
    """
    compat_apis: tuple[str, ...] = ()
    """The compatible APIs to serve, for clients of other code execution services: ``sandboxfusion``,
    ``piston``, ``judge0``, ``mcp`` and ``e2b``. ``accord up --compat`` enables all of them.
    """
    compat_environments: tuple[str, ...] = ()
    """The environment or image in which a compatible API runs programs, as ``API=NAME``, such as
    ``sandboxfusion=benchmarks``. Each user of that API needs an environment of this name.
    """
    origins: tuple[str, ...] = ()
    """The origins whose pages may call the API (CORS), such as ``https://editor.example.org``. They need a
    token like any client. Without tokens, they may call only Judge0's and Piston's APIs.
    """
    debug: bool = True
    """Start the debug service: the same API for administrators, with more detail in its responses."""
    debug_host: str = "127.0.0.1"
    """The address to listen on for the debug service. Other machines need a token."""
    debug_port: int = 0
    """The port of the debug service. 0 means the port of the website plus two."""

    @property
    def process_count(self) -> int:
        """The number of worker processes: the setting ``processes``, or else the default for this
        machine.
        """
        return self.processes or default_gateway_processes(_usable_cores(), _cgroup_memory_limit())

    @property
    def uses_https(self) -> bool:
        """True if the website is served over HTTPS."""
        return self.tls or bool(self.certificate)

    @property
    def path_prefix(self) -> str:
        """The path of ``external_url``, such as ``/accord``. Empty at the root."""
        return urlsplit(self.external_url).path.rstrip("/")

    def compat_environment(self, api_name: str) -> str | None:
        """Return the name of the environment for a compatible API such as Judge0, if one is configured."""
        pairs = (entry.partition("=") for entry in self.compat_environments)
        return next((name for api, _, name in pairs if api == api_name), None)

    @property
    def uses_proxy(self) -> bool:
        """True if a proxy process accepts the connections (``accord.gateway.proxy``).

        Only a gateway for clients on its own machine does without one, and saves its memory and CPU time.
        """
        return self.is_remote or self.uses_https or bool(self.compat_apis or self.shutdown_delay)

    @property
    def is_remote(self) -> bool:
        """True if other machines can reach the gateway, directly or through a reverse proxy."""
        return bool(self.external_url) or not is_loopback(self.host)

    @property
    def needs_tokens(self) -> bool:
        """True if all requests must carry a token, even those of the account that started the server."""
        return self.tokens or self.is_remote

    @property
    def max_streams(self) -> int:
        """How many long-lived requests to apps one process serves, in addition to ``concurrency``."""
        return count_streams_per_process(*_measure_stream_resources(), self.process_count)

    @property
    def max_open_requests(self) -> int:
        """How many requests of all kinds one process holds, including those that wait for their turn."""
        return self.concurrency + self.max_held_requests + self.max_streams

    @property
    def max_held_requests(self) -> int:
        """How many requests to compatible APIs may wait at the same time, in addition to ``concurrency``."""
        return (
            _MAX_HELD_REQUESTS_PER_PROCESS * self.process_count
            if "sandboxfusion" in self.compat_apis
            else 0
        )


class NodeSettings(msgspec.Struct, frozen=True, kw_only=True):
    """A node's identity and membership in a cluster."""

    role: str = ""
    """The node's role: ``judicator``, ``executor`` or ``gateway``. ``accord node run`` sets it. Empty
    means a single-machine server.
    """
    name: str = ""
    """The name of the node and its executor. It must be unique in the cluster. Empty means the name
    of the host.
    """
    host: str = ""
    """The name or address at which other nodes reach this one. Empty means the name of the host."""
    join: str = ""
    """The join token for the first start, or the path of a file that has it. ``accord token create --node
    ROLE`` creates one."""
    judicators: tuple[str, ...] = ()
    """Addresses of judicators as ``host:port``. Empty means those in the join token, and later
    those that the node knows.
    """
    authority: str = ""
    """The directory with the certificate authority from ``accord cluster init``, for judicators
    that start at the same time. If empty, it is in the data directory.
    """
    tls: bool = True
    """Use TLS between nodes. Without it, a cluster is limited to one machine, and every local user has
    full access.
    """
    probe_port: int = 0
    """A port on which any machine can get the result of ``accord node status --local`` over HTTP, without
    a token: 200 or 503. 0 means none.
    """


class EtcdSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The etcd member of a judicator node. A judicator with no configured peers starts a new cluster."""

    program: str = ""
    """The path of etcd. If empty, Accord searches PATH, then the directory of
    ``accord admin install``.
    """
    client_port: int = 2379
    """The client port, for judicators only."""
    peer_port: int = 2380
    """The port for traffic between etcd members."""
    members: tuple[str, ...] = ()
    """The initial judicators, as ``name=host:peer_port``. The list must be the same on each of them."""
    join: tuple[str, ...] = ()
    """Addresses of judicators as ``host:client_port``. One reachable address is enough. With this setting,
    the node never starts a new cluster.
    """
    discover: str = ""
    """A DNS name with the addresses of all judicators. They must use the same ports."""
    initial_size: int = 0
    """How many judicators start the cluster together if ``discover`` is set. If 0, one starts it,
    and the others join.
    """


class MongodbSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of the mongod on a judicator node."""

    program: str = ""
    """The path of mongod. If empty, Accord searches PATH, then the directory of
    ``accord admin install``.
    """
    port: int = 27017
    """The port that MongoDB listens on."""
    cache: float = 0.25
    """The size of MongoDB's cache, in GiB."""
    key: str = ""
    """A file with the key that all members share. If empty, the first member creates a key."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """All settings."""

    data: str = ""
    """The data directory. Empty means ``$XDG_DATA_HOME/accord``."""
    log_level: str = "info"
    """The lowest level of log entries: ``debug``, ``info``, ``warning`` or ``error``."""
    log_to_stdout: bool = False
    """Also write the logs of all services to standard output, where a container's runtime collects them."""
    node: NodeSettings = NodeSettings()
    etcd: EtcdSettings = EtcdSettings()
    mongodb: MongodbSettings = MongodbSettings()
    judicator: JudicatorSettings = JudicatorSettings()
    executor: ExecutorSettings = ExecutorSettings()
    sandbox: SandboxSettings = SandboxSettings()
    gateway: GatewaySettings = GatewaySettings()
    caps: Limits = DEFAULT_MAX_LIMITS
    """The maximum limits that tasks can request."""
    policy: Policy = DEFAULT_POLICY
    trust: TrustPolicy = TrustPolicy()
    """Executor reputation: daily limits, quarantine and spot checks."""
    audits: AuditPolicy = AuditPolicy()
    """Audits of executors that returned wrong results."""
    apps: Mapping[str, Mapping[str, Any]] = {}
    """The values in the tables of the apps, by table. An app reads its own with ``AppSettings.of``."""

    @property
    def has_single_sign_on(self) -> bool:
        """True if an app lets people sign in without a token."""
        return any(app.signs_users_in for app in list_app_settings(self))

    @property
    def allows_no_sandbox(self) -> bool:
        """True if programs may run without a sandbox."""
        return self.sandbox.backend == "unsafe-none" or self.judicator.min_isolation == "none"

    @property
    def serves_others(self) -> bool:
        """True if the settings let other people or machines use the server."""
        gateway = self.gateway
        hosts = [site.host for site in (gateway, debug_service_settings(gateway)) if site]
        return (
            gateway.tokens
            or bool(gateway.external_url)
            or not all(map(is_loopback, hosts))
            or self.judicator.join
            or self.has_single_sign_on
        )


class AppSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The base class of a table of settings that belongs to an app. Each field is one setting."""

    TABLE: ClassVar[str]
    """The name of the table in the configuration file."""
    ROLES: ClassVar[tuple[str, ...]]
    """The roles of the nodes that use the table, and so offer its settings as options."""
    IN_BYTES: ClassVar[tuple[str, ...]] = ()
    """The settings that accept a size such as ``256M``. One in a nested table is ``TABLE.NAME``."""
    IN_SECONDS: ClassVar[tuple[str, ...]] = ()
    """The settings that accept a duration such as ``30d``."""

    @classmethod
    def of(cls, settings: Settings) -> Self:
        """Return this table of the settings, with defaults for what is not set."""
        return msgspec.convert(settings.apps.get(cls.TABLE, {}), cls, strict=False)

    def apply_to(self, settings: Settings) -> Settings:
        """Return a copy of the settings in which this table has these values."""
        values = msgspec.json.decode(msgspec.json.encode(self))
        return msgspec.structs.replace(settings, apps={**settings.apps, self.TABLE: values})

    def check(self, settings: Settings) -> None:
        """Raise Invalid if the values contradict each other or the other settings."""

    def check_single_machine(self, settings: Settings) -> None:
        """Raise Invalid if the values cannot work under ``accord up``."""

    @property
    def signs_users_in(self) -> bool:
        """True if the app lets people sign in, so that the server is usable before any token exists."""
        return False

    @property
    def host_names(self) -> tuple[str, ...]:
        """The host names that the app serves, which a self-signed certificate must cover."""
        return ()


_app_settings_names: list[str] = []


def register_app_settings(names: Sequence[str]) -> None:
    """Name the subclasses of ``AppSettings`` as ``module:class``. They are imported on first use."""
    _app_settings_names[:] = names
    app_tables.cache_clear()
    settings_schema.cache_clear()


@functools.cache
def app_tables() -> dict[str, type[AppSettings]]:
    """Return the registered classes of the apps' settings, by the name of their table."""
    return {table.TABLE: table for table in map(pkgutil.resolve_name, _app_settings_names)}


def list_app_settings(settings: Settings) -> list[AppSettings]:
    """Return the values of each registered table."""
    return [table.of(settings) for table in app_tables().values()]


@functools.cache
def settings_schema() -> type[msgspec.Struct]:
    """Return the struct of a configuration file: ``Settings``, and a field per table of an app."""
    fields = [(name, table, table()) for name, table in app_tables().items()]
    return msgspec.defstruct("SettingsFile", fields, bases=(Settings,), kw_only=True)


def find_size_unit(group: str, name: str) -> str | None:
    """Return a setting's unit for ``units.parse_size``, or None if the setting is not a size."""
    if table := app_tables().get(group):
        return "" if name in table.IN_BYTES else None
    return _SIZE_UNITS.get((group, name))


def is_duration(group: str, name: str) -> bool:
    """Return whether a setting is a number of seconds."""
    table = app_tables().get(group)
    return name in (table.IN_SECONDS if table else _SETTINGS_IN_SECONDS.get(group, ()))


def _lift_app_tables(layer: Mapping[str, Any]) -> dict[str, Any]:
    """Return a layer in which each registered app's settings are in its own top-level table.

    ``dump`` writes them under ``apps``, so that a helper process that knows no apps can pass them on.
    """
    lifted = copy.deepcopy(dict(layer))
    moved: dict[str, Any] = {}
    for name in app_tables():
        dumped = lifted.get("apps")
        if isinstance(dumped, dict) and name in dumped:
            moved[name] = dumped.pop(name)
    _merge(moved, lifted)
    return moved


def load(
    path: Path | None,
    env: Mapping[str, str],
    overrides: Mapping[str, Any],
    defaults: Mapping[str, Any] = MappingProxyType({}),
    *,
    convert: Callable[[dict[str, Any]], None] = lambda _values: None,
) -> Settings:
    """Merge and validate the file, the environment and the overrides. Raises Invalid, naming the setting.

    ``defaults`` replace the built-in values of settings that none of these gives. ``convert`` may change the
    file's values first.
    """
    layers = [("the environment", _from_env(env)), ("the command line", overrides)]
    if path is not None:
        from_file = _read_file(path)
        convert(from_file)
        layers.insert(0, (str(path), from_file))

    values: dict[str, Any] = {}
    for source, given in layers:
        layer = _parse_quantities(source, _lift_app_tables(given))
        _check_layer(source, layer)
        _merge(values, layer)

    for name, table in app_tables().items():
        app_values = values.pop(name, {})
        if msgspec.convert(app_values, table, strict=False) != table():
            values.setdefault("apps", {})[name] = app_values
    if "caps" in values:  # unset caps must default to DEFAULT_MAX_LIMITS, not to those of Limits
        values["caps"] = msgspec.structs.asdict(DEFAULT_MAX_LIMITS) | values["caps"]
    if "policy" in values:  # an unset jitter must default to DEFAULT_POLICY's
        values["policy"] = {"retry_jitter": DEFAULT_POLICY.retry_jitter} | values["policy"]

    with_defaults = copy.deepcopy(dict(defaults))
    _merge(with_defaults, values)
    settings = _derive(msgspec.convert(with_defaults, Settings, strict=False), values)

    if settings.judicator.min_isolation not in ISOLATION_LEVELS:
        choices = ", ".join(ISOLATION_LEVELS)
        raise config_error(f"judicator.min_isolation must be one of {choices}.")
    if settings.judicator.socket and not settings.judicator.socket.startswith("/"):
        raise config_error("judicator.socket must be a path that begins with /.")

    if settings.gateway.processes < 0:
        raise config_error("gateway.processes must not be negative. Use 0 for the default.")
    for name in ("shutdown_delay", "drain"):
        if not 0 <= getattr(settings.gateway, name) < math.inf:
            raise config_error(f"gateway.{name} must be a number of seconds, 0 or more.")
    if settings.gateway.debug_port == settings.gateway.port:
        raise config_error("gateway.debug_port must differ from gateway.port.")
    if unknown := set(settings.gateway.compat_apis) - set(COMPAT_APIS):
        choices = ", ".join(COMPAT_APIS)
        raise config_error(f"gateway.compat_apis: {min(unknown)!r} must be one of {choices}.")
    for entry in settings.gateway.compat_environments:
        api, _, name = entry.partition("=")
        if api not in COMPAT_APIS or not name or settings.gateway.compat_environment(api) != name:
            raise config_error(
                f"gateway.compat_environments: {entry!r} must be API=NAME, once for each API. The APIs "
                f"are {', '.join(COMPAT_APIS)}."
            )

    if any(
        "@" in prefix.partition("://")[2].split("/")[0] for prefix in settings.judicator.webhooks
    ):
        raise config_error(
            "judicator.webhooks cannot have a user or password. Verify the webhook's signature instead."
        )
    _check_webhook_secret(settings)

    if settings.gateway.key and not settings.gateway.certificate:
        raise config_error("gateway.key needs gateway.certificate (--certificate FILE).")
    if (url := settings.gateway.external_url) and not _EXTERNAL_URL_PATTERN.fullmatch(url):
        raise config_error(
            "gateway.external_url must look like https://example.org or https://example.org/accord. "
            "Its path can have letters, digits and the characters - . _ ~"
        )
    for origin in settings.gateway.origins:
        if not _ORIGIN_PATTERN.fullmatch(origin):
            raise config_error(
                f"gateway.origins: {origin!r} must look like https://editor.example.org."
            )

    if not 0 <= settings.audits.sample <= MAX_AUDIT_SAMPLE:
        raise config_error(f"audits.sample must lie between 0 and {MAX_AUDIT_SAMPLE}.")
    _check_node(settings.node)
    _check_etcd(settings.etcd)
    _check_toolchains(settings.executor.languages)
    for app in list_app_settings(settings):
        app.check(settings)
    return settings


def find_sources(path: Path | None, env: Mapping[str, str]) -> dict[str, str]:
    """Return the file or variable that gives each setting, by dotted name. Raises Invalid."""
    sources = dict.fromkeys(_list_names(_read_file(path)), str(path)) if path else {}
    for name in _list_names(_from_env(env)):
        sources[name] = f"ACCORD_{name.replace('.', '_').upper()}"
    return sources


def _list_names(layer: Mapping[str, Any]) -> Iterator[str]:
    for key, value in _lift_app_tables(layer).items():
        yield from (f"{key}.{name}" for name in value) if isinstance(value, Mapping) else [key]


def _derive(settings: Settings, given: Mapping[str, Any]) -> Settings:
    """Fill in the fields that follow from other settings."""
    replace = msgspec.structs.replace
    node = settings.node
    judicator = settings.judicator
    policy = settings.policy

    if node.role and node.name:
        judicator = replace(judicator, name=node.name)
    if "network_allowed" not in given.get("policy", {}):
        policy = replace(policy, network_allowed=settings.sandbox.has_network)

    if settings.allows_no_sandbox:
        if "tokens" in given.get("gateway", {}) and not settings.gateway.tokens:
            raise config_error(
                "Without a sandbox, gateway.tokens cannot be off: every user and web page on this machine "
                "could run commands as you."
            )
        settings = replace(settings, gateway=replace(settings.gateway, tokens=True))
        if not node.role and "min_isolation" not in given.get("judicator", {}):
            judicator = replace(judicator, min_isolation="none")

    executor = replace(settings.executor, name=node.name, lease=judicator.lease)
    caps = replace(settings.caps, file=settings.caps.disk)
    return replace(settings, judicator=judicator, executor=executor, caps=caps, policy=policy)


def check_single_machine(settings: Settings) -> None:
    """Raise Invalid if a single-machine server's executors could not reach it, or it could have none."""
    if not (settings.executor.embedded or settings.judicator.join):
        raise config_error(
            "Without an executor of its own, this server could run nothing. Add --join."
        )
    for app in list_app_settings(settings):
        app.check_single_machine(settings)


def _check_toolchains(toolchains: Sequence[ToolchainSettings]) -> None:
    names = [language.name for language in toolchains]
    for name in names:
        if not _TOOLCHAIN_NAME_PATTERN.fullmatch(name) or toolchain_language(name) not in PRESETS:
            raise config_error(
                f"executor.languages: {name!r} must be a language, @, and letters, digits or dots, "
                "such as python@3.12."
            )
        if names.count(name) > 1:
            raise config_error(f"executor.languages has {name} twice.")


def _check_node(node: NodeSettings) -> None:
    for judicator_address in node.judicators:
        if not _ADDRESS_PATTERN.fullmatch(judicator_address):
            raise config_error(
                f"node.judicators: {judicator_address!r} must look like 10.0.0.1:7001."
            )


def _check_etcd(etcd: EtcdSettings) -> None:
    formats = {
        "members": (_ETCD_MEMBER_PATTERN, "n1=10.0.0.1:2380"),
        "join": (_ADDRESS_PATTERN, "10.0.0.1:2379"),
    }
    for name, (pattern, example) in formats.items():
        for entry in getattr(etcd, name):
            if not pattern.fullmatch(entry):
                raise config_error(f"etcd.{name}: {entry!r} must look like {example}.")
    if etcd.members and (etcd.join or etcd.discover):
        raise config_error(
            "etcd.members is for judicators that start a cluster together. Omit it if etcd.join or "
            "etcd.discover is set."
        )
    if etcd.initial_size and not etcd.discover:
        raise config_error("etcd.initial_size needs etcd.discover.")


@functools.lru_cache(maxsize=64)  # called for every HTTP request
def is_loopback(host: str) -> bool:
    """Return whether ``host`` is reachable only from this machine.

    >>> [is_loopback(h) for h in ("127.0.0.1", "[::1]", "localhost", "0.0.0.0", "example.org")]
    [True, True, True, False, False]
    """
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"


def debug_service_settings(gateway: GatewaySettings) -> GatewaySettings | None:
    """Return the gateway settings for the debug service, or None if it is disabled.

    It requires tokens whenever the website does.

    >>> found = debug_service_settings(GatewaySettings(host="10.0.0.1", port=80))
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


def local_connect_host(host: str) -> str:
    """Return the host to connect to in order to reach a local server that listens on ``host``.

    >>> local_connect_host("0.0.0.0"), local_connect_host("::"), local_connect_host("10.1.2.3")
    ('127.0.0.1', '::1', '10.1.2.3')
    """
    return {"0.0.0.0": "127.0.0.1", "::": "::1", "localhost": "127.0.0.1"}.get(host, host)  # noqa: S104  # compared, not bound


def choose_wildcard_host(host: str) -> str:
    """Return the address to listen on so that other machines can connect to ``host``.

    A name may resolve to either kind of address, and ``::`` accepts both.
    """
    may_be_ipv6 = bool(host) and not host.replace(".", "").isdecimal()
    return "::" if may_be_ipv6 and socket.has_dualstack_ipv6() else "0.0.0.0"  # noqa: S104  # for mutual TLS


def format_address(host: str, port: int) -> str:
    """Return ``host:port``, with brackets around an IPv6 address.

    >>> format_address("::1", 7001)
    '[::1]:7001'
    """
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def network_url(settings: GatewaySettings) -> str:
    """Return the website's URL for other machines, without a trailing slash.

    Without ``external_url``, it is empty unless the gateway listens on all addresses and there is a network.
    """
    if settings.external_url:
        return settings.external_url.rstrip("/")
    if settings.host not in ("0.0.0.0", "::"):  # noqa: S104  # compared, not bound
        return ""
    host = outbound_ip_address(ipv6=":" in settings.host)
    scheme = "https" if settings.uses_https else "http"
    return f"{scheme}://{format_address(host, settings.port)}" if host else ""


def outbound_ip_address(*, ipv6: bool = False) -> str:
    """Return the source address of this machine's outgoing traffic, or an empty string if it has no
    network.
    """
    with socket.socket(socket.AF_INET6 if ipv6 else socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("2001:db8::1" if ipv6 else "192.0.2.1", 9))  # UDP: only picks a route
        except OSError:
            return ""
        return str(probe.getsockname()[0])


def local_judicator_address(settings: Settings) -> str:
    """Return the address of this machine's judicator: a socket path or, in a cluster, ``host:port``.

    >>> local_judicator_address(Settings(data="/data"))
    '/data/run/judicator.d/socket'
    """
    judicator = settings.judicator
    if settings.node.role:
        # A judicator on :: accepts IPv4 too, and containers often lack the address ::1.
        host = "127.0.0.1" if judicator.host in ("", "::") else local_connect_host(judicator.host)
        return format_address(host, judicator.port)
    return judicator.socket or str(Path(settings.data) / "run" / "judicator.d" / "socket")


def _check_webhook_secret(settings: Settings) -> None:
    secret = settings.judicator.webhook_secret
    is_required = settings.judicator.webhooks and settings.node.role in ("", "judicator")
    if (secret or is_required) and not _WEBHOOK_SECRET_PATTERN.fullmatch(secret):
        raise config_error(
            "Webhooks need a valid judicator.webhook_secret. Create one with: "
            "echo whsec_$(head -c 32 /dev/urandom | base64)"
        )


def dump(settings: Settings, *, has_secrets: bool = True) -> str:
    """Return the settings as JSON that ``load`` accepts. Secrets are the settings named ``*_secret``."""
    values = msgspec.to_builtins(settings)
    if not has_secrets:
        # Webhooks are left out too, because they need their signing secret.
        values["judicator"]["webhooks"] = []
        for fields in (*values.values(), *values["apps"].values()):
            if isinstance(fields, dict):
                fields.update({name: "" for name in fields if name.endswith("_secret")})
    for group, names in INTERNAL_FIELDS.items():
        for name in names:
            del values[group][name]
    return msgspec.json.format(msgspec.json.encode(values), indent=2).decode()


def _read_file(path: Path) -> dict[str, Any]:
    try:
        text = read_text(path)
        parsed = parse_nested(
            msgspec.json.decode if path.suffix == ".json" else tomllib.loads, text
        )
    except OSError as error:
        raise config_error(f"Cannot read {path}: {error.strerror}.") from error
    except BadText as error:
        raise config_error(str(error)) from error
    except (tomllib.TOMLDecodeError, msgspec.DecodeError, TooDeep) as error:
        raise config_error(f"{path} cannot be parsed: {error}.") from error
    if not isinstance(parsed, dict):
        raise config_error(f"{path} must hold a table.")
    return parsed


def _parse_quantities(source: str, value: Any, path: tuple[str, ...] = ()) -> Any:
    """Return a layer with its sizes and durations, such as ``256M``, as numbers. Raises Invalid."""
    if isinstance(value, Mapping):
        return {key: _parse_quantities(source, item, (*path, key)) for key, item in value.items()}
    if isinstance(value, list):
        return [_parse_quantities(source, item, path) for item in value]
    if not isinstance(value, str) or len(path) < 2:
        return value
    group = path[0]
    name = ".".join(path[1:])
    try:
        if (unit := find_size_unit(group, name)) is not None:
            return units.parse_size(value, unit)
        if is_duration(group, name):
            return units.parse_duration(value, "s")
    except ValueError as error:
        raise config_error(f"{'.'.join(path)} in {source}: {error}") from error
    return value


def _check_layer(source: str, layer: Mapping[str, Any]) -> None:
    """Raise Invalid if a setting is unknown or has an invalid value. All settings are optional."""
    unknown = _find_unknown_setting(layer, settings_schema())
    if unknown:
        advice = "Remove it, or find the right name in docs/reference/configuration.md."
        raise config_error(f"There is no setting {unknown}, which is in {source}. {advice}")
    try:
        msgspec.convert(layer, settings_schema(), strict=False)
    except msgspec.ValidationError as error:
        raise config_error(f"The configuration in {source} is not valid: {error}.") from error


def _find_unknown_setting(
    values: Mapping[str, Any], struct_type: type[msgspec.Struct], group: str = ""
) -> str | None:
    """Return the dotted name of the first setting that ``struct_type`` does not define, or None."""
    field_types = _resolve_types(struct_type)
    for name, value in values.items():
        if name not in field_types or name in INTERNAL_FIELDS.get(group, ()):
            return name
        field_type = field_types[name]
        parts = value if isinstance(value, list) else [value]
        if get_origin(field_type) is tuple:
            field_type = get_args(field_type)[0]
        for part in parts if _is_group(field_type) else ():
            nested_name = (
                _find_unknown_setting(part, field_type, name) if isinstance(part, Mapping) else None
            )
            if nested_name:
                return f"{name}.{nested_name}"
    return None


def _is_group(type_: Any) -> bool:
    return isinstance(type_, type) and issubclass(type_, msgspec.Struct)


def _from_env(env: Mapping[str, str]) -> dict[str, Any]:
    variables = {name: value for name, value in env.items() if name.startswith("ACCORD_")}
    values: dict[str, Any] = {}
    for table, type_ in _resolve_types(settings_schema()).items():
        prefix = f"ACCORD_{table.upper()}"
        if not _is_group(type_):
            if prefix in variables:
                values[table] = variables[prefix]
            continue
        for variable, value in variables.items():
            if variable.startswith(prefix + "_"):
                name = variable[len(prefix) + 1 :].lower()
                setting_type = _resolve_types(type_).get(name)
                values.setdefault(table, {})[name] = parse_setting(setting_type, value)
    return values


@functools.cache
def _resolve_types(struct_type: type[msgspec.Struct]) -> Mapping[str, Any]:
    """Return the type of each field. Evaluating annotations is a large part of a command's start."""
    return {field.name: field.type for field in msgspec.structs.fields(struct_type)}


def parse_setting(type_: Any, text: str) -> Any:
    """Parse the value of an environment variable or option for a setting of the given type.

    Lists of strings are comma-separated, and lists of tables are JSON. Other values are returned unchanged
    for ``load`` to convert.

    >>> parse_setting(tuple[str, ...], "lab, gpu")
    ['lab', 'gpu']
    >>> parse_setting(tuple[str, ...], "")
    []
    >>> parse_setting(int, "7")
    '7'
    """
    if get_origin(type_) is not tuple:
        return text
    if get_args(type_)[0] is str:
        return [word.strip() for word in text.split(",") if word.strip()]
    try:
        return parse_nested(msgspec.json.decode, text or "[]")
    except (msgspec.DecodeError, TooDeep) as error:
        raise config_error(
            f"{text[:200]!r} is not valid JSON, which this setting needs here: {error}."
        ) from error


def _merge(target: dict[str, Any], overrides: Mapping[str, Any]) -> None:
    for key, value in overrides.items():
        if isinstance(value, Mapping) and isinstance(target.get(key), dict):
            _merge(target[key], value)
        else:
            target[key] = dict(value) if isinstance(value, Mapping) else value


def field_docs(type_: type) -> dict[str, str]:
    """Return each field's docstring on one line, or an empty string if it has none."""
    docs: dict[str, str] = {}
    for cls in reversed(type_.__mro__):
        if cls.__module__ == "builtins" or cls.__module__.startswith("msgspec"):
            continue
        body = _parse_class_definitions(str(sys.modules[cls.__module__].__file__))[
            cls.__name__
        ].body
        for node, following in zip(body, [*body[1:], None], strict=True):
            if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
                text = ""
                if isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant):
                    text = " ".join(str(following.value.value).split())
                docs[node.target.id] = text
    return docs


@functools.cache
def _parse_class_definitions(path: str) -> dict[str, ast.ClassDef]:
    tree = ast.parse(Path(path).read_text(encoding="utf-8"))
    return {node.name: node for node in tree.body if isinstance(node, ast.ClassDef)}
