"""``make chaos``: start a cluster, inject random faults under load, and write a report."""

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
from typing import Annotated, NoReturn

import msgspec
from typer import Exit, Option

from accord.boot.signals import SHUTDOWN_SIGNALS
from accord.cli.admin.local_cluster import LocalCluster
from accord.cli.connection import print_progress
from accord.cli.errors import EXIT_FAILURE, EXIT_INTERRUPTED, EXIT_USAGE, CliError
from accord.cli.options import Json, parse_minutes
from accord.client import AccordClientError
from accord.config import load
from accord.programs.locate import ETCD, MONGOD, ensure_program
from accord.system.clock import SystemClock, SystemIds
from tests.support.chaos import network, nodes
from tests.support.chaos.campaign import Campaign, node_settings
from tests.support.chaos.faults import (
    FAULT_KINDS,
    ChaosCapabilities,
    Fault,
    faults_for,
    skipped_faults,
)
from tests.support.chaos.network import Network
from tests.support.chaos.nodes import ChaosCluster, IsolatedPlacement, find_compiler
from tests.support.chaos.report import (
    CampaignReport,
    collect_versions,
    describe_machine,
    render_html,
    render_json,
    with_totals,
)
from tests.support.chaos.standalone import StandaloneServer

_MAX_NODES_PER_ROLE = 20
_MIN_MINUTES = 0.1
_MAX_PRINTED_VIOLATIONS = 10
_NODES_DIR, _LEDGERS_DIR, _SETTINGS_FILE = "nodes", "ledgers", "settings.json"
_DEFAULT_NODE_COUNTS = {"judicator": 3, "executor": 2, "gateway": 1}


class _CampaignPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The faults to inject, and the cluster to run."""

    faults: Sequence[Fault]
    skipped: Mapping[str, str]
    disabled_kinds: Collection[str]
    """Fault kinds that need no setup, because they were not requested or are unsupported here."""
    node_counts: Mapping[str, int]
    """Empty for a standalone server."""
    minutes: float
    programs: int
    workspaces: int
    seed: int
    repeat_command: str


def chaos(
    minutes: Annotated[
        float,
        Option(
            parser=parse_minutes,
            metavar="MINUTES",
            help="How long to inject faults, excluding startup and shutdown.",
        ),
    ] = 5.0,
    seed: Annotated[
        int | None, Option(min=0, help="Repeat the faults of an earlier run. Default: random.")
    ] = None,
    faults: Annotated[
        str | None,
        Option(
            metavar="KINDS",
            help="Only these faults, separated by commas: kill, freeze, pause, oom, toolchain, blob,"
            " partition, power, disk, clock. Default: all.",
        ),
    ] = None,
    programs: Annotated[
        int,
        Option(
            min=0,
            help="Continue until the verdicts of this many programs have been checked.",
        ),
    ] = 0,
    workspaces: Annotated[
        int, Option(min=0, help="Continue until this many workspaces have each run 50 commands.")
    ] = 0,
    standalone: Annotated[
        bool,
        Option("--standalone", help="Test a single server, as accord up runs it, not a cluster."),
    ] = False,
    judicators: Annotated[
        int, Option(min=1, max=_MAX_NODES_PER_ROLE, help="The number of judicators: 3 or 5.")
    ] = _DEFAULT_NODE_COUNTS["judicator"],
    executors: Annotated[
        int, Option(min=1, max=_MAX_NODES_PER_ROLE, help="The number of executors.")
    ] = _DEFAULT_NODE_COUNTS["executor"],
    gateways: Annotated[
        int, Option(min=1, max=_MAX_NODES_PER_ROLE, help="The number of gateways.")
    ] = _DEFAULT_NODE_COUNTS["gateway"],
    directory: Annotated[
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
    """Test a cluster by injecting random faults while it runs tasks.

    A new cluster is started on this machine, and a report says whether any task was lost or got a wrong
    verdict. The exit code is 0 only if no guarantee was violated. Faults that need root are skipped
    without it.

    Examples:
      make chaos OPTIONS='--minutes 5'

      make chaos OPTIONS='--minutes 60 --faults kill,freeze --seed 4711 --dir ./proof'

      make chaos OPTIONS='--standalone --programs 2000'
    """
    counts = {"judicator": judicators, "executor": executors, "gateway": gateways}
    if minutes < _MIN_MINUTES:
        raise CliError(f"--minutes must be at least {_MIN_MINUTES}.", EXIT_USAGE)
    if standalone and counts != _DEFAULT_NODE_COUNTS:
        raise CliError("--standalone has no nodes to count. Leave out their numbers.", EXIT_USAGE)
    if not standalone:
        _ensure_servers()

    plan = _build_plan(
        _parse_kinds(faults), {} if standalone else counts, minutes, programs, workspaces, seed
    )

    echo = partial(print, end="", flush=True, file=sys.stderr if json else sys.stdout)
    echo(f"Seed {plan.seed}. To repeat it: {plan.repeat_command}\n")
    for skip_reason in sorted({*plan.skipped.values()}):
        skipped = [what for what, reason in plan.skipped.items() if reason == skip_reason]
        echo(f"Left out, because {skip_reason}: {'; '.join(skipped)}\n")

    run_dir = _create_run_dir(directory)
    for signal_number in SHUTDOWN_SIGNALS:
        signal.signal(signal_number, _interrupt_once)
    report = _run_campaign(plan, run_dir, echo)
    if not report.violations and not keep:
        _remove_cluster_files(run_dir)

    _print_summary(report, run_dir, echo)
    if json:
        print((run_dir / "report.json").read_text(encoding="utf-8"), end="")

    if report.violations:
        raise Exit(EXIT_FAILURE)
    raise Exit(EXIT_INTERRUPTED if report.interrupted else 0)


def _ensure_servers() -> None:
    """Install etcd and mongod if they are missing. Raises Unavailable."""

    settings = load(None, os.environ, {})
    ensure_program(ETCD, settings.etcd.program, print_progress)
    ensure_program(MONGOD, settings.mongodb.program, print_progress)


def _parse_kinds(option: str | None) -> list[str]:

    chosen = [*FAULT_KINDS] if option is None else [kind.strip() for kind in option.split(",")]
    unknown = [kind for kind in chosen if kind not in FAULT_KINDS]
    if unknown:
        raise CliError(f"There is no fault {unknown[0]!r}. Choose from: {', '.join(FAULT_KINDS)}.")
    return chosen


def _build_plan(
    kinds: list[str],
    counts: dict[str, int],
    minutes: float,
    programs: int,
    workspaces: int,
    seed: int | None,
) -> _CampaignPlan:
    """Select the faults. Raises CliError if none is possible on this machine."""

    candidates = [fault for fault in faults_for(standalone=not counts) if fault.kind in kinds]
    wanted = {fault.kind for fault in candidates}
    probes = {
        "partition": network.probe_namespaces,
        "disk": nodes.probe_small_disks,
        "toolchain": nodes.probe_private_compiler,
    }
    missing = {
        kind: reason for kind, probe in probes.items() if kind in wanted and (reason := probe())
    }

    capabilities = ChaosCapabilities(
        judicators=counts.get("judicator", 1),
        executors=counts.get("executor", 1),
        standalone=not counts,
        unsupported=missing,
    )
    skipped = skipped_faults(capabilities, kinds)
    chosen = [fault for fault in candidates if fault.description not in skipped]
    if not chosen:
        reasons = "; ".join({*skipped.values()}) or "they need a cluster"
        raise CliError(f"None of these faults is possible here: {reasons}.")

    seed = int(SystemIds().jitter() * 1_000_000) if seed is None else seed
    argv = ["--minutes", f"{minutes:g}", "--seed", str(seed)]
    argv += ["--programs", str(programs)] if programs else []
    argv += ["--workspaces", str(workspaces)] if workspaces else []
    argv += [] if counts else ["--standalone"]
    if {*kinds} != {*FAULT_KINDS}:
        argv += ["--faults", ",".join(kinds)]
    for role, count in counts.items():
        argv += [f"--{role}s", str(count)] if count != _DEFAULT_NODE_COUNTS[role] else []

    return _CampaignPlan(
        faults=chosen,
        skipped=skipped,
        disabled_kinds={*probes} - wanted | {*missing},
        node_counts=counts,
        minutes=minutes,
        programs=programs,
        workspaces=workspaces,
        seed=seed,
        repeat_command=f"make chaos OPTIONS={shlex.quote(shlex.join(argv))}",
    )


def _interrupt_once(*_: object) -> NoReturn:
    _ignore_signals()
    raise KeyboardInterrupt


def _ignore_signals() -> None:
    """Ignore further signals, since interrupting the cleanup would leave processes and mounts behind."""
    for signal_number in SHUTDOWN_SIGNALS:
        signal.signal(signal_number, lambda *_: None)


@contextmanager
def running_cluster(
    directory: Path, counts: Mapping[str, int], disabled_kinds: Collection[str]
) -> Iterator[ChaosCluster]:
    """Run a cluster in ``directory``, with its nodes isolated as far as the enabled fault kinds need.

    Without ``counts``, it is a standalone server. On exit all nodes are stopped, and their files are kept.
    """

    ledgers = directory / _LEDGERS_DIR
    ledgers.mkdir()
    ledgers.chmod(0o1777)  # sandboxes run under other UIDs, but must not replace a ledger
    (directory / _SETTINGS_FILE).write_bytes(msgspec.json.encode(node_settings(ledgers)))
    os.environ.pop("ACCORD_LOG_LEVEL", None)  # the checks need the debug log
    with ExitStack() as cleanup:
        network = None if "partition" in disabled_kinds else Network()
        if network:
            cleanup.callback(network.remove)
        placement = IsolatedPlacement(
            network, None if "toolchain" in disabled_kinds else find_compiler()
        )
        cluster_type = LocalCluster if counts else StandaloneServer
        cluster = cluster_type(directory / _NODES_DIR, placement=placement)
        cluster.create_nodes(counts, 0, directory / _SETTINGS_FILE)
        machines = ChaosCluster(cluster, placement, disks="disk" not in disabled_kinds)
        cleanup.callback(machines.stop)
        machines.start()
        yield machines


def _run_campaign(
    plan: _CampaignPlan, run_dir: Path, echo: Callable[[str], object]
) -> CampaignReport:
    """Run the campaign and write its report. Raises KeyboardInterrupt if interrupted during startup."""

    nodes = [f"{n} {role}{'s' * (n != 1)}" for role, n in plan.node_counts.items()]
    subject = f"{', '.join(nodes[:-1])} and {nodes[-1]}" if nodes else "a standalone server"
    echo(f"Starting {subject} in {run_dir}\n")

    interrupted = False
    try:
        with running_cluster(run_dir, plan.node_counts, plan.disabled_kinds) as machines:
            versions = {server.kind: server.version for server in machines.client.servers()}
            campaign = Campaign(machines, run_dir / _LEDGERS_DIR, echo)
            try:
                campaign.run(
                    plan.faults, plan.seed, plan.minutes * 60, plan.programs, plan.workspaces
                )
            except KeyboardInterrupt:
                interrupted = True
            except (CliError, AccordClientError) as error:  # a node that does not start again
                campaign.violations.append(f"stopped: {error}")

            _ignore_signals()
            report = _write_report(plan, run_dir, campaign, versions, interrupted=interrupted)
            echo("\nStopping the cluster. This takes some seconds\n" if interrupted else "")
    except KeyboardInterrupt:
        shutil.rmtree(run_dir)
        raise
    except TimeoutError as error:
        raise CliError(
            f"The cluster does not start: {error}. Its logs are in {run_dir}."
        ) from error

    return report


def _write_report(
    plan: _CampaignPlan,
    run_dir: Path,
    campaign: Campaign,
    versions: Mapping[str, str],
    *,
    interrupted: bool,
) -> CampaignReport:

    result = with_totals(
        CampaignReport(
            seed=plan.seed,
            repeat_command=plan.repeat_command,
            started_at=campaign.started_at,
            duration_seconds=round(campaign.elapsed_seconds, 3),
            interrupted=interrupted,
            machine=describe_machine(),
            versions=collect_versions(versions),
            nodes=plan.node_counts or {"standalone server": 1},
            faults=campaign.results,
            skipped=plan.skipped,
            workspaces=campaign.workspace_totals,
            violations=[*dict.fromkeys(campaign.violations)],
            evidence=str(run_dir) if campaign.violations else "",
        )
    )

    (run_dir / "history.json").write_bytes(msgspec.json.encode(campaign.history))
    (run_dir / "report.json").write_text(render_json(result), encoding="utf-8")
    (run_dir / "report.html").write_text(render_html(result), encoding="utf-8")
    return result


def _create_run_dir(directory: Path | None) -> Path:
    """Create and return an empty directory. Raises CliError if it already has content."""

    if directory is None:
        now = datetime.fromtimestamp(SystemClock().now(), UTC).astimezone()
        directory = Path(f"accord-chaos-{now:%Y%m%d-%H%M%S}")
    if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
        raise CliError(
            f"{directory} exists already. Remove it, or name another directory with --dir."
        )
    directory.mkdir(parents=True, exist_ok=True)
    return directory.absolute()


def _remove_cluster_files(run_dir: Path) -> None:
    """Delete everything but the report."""
    for name in (_NODES_DIR, _LEDGERS_DIR):
        shutil.rmtree(run_dir / name)
    for name in (_SETTINGS_FILE, "history.json"):
        (run_dir / name).unlink()


def _print_summary(report: CampaignReport, run_dir: Path, echo: Callable[[str], object]) -> None:
    if report.median_recovery_seconds is not None:
        echo(
            f"Faults: {len(report.faults)}. "
            f"Tasks ran again after {report.median_recovery_seconds:.1f} s (median), "
            f"{report.max_recovery_seconds:.1f} s (worst). Tasks: {report.added} added, {report.done} done.\n"
        )
    if report.programs:
        echo(f"Verdicts checked: {report.programs:,}.\n")
    if totals := report.workspaces:
        echo(
            f"Workspaces: {totals.workspaces}, with {totals.commands:,} commands and {totals.restarts} "
            f"restarts. Commands waited {totals.median_wait_seconds:.1f} s (median), "
            f"{totals.max_outage_seconds:.1f} s (worst).\n"
        )

    echo(f"{report.summary}\n")
    for violation in report.violations[:_MAX_PRINTED_VIOLATIONS]:
        echo(f"  {violation}\n")
    if len(report.violations) > _MAX_PRINTED_VIOLATIONS:
        echo(f"  and {len(report.violations) - _MAX_PRINTED_VIOLATIONS} more in the report\n")

    if report.violations:
        echo(f"All logs are in {run_dir}\n")
    echo(f"Report: {run_dir / 'report.html'}\n")
