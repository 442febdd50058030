"""``accord backup`` and ``accord restore``: all that a platform keeps, in one file."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import IO, TYPE_CHECKING, Annotated

from typer import Argument, Option

from accord import __version__
from accord.cli.connection import platform_settings
from accord.cli.errors import CliError
from accord.cli.options import Config, Data, Json
from accord.cli.output import print_json
from accord.clock import SystemClock
from accord.config import Settings
from accord.ports.store import Store

if TYPE_CHECKING:
    from accord.stores.backup import BackupContents


def backup(
    file: Annotated[str, Argument(metavar="FILE", help="The file to write, or - for stdout.")],
    json: Json = False,
    data: Data = None,
    config: Config = None,
) -> None:
    """Save everything that a platform stores in one file.

    These are tasks with their files, batches, users, tokens, executors, and the key of certificates.
    The platform keeps running.

    The file has secrets, so keep it in a safe place. In a cluster, run this on the machine of a
    judicator. It saves the whole cluster.

    Examples:
      accord backup accord.tar.gz

      accord backup - | ssh safe 'cat > accord.tar.gz'
    """
    from accord.stores.backup import write
    from accord.stores.factory import opened

    settings = platform_settings(config, data)
    with ExitStack() as stack:
        store, blobs = stack.enter_context(opened(settings))
        out = sys.stdout.buffer if file == "-" else stack.enter_context(_whole(Path(file)))
        contents = write(store, blobs, out, __version__)
    if file == "-":
        return
    if json:
        print_json({"file": file, **_numbers(contents)})
    else:
        print(f"{file} contains {_told(contents)}")


@contextmanager
def _whole(path: Path) -> Iterator[IO[bytes]]:
    """A file that nobody else reads, and that takes the name once it is whole and on disk."""
    part = path.with_name(path.name + ".part")
    part.unlink(missing_ok=True)
    try:
        with os.fdopen(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as out:
            yield out
            out.flush()
            os.fsync(out.fileno())
        part.replace(path)
    finally:
        part.unlink(missing_ok=True)


def _numbers(contents: BackupContents) -> dict[str, int]:
    records = contents.records
    return {
        "tasks": records.get("task", 0),
        "batches": records.get("batch", 0),
        "files": contents.blobs,
        "bytes": contents.bytes,
    }


def _told(contents: BackupContents) -> str:
    found = _numbers(contents)
    mebibytes = found["bytes"] / (1 << 20)
    return (
        f"{found['tasks']:,} tasks, {found['batches']:,} batches and {found['files']:,} files of "
        f"{mebibytes:,.1f} MiB"
    )


def restore(
    file: Annotated[Path, Argument(metavar="FILE", help="A file that accord backup wrote.")],
    check: Annotated[
        bool, Option("--check", help="Only check the file, and show what it contains.")
    ] = False,
    force: Annotated[bool, Option("--force", help="Delete the existing data first.")] = False,
    json: Json = False,
    data: Data = None,
    config: Config = None,
) -> None:
    """Restore a backup onto one machine or a cluster.

    The backup may come from one machine or a cluster, too.

    On one machine: stop Accord first. In a cluster: start its nodes without data, and run this on
    the machine of one judicator. The judicators wait until it is finished.

    Examples:
      accord restore accord.tar.gz --check

      accord restore accord.tar.gz --data /var/lib/accord
    """
    from accord.stores import backup as service
    from accord.stores.factory import emptied

    header, contents = service.check(file)
    if not check:
        settings = platform_settings(config, data, make=True)
        with ExitStack() as stack:
            if not settings.node.role:
                stack.enter_context(_stopped(Path(settings.data)))
            store, blobs, proceed = stack.enter_context(emptied(settings, force=force))
            service.restore(file, store, blobs, proceed)
            if settings.node.role:
                _copy_nodes(settings, store)
    made = datetime.fromtimestamp(header.made, UTC).isoformat(" ", "seconds")
    if json:
        print_json({"file": str(file), "made": made, "restored": not check, **_numbers(contents)})
    else:
        done = "is complete and contains" if check else "is restored:"
        print(f"{file} of {made} {done} {_told(contents)}")


def _copy_nodes(settings: Settings, store: Store) -> None:
    from accord.stores.etcd.client import EtcdEntries
    from accord.stores.factory import etcd_client
    from accord.stores.nodes import KeptEntries

    clock = SystemClock()
    with closing(etcd_client(settings)) as etcd:
        KeptEntries(store, clock).copy(EtcdEntries(etcd, clock))


@contextmanager
def _stopped(data: Path) -> Iterator[None]:
    """While no platform can start on that directory."""
    from accord.boot.data_dir import Layout

    layout = Layout(data)
    layout.make()
    lock = layout.lock("boot")
    if not lock.acquire():
        raise CliError(
            f"Accord runs on {data}. Stop it first, or name another directory with --data."
        )
    try:
        yield
    finally:
        lock.release()
