"""Whatever an untrusted worker sends becomes a plain value, a harmless file or an error of its own call."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from accord.futures.missed_files import parse_reads
from accord.futures.untrusted import UntrustedDeliverer, _parse_record
from accord.futures.worker import plain


@pytest.mark.parametrize(
    "data",
    [
        b"[" * 100_000,
        b'{"eval": "1"}',
        b'{"set": [[]]}',
        b'{"bytes": 1}',
        b"\xff",
        plain.encode([]),
        plain.encode({"value": "text"}),
        plain.encode({"files": [("a", "replace")]}),
        plain.encode({"initializer_error": "all calls must fail"}),
        plain.encode({n * (2**61 - 1): 0 for n in range(300)}),
    ],
    ids=lambda data: ascii(data[:20]),
)
def test_forged_record_fails_its_own_call(data: bytes) -> None:
    assert "error" in _parse_record(data)


def test_record_cannot_carry_pickles_or_name_files_to_read() -> None:
    assert _parse_record(plain.encode({"warnings": [(b"", "", "/etc", 1)], "reads": ["/"]})) == {}


def test_files_stay_in_the_directory_of_their_task(tmp_path: Path) -> None:
    project = SimpleNamespace(cwd=tmp_path)
    call: Any = SimpleNamespace(template=SimpleNamespace(project=project), summary={"call": "f()"})
    names = ["../x", "a/../../x", f"/{tmp_path}/x", ".git/config", "a\0", "", "a/" * 2000, "d/kept"]
    files = [(f"{tmp_path}/{name}", "replace", b"") for name in names]
    UntrustedDeliverer(None)._save_files(call, {"files": files}, "T", is_cached=False)
    for task_id in ("T", "..", str(tmp_path)):
        UntrustedDeliverer(tmp_path / "out")._save_files(
            call, {"files": files}, task_id, is_cached=False
        )
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == [tmp_path / "out/T/d/kept"]


@pytest.mark.parametrize("report", [[], {"reads": {}}, {"missed": [1]}, {"listings": [("a",)]}])
def test_malformed_report_of_reads_names_no_path(report: object) -> None:
    assert parse_reads(plain.encode(report)) == {}


def test_forged_report_of_reads_is_bounded_and_has_only_valid_paths() -> None:
    listing = (("/", False), 60 * ["*"], ["usr"])
    report = {"reads": ["\0", "\ud800", 1, "a" * 5000], "listings": 50 * [listing]}
    reads = parse_reads(plain.encode(report))
    assert set(reads["reads"]) == {"/dev/null/invalid"}
    assert [len(patterns) for _, patterns, _ in reads["listings"]] == [60, 40]
