"""``accord admin backup``, ``restore``, ``verify-store`` and ``move-blobs``: commands for a server's data."""

from __future__ import annotations

import pkgutil
import shutil
import sys
import tempfile
from collections import ChainMap
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Annotated

import typer
from msgspec import to_builtins
from typer import Argument, Option

from accord import __version__
from accord.cli.connection import data_dir_layout, load_server_settings, print_progress
from accord.cli.errors import EXIT_UNAVAILABLE, CliError
from accord.cli.options import Config, Data, Json
from accord.cli.output import escape_unprintable, print_json
from accord.config import Settings
from accord.core.model.errors import Corrupt, Unavailable
from accord.ports.store import Store
from accord.system.clock import SystemClock
from accord.system.disk import open_replacement, sync_directory

if TYPE_CHECKING:
    from accord.ports.store import ReferenceReaders
    from accord.stores.backup import BackupContents
    from accord.stores.damage import Damage


_REPAIR_ADVICE = (
    "Check the disk. To repair a file, upload it again. Otherwise purge or delete what uses it, or restore "
    "an earlier backup."
)
_MAX_PRINTED_USERS = 20
"""How many of the tasks or other objects that need a lost file are printed. ``--json`` lists all."""
_MAX_PRINTED_IMAGES = 20


def _load_reference_readers(context: typer.Context) -> ReferenceReaders:
    """Return the readers of the blobs that Accord's own key-value pairs and those of its apps need.

    ``context.obj`` names those of the apps as ``module:name``.
    """
    from accord.judicator.handlers.environments import REFERENCE_READERS

    return ChainMap(dict(REFERENCE_READERS), *map(pkgutil.resolve_name, context.obj))


def _print_damage(damage: Damage, file: IO[str]) -> None:
    lines = list(damage.records)
    for lost in damage.files:
        users = ", ".join(lost.used_by[:_MAX_PRINTED_USERS]) or "nothing"
        if (more := len(lost.used_by) - _MAX_PRINTED_USERS) > 0:
            users += f" and {more:,} more"
        state = "was purged during the scan" if lost.state == "deleted" else f"is {lost.state}"
        lines.append(f"File {lost.sha256} {state}. Used by: {users}")
    for line in lines:
        print(escape_unprintable(line), file=file)


def _print_lacks(contents: BackupContents, file: IO[str]) -> None:
    if images := contents.registry_images:
        print(
            "The backup needs these images, but lacks them. Keep them in their registries:",
            file=file,
        )
        for image in images[:_MAX_PRINTED_IMAGES]:
            print(f"  {escape_unprintable(image)}", file=file)
        if (more := len(images) - _MAX_PRINTED_IMAGES) > 0:
            print(f"  and {more:,} more. See: accord admin restore FILE --check --json", file=file)
    _print_damage(contents.lacks, file)


def verify_store(
    context: typer.Context, json: Json = False, data: Data = None, config: Config = None
) -> None:
    """Read all data of a server, and name what is damaged or missing and what uses it.

    The server keeps running. In a cluster, run this on the machine of a judicator. The exit code is 1
    if anything is damaged or missing.
    """
    from accord.stores.damage import find_damage
    from accord.stores.factory import open_storage

    with open_storage(load_server_settings(config, data)) as (store, blobs):
        record_count, file_count, damage = find_damage(
            store, blobs, _load_reference_readers(context)
        )
    if json:
        print_json({"records": record_count, "files": file_count, "lacks": to_builtins(damage)})
    elif damage.is_found:
        _print_damage(damage, sys.stdout)
    else:
        print(f"The store is intact: {record_count:,} records and {file_count:,} files")
    if damage.is_found:
        raise CliError(f"The store is damaged. {_REPAIR_ADVICE}")


def move_blobs(
    bucket: Annotated[str, Argument(metavar="BUCKET", help="s3://BUCKET or s3://BUCKET/PREFIX.")],
    endpoint: Annotated[
        str, Option(metavar="URL", help="The S3 server, if it is not Amazon's.")
    ] = "",
    data: Data = None,
    config: Config = None,
) -> None:
    """Store the server's files in an S3 bucket from now on, and move the existing ones there.

    The server keeps running. If the command is interrupted, run it again. In a cluster, run it on the
    machine of one judicator.

    This command and every judicator need credentials from the usual AWS sources, such as
    AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Give them to the judicators first.

    Examples:
      accord admin move-blobs s3://accord/production --endpoint https://s3.example.org
    """
    from accord.stores.factory import open_storage
    from accord.stores.s3 import BucketLocation

    location = BucketLocation.parse(bucket, endpoint)
    settings = load_server_settings(config, data, create=True)

    count = 0
    total_bytes = 0
    damaged_count = 0
    with open_storage(settings) as (_, blobs):
        try:
            blobs.use_bucket(location)
            print_progress(f"New files go to {location}. Moving the existing ones")
            for digest, size in blobs.move_to_bucket():
                if size is None:
                    print(f"File {digest} is damaged, and was not moved")
                    damaged_count += 1
                else:
                    count += 1
                    total_bytes += size
        except Unavailable as error:
            reason = str(error.__cause__ or error.message).rstrip(".")
            message = (
                f"Stopped after {count:,} files: {reason}. Fix that, and run this command again."
            )
            raise CliError(message, EXIT_UNAVAILABLE) from error

    print(f"Moved {count:,} files of {total_bytes / (1 << 20):,.1f} MiB to {location}")
    if damaged_count:
        raise CliError(f"The store is damaged. {_REPAIR_ADVICE}")


def claim_bucket(data: Data = None, config: Config = None) -> None:
    """Confirm that this server may delete its unused files from its S3 bucket.

    A server whose data directory was copied or moved deletes nothing there until you run this. Never run
    it on a copy whose original you still need: the copy would delete the original's files.

    The server keeps running. In a cluster, run this on the machine of one judicator.
    """
    from accord.stores.factory import open_storage

    with open_storage(load_server_settings(config, data)) as (_, blobs):
        blobs.claim_bucket()
    print("This server now owns its files in the bucket, and deletes those that it does not use")


def backup(
    context: typer.Context,
    file: Annotated[str, Argument(metavar="FILE", help="The file to write, or - for stdout.")],
    json: Json = False,
    data: Data = None,
    config: Config = None,
) -> None:
    """Back up all data of a server to one file.

    It includes tasks and their files, batches, users, tokens and executors.
    The server keeps running.

    If data is damaged or missing, the rest is saved, the backup lists what it lacks, and the exit code
    is 1. Such a backup does not replace an existing FILE: it is written to FILE.incomplete.

    The file contains secrets, so keep it in a safe place. In a cluster, run this on the machine of a
    judicator. It saves the whole cluster.

    Examples:
      accord admin backup accord.tar.gz

      accord admin backup - | ssh safe 'cat > accord.tar.gz'
    """
    from accord.stores.backup import write_backup
    from accord.stores.factory import open_storage

    settings = load_server_settings(config, data)
    with open_storage(settings) as (store, blobs):
        write = partial(
            write_backup,
            store,
            blobs,
            version=__version__,
            readers=_load_reference_readers(context),
        )
        if file == "-":
            contents = write(sys.stdout.buffer)
        else:
            file, contents = _write_private_file(file, write)

    if file == "-":
        _print_lacks(contents, sys.stderr)
    elif json:
        print_json(
            {
                "file": file,
                **_content_counts(contents),
                "lacks": to_builtins(contents.lacks),
                "registry_images": contents.registry_images,
            }
        )
    else:
        print(f"{file} contains {_describe_contents(contents)}")
        _print_lacks(contents, sys.stdout)

    if contents.lacks.is_found:
        raise CliError(f"The backup is incomplete, because the store is damaged. {_REPAIR_ADVICE}")


def _write_private_file(
    name: str, write: Callable[[IO[bytes]], BackupContents]
) -> tuple[str, BackupContents]:
    """Write a backup with mode 0600, and return its name, which depends on whether it is complete."""
    partial_path = Path(f"{name}.part")
    with open_replacement(partial_path) as file:
        contents = write(file)
    # The existing file may hold the only good copy.
    if contents.lacks.is_found and Path(name).exists():
        name += ".incomplete"
    sync_directory(partial_path.replace(name).parent)
    return name, contents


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
    file: Annotated[
        Path,
        Argument(metavar="FILE", help="A file that accord admin backup wrote, or - for stdin."),
    ],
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

    On one machine: stop Accord first. In a cluster: run this on the machine of one judicator. The
    judicators pause once the backup is verified, until it is restored. A backup from a pipe needs room
    for a temporary copy in the data directory.

    Examples:
      accord admin restore accord.tar.gz --check

      accord admin restore accord.tar.gz --data /var/lib/accord
    """
    from accord.judicator.records.pools import keep_dedicated
    from accord.stores import backup as service
    from accord.stores.factory import open_restore_target
    from accord.stores.old_formats.migration import migrate_restored_documents

    with ExitStack() as stack:
        source = _open_backup(file, stack)
        name = Path("The backup") if str(file) == "-" else file
        if check:
            header, contents = service.verify_backup(name, source)
        else:
            settings = load_server_settings(config, data, create=True, new_directory=True)

            # Read the backup twice, so that a damaged one is refused before any data changes.
            if not source.seekable():
                source = _copy_pipe(source, settings.data, stack)
            start = source.tell()
            header, contents = service.verify_backup(name, source)
            source.seek(start)

            if not settings.node.role:
                stack.enter_context(data_dir_layout(Path(settings.data)).claim())
            dedicated_pools = _list_dedicated_pools(settings)
            store, blobs, proceed = stack.enter_context(open_restore_target(settings, force=force))
            service.restore_backup(name, store, blobs, proceed, source)
            migrate_restored_documents(store, blobs, SystemClock(), header.format)
            keep_dedicated(store, dedicated_pools)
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
                "lacks": to_builtins(contents.lacks),
                "registry_images": contents.registry_images,
            }
        )
    else:
        state = "incomplete" if contents.lacks.is_found else "complete"
        outcome = f"is {state} and contains" if check else "is restored:"
        print(f"{name} of {created} {outcome} {_describe_contents(contents)}")
        _print_lacks(contents, sys.stdout)

    if check and contents.lacks.is_found:
        raise CliError("The backup lacks what is listed above. The rest can be restored.")


def _list_dedicated_pools(settings: Settings) -> frozenset[str]:
    """Return the pools that a restore must not open. A lost, damaged or half-restored store names none."""
    from accord.judicator.records.pools import read_assignments
    from accord.stores.factory import open_replaced_store, store_path

    if settings.node.role or store_path(settings).exists():
        with suppress(Corrupt, Unavailable), open_replaced_store(settings) as store:
            return read_assignments(store).dedicated_pools
    return frozenset()


def _open_backup(file: Path, stack: ExitStack) -> IO[bytes]:
    source = sys.stdin.buffer if str(file) == "-" else stack.enter_context(file.open("rb"))
    if source.isatty():
        raise CliError(
            "A terminal cannot carry a backup. Redirect a file, and leave out the -t of kubectl or ssh."
        )
    return source


def _copy_pipe(pipe: IO[bytes], directory: str, stack: ExitStack) -> IO[bytes]:
    """Return a copy that can be read twice. It is not in /tmp, which a container may keep in memory."""
    copy = stack.enter_context(tempfile.TemporaryFile(dir=directory))  # noqa: SIM115 - the stack closes it
    shutil.copyfileobj(pipe, copy)
    copy.seek(0)
    return copy


def _copy_node_records_to_etcd(settings: Settings, store: Store) -> None:
    from accord.stores.etcd.client import EtcdExpiringMap
    from accord.stores.factory import etcd_client
    from accord.stores.nodes import StoreExpiringMap

    clock = SystemClock()
    with closing(etcd_client(settings)) as etcd:
        StoreExpiringMap(store, clock).copy_to(EtcdExpiringMap(etcd, clock))
