"""Bringing a platform up, or a node of a cluster: settings, checks, Boot."""

from __future__ import annotations

import errno
import os
import shutil
import socket
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

from accord import logs
from accord.boot import decommission, services, uwsgi
from accord.boot.data_dir import Layout
from accord.boot.services import ROLES, embedded_services, node_services
from accord.boot.signals import Signals
from accord.boot.supervisor import StartFailed, Supervisor
from accord.boot.uwsgi import is_free, try_port
from accord.cli.connection import load_settings, tell
from accord.cli.errors import CliError
from accord.clock import SystemClock
from accord.config import JudicatorSettings, Settings, debug_service, is_loopback
from accord.core.model.errors import AccordError, Invalid
from accord.core.model.user import LOCAL_USER, Role

if TYPE_CHECKING:
    from accord.boot.enrollment import NodeCertificate


def free_ports(count: int, host: str = "127.0.0.1") -> list[int]:
    """Return ports that nothing uses at the moment, one after the other.

    They lie below those that the kernel hands out to connections, so that a platform that is
    started again on its ports finds them free; where none do, they are any that are free.
    """
    span = _first_handed_out() - count - _LOWEST_PORT
    tries = (_LOWEST_PORT + int.from_bytes(os.urandom(4)) % span for _ in range(100))
    for first in tries:
        if all(is_free(host, first + n) for n in range(count)):
            return [first + n for n in range(count)]
    with ExitStack() as held:
        found = []
        for _ in range(count):
            probe = held.enter_context(socket.socket())
            probe.bind((host, 0))
            found.append(int(probe.getsockname()[1]))
        return found


_LOWEST_PORT = 10_000


def _first_handed_out() -> int:
    """Return the first port that the kernel gives to connections that ask for none."""
    try:
        first = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    except (OSError, ValueError, IndexError):
        first = 32768
    return max(first, _LOWEST_PORT + 1000)


def check_port(host: str, port: int, option: str) -> None:
    """Raise CliError where nothing can listen there, saying what to do."""
    try:
        try_port(host, port)
    except OSError as error:
        raise CliError(_cannot_listen(error, host, port, option)) from error


def _cannot_listen(error: OSError, host: str, port: int, option: str) -> str:
    if error.errno == errno.EADDRINUSE:
        return f"Port {port} is in use. Stop the program that uses it, or choose another with {option}."
    if error.errno == errno.EACCES:
        return f"Port {port} needs root. Choose one above 1023 with {option}."
    return f"Cannot listen on {host}: {error.strerror}. Choose an address of this machine."


class Platform:
    """An embedded platform on one data directory, or a node of a cluster, under Boot."""

    def __init__(self, settings: Settings, notify: Callable[[str], None] = lambda _: None) -> None:
        self.settings = settings
        self.layout = Layout(Path(settings.data))
        self.url = uwsgi.url(settings.gateway)
        self.debug_url = ""
        """The address of the debug service once it has started; empty if there is none."""
        self._notify = notify
        self._supervisor: Supervisor | None = None
        self._clock = SystemClock()
        self._stop_asked = threading.Event()
        self._trust: NodeCertificate | None = None

    @contextmanager
    def logging(self) -> Iterator[None]:
        """Boot's own log goes to the data directory meanwhile."""
        self.layout.make()
        logs.set_up("boot", self.settings.log_level, self.layout.log("boot"))
        try:
            yield
        finally:
            logs.quiet()

    @property
    def address(self) -> str:
        """By which others find it: the site, a judicator's ``host:port``, an executor's name."""
        settings = self.settings
        if settings.node.role == "judicator":
            return f"{settings.node.host}:{settings.judicator.port}"
        return services.executor_name(settings) if settings.node.role == "executor" else self.url

    def start(self) -> None:
        """Start everything and return when it works. Raises BootError, CliError, Invalid."""
        from accord.rpc.discovery import connect_own

        _check_reachable(self.settings)
        self._judicator = connect_own(self.settings, patience=5.0)
        if self.settings.node.role:
            self._be_trusted()
        elif self.settings.judicator.join:
            from accord.boot.enrollment import certificate_of_machine

            self._trust = certificate_of_machine(self.settings, self._clock)
            self._trust.begin()
        if self._stop_asked.is_set():
            return
        services = node_services if self.settings.node.role else embedded_services
        self._supervisor = Supervisor(
            services(self.settings, self.layout, self._judicator),
            self.layout,
            self._clock,
            self._notify,
            self._before_start,
        )
        if self._stop_asked.is_set():
            return
        self._supervisor.start()
        if not self._stop_asked.is_set():
            self.layout.address.write_text(self.address + "\n", encoding="utf-8")

    def _be_trusted(self) -> None:
        """Have a certificate, for which another node may have to be waited for."""
        from accord.boot.enrollment import NodeCertificate
        from accord.rpc.discovery import judicators

        known = judicators(self.settings)
        self._trust = NodeCertificate(self.settings, self._clock, known.judicators, self._notify)
        if not self._stop_asked.is_set():
            self.settings = self._trust.begin()

    def _before_start(self) -> None:
        for host, port, option in _ports(self.settings):
            check_port(host, port, option)
        names = ROLES.get(self.settings.node.role, EMBEDDED)
        if "gateway" in names:
            self._look_for_debug()
            if self.settings.gateway.secure:
                from accord.tls import website

                website.prepare(self.settings, self._clock.now())
        services.write_configuration(self.settings, self.layout, names)

    def _look_for_debug(self) -> None:
        """Nobody waits for the debug service, so it is done without where its port is taken."""
        wanted = debug_service(self.settings.gateway)
        if wanted is None:
            return
        ours = wanted.port in {port for _, port, _ in _ports(self.settings)}
        self.debug_url = "" if ours else uwsgi.debug_url(self.settings.gateway)
        if not self.debug_url:
            self._notify(
                f"There is no debug service, since port {wanted.port} is in use. Choose another one with "
                "--gateway-debug-port"
            )

    def stop(self) -> None:
        """Stop everything; returns when nothing is left. May be called twice."""
        self._stop_asked.set()
        if self._supervisor:
            with self._left():
                self._supervisor.stop()
            self._judicator.close()
        if self._trust:
            self._trust.stop()

    @contextmanager
    def _left(self) -> Iterator[None]:
        """Out of the cluster for good, where it is to leave on a stop and can."""
        with ExitStack() as stack:
            if self.settings.node.leave_on_stop and self.layout.address.exists():
                try:
                    stack.enter_context(decommission.left(self.settings, self.layout))
                except AccordError as error:
                    self._notify(f"It stays in the cluster: {error.message.rstrip('.')}")
            yield

    def ask_stop(self) -> None:
        """Make a start that is under way return; ``stop`` is then to be called."""
        self._stop_asked.set()
        if self._trust:
            self._trust.ask_stop()
        if self._supervisor:
            self._supervisor.ask_stop()

    def hurry(self) -> None:
        """Wait for nothing any more."""
        if self._supervisor:
            self._supervisor.hurry()


def _check_reachable(settings: Settings) -> None:
    """Raise Invalid where others could reach the judicator without a certificate."""
    judicator, usual = settings.judicator, JudicatorSettings()
    changed = (judicator.host, judicator.port) != (usual.host, usual.port)
    if not settings.node.role and changed and not judicator.join:
        raise Invalid(
            "The judicator of accord up has a port only if other machines may join. Add --join, or remove "
            "judicator.host and judicator.port.",
            field="configuration",
        )
    if settings.node.role and not settings.node.tls and not is_loopback(judicator.host):
        raise Invalid(
            "Without certificates whoever reaches a judicator's port can do anything, so judicator.host must "
            "be a loopback address here. Executors elsewhere need a cluster: accord cluster init.",
            field="configuration",
        )


EMBEDDED = ("judicator", "executor", "gateway")
"""The services of an embedded platform."""


def _ports(settings: Settings) -> list[tuple[str, int, str]]:
    """Return host and port of its services, with the option for each."""
    role, host = settings.node.role, settings.node.host
    gateway = (settings.gateway.host, settings.gateway.port)
    if not role:
        judicator = (settings.judicator.host, settings.judicator.port, "--judicator-port")
        return [(*gateway, "--port"), *([judicator] if settings.judicator.join else [])]
    if role == "executor":
        return []
    near = host if role == "judicator" and is_loopback(host) else "127.0.0.1"
    found = [(near, settings.etcd.client_port, "--etcd-client-port")]
    if role == "judicator":
        # a name server may not know this node before it runs
        own = host if is_loopback(host) else ""
        found += [
            (own, settings.etcd.peer_port, "--etcd-peer-port"),
            (own, settings.mongodb.port, "--mongodb-port"),
            (settings.judicator.host, settings.judicator.port, "--judicator-port"),
        ]
    return [*found, (*gateway, "--gateway-port")] if role == "gateway" else found


def run_until_stopped(settings: Settings, started: Callable[[Platform], None]) -> None:
    """Keep a platform or node running until SIGTERM or Ctrl-C; ``started`` is called once it works."""
    os.umask(0o077)  # for Boot's own log and files
    platform = Platform(settings, tell)
    ended = threading.Event()

    def end() -> None:
        platform.ask_stop()
        ended.set()

    with platform.logging(), Signals(first=end, again=platform.hurry):
        try:
            platform.start()
            if not ended.is_set():
                started(platform)
            ended.wait()
            tell("Stopping. Press Ctrl-C again to stop at once")
        finally:
            platform.stop()


def run_node(settings: Settings) -> int:
    """Keep a node of a cluster running until SIGTERM or Ctrl-C; its exit code."""
    node = settings.node

    def started(platform: Platform) -> None:
        tell(f"The {node.role} {node.name} works, at {platform.address}")
        if platform.debug_url:
            tell(f"Its debug service is at {platform.debug_url}")

    run_until_stopped(settings, started)
    return 0


@contextmanager
def private_platform(
    given: Mapping[str, Mapping[str, Any]] = MappingProxyType({}),
) -> Iterator[tuple[str, str]]:
    """A platform of our own in a temporary directory on a free port, with these settings besides;
    yields its address, and the token that keeps other users of the machine out.

    The directory goes with it, save where it did not start: then its logs are wanted.
    """
    from accord.cli.admin.users import new_token
    from accord.stores.factory import open_store

    folder = Path(tempfile.mkdtemp(prefix="accord-"))
    (port,) = free_ports(1)
    chosen: dict[str, Mapping[str, Any]] = {
        **given,
        "gateway": {"port": port, "host": "127.0.0.1", "tokens": True, "debug": False},
        # should we be killed, nobody waits for what runs
        "executor": {"drain": 1.0, **given.get("executor", {})},
    }
    platform = Platform(load_settings(None, folder / "data", chosen))
    try:
        with platform.logging():
            with closing(open_store(platform.settings)) as store:
                _, secret = new_token(store, LOCAL_USER, Role.ADMIN)
            try:
                platform.start()
                yield platform.url, secret
            finally:
                platform.stop()
    except StartFailed:
        raise
    except BaseException:
        shutil.rmtree(folder, ignore_errors=True)
        raise
    shutil.rmtree(folder, ignore_errors=True)
