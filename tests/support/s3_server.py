"""A real S3 server, SeaweedFS, with the bucket ``accord``. It checks the signature of every request."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from accord.cli.admin.launcher import find_free_ports
from tests.support.conda_programs import install_for_tests
from tests.support.mongodb_server import launch_server
from tests.support.waiting import poll_until

CREDENTIALS = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test-secret"}
_START_TIMEOUT_SECONDS = 120.0


class S3Server:
    def __init__(self, directory: Path) -> None:
        weed = install_for_tests("seaweedfs", "seaweedfs") / "weed"
        services = [
            f"{s}.port{g}" for s in ("s3", "master", "volume", "filer") for g in ("", ".grpc")
        ]
        ports = dict(zip(services, find_free_ports(len(services)), strict=True))
        key, secret = CREDENTIALS.values()

        identity = {
            "name": "test",
            "credentials": [{"accessKey": key, "secretKey": secret}],
            "actions": ["Admin", "Read", "Write", "List"],
        }
        (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))

        self.url = f"http://127.0.0.1:{ports['s3.port']}"
        self._log = directory / "log"
        self._storage_argv = [
            *(str(weed), "server", f"-dir={directory}", "-ip=127.0.0.1", "-filer"),
            *(f"-{name}={port}" for name, port in ports.items() if not name.startswith("s3")),
            *("-master.raftHashicorp", "-master.raftBootstrap", "-master.telemetry=false"),
            *("-master.electionTimeout=500ms", "-master.heartbeatInterval=100ms"),
            *("-master.volumeSizeLimitMB=256", "-volume.max=32", "-volume.minFreeSpace=0"),
        ]
        self._api_argv = [
            *(str(weed), "s3", "-ip.bind=127.0.0.1", f"-config={directory}/s3.json"),
            *(f"-port={ports['s3.port']}", f"-port.grpc={ports['s3.port.grpc']}"),
            f"-filer=127.0.0.1:{ports['filer.port']}.{ports['filer.port.grpc']}",
            "-port.iceberg=0",
        ]

        config = Config(retries={"total_max_attempts": 1})
        self._client = boto3.Session(key, secret).client("s3", endpoint_url=self.url, config=config)

        self._processes = [launch_server(self._storage_argv, self._log)]

    def start_api(self) -> None:
        self._processes.append(launch_server(self._api_argv, self._log))
        poll_until(self._is_ready, _START_TIMEOUT_SECONDS, f"S3 works; see {self._log}")

    def _is_ready(self) -> bool:
        try:
            if not self._client.list_buckets()["Buckets"]:
                self._client.create_bucket(Bucket="accord")
            self._client.put_object(Bucket="accord", Key="ready", Body=b"yes")
            with closing(self._client.get_object(Bucket="accord", Key="ready")["Body"]) as body:
                return bool(body.read())
        except (BotoCoreError, ClientError):
            return False

    def stop(self) -> None:
        while self._processes:
            self._kill_last()

    def _kill_last(self) -> None:
        process = self._processes.pop()
        process.kill()
        process.wait()

    @contextmanager
    def outage(self) -> Iterator[None]:
        """The process that serves the API is dead within the context."""
        self._kill_last()
        try:
            yield
        finally:
            self.start_api()

    def list_objects(self, prefix: str) -> list[str]:
        """Return the keys below a prefix, without it."""
        response = self._client.list_objects_v2(Bucket="accord", Prefix=prefix)
        return [item["Key"].removeprefix(prefix) for item in response.get("Contents", ())]


def start_s3_server() -> Iterator[S3Server]:
    """For a fixture. This process and its children have the credentials meanwhile."""
    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        for name, value in CREDENTIALS.items():
            patch.setenv(name, value)
        server = S3Server(Path(directory))
        try:
            server.start_api()
            yield server
        finally:
            server.stop()
