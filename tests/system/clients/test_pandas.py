"""The client with the values of NumPy, pandas and Arrow."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

from accord.client import Client, Limits, spec
from accord.grader import Grader

CASES = [{"stdin": "1", "points": 2}, {"stdin": "2", "points": 3}]


def test_a_frame_has_the_parameters_and_the_status_of_each_task(server):
    with Client(server.url) as client:
        template = spec(execute="exit $(( {n} == 2 ))")
        batch = client.create_batch(template=template, parameters={"n": {"range": [1, 4]}})
        client.wait_batch(batch.id, 90)
        assert list(client.batch_dataframe(batch.id).query("status != 'success'")["n"]) == [2]


@pytest.mark.parametrize(
    "convert",
    [
        np.array,
        pd.Series,
        pd.DataFrame,
        pa.array,
        pa.Table.from_pylist,
        lambda rows: list(map(pd.Series, rows)),
    ],
)
def test_arrays_and_tables_are_lists(convert):
    assert spec(cases=convert(CASES)) == {"cases": CASES}


def test_scalars_are_plain_values():
    task = spec(
        np.str_("x"), args=np.array(["a", "b"]), priority=np.int64(-1), network=np.bool_(1),
        ttl=np.timedelta64(10**9, "ns"), limits=pd.Series({"cpu": 0.5, "memory": 1 << 30}),
    )  # fmt: skip
    limits = Limits(cpu=0.5, memory=1 << 30)
    plain = spec("x", args=["a", "b"], priority=-1, network=True, ttl=1.0, limits=limits)
    assert repr(task) == repr(plain)


def test_the_grader_takes_arrays_and_frames(server):
    grader = Grader(server.url, limits={"wall": np.int64(10)})
    tests, replies = [["assert f() == 1"]], np.array(["def f(): return 1"])
    assert grader.grade_batch(pd.DataFrame({"tests": tests}), replies)[0].value == 1
    assert grader(completions=replies, tests=np.array(tests)) == [1]
