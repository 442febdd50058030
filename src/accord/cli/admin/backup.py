"""``accord backup`` and ``accord restore``: save and restore a server's data as a single file."""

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
from accord.cli.connection import data_dir_layout, load_server_settings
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
    """Back up all data of a server to one file.

    It includes tasks and their files, batches, users, tokens, executors, and the attestation key.
    The server keeps running.

    The file contains secrets, so keep it in a safe place. In a cluster, run this on the machine of a
    judicator. It saves the whole cluster.

    Examples:
      accord backup accord.tar.gz

      accord backup - | ssh safe 'cat > accord.tar.gz'
    """
    from accord.stores.backup import write_backup
    from accord.stores.factory import open_storage

    settings = load_server_settings(config, data)
    with ExitStack() as stack:
        store, blobs = stack.enter_context(open_storage(settings))
        out = (
            sys.stdout.buffer
            if file == "-"
            else stack.enter_context(_atomic_private_file(Path(file)))
        )
        contents = write_backup(store, blobs, out, __version__)
    if file == "-":
        return
    if json:
        print_json({"file": file, **_content_counts(contents)})
    else:
        print(f"{file} contains {_describe_contents(contents)}")


@contextmanager
def _atomic_private_file(path: Path) -> Iterator[IO[bytes]]:
    """Write a file with mode 0600 under a temporary name, then fsync and rename it."""
    partial_path = path.with_name(path.name + ".part")
    partial_path.unlink(missing_ok=True)
    try:
        with os.fdopen(
            os.open(partial_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb"
        ) as out:
            yield out
            out.flush()
            os.fsync(out.fileno())
        partial_path.replace(path)
    finally:
        partial_path.unlink(missing_ok=True)


def _content_counts(contents: BackupContents) -> dict[str, int]:
    records = contents.records
    return {
        "tasks": records.get("task", 0),
        "batches": records.get("batch", 0),
        "files": contents.blobs,
        "bytes": contents.bytes,
    }


def _describe_contents(contents: BackupContents) -> str:
    counts = _content_counts(contents)
    mebibytes = counts["bytes"] / (1 << 20)
    return (
        f"{counts['tasks']:,} tasks, {counts['batches']:,} batches and {counts['files']:,} files of "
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
    from accord.stores.factory import open_restore_target

    header, contents = service.verify_backup(file)
    if not check:
        settings = load_server_settings(config, data, create=True, new_directory=True)
        with ExitStack() as stack:
            if not settings.node.role:
                stack.enter_context(data_dir_layout(Path(settings.data)).claim())
            store, blobs, proceed = stack.enter_context(open_restore_target(settings, force=force))
            service.restore_backup(file, store, blobs, proceed)
            if settings.node.role:
                _copy_node_records_to_etcd(settings, store)
    created = datetime.fromtimestamp(header.created, UTC).isoformat(" ", "seconds")
    if json:
        print_json(
            {
                "file": str(file),
                "created": created,
                "restored": not check,
                **_content_counts(contents),
            }
        )
    else:
        outcome = "is complete and contains" if check else "is restored:"
        print(f"{file} of {created} {outcome} {_describe_contents(contents)}")


def _copy_node_records_to_etcd(settings: Settings, store: Store) -> None:
    from accord.stores.etcd.client import EtcdExpiringMap
    from accord.stores.factory import etcd_client
    from accord.stores.nodes import StoreExpiringMap

    clock = SystemClock()
    with closing(etcd_client(settings)) as etcd:
        StoreExpiringMap(store, clock).copy_to(EtcdExpiringMap(etcd, clock))
