"""The services of a node, in the order in which they start."""

from __future__ import annotations

import math
import os
import platform
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import msgspec

from accord.boot import uwsgi
from accord.boot.data_dir import Layout
from accord.boot.process import Service
from accord.clock import SystemClock
from accord.config import JudicatorSettings, Settings, check_alone, dump, is_loopback, misconfigured
from accord.core.model.errors import AccordError, Unavailable
from accord.core.model.ids import Digest
from accord.ports.clock import Clock
from accord.ports.judicator import Judicator

SERVICES = ("etcd", "mongodb", "judicator", "executor", "gateway")
"""The services that a node can run, by the names that commands use."""
GRACE = 20.0
"""Seconds for the executors of a pool to end, beyond those that running programs get."""
UIDS = 2000
"""Host uids for the slots of one executor, and for its judges: two on a machine must not share any."""
SILENCE = 15.0
"""Seconds without a sign of life after which an executor is held for hung."""


def write_configuration(settings: Settings, layout: Layout, names: Sequence[str]) -> None:
    """Write each service's settings, as merged from file, environment and options."""
    for name in names:
        path = layout.config(name)
        new = path.with_suffix(".new")
        new.write_text(dump(settings), encoding="utf-8")
        new.chmod(0o600)
        new.replace(path)


def executor_name(settings: Settings) -> str:
    return settings.executor.name or platform.node()


def environment(mine: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Ours without what was merged into the settings already, and without a user's token.

    Where no name server answers, a name is given up after two seconds instead of ten or more: a judicator
    that is gone must not delay what others ask.
    """
    quick = {"RES_OPTIONS": "timeout:1 attempts:2"}
    return quick | {k: v for k, v in mine.items() if not k.startswith("ACCORD_")}


def argv(name: str, layout: Layout) -> tuple[str, ...]:
    config = str(layout.config(name))
    return (sys.executable, "-m", "accord", "serve", name, "--config", config)


def in_background(argv: Sequence[str], folder: Path, said: Path) -> subprocess.Popen[bytes]:
    """Start a Boot that outlives whoever started it; what it says goes to a file."""
    said.touch(0o600)
    with said.open("wb") as output:
        return subprocess.Popen(
            argv,
            env=environment(),
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            umask=0o077,
        )


def judicator_service(layout: Layout, client: Judicator, needs: tuple[str, ...] = ()) -> Service:
    """Return the judicator; ``client`` asks this one and no other."""
    return Service(
        name="judicator",
        argv=argv("judicator", layout),
        env=environment(),
        cwd=layout.run,
        ready=lambda: _works(client),
        healthy=lambda: _answers(client),
        needs=needs,
    )


def _works(judicator: Judicator) -> bool:
    try:
        judicator.ping()
    except AccordError:
        return False
    return True


def _answers(judicator: Judicator) -> bool:
    """Return whether it answers at all. Where its store is away a new process would fare no better."""
    try:
        judicator.ping()
    except Unavailable as error:
        return "tried" not in error.fields
    except AccordError:
        return True
    return True


def speaks(judicator: Judicator) -> bool:
    """Return whether it answers what it needs no store for: the rest may wait for a fail-over."""
    try:
        judicator.blob_size(Digest(""))  # no digest, which it says at once
    except Unavailable as error:
        return "tried" not in error.fields
    except AccordError:
        return True
    return True


class Signs:
    """Signs of life: a file that is touched. Only a change of its time counts, whatever the clock says."""

    def __init__(self, path: Path, clock: Clock) -> None:
        self._path = path
        self._clock = clock
        self._last = -1
        self._seen_at = 0.0

    def go_on(self) -> bool:
        """Return whether there was one of late, as far as was looked."""
        try:
            last = self._path.stat().st_mtime_ns
        except FileNotFoundError:
            return False
        now = self._clock.monotonic()
        if last != self._last:
            self._last, self._seen_at = last, now
        return now - self._seen_at < SILENCE


def executor_service(settings: Settings, layout: Layout, needs: tuple[str, ...] = ()) -> Service:
    """Return the executor. It is ready once a judicator knows it, and then gives signs of life."""
    sign = layout.sign("executor")
    return Service(
        name="executor",
        argv=argv("executor", layout),
        env=environment(),
        cwd=layout.run,
        ready=sign.exists,
        healthy=Signs(sign, SystemClock()).go_on,
        prepare=lambda: sign.unlink(missing_ok=True),
        needs=needs,
        stop_timeout=settings.executor.drain + 15.0,
    )


_replace = msgspec.structs.replace

ROLES = {
    "judicator": ("etcd", "mongodb", "judicator"),
    "executor": ("executor",),
    "gateway": ("etcd", "gateway"),
}
"""The services of each role, in the order in which they start."""


def embedded_services(settings: Settings, layout: Layout, judicator: Judicator) -> list[Service]:
    """Return judicator, executor and gateway, in the order in which they start. Raises Invalid."""
    check_alone(settings)
    main = judicator_service(layout, judicator)
    if settings.scaling.pools:  # it ends their executors first
        longest = main.stop_timeout + settings.executor.drain + 2 * GRACE
        main = _replace(main, stop_timeout=longest)
    return [
        main,
        executor_service(settings, layout, needs=("judicator",)),
        *_gateway_services(settings, layout, "judicator"),
    ]


def _gateway_services(settings: Settings, layout: Layout, needed: str) -> list[Service]:
    main = uwsgi.service(settings.gateway, layout, environment(), needs=(needed,))
    fronted = settings.gateway.fronted
    return [main, uwsgi.front(settings.gateway, layout, environment())] if fronted else [main]


def with_defaults(settings: Settings) -> Settings:
    """Return the settings with what follows from the node's name and host. Raises Invalid for an unknown
    role.

    >>> from accord.config import NodeSettings
    >>> node = with_defaults(Settings(node=NodeSettings(role="judicator", name="a", host="10.0.0.1")))
    >>> node.judicator.name, node.judicator.host, node.executor.name
    ('a', '0.0.0.0', 'a')
    """
    node = settings.node
    if node.role not in ROLES:
        known = ", ".join(ROLES)
        raise misconfigured(f"node.role must be one of {known}.")
    name, host = node.name or platform.node(), node.host or platform.node()
    judicator = settings.judicator
    for_others = judicator.host == JudicatorSettings().host and not is_loopback(host)
    # not on the name itself, which on many machines stands for a loopback address in /etc/hosts
    everywhere = "::" if ":" in host else "0.0.0.0"  # noqa: S104  # the other nodes must reach it
    return _replace(
        settings,
        node=_replace(node, name=name, host=host),
        judicator=_replace(judicator, name=name, host=everywhere if for_others else judicator.host),
        executor=_replace(settings.executor, name=settings.executor.name or name),
    )


def node_services(settings: Settings, layout: Layout, judicator: Judicator) -> list[Service]:
    """Return the services of this node in the order in which they start."""
    role = settings.node.role
    if role == "executor":
        return [_patient(executor_service(settings, layout))]
    below = _below("etcd", layout, lambda: _etcd_ready(settings))
    if role == "gateway":
        return [below, *_gateway_services(settings, layout, "etcd")]
    main = judicator_service(layout, judicator, needs=("mongodb",))
    return [
        below,
        _below("mongodb", layout, lambda: _mongodb_ready(settings), "etcd"),
        _patient(_replace(main, healthy=lambda: speaks(judicator))),
    ]


def _below(name: str, layout: Layout, ready: Callable[[], bool], *needs: str) -> Service:
    """Return a service that runs a server of other makers, and itself watches whether that one lives."""
    service = Service(
        name=name,
        argv=argv(name, layout),
        env=environment(),
        cwd=layout.run,
        ready=ready,
        needs=needs,
        stop_timeout=30.0,
    )
    return _patient(service)


def _patient(service: Service) -> Service:
    """One that may wait for other nodes."""
    return _replace(service, start_timeout=math.inf)


# Their modules bring the clients of both servers, which ``accord up`` does without.


def _etcd_ready(settings: Settings) -> bool:
    from accord.boot import etcd

    return etcd.ready(settings)


def _mongodb_ready(settings: Settings) -> bool:
    from accord.boot import mongodb

    return mongodb.ready(settings)
