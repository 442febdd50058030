"""``accord chaos``: a cluster of its own, harmed at random under load, and a report of what came of it."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NoReturn

import msgspec
from typer import Exit, Option

from accord.boot.signals import NUMBERS
from accord.cli.errors import FAILED, INTERRUPTED, CliError
from accord.cli.options import Json

if TYPE_CHECKING:
    from accord.apps.chaos.campaign import Campaign
    from accord.apps.chaos.faults import Fault
    from accord.apps.chaos.nodes import Machines
    from accord.apps.chaos.report import CampaignReport

_MOST = 20
_SHOWN = 10
"""Violations that are printed."""
_NODES, _LEDGERS, _SETTINGS = "nodes", "ledgers", "settings.json"
_USUAL = {"judicator": 3, "executor": 2, "gateway": 1}


class _Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The faults to play, and the cluster to play them on."""

    faults: Sequence[Fault]
    left_out: Mapping[str, str]
    missing: Collection[str]
    """Kinds that this machine does not allow."""
    counts: Mapping[str, int]
    minutes: float
    programs: int
    seed: int
    again: str


def chaos(
    minutes: Annotated[
        float,
        Option(min=0.1, help="How long faults happen. The start and the end take some more time."),
    ] = 5.0,
    seed: Annotated[
        int | None, Option(min=0, help="Repeat the faults of an earlier run. Default: random.")
    ] = None,
    faults: Annotated[
        str | None,
        Option(
            metavar="KINDS",
            help="Only these faults, separated by commas: kill, freeze, cut, power, disk, clock."
            " Default: all.",
        ),
    ] = None,
    programs: Annotated[
        int,
        Option(
            min=0,
            help="Also judge so many right programs by hidden tests. Faults happen until all are judged.",
        ),
    ] = 0,
    judicators: Annotated[
        int, Option(min=1, max=_MOST, help="The number of judicators: 3 or 5.")
    ] = _USUAL["judicator"],
    executors: Annotated[int, Option(min=1, max=_MOST, help="The number of executors.")] = _USUAL[
        "executor"
    ],
    gateways: Annotated[int, Option(min=1, max=_MOST, help="The number of gateways.")] = _USUAL[
        "gateway"
    ],
    folder: Annotated[
        Path | None,
        Option(
            "--dir",
            help="A new directory for the report and the cluster. Default: ./accord-chaos-TIME.",
            show_default=False,
        ),
    ] = None,
    keep: Annotated[
        bool, Option("--keep", help="Keep the files of the nodes, even if everything worked.")
    ] = False,
    json: Json = False,
) -> None:
    """Test a cluster: break parts of it at random while it works.

    The cluster is a new one on this machine. A report says whether any task or result was lost. The
    exit code is 0 only if the cluster kept all its promises. Some faults need root, and are left out
    without it.

    Examples:
      accord chaos --minutes 5

      accord chaos --minutes 60 --faults kill,freeze --seed 4711 --dir ./proof

      accord chaos --programs 10000
    """
    counts = {"judicator": judicators, "executor": executors, "gateway": gateways}
    _check_programs()
    plan = _plan(_kinds(faults), counts, minutes, programs, seed)
    say = partial(print, end="", flush=True, file=sys.stderr if json else sys.stdout)
    say(f"Seed {plan.seed}. To repeat it: {plan.again}\n")
    for why in sorted({*plan.left_out.values()}):
        absent = [what for what, reason in plan.left_out.items() if reason == why]
        say(f"Left out, because {why}: {'; '.join(absent)}\n")
    where = _new(folder)
    for number in NUMBERS:
        signal.signal(number, _interrupt_once)
    report = _play(plan, where, say)
    if not report.violations and not keep:
        _clean(where)
    _tell(report, where, say)
    if json:
        print((where / "report.json").read_text(encoding="utf-8"), end="")
    raise Exit(FAILED if report.violations else INTERRUPTED if report.interrupted else 0)


def _check_programs() -> None:
    """Raise Unavailable where etcd or mongod is absent, which says how to get it."""
    from accord.boot.child_server import ETCD, MONGOD, find_program
    from accord.config import load

    settings = load(None, os.environ, {})
    find_program(ETCD, settings.etcd.program)
    find_program(MONGOD, settings.mongodb.program)


def _kinds(given: str | None) -> list[str]:
    from accord.apps.chaos.faults import KINDS

    chosen = [*KINDS] if given is None else [kind.strip() for kind in given.split(",")]
    unknown = [kind for kind in chosen if kind not in KINDS]
    if unknown:
        raise CliError(f"There is no fault {unknown[0]!r}. Choose from: {', '.join(KINDS)}.")
    return chosen


def _plan(
    kinds: list[str], counts: dict[str, int], minutes: float, programs: int, seed: int | None
) -> _Plan:
    """Raises CliError where nothing of it can be played here."""
    from accord.apps.chaos import network, nodes
    from accord.apps.chaos.faults import FAULTS, KINDS, Means, left_out
    from accord.clock import SystemIds

    tried = {"cut": network.missing, "disk": nodes.no_disks}
    missing = {kind: why for kind, look in tried.items() if kind in kinds and (why := look())}
    means = Means(judicators=counts["judicator"], executors=counts["executor"], missing=missing)
    absent = left_out(means, kinds)
    chosen = [fault for fault in FAULTS if fault.kind in kinds and fault.what not in absent]
    if not chosen:
        raise CliError(f"None of these faults is possible here: {'; '.join({*absent.values()})}.")
    seed = int(SystemIds().jitter() * 1_000_000) if seed is None else seed
    argv = ["accord", "chaos", "--minutes", f"{minutes:g}", "--seed", str(seed)]
    argv += ["--programs", str(programs)] if programs else []
    if {*kinds} != {*KINDS}:
        argv += ["--faults", ",".join(kinds)]
    for role, count in counts.items():
        argv += [f"--{role}s", str(count)] if count != _USUAL[role] else []
    return _Plan(
        faults=chosen,
        left_out=absent,
        missing={*tried} - {*kinds} | {*missing},
        counts=counts,
        minutes=minutes,
        programs=programs,
        seed=seed,
        again=shlex.join(argv),
    )


def _interrupt_once(*_: object) -> NoReturn:
    _pass_over_signals()
    raise KeyboardInterrupt


def _pass_over_signals() -> None:
    """From now on things are put away, and whoever is in a hurry would leave some behind."""
    for number in NUMBERS:
        signal.signal(number, lambda *_: None)


@contextmanager
def running(
    folder: Path, counts: Mapping[str, int], missing: Collection[str]
) -> Iterator[Machines]:
    """A cluster below that folder, each of whose nodes is as if on a machine of its own, save for what kinds
    of faults the machine does not allow. Afterwards nothing of it runs, and its files are left.
    """
    from accord.apps.chaos.campaign import settings
    from accord.apps.chaos.network import Network
    from accord.apps.chaos.nodes import Apart, Machines
    from accord.cli.admin.local_cluster import Cluster

    ledgers = folder / _LEDGERS
    ledgers.mkdir()
    ledgers.chmod(0o777)  # boxes have users of their own
    (folder / _SETTINGS).write_bytes(msgspec.json.encode(settings(ledgers)))
    os.environ.pop("ACCORD_LOG_LEVEL", None)  # it would hide what is judged
    with ExitStack() as ending:
        network = None if "cut" in missing else Network()
        if network:
            ending.callback(network.remove)
        places = Apart(network)
        cluster = Cluster(folder / _NODES, places=places)
        cluster.found(counts, 0, folder / _SETTINGS)
        machines = Machines(cluster, places, disks="disk" not in missing)
        ending.callback(machines.stop)
        machines.start()
        yield machines


def _play(plan: _Plan, where: Path, say: Callable[[str], object]) -> CampaignReport:
    """Play it, and write the report. Raises KeyboardInterrupt where nothing was played yet."""
    from accord.apps.chaos.campaign import Campaign
    from accord.client import AccordClientError

    nodes = [f"{n} {role}{'s' * (n != 1)}" for role, n in plan.counts.items()]
    say(f"Starting {', '.join(nodes[:-1])} and {nodes[-1]} in {where}\n")
    interrupted = False
    try:
        with running(where, plan.counts, plan.missing) as machines:
            versions = {server.kind: server.version for server in machines.client.servers()}
            campaign = Campaign(machines, where / _LEDGERS, say, plan.programs)
            try:
                campaign.run(plan.faults, plan.seed, plan.minutes * 60)
            except KeyboardInterrupt:
                interrupted = True
            except (CliError, AccordClientError) as error:  # a node that does not start again
                campaign.violations.append(f"stopped: {error}")
            _pass_over_signals()
            report = _report(plan, where, campaign, versions, interrupted=interrupted)
            say("\nStopping the cluster. This takes some seconds\n" if interrupted else "")
    except KeyboardInterrupt:
        shutil.rmtree(where)
        raise
    except TimeoutError as error:
        raise CliError(f"The cluster does not start: {error}. Its logs are in {where}.") from error
    return report


def _report(
    plan: _Plan, where: Path, campaign: Campaign, versions: Mapping[str, str], *, interrupted: bool
) -> CampaignReport:
    from accord.apps.chaos import report

    found = report.summed(
        report.CampaignReport(
            seed=plan.seed,
            again=plan.again,
            began=campaign.began,
            lasted=round(campaign.lasted, 3),
            interrupted=interrupted,
            machine=report.this_machine(),
            versions=report.versions(versions),
            nodes=plan.counts,
            faults=campaign.played,
            left_out=plan.left_out,
            programs=campaign.programs.right,
            violations=[*dict.fromkeys(campaign.violations)],
            evidence=str(where) if campaign.violations else "",
        )
    )
    (where / "history.json").write_bytes(msgspec.json.encode(campaign.history))
    (where / "report.json").write_text(report.as_json(found), encoding="utf-8")
    (where / "report.html").write_text(report.as_page(found), encoding="utf-8")
    return found


def _new(folder: Path | None) -> Path:
    """An empty directory. Raises CliError where something is in it."""
    from accord.clock import SystemClock

    if folder is None:
        now = datetime.fromtimestamp(SystemClock().now(), UTC).astimezone()
        folder = Path(f"accord-chaos-{now:%Y%m%d-%H%M%S}")
    if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
        raise CliError(f"{folder} exists already. Remove it, or name another directory with --dir.")
    folder.mkdir(parents=True, exist_ok=True)
    return folder.absolute()


def _clean(where: Path) -> None:
    """Leave the report alone."""
    for name in (_NODES, _LEDGERS):
        shutil.rmtree(where / name)
    for name in (_SETTINGS, "history.json"):
        (where / name).unlink()


def _tell(report: CampaignReport, where: Path, say: Callable[[str], object]) -> None:
    if report.median is not None:
        say(
            f"Faults: {len(report.faults)}. Tasks ran again after {report.median:.1f} s (median), "
            f"{report.worst:.1f} s (worst). Tasks: {report.added} added, {report.done} done.\n"
        )
    if report.programs:
        say(f"Right programs that were judged as right: {report.programs:,}.\n")
    say(f"{report.sentence}\n")
    for violation in report.violations[:_SHOWN]:
        say(f"  {violation}\n")
    if len(report.violations) > _SHOWN:
        say(f"  and {len(report.violations) - _SHOWN} more in the report\n")
    if report.violations:
        say(f"All logs are in {where}\n")
    say(f"Report: {where / 'report.html'}\n")
