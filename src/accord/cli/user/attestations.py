"""The commands that download attestations and verify them offline."""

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
from accord.core.lifecycle.attestation import (
    MAX_ATTESTATION_BYTES,
    AttestedFile,
    Statement,
    UnsupportedPayload,
    format_comparator,
    verify_attestation,
)
from accord.core.lifecycle.dsse import BadSignature, MalformedEnvelope
from accord.core.model.errors import Invalid

_KEY_HINT = (
    "Download the key once, over a connection that you trust: accord key > cluster.pem. "
    "Then pass --key cluster.pem, or set ACCORD_CLUSTER_KEY to that path."
)
_ATTESTATION_HINT = "Download one with: accord attestation ID -o FILE"


def attestation(
    task_id: TaskId,
    output: OutputPath = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Download a signed attestation of a task's result.

    It is a DSSE envelope that records the result and the executors that agreed on it.

    Example: accord attestation ID -o result.attestation.json
    """
    with connect(url, token) as client:
        envelope = client.attestation(task_id)
    if output is None:
        sys.stdout.buffer.write(envelope)
    else:
        output.write_bytes(envelope)


def key(url: Url = None, token: Token = None) -> None:
    """Print the cluster's public key, which verifies attestations.

    Example: accord key > cluster.pem
    """
    with connect(url, token) as client:
        print(client.cluster_key(), end="")


def verify(
    file: Annotated[str, Argument(help="The attestation, or - for stdin.")],
    key: Annotated[
        Path | None,
        Option(
            envvar="ACCORD_CLUSTER_KEY",
            help="The file with the cluster's public key, as printed by 'accord key'.",
            show_default=False,
        ),
    ] = None,
    output: Annotated[
        Path | None, Option(help="Also check that this file is the attested stdout.")
    ] = None,
) -> None:
    """Verify an attestation offline.

    The exit code is 0 if it is valid, 1 if it is invalid, and 2 if it could not be checked.

    Example: accord verify result.attestation.json --key cluster.pem --output result.txt
    """
    if key is None:
        raise CliError(f"The cluster's public key is required. {_KEY_HINT}", EXIT_USAGE)
    statement = _verify_file(file, key)
    if output is not None:
        _check_stdout(output, statement.stdout)
    _print_statement(statement, output)


def _verify_file(file: str, key_path: Path) -> Statement:
    from accord.judicator import signing  # cryptography is slow to import

    try:
        trusted_key = signing.public_key_from_pem(key_path.read_bytes())
    except OSError as error:
        raise _read_error(key_path, error) from error
    except Invalid as error:
        raise CliError(f"{key_path}: {error.message} {_KEY_HINT}", EXIT_USAGE) from error
    name = "The input" if file == "-" else file
    data = _read_attestation(file)
    if len(data) > MAX_ATTESTATION_BYTES:
        raise CliError(f"{name} is too large to be an attestation. {_ATTESTATION_HINT}", EXIT_USAGE)
    try:
        return verify_attestation(data, trusted_key, signing.verify)
    except MalformedEnvelope as error:
        raise CliError(f"{name} is not an attestation. {_ATTESTATION_HINT}", EXIT_USAGE) from error
    except UnsupportedPayload as error:
        raise CliError(f"{name} cannot be checked. {error.message}", EXIT_USAGE) from error
    except BadSignature as error:
        raise CliError(
            f"{name} is not valid for the key in {key_path}: it was modified, or issued by "
            "another cluster, or before or after a key rotation."
        ) from error


def _read_attestation(file: str) -> bytes:
    """Read at most one byte more than the size limit."""
    try:
        if file == "-":
            return sys.stdin.buffer.read(MAX_ATTESTATION_BYTES + 1)
        with Path(file).open("rb") as source:
            return source.read(MAX_ATTESTATION_BYTES + 1)
    except OSError as error:
        raise _read_error(file, error) from error


def _read_error(file: str | Path, error: OSError) -> CliError:
    return CliError(f"{file} cannot be read: {error.strerror}. Check the path.", EXIT_USAGE)


def _check_stdout(file: Path, attested: AttestedFile | None) -> None:
    """Raise CliError unless the file is the task's stdout."""
    if attested is None:
        raise CliError(f"{file} is not the attested output: the program did not run.")
    try:
        with file.open("rb") as source:
            digest = hashlib.file_digest(source, "sha256").hexdigest()
    except OSError as error:
        raise _read_error(file, error) from error
    if digest != attested.digest:
        raise CliError(
            f"{file} is not the attested output. Its SHA-256 is {digest}; expected "
            f"{attested.digest} ({attested.size} bytes)."
        )


def _print_statement(statement: Statement, output: Path | None) -> None:
    print("Valid: the cluster signed this attestation.")
    output_files = [
        ("output file", f"{path}: {_format_file(file)}")
        for path, file in statement.output_files.items()
    ]
    checked = [("checked", f"{output} is the attested output")] if output else []
    print_fields([*_statement_fields(statement), *output_files, *checked])


def _statement_fields(statement: Statement) -> list[tuple[str, str]]:
    executors = dict.fromkeys(r.executor for r in statement.agreeing_replicas if r.executor)
    was_compared = statement.agreeing_count > 1
    return [
        ("task", statement.task_id),
        ("name", statement.name),
        ("user", statement.user),
        ("verdict", statement.verdict),
        ("agreement", _format_agreement(statement)),
        ("executors", ", ".join(executors)),
        ("comparator", format_comparator(statement.comparator) if was_compared else ""),
        ("compared by", statement.compared_by or ""),
        ("disputed by", f"audit {statement.disputed_by}" if statement.disputed_by else ""),
        ("submitted", _format_time(statement.submitted_at)),
        ("finished", _format_time(statement.finished_at)),
        ("issued", _format_time(statement.issued_at)),
        ("spec", f"sha256 {statement.spec_digest}"),
        ("result", f"sha256 {statement.result_digest}"),
        ("stdout", _format_file(statement.stdout) if statement.stdout else ""),
        ("key", statement.key_fingerprint),
    ]


def _format_agreement(statement: Statement) -> str:
    if statement.agreeing_count == 1:
        return "1 result: no other result confirms it"
    return (
        f"{statement.agreeing_count} of {len(statement.replicas)} results, "
        f"{statement.majority} required"
    )


def _format_file(file: AttestedFile) -> str:
    return f"sha256 {file.digest}, {file.size} bytes"


def _format_time(timestamp: float | None) -> str:
    if timestamp is None:
        return ""
    return f"{datetime.datetime.fromtimestamp(timestamp, datetime.UTC):%Y-%m-%d %H:%M:%S} UTC"
