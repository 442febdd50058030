"""``accord verify``: exit codes and output, without a server."""

from __future__ import annotations

import base64
import io
import json
import re
import signal
import sys

import msgspec
import pytest

from accord.cli import errors
from accord.core.lifecycle.attestation import build_statement, fingerprint, sign_statement
from accord.core.lifecycle.dsse import sign_envelope
from accord.core.lifecycle.validator import validate
from accord.core.model.policy import Policy
from accord.core.model.result import Verdict, inline_content
from accord.core.model.spec import NumbersComparator
from accord.entrypoints import cli
from accord.judicator.signing import StoreSigner, public_key_to_pem
from tests.support.builders import (
    NOW,
    make_finished_replica,
    make_result,
    make_task,
    make_task_from_codes,
)
from tests.support.clock import FakeClock
from tests.support.memory.store import MemoryStore

SIGNER = StoreSigner(MemoryStore(FakeClock()))
OUTPUT_FILES = {"out/\x1b[31m.csv": inline_content(b"1,2\n")}


def attest(task, signer=SIGNER):
    statement = build_statement(
        validate(msgspec.structs.replace(task, need_validate=True), NOW, Policy()),
        signer.public_key,
        NOW + 60,
    )
    return sign_statement(statement, signer.sign)


ATTESTATION = attest(
    make_task_from_codes(
        "",
        name="sum",
        comparator=NumbersComparator(rel=1e-6),
        done_time=NOW + 5,
        replicas=tuple(
            make_finished_replica(
                n, result=make_result(text, output_files=OUTPUT_FILES), executor=f"e{n}"
            )
            for n, text in enumerate((b"7\n", b"8\n", b"7.0\n"))
        ),
    )
)


@pytest.fixture
def directory(tmp_path, monkeypatch):
    """The working directory, with the attestation and the public key."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "c.json").write_bytes(ATTESTATION)
    (tmp_path / "cluster.pem").write_bytes(public_key_to_pem(SIGNER.public_key))
    monkeypatch.delenv("ACCORD_CLUSTER_KEY", raising=False)
    monkeypatch.setenv("ACCORD_URL", "http://127.0.0.1:1")  # no server listens here
    return tmp_path


@pytest.fixture
def verify(directory, monkeypatch, capsys):
    """Run ``accord verify`` in-process; return its exit code, stdout and stderr."""
    monkeypatch.setattr(signal, "signal", lambda *_: None)

    def call(*argv):
        monkeypatch.setattr(sys, "argv", ["accord", "verify", *argv])
        code = errors.run_with_error_handling(cli.run)
        return code, *capsys.readouterr()

    return call


KEY_OPTION = ("--key", "cluster.pem")


def parse_fields(out):
    """Return the printed fields by name."""
    return dict(
        re.split(r"\s{2,}|(?<=output file) ", line, maxsplit=1) for line in out.splitlines()[1:]
    )


def test_valid_attestation_prints_its_statement(verify):
    code, out, err = verify("c.json", *KEY_OPTION)
    assert (code, err) == (0, "")
    assert out.startswith("Valid")
    fields = parse_fields(out)
    assert fields["name"] == "sum"
    assert fields["verdict"] == "ok"
    assert fields["agreement"] == "2 of 3 results, 2 required"
    assert fields["executors"] == "e0, e2"
    assert fields["comparator"].startswith("numbers")
    assert fields["submitted"] == "2023-11-14 22:13:20 UTC"
    assert fields["finished"] == "2023-11-14 22:13:25 UTC"
    assert fields["issued"] == "2023-11-14 22:14:20 UTC"
    assert fingerprint(SIGNER.public_key) in out
    assert inline_content(b"7\n").digest in out
    assert "\x1b" not in out  # untrusted code chooses the file names


def test_unconfirmed_result_is_marked(verify, directory):
    (directory / "one.json").write_bytes(attest(make_task(replicas=(make_finished_replica(),))))
    code, out, _ = verify("one.json", *KEY_OPTION)
    assert code == 0
    assert "no other result confirms it" in out


def test_control_characters_are_escaped(verify, directory):
    (directory / "c.json").write_bytes(
        attest(make_task(replicas=(make_finished_replica(),), name="\x1b[2J"))
    )
    code, out, _ = verify("c.json", *KEY_OPTION)
    assert code == 0
    assert r"\x1b[2J" in out
    assert "\x1b" not in out


def test_key_path_can_come_from_the_environment(verify, monkeypatch):
    monkeypatch.setenv("ACCORD_CLUSTER_KEY", "cluster.pem")
    assert verify("c.json")[0] == 0


def test_attestation_can_come_from_stdin(verify, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(ATTESTATION)))
    assert verify("-", *KEY_OPTION)[0] == 0


def assert_fails(result, code, *words):
    """Assert the exit code, and a one-line error message that contains the words."""
    exit_code, out, err = result
    assert (exit_code, out, err.count("\n")) == (code, "", 1)
    for word in words:
        assert word in err


def test_key_is_required(verify):
    assert_fails(verify("c.json"), 2, "accord key > cluster.pem", "--key")


def test_reformatted_file_is_valid_but_modified_payload_is_not(verify, directory):
    envelope = json.loads(ATTESTATION)
    (directory / "c.json").write_text(json.dumps(envelope, indent=2))
    assert verify("c.json", *KEY_OPTION)[0] == 0
    forged = base64.b64decode(envelope["payload"]).replace(b'"sum"', b'"sun"')
    envelope["payload"] = base64.b64encode(forged).decode()
    (directory / "c.json").write_text(json.dumps(envelope))
    assert_fails(verify("c.json", *KEY_OPTION), 1, "c.json is not valid", "modified")


def test_attestation_of_another_cluster_is_invalid(verify, directory):
    other = StoreSigner(MemoryStore(FakeClock()))
    (directory / "c.json").write_bytes(
        attest(make_task(replicas=(make_finished_replica(),)), other)
    )
    assert_fails(verify("c.json", *KEY_OPTION), 1, "cluster.pem", "another cluster")


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"", "c.json is not an attestation"),
        (b"{}", "accord attestation ID"),
        (b" " * 3_000_000, "too large"),
        (sign_envelope("text/plain", b"", "", SIGNER.sign), "text/plain"),
    ],
    ids=["empty", "no envelope", "too large", "other payload type"],
)
def test_file_that_is_not_an_attestation_is_a_usage_error(verify, directory, data, message):
    (directory / "c.json").write_bytes(data)
    assert_fails(verify("c.json", *KEY_OPTION), 2, message)


def test_unreadable_files_are_named(verify):
    assert_fails(verify("absent.json", *KEY_OPTION), 2, "absent.json cannot be read")
    assert_fails(verify("c.json", "--key", "absent.pem"), 2, "absent.pem cannot be read")
    assert_fails(verify("c.json", "--key", "c.json"), 2, "c.json", "not a public key", "accord key")
    assert_fails(verify("c.json", *KEY_OPTION, "--output", "absent"), 2, "absent cannot be read")
    assert_fails(verify(".", *KEY_OPTION), 2, "cannot be read")


def test_output_is_compared_with_the_attested_stdout(verify, directory):
    (directory / "good").write_bytes(b"7\n")
    (directory / "bad").write_bytes(b"8\n")
    code, out, _ = verify("c.json", *KEY_OPTION, "--output", "good")
    assert code == 0
    assert "good is the attested output" in out
    assert_fails(
        verify("c.json", *KEY_OPTION, "--output", "bad"),
        1,
        "bad is not the attested output",
        inline_content(b"7\n").digest,
    )
    broken = make_result(verdict=Verdict.COMPILE_ERROR, execute=None)
    (directory / "c.json").write_bytes(
        attest(make_task(replicas=(make_finished_replica(result=broken),)))
    )
    assert_fails(verify("c.json", *KEY_OPTION, "--output", "good"), 1, "did not run")
