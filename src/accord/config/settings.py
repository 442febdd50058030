"""The settings, grouped by component, and the tables that apps add."""

from __future__ import annotations

import functools
import ipaddress
import pkgutil
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Self
from urllib.parse import urlsplit

import msgspec

from accord.config.gateway_sizing import (
    count_processes_here,
    count_streams_here,
)
from accord.core.model.limits import DEFAULT_MAX_LIMITS, Limits
from accord.core.model.output_files import MAX_OUTPUT_FILES
from accord.core.model.policy import Policy
from accord.core.scheduling.reputation import AuditPolicy, TrustPolicy
from accord.ports.sandbox import Mount

DEFAULT_POLICY = Policy(retry_jitter=0.2)
"""The default scheduling policy of a server, which adds jitter to retry delays.

``Policy`` itself defaults to no jitter, so that tests are deterministic.
"""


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
        return self.processes or count_processes_here()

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
        return count_streams_here(self.process_count)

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
