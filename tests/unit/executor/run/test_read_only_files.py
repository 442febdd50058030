"""A task's large inputs, which are links into the executor's cache."""

from __future__ import annotations

from pathlib import Path

import pytest

from accord.core.lifecycle.admission import check_task
from accord.core.model.errors import Invalid
from accord.core.model.limits import DEFAULT_MAX_LIMITS
from accord.core.model.result import inline_content
from accord.core.model.spec import CustomChecker, Source
from accord.executor.run.replica import run_replica
from tests.support.builders import make_new_task, make_spec, make_step
from tests.unit.executor.run.test_replica import Bench, result

FILE = inline_content(b"1")


def run_with(bench: Bench, **files) -> dict[str, Path]:
    """Run a task with these files, and return what its slot's directory has then, by digest."""
    result(run_replica(bench.assign(read_only_files=files)))
    return {path.name: path for path in bench.tools.inputs.make_link_directory(0).iterdir()}


def test_a_slot_shows_only_the_files_of_its_current_task(tmp_path):
    bench = Bench(tmp_path)
    first, second = bench.blobs.put(b"first"), bench.blobs.put(b"second")
    assert run_with(bench, a=first, b=FILE).keys() == {first.digest, FILE.digest}
    assert run_with(bench, a=second).keys() == {second.digest}


@pytest.mark.parametrize(
    ("size", "link_count"), [(10, 2), (300_000, 1)], ids=["cached", "too large"]
)
def test_a_file_is_downloaded_once_and_not_copied_again(tmp_path, size, link_count):
    bench = Bench(tmp_path)
    blob = bench.blobs.put(bytes(size))
    run_with(bench, db=blob)
    reads = bench.blobs.reads

    (path,) = run_with(bench, db=blob).values()
    assert (path.read_bytes(), path.stat().st_nlink) == (bytes(size), link_count)
    assert bench.blobs.reads == reads


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"read_only_files": {"../a": FILE}}, "leaves its directory"),
        (
            {"read_only_files": {"a": FILE}, "source": Source(files={"a": FILE})},
            "also a source file",
        ),
        ({"read_only_files": {"a": FILE}, "warm_worker": "w"}, "cannot have read_only_files"),
        ({"checker_files": {"a": FILE}}, "needs a checker"),
        (
            {
                "checker_files": {"results/answer": FILE},
                "expected": CustomChecker(execute=make_step(), text=FILE),
            },
            "Accord puts the results there",
        ),
    ],
)
def test_files_that_would_have_no_effect_or_replace_others_are_refused(fields, message):
    with pytest.raises(Invalid, match=message):
        check_task(make_new_task(spec=make_spec(**fields)), DEFAULT_MAX_LIMITS)
