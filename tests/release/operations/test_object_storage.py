"""A running server moves its files to a real S3 server, outlasts its outage, and is restored into it."""

import io
import os

import pytest

from accord.client import Client
from tests.support.command_line import run_accord
from tests.support.running_cluster import RunningCluster
from tests.support.running_server import RunningServer
from tests.support.s3_server import start_s3_server
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(900)

s3 = pytest.fixture(scope="module")(start_s3_server)
SIZE = 1 << 20


@pytest.mark.parametrize("kind", ["machine", pytest.param("cluster", marks=pytest.mark.soak)])
def test_files_are_moved_and_an_outage_only_delays_tasks(s3, tmp_path, kind):
    is_cluster, backup = kind == "cluster", str(tmp_path / "backup.tar.gz")
    server = RunningCluster(tmp_path / kind, 1, 1) if is_cluster else RunningServer(tmp_path / kind)
    data = tmp_path / kind / ("judicator-1" if is_cluster else "")

    def accord(*arguments):
        completed = run_accord(None, *arguments, "--data", str(data))
        assert completed.returncode == 0, completed.stderr
        return completed.stdout.decode()

    try:
        server.start()
        with Client(server.url) as client:
            content = os.urandom(SIZE)
            stdin = client.upload(io.BytesIO(content))
            assert "Moved 1 files" in accord(
                "admin", "move-blobs", f"s3://accord/{kind}", "--endpoint", s3.url
            )

            with s3.outage():
                reader = client.submit(execute="wc -c", stdin=stdin)
                log = data / "logs" / "judicator.log"
                poll_until(lambda: "bucket_failed" in log.read_text(), 60, "the read fails")
                writer = client.submit(execute=f"head -c {SIZE} /dev/zero")
            tasks = [client.wait(task.id) for task in (reader, writer)]
            assert [(task.verdict, len(task.raw["replicas"])) for task in tasks] == [("ok", 1)] * 2
            assert tasks[0].stdout == f"{SIZE}\n"

        objects = s3.list_objects(f"{kind}/")
        assert len(objects) == 3  # one names the owner
        assert "2 files" in accord("admin", "verify-store")
        assert "2 files" in accord("admin", "backup", backup)

        if not is_cluster:
            server.stop()
        accord("admin", "restore", backup, "--force")
        server.start()
        with Client(server.url) as client:
            client.tolerate_outages(120)
            assert client.file(reader.id, "stdin") == content
        assert s3.list_objects(f"{kind}/") == objects
        assert "bucket_not_owned" not in log.read_text()
        assert list(data.glob("store/blobs/*/*/*")) == []

        if not is_cluster:
            server.stop()
            data = data.rename(tmp_path / "moved")
            server = RunningServer(data)
            server.start()
            with Client(server.url) as client:
                poll_until(lambda: client.judicators()[0].warning, 60, "the status has a warning")
                assert client.run(execute="true").verdict == "ok"
            assert "accord admin claim-bucket" in accord("node", "status")
    finally:
        server.stop()
