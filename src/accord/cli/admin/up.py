"""Commands for the platform of this machine: ``up``, ``maintain`` and ``health``."""

from __future__ import annotations

import json as json_
import subprocess
import threading
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from msgspec.structs import replace
from typer import Argument, Context, Exit, Option

from accord.cli.connection import layout_of, load_settings, tell
from accord.cli.errors import CliError
from accord.cli.options import Config, Data, given
from accord.cli.settings import parse
from accord.config import JudicatorSettings, Settings, debug_service, is_loopback, load, network_url

if TYPE_CHECKING:
    from accord.cli.admin.launcher import Platform

JUDICATOR = ("judicator", "caps", "policy", "trust", "audits", "scaling")
"""Groups of settings that a judicator reads."""
GROUPS = (*JUDICATOR, "executor", "sandbox", "gateway")
"""Groups of settings that the platform of one machine reads."""


def up(
    context: Context,
    host: Annotated[
        str | None, Option(help="The address to listen on. Other machines need a token.")
    ] = None,
    port: Annotated[
        int | None, Option(min=0, max=65535, help="The port of the website. 0 takes a free port.")
    ] = None,
    tls: Annotated[
        bool, Option("--tls", help="Use HTTPS, with a certificate that Accord makes itself.")
    ] = False,
    certificate: Annotated[
        Path | None, Option(help="Use HTTPS with this certificate, a PEM file.")
    ] = None,
    key: Annotated[
        Path | None, Option(help="The private key of the certificate, if it is in another file.")
    ] = None,
    slots: Annotated[
        int | None,
        Option(min=1, help="How many tasks run at the same time. Default: one per core."),
    ] = None,
    join: Annotated[
        bool | None,
        Option(
            help="Let other machines join, and print the command for them. Later starts do this too, until "
            "--no-join.",
            show_default=False,
        ),
    ] = None,
    address: Annotated[
        str | None,
        Option(
            help="The name or address at which the machines that join reach this one. Default: all of its "
            "addresses."
        ),
    ] = None,
    data: Data = None,
    config: Config = None,
    json: Annotated[bool, Option("--json", help="Print the address as JSON.")] = False,
) -> None:
    """Run the whole platform on this machine until Ctrl-C.

    Every setting is an option, even if it is not listed here.

    Examples:
      accord up

      accord up --join

      accord up --host 0.0.0.0 --tls

      accord up --port 7100 --data ./data --slots 4 --executor-tags lab,gpu
    """
    from accord.cli.admin.launcher import run_until_stopped

    overrides = _overrides(host, port, slots)
    overrides["gateway"] |= given(
        tls=tls or None,
        certificate=certificate and str(certificate.absolute()),
        key=key and str(key.absolute()),
    )
    if context.args:
        more = parse(context.args, GROUPS, lambda given: given, context.command_path)
        overrides = {g: {**more.get(g, {}), **overrides.get(g, {})} for g in {*more, *overrides}}
    settings = load_settings(config, data, overrides)
    settings = _with_join(settings, address, join=join)
    _check_tokens(settings)
    run_until_stopped(settings, lambda started: _say_where(started, settings.data, json=json))


def _with_join(settings: Settings, address: str | None, *, join: bool | None) -> Settings:
    """Return the settings with a port for other machines, if these may join or have joined before."""
    from accord.tls.credentials import Credentials, folder_of

    known = Credentials(folder_of(settings)).authority_key.exists()
    wanted = (known or settings.judicator.join) if join is None else join
    judicator = replace(settings.judicator, join=wanted)
    if wanted and judicator.host == JudicatorSettings().host:
        judicator = replace(judicator, host="0.0.0.0")  # noqa: S104  # by TLS, with certificates
    node = replace(settings.node, host=address or settings.node.host)
    return replace(settings, judicator=judicator, node=node)


def _say_where(started: Platform, data: str, *, json: bool) -> None:
    url, debug, others = started.url, started.debug_url, network_url(started.settings.gateway)
    token = ""
    if started.settings.judicator.join:
        from accord.cli.admin.join_tokens import token_of_machine

        token = token_of_machine(started.settings)
    if json:
        found = {
            "url": url,
            "network_url": others or None,
            "debug_url": debug or None,
            "data": data,
            **({"join": token} if token else {}),
        }
        print(json_.dumps(found), flush=True)
        return
    print(f"Accord is at {url}", flush=True)
    if others:
        print(f"For other machines: {others}", flush=True)
    if started.settings.gateway.tls and not started.settings.gateway.certificate:
        from accord.tls.website import advice

        print(advice(started.settings), flush=True)
    print(f"Data and logs: {data}", flush=True)
    if debug:
        print(f"Debug service: {debug}", flush=True)
    if token:
        print(
            f"To add a machine, run this on it in the next 24 hours:\naccord join {token}",
            flush=True,
        )


def _overrides(
    host: str | None,
    port: int | None,
    slots: int | None,
) -> dict[str, Any]:
    from accord.cli.admin.launcher import free_ports

    if port == 0:
        port = free_ports(3)[0]  # the third is for the debug service, which follows the site
    return {"gateway": given(host=host, port=port), "executor": given(slots=slots)}


def _check_tokens(settings: Settings) -> None:
    """Raise CliError where the platform would listen to others and no token exists."""
    from accord.stores.factory import open_store

    site, debug = settings.gateway, debug_service(settings.gateway)
    published = [one.host for one in (site, debug) if one and not is_loopback(one.host)]
    if not published and not site.tokens:
        return
    database = Path(settings.data) / "store"
    if database.exists():
        layout_of(database.parent).make()
        store = open_store(settings)
        try:
            if any(token.alive(store.now()) for token in store.tokens()):
                return
        finally:
            store.close()
    where = published[0] if published else site.host
    raise CliError(
        f"Listening on {where} allows access from other machines, but there is no token yet. Create one: "
        f"accord token create --user NAME --role admin --data {settings.data}"
    )


def maintain(
    service: Annotated[
        str, Argument(help="The service: judicator, executor, gateway, etcd or mongodb.")
    ],
    command: Annotated[
        list[str] | None, Argument(help="The command to run. Default: wait for Ctrl-C.")
    ] = None,
    stop: Annotated[bool, Option("--stop", help="Stop the service first.")] = False,
    data: Data = None,
) -> None:
    """Keep a service stopped while you work on its data.

    Boot starts it again when this command ends.

    Examples:
      accord maintain judicator --stop

      accord maintain --stop judicator -- sqlite3 data/store/accord.db .schema
    """
    from accord.boot.decommission import stop_service
    from accord.boot.services import SERVICES

    if service not in SERVICES:
        raise CliError(f"There is no service {service!r}. Choose from: {', '.join(SERVICES)}.")
    layout = layout_of(data)
    if not layout.run.is_dir():
        raise CliError(f"There is no platform in {layout.data}. Name its directory with --data.")
    lock = layout.lock(service)
    if not lock.acquire():
        tell(f"{service} is kept stopped by another command. Waiting for that command to end")
        lock.acquire(wait=True)
    try:
        if stop:
            stop_service(layout, service)
        tell(f"{service} is kept stopped. Boot does not start it")
        raise Exit(_run_or_wait(command))
    finally:
        lock.release()


def _run_or_wait(command: list[str] | None) -> int:
    if command:
        return subprocess.run(command, check=False).returncode
    threading.Event().wait()
    return 0


def health(data: Data = None) -> None:
    """Check whether Accord works in a data directory.

    The exit code is 1 if it does not. A judicator works only while more than half of all judicators
    work. Accord restarts its own services, so do not restart them because of this check.
    """
    from accord.boot.services import embedded_services, node_services
    from accord.rpc.discovery import connect_own

    layout = layout_of(data)
    written = [layout.config(service) for service in ("judicator", "executor", "gateway")]
    there = [path for path in written if path.exists()]
    if not there or layout.pid_file("boot").running() is None:
        raise CliError(f"Nothing runs in {layout.data}. Name another directory with --data.")
    settings = load(there[0], {}, {})
    services = node_services if settings.node.role else embedded_services
    judicator = connect_own(settings, patience=5.0)
    try:
        late = [one.name for one in services(settings, layout, judicator) if not one.ready()]
    finally:
        judicator.close()
    if late:
        logs = ", ".join(str(layout.log(name)) for name in late)
        raise CliError(f"{' and '.join(late)} cannot work now. See {logs}.")
    print("It works.")
