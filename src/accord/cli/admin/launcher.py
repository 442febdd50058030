"""Starts a standalone server or a cluster node: validates its settings, checks its ports and runs Boot."""

from __future__ import annotations

import errno
import os
import shutil
import socket
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import (
    AbstractContextManager,
    ExitStack,
    closing,
    contextmanager,
    nullcontext,
    suppress,
)
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from accord.boot import privileges, services, uwsgi
from accord.boot.data_dir import DataLayout
from accord.boot.errors import StartFailed
from accord.boot.services import SERVICES_BY_ROLE, embedded_services, node_services
from accord.boot.signals import ShutdownSignalHandler
from accord.boot.supervisor import Supervisor
from accord.boot.uwsgi import check_can_bind, is_port_free
from accord.cli.connection import default_data_dir, load_settings, print_progress
from accord.cli.errors import CliError
from accord.cli.local_sandbox import ACCEPT_LANDLOCK, check_sandbox
from accord.client.local_server import LocalServer, register_server
from accord.config import (
    JudicatorSettings,
    Settings,
    debug_service_settings,
    format_address,
    is_loopback,
)
from accord.core.model.errors import AccordError, Invalid
from accord.core.model.user import LOCAL_USER, Role
from accord.sandbox.uids import can_switch_uids, reserve_uids
from accord.stores.directory import Ballast, check_not_lost
from accord.system import logs
from accord.system.clock import BackgroundLoop, SystemClock
from accord.system.own_ports import mark_port
from accord.system.peers import can_identify_owner

if TYPE_CHECKING:
    from accord.boot.enrollment import NodeCertificateManager
    from accord.rpc.client import RemoteJudicator


def find_free_ports(count: int, host: str = "127.0.0.1") -> list[int]:
    """Return ``count`` consecutive ports that are currently free.

    They are below the kernel's ephemeral range, so that outgoing connections cannot take them while the
    server restarts. If no such run is found, falls back to any free ports, which may not be consecutive.
    """
    span = _first_ephemeral_port() - count - _MIN_PORT
    candidates = (_MIN_PORT + int.from_bytes(os.urandom(4)) % span for _ in range(100))
    for first in candidates:
        if all(is_port_free(host, first + n) for n in range(count)):
            return [first + n for n in range(count)]
    with ExitStack() as sockets:
        ports = []
        for _ in range(count):
            probe = sockets.enter_context(socket.socket())
            probe.bind((host, 0))
            ports.append(int(probe.getsockname()[1]))
        return ports


_MIN_PORT = 10_000


def _first_ephemeral_port() -> int:
    try:
        first = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    except (OSError, ValueError, IndexError):
        first = 32768
    return max(first, _MIN_PORT + 1000)


def check_port_available(host: str, port: int, option: str) -> None:
    """Raise CliError if the port cannot be bound. The message suggests changing ``option``."""
    try:
        check_can_bind(host, port)
    except OSError as error:
        raise CliError(_describe_bind_error(error, host, port, option)) from error


def _describe_bind_error(error: OSError, host: str, port: int, option: str) -> str:
    if error.errno == errno.EADDRINUSE:
        return f"Port {port} is in use. Stop the program that uses it, or choose another with {option}."
    if error.errno == errno.EACCES:
        return f"Port {port} needs root. Choose one above 1023 with {option}."
    return f"Cannot listen on {host}: {error.strerror}. Choose an address of this machine."


class Launcher:
    """Runs the services of a standalone server or a cluster node under Boot."""

    def __init__(self, settings: Settings, notify: Callable[[str], None] = lambda _: None) -> None:
        self.settings = settings
        self.layout = DataLayout(Path(settings.data))
        self.url = uwsgi.gateway_url(settings.gateway)
        self.debug_url = ""
        """The URL of the debug service after startup. Empty if there is none."""
        self._tell_operator = notify
        self._supervisor: Supervisor | None = None
        self._judicator: RemoteJudicator | None = None
        self._clock = SystemClock()
        self._stop_requested = threading.Event()
        self._node_certificate: NodeCertificateManager | None = None
        copy_certificate = partial(privileges.copy_website_certificate, settings)
        self._certificate_copier = BackgroundLoop("website", copy_certificate, self._clock)
        self._registration = ExitStack()
        self._port_marks = ExitStack()

    def _notify(self, message: str) -> None:
        with suppress(OSError):  # the terminal is gone, or the output goes to a full disk
            self._tell_operator(message)

    @contextmanager
    def claim_data_dir(self) -> Iterator[None]:
        """Own the data directory, and write Boot's log to it. Call ``start`` and ``stop`` in this context.

        Raises AlreadyRunning.
        """
        Ballast(self.layout.root / "store").make_room_to_start()
        with self.layout.claim():
            logs.configure(
                "boot",
                self.settings.log_level,
                self.layout.log_file("boot"),
                also_stdout=self.settings.log_to_stdout,
            )
            previous_hook, threading.excepthook = threading.excepthook, logs.exit_on_thread_error
            try:
                yield
            finally:
                threading.excepthook = previous_hook
                logs.silence()

    @property
    def address(self) -> str:
        """How others refer to this server or node: the website's URL, a judicator's ``host:port``,
        or an executor's name.
        """
        settings = self.settings
        if settings.node.role == "judicator":
            return format_address(settings.node.host, settings.judicator.port)
        return services.executor_name(settings) if settings.node.role == "executor" else self.url

    def start(self) -> None:
        """Start all services and wait until they are ready. Raises BootError, CliError or Invalid."""
        _check_judicator_exposure(self.settings)
        # Fail early if the database has disappeared. The judicator checks this too, but its error
        # would be reported only after several restarts.
        if not self.settings.node.role:
            check_not_lost(self.layout.root / "store" / "accord.db")

        if self.settings.node.role:
            self._obtain_certificate()
        elif self.settings.judicator.join:
            from accord.boot.enrollment import standalone_certificate_manager

            self._node_certificate = standalone_certificate_manager(self.settings, self._clock)
            self._node_certificate.start()
        if self._stop_requested.is_set():
            return

        services = node_services if self.settings.node.role else embedded_services
        self._supervisor = Supervisor(
            services(self.settings, self.layout, self._connect_judicator),
            self.layout,
            self._clock,
            self._notify,
            self._before_start,
            logs.copy_to_stdout if self.settings.log_to_stdout else None,
        )
        if self._stop_requested.is_set():
            return

        self._supervisor.start()
        if not self.settings.node.role and not self._stop_requested.is_set():
            self._import_toolchains()
        if not self._stop_requested.is_set():
            self.layout.url_file.write_text(self.address + "\n", encoding="utf-8")
            self._warn_about_root()

    def serve_probes(self) -> AbstractContextManager[None]:
        """Return a context in which ``node.probe_port``, if it is set, answers readiness probes."""
        if not self.settings.node.probe_port:
            return nullcontext()
        from accord.boot.health import find_node_faults
        from accord.boot.probe import serve_probes

        def find_fault() -> str:
            if self._stop_requested.is_set():
                return "The node is stopping."
            if not self.layout.url_file.exists():
                return "The node is starting."
            faults = find_node_faults(self.settings, self.layout)
            return " ".join(f"The {name} {fault}." for name, fault in faults.items())

        return serve_probes(self.settings.node.probe_port, find_fault)

    def register(self, token: str | None = None) -> None:
        """Let the user's commands find this server without a URL, until ``stop``. They send it ``token``."""
        data_dir = self.layout.root
        server = LocalServer(
            self.url, token, data_dir == default_data_dir().absolute(), str(data_dir)
        )
        try:
            self._registration.enter_context(register_server(server))
        except OSError as error:  # a service may have no home directory
            self._notify(f"To use this server, commands may need --url {self.url} ({error})")

    def _connect_judicator(self) -> RemoteJudicator:
        """Create the client on first use, so that the services start while its slow imports run."""
        from accord.rpc.discovery import connect_local

        self._judicator = self._judicator or connect_local(self.settings, response_timeout=5.0)
        return self._judicator

    def _import_toolchains(self) -> None:
        from accord.cli.local_toolchains import import_into_server, share_archives
        from accord.rpc.discovery import connect_local

        try:
            with closing(connect_local(self.settings)) as judicator:
                import_into_server(judicator, self._notify)
            share_archives(self.layout.root)
        except (AccordError, CliError, OSError) as error:  # the server works without them
            self._notify(f"Warning: a toolchain was not imported. {str(error).rstrip('.')}")

    def _warn_about_root(self) -> None:
        names = [
            name
            for name in privileges.UNPRIVILEGED_SERVICES
            if (process := self.layout.pid_file(name).read_if_alive())
            and privileges.runs_as_root(process.pid)
        ]
        if not names:
            return
        advice = (
            "Only executors need it. Start this node as an ordinary user"
            if self.settings.node.role
            else f"The entry stays_root in {self.layout.log_file(names[0])} says what to do"
        )
        self._notify(f"Warning: these services run as root: {', '.join(names)}. {advice}")

    def _obtain_certificate(self) -> None:
        """Obtain the node's TLS certificate. This may wait for another node."""
        from accord.boot.enrollment import NodeCertificateManager
        from accord.rpc.discovery import discover_judicators

        self._node_certificate = NodeCertificateManager(
            self.settings, self._clock, partial(discover_judicators, self.settings), self._notify
        )
        if not self._stop_requested.is_set():
            self.settings = self._node_certificate.start()

    def _before_start(self) -> None:
        for host, port, option in _required_ports(self.settings):
            check_port_available(host, port, option)
        service_names = SERVICES_BY_ROLE.get(self.settings.node.role, STANDALONE_SERVICES)
        if "gateway" in service_names:
            self._check_debug_port()
            if self.settings.gateway.uses_https:
                from accord.tls import website

                website.ensure_certificate(self.settings, self._clock.now())
                if privileges.should_drop_root(self.settings):
                    privileges.copy_website_certificate(self.settings)
                    self._certificate_copier.start()
        self._mark_ports(service_names)
        services.write_configuration(self.settings, self.layout, service_names)

    def _mark_ports(self, service_names: Sequence[str]) -> None:
        """Keep sandboxes away from every port that the services are about to open. Raises CliError."""
        settings = self.settings
        ports = {port for _, port, _ in _required_ports(settings)} | {settings.node.probe_port}
        if self.debug_url and (debug := debug_service_settings(settings.gateway)):
            ports.add(debug.port)
        if "judicator" in service_names:
            ports.add(settings.judicator.metrics_port)
        if "executor" in service_names:
            ports.add(settings.executor.metrics_port)

        for port in ports - {0}:
            try:
                self._port_marks.enter_context(mark_port(port))
            except OSError as error:
                raise CliError(
                    f"Port {port} cannot be protected from sandboxes: {error.strerror}. Choose another."
                ) from error

    def _check_debug_port(self) -> None:
        """Skip the debug service if its port is in use, because it is optional."""
        debug = debug_service_settings(self.settings.gateway)
        if debug is None:
            return
        conflicts = debug.port in {port for _, port, _ in _required_ports(self.settings)}
        self.debug_url = "" if conflicts else uwsgi.debug_url(self.settings.gateway)
        if not self.debug_url:
            self._notify(
                f"There is no debug service, since port {debug.port} is in use. Choose another one with "
                "--gateway-debug-port"
            )

    def stop(self, *, drain: bool = False) -> None:
        """Stop all services and wait until they have exited. Idempotent.

        With ``drain``, the gateway first finishes its requests, and the executor waits for busy workspaces.
        """
        self._registration.close()  # before the port is free for others
        self._stop_requested.set()
        if self._supervisor:
            self._supervisor.stop(drain=drain)
        self._port_marks.close()
        if self._judicator:
            self._judicator.close()
        if self._node_certificate:
            self._node_certificate.stop()
        self._certificate_copier.stop()

    def request_stop(self) -> None:
        """Interrupt a ``start`` in progress. The caller must still call ``stop``."""
        self._stop_requested.set()
        if self._node_certificate:
            self._node_certificate.request_stop()
        if self._supervisor:
            self._supervisor.request_stop()

    def force_stop(self) -> None:
        """Stop waiting for a graceful shutdown."""
        if self._supervisor:
            self._supervisor.skip_grace_period()


def _check_judicator_exposure(settings: Settings) -> None:
    """Raise Invalid if other machines could reach the judicator without a certificate."""
    judicator = settings.judicator
    defaults = JudicatorSettings()
    changed = (judicator.host, judicator.port) != (defaults.host, defaults.port)
    if not settings.node.role and changed and not judicator.join:
        raise Invalid(
            "The judicator of accord up has a port only if other machines may join. Add --join, or remove "
            "judicator.host and judicator.port.",
            field="configuration",
        )
    if (
        settings.node.role
        and not settings.node.tls
        and not is_loopback(judicator.host or "localhost")
    ):
        raise Invalid(
            "Without certificates anyone who reaches a judicator has full access, so judicator.host must "
            "be a loopback address here. Executors elsewhere need a cluster: accord cluster init.",
            field="configuration",
        )


def explain_unknown_owner(settings: Settings) -> str:
    """Return why a gateway without tokens could not tell its owner from others here.

    Return an empty string if it can, or if it requires tokens anyway.
    """
    if settings.gateway.needs_tokens:
        return ""
    if not can_identify_owner():
        return "This kernel does not tell which account a connection comes from"
    if settings.sandbox.network and not can_switch_uids(settings.executor.first_uid):
        return "With sandbox.network, programs connect from your own account"
    return ""


def require_tokens(settings: Settings) -> Settings:
    """Return the settings with ``gateway.tokens`` turned on."""
    return replace(settings, gateway=replace(settings.gateway, tokens=True))


STANDALONE_SERVICES = ("judicator", "executor", "gateway")


def _required_ports(settings: Settings) -> list[tuple[str, int, str]]:
    """Return ``(host, port, option that sets it)`` for each port that the services listen on."""
    role = settings.node.role
    host = settings.node.host
    gateway = (settings.gateway.host, settings.gateway.port)
    if not role:
        judicator = (settings.judicator.host, settings.judicator.port, "--judicator-port")
        return [(*gateway, "--port"), *([judicator] if settings.judicator.join else [])]
    if role == "executor":
        return []
    if role == "gateway":
        return [(*gateway, "--gateway-port")]
    # DNS may not resolve this node's name before it is running.
    bind_host = host if is_loopback(host) else ""
    return [
        (bind_host or "127.0.0.1", settings.etcd.client_port, "--etcd-client-port"),
        (bind_host, settings.etcd.peer_port, "--etcd-peer-port"),
        (bind_host, settings.mongodb.port, "--mongodb-port"),
        (settings.judicator.host, settings.judicator.port, "--judicator-port"),
    ]


def run_until_stopped(
    settings: Settings,
    on_ready: Callable[[Launcher], None],
    prepare: Callable[[Settings], AbstractContextManager[Settings]] = nullcontext,
) -> None:
    """Run a server or node until SIGTERM or Ctrl-C. Call ``on_ready`` once it has started.

    ``prepare`` may change the data directory, which is claimed by then. It yields the final settings,
    and its context ends after the services have stopped.
    """
    os.umask(0o077)  # for Boot's own log and files
    launcher = Launcher(settings, print_progress)
    stop_requested = threading.Event()

    def request_stop() -> None:
        launcher.request_stop()
        stop_requested.set()

    with (
        launcher.claim_data_dir(),
        ShutdownSignalHandler(on_first=request_stop, on_repeat=launcher.force_stop) as signals,
        prepare(settings) as launcher.settings,
        launcher.serve_probes(),
    ):
        if launcher.settings.node.role == "executor":
            check_sandbox(launcher.settings)
        try:
            launcher.start()
            if not stop_requested.is_set():
                if warning := launcher.layout.read_isolation_warning():
                    print_progress(warning)
                on_ready(launcher)
            stop_requested.wait()
            hint = ". Press Ctrl-C again to stop at once" if sys.stderr.isatty() else ""
            print_progress(f"Stopping{hint}")
        finally:
            launcher.stop(drain=signals.is_planned_stop)


def run_node(settings: Settings) -> int:
    """Run a cluster node until SIGTERM or Ctrl-C, and return the exit code."""
    node = settings.node

    def prepare(settings: Settings) -> AbstractContextManager[Settings]:
        if node.role == "gateway" and (reason := explain_unknown_owner(settings)):
            print_progress(
                f"{reason}, so every request needs a token. See: accord token create --help"
            )
            settings = require_tokens(settings)
        return nullcontext(settings)

    def on_ready(launcher: Launcher) -> None:
        if node.role == "gateway":
            launcher.register()
        print_progress(f"The {node.role} {node.name} works, at {launcher.address}")
        if launcher.debug_url:
            print_progress(f"Its debug service is at {launcher.debug_url}")

    run_until_stopped(settings, on_ready, prepare)
    return 0


@contextmanager
def temporary_server(
    overrides: Mapping[str, Mapping[str, Any]] = MappingProxyType({}),
) -> Iterator[tuple[str, str]]:
    """Run a server in a temporary directory on a free port. Yield its URL and an admin token.

    The token keeps other local users out. The directory is deleted afterwards, except after a failed
    start, when its logs are needed. Raises SandboxRefusal, and like ``Launcher.start``.
    """
    from accord.cli.admin.users import create_token
    from accord.executor.capacity import measure_capacity
    from accord.stores.factory import open_store

    check_sandbox(load_settings(None, None, overrides))

    directory = Path(tempfile.mkdtemp(prefix="accord-"))
    (port,) = find_free_ports(1)
    merged_overrides: dict[str, Mapping[str, Any]] = {
        **overrides,
        "gateway": {"port": port, "host": "127.0.0.1", "tokens": True, "debug": False},
        # If this process is killed, no client is waiting for the running tasks.
        "executor": {"drain": 1.0, **overrides.get("executor", {})},
    }
    settings = load_settings(None, directory / "data", merged_overrides, ACCEPT_LANDLOCK)

    try:
        with ExitStack() as stack:
            # Reserve one uid for each slot, and one below those for the services that drop root.
            uid_count = measure_capacity(settings).slots + 1
            uid = stack.enter_context(reserve_uids(settings.executor.first_uid, uid_count))
            executor = replace(settings.executor, first_uid=uid + 1)
            launcher = Launcher(replace(settings, executor=executor))

            stack.enter_context(launcher.claim_data_dir())
            with closing(open_store(launcher.settings)) as store:
                _, secret = create_token(store, LOCAL_USER, Role.ADMIN)
            try:
                launcher.start()
                yield launcher.url, secret
            finally:
                launcher.stop()
    except StartFailed:
        raise
    except BaseException:
        shutil.rmtree(directory, ignore_errors=True)
        raise
    shutil.rmtree(directory, ignore_errors=True)
