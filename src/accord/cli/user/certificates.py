"""Certificates from the command line: fetched from a platform, and checked without one."""

from __future__ import annotations

import datetime
import hashlib
import sys
from pathlib import Path
from typing import Annotated

from typer import Argument, Option

from accord.cli.connection import connect
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import OutputPath, TaskId, Token, Url
from accord.cli.output import print_fields
from accord.core.lifecycle.certificate import (
    MOST,
    CertifiedPart,
    Refused,
    Statement,
    Unreadable,
    check,
    from_pem,
    parse,
    spelled,
)
from accord.core.model.errors import Invalid

_HOW = (
    "Get the key of the cluster once, over a connection that you trust: accord key "
    "> cluster.pem. Then use --key cluster.pem, or set ACCORD_CLUSTER_KEY to this "
    "file."
)


def certificate(
    task_id: TaskId,
    output: OutputPath = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Get a certificate for the result of a task.

    It says who ran the task and who agreed. The cluster signs it.

    Example: accord certificate ID -o result.certificate.json
    """
    with connect(url, token) as client:
        data = client.attestation(task_id)
    if output is None:
        sys.stdout.buffer.write(data)
    else:
        output.write_bytes(data)


def key(url: Url = None, token: Token = None) -> None:
    """Print the public key of the cluster, which checks certificates.

    Example: accord key > cluster.pem
    """
    with connect(url, token) as client:
        print(client.cluster_key(), end="")


def verify(
    file: Annotated[str, Argument(help="The certificate, or - for stdin.")],
    key: Annotated[
        Path | None,
        Option(
            envvar="ACCORD_CLUSTER_KEY",
            help="The file with the key of the cluster. 'accord key' prints it.",
            show_default=False,
        ),
    ] = None,
    output: Annotated[
        Path | None, Option(help="Also check that this file is the certified output.")
    ] = None,
) -> None:
    """Check a certificate. This works offline.

    The exit code is 0 if the certificate is valid, 1 if it is not valid, and 2 if it could not be
    checked.

    Example: accord verify result.certificate.json --key cluster.pem --output result.txt
    """
    from accord.judicator import signing

    name = "The certificate" if file == "-" else file
    data = _certificate(file)
    try:
        if key is None:
            parse(data)  # what is no certificate needs no key
            raise CliError(
                f"The key of the cluster is missing. The key in the certificate proves nothing. {_HOW}",
                EXIT_USAGE,
            )
        statement = check(data, _key(key), signing.verify)
    except Unreadable as error:
        raise CliError(f"{name}: {error.message}", EXIT_USAGE) from error
    except Refused as error:
        raise CliError(f"{name} is not valid. {error.message}") from error
    if output is not None:
        _compare(output, statement.stdout)
    _tell(statement, output)


def _certificate(file: str) -> bytes:
    try:
        if file == "-":
            return sys.stdin.buffer.read(MOST + 1)
        with Path(file).open("rb") as source:
            return source.read(MOST + 1)
    except OSError as error:
        raise _unread(file, error) from error


def _key(file: Path) -> bytes:
    try:
        return from_pem(file.read_text(encoding="ascii", errors="replace"))
    except OSError as error:
        raise _unread(str(file), error) from error
    except Invalid as error:
        raise CliError(f"{file}: {error.message} {_HOW}", EXIT_USAGE) from error


def _unread(file: str, error: OSError) -> CliError:
    return CliError(
        f"{file} cannot be read: {error.strerror}. Check the name of the file.", EXIT_USAGE
    )


def _compare(file: Path, certified: CertifiedPart | None) -> None:
    """Raise CliError where the file is not what the task put out."""
    if certified is None:
        raise CliError(f"{file} is not valid: the certificate says that the program did not run.")
    try:
        with file.open("rb") as source:
            digest = hashlib.file_digest(source, "sha256").hexdigest()
    except OSError as error:
        raise _unread(str(file), error) from error
    if digest != certified.digest:
        raise CliError(
            f"{file} is not the certified output. Its SHA-256 is {digest}, but it should be "
            f"{certified.digest} ({certified.size} bytes)."
        )


def _tell(statement: Statement, output: Path | None) -> None:
    print("Valid: the cluster signed this certificate.")
    kept = [("kept", f"{path}: {_sum(piece)}") for path, piece in statement.kept.items()]
    compared = [("compared", f"{output} is the certified output")] if output else []
    print_fields([*_facts(statement), *kept, *compared])


def _facts(statement: Statement) -> list[tuple[str, str]]:
    executors = dict.fromkeys(run.executor for run in statement.agreeing if run.executor)
    return [
        ("task", statement.task),
        ("name", statement.name),
        ("user", statement.user),
        ("verdict", statement.verdict),
        ("agreed", _agreed(statement)),
        ("executors", ", ".join(executors)),
        ("compared by", spelled(statement.comparator) if statement.agreed > 1 else ""),
        ("judged by", statement.judged_by or ""),
        ("disputed by", f"audit {statement.disputed_by}" if statement.disputed_by else ""),
        ("added", _moment(statement.added)),
        ("decided", _moment(statement.decided)),
        ("issued", _moment(statement.issued)),
        ("asked", f"sha256 {statement.spec}"),
        ("result", f"sha256 {statement.result}"),
        ("stdout", _sum(statement.stdout) if statement.stdout else ""),
        ("key", statement.cluster),
    ]


def _agreed(statement: Statement) -> str:
    if statement.agreed == 1:
        return "1 result: no other result confirms it"
    return f"{statement.agreed} of {len(statement.runs)} results, {statement.majority} had to agree"


def _sum(piece: CertifiedPart) -> str:
    return f"sha256 {piece.digest}, {piece.size} bytes"


def _moment(time: float | None) -> str:
    if time is None:
        return ""
    return datetime.datetime.fromtimestamp(time, datetime.UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
