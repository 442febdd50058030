"""The results of a batch as a pandas frame."""

from __future__ import annotations

from accord.client import Client, spec


def test_a_frame_has_the_parameters_and_the_status_of_each_task(server):
    with Client(server.url) as client:
        template = spec(execute="exit $(( {n} == 2 ))")
        batch = client.create_batch(template=template, parameters={"n": {"range": [1, 4]}})
        client.wait_batch(batch.id, 90)
        assert list(client.batch_dataframe(batch.id).query("status != 'success'")["n"]) == [2]
