"""Real third-party servers, started once per test session.

A launcher sets PR_SET_PDEATHSIG, so the kernel kills each server however the tests end.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pymongo
from msgspec.structs import asdict
from pymongo.errors import PyMongoError
from pymongo.write_concern import WriteConcern

from accord.boot.mongodb.mongod import ELECTION_SETTINGS, OPLOG_TIMEOUT_PARAMETER
from accord.cli.admin.launcher import find_free_ports
from accord.ports.store import Fence
from accord.programs.locate import MONGOD, find_program
from accord.stores.mongodb.client import REPLICA_SET_NAME, Client, connect
from accord.stores.mongodb.schema import COLLECTIONS, FENCE_ID, SCHEMA
from tests.support.requirements import require
from tests.support.waiting import poll_until

STARTUP_TIMEOUT_SECONDS = 60
"""Enough for a busy machine."""
DROP_THRESHOLD_DOCUMENTS = 2000
"""Above this, recreating the collections is faster than deleting their documents."""

_LAUNCHER_SCRIPT = """
import ctypes, os, signal, sys
ctypes.CDLL(None).prctl(1, signal.SIGKILL, 0, 0, 0)
if os.getppid() != int(sys.argv[1]):
    sys.exit("the tests have ended")
os.execv(sys.argv[2], sys.argv[2:])
"""


def launch_server(argv: list[str], log: Path) -> subprocess.Popen[bytes]:
    """Start a server that dies with the test process."""
    launcher = [sys.executable, "-S", "-c", _LAUNCHER_SCRIPT, str(os.getpid())]
    with log.open("ab") as output:
        return subprocess.Popen([*launcher, *argv], stdout=output, stderr=subprocess.STDOUT)


class Mongod:
    """One member of a replica set."""

    def __init__(self, program: Path, directory: Path, port: int) -> None:
        self.address = f"127.0.0.1:{port}"
        self._folder = directory
        self._argv = [
            str(program),
            *("--replSet", REPLICA_SET_NAME, "--dbpath", str(directory), "--port", str(port)),
            *("--bind_ip", "127.0.0.1", "--nounixsocket", "--oplogSize", "200"),
            *("--wiredTigerCacheSizeGB", "0.25"),
            *("--setParameter", "diagnosticDataCollectionEnabled=false"),
            *("--setParameter", "enableTestCommands=1"),  # faults on demand: failCommand
            *("--setParameter", OPLOG_TIMEOUT_PARAMETER),
        ]
        directory.mkdir()
        self.start()

    def start(self) -> None:
        """Start the member, or restart it on its data after a kill."""
        self._process = launch_server(self._argv, self._folder.with_suffix(".log"))

    def send(self, number: signal.Signals) -> None:
        """Kill, suspend or resume the member."""
        self._process.send_signal(number)
        if number is signal.SIGKILL:
            self._process.wait()
        elif number is signal.SIGSTOP:
            # Its other threads keep responding until the thread that got the signal is scheduled.
            os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WNOWAIT)

    def recover(self, fault: signal.Signals) -> None:
        """Restart or resume the member after this fault."""
        if fault is signal.SIGSTOP:
            self.send(signal.SIGCONT)
        else:
            self.start()

    def direct_client(self) -> Client:
        """A client of this member alone."""
        return pymongo.MongoClient(
            f"mongodb://{self.address}/?directConnection=true",
            serverSelectionTimeoutMS=1000 * STARTUP_TIMEOUT_SECONDS,
        )


class ReplicaSet:
    """Real mongods on this machine."""

    def __init__(self, program: Path, directory: Path, members: int) -> None:
        self.members = [
            Mongod(program, directory / str(n), port)
            for n, port in enumerate(find_free_ports(members))
        ]
        self.addresses = [member.address for member in self.members]
        self.client = connect(self.addresses, "")

    def initiate(self) -> None:
        """Form the replica set."""
        hosts = [{"_id": n, "host": address} for n, address in enumerate(self.addresses)]
        for member in self.members[1:]:
            with member.direct_client() as client:
                client.admin.command("ping")  # initiation needs every member to be up
        with self.members[0].direct_client() as first:
            first.admin.command(
                "replSetInitiate",
                {"_id": REPLICA_SET_NAME, "members": hosts, "settings": ELECTION_SETTINGS},
            )
        poll_until(
            self.is_healthy, STARTUP_TIMEOUT_SECONDS, "a primary, and the others following it"
        )

    def is_healthy(self) -> bool:
        """Whether there is a primary, and the others follow it."""
        try:
            members = self.client.admin.command("replSetGetStatus")["members"]
        except PyMongoError:
            return False
        following = ["SECONDARY"] * (len(self.members) - 1)
        return sorted(m["stateStr"] for m in members) == ["PRIMARY", *following]

    def primary(self) -> Mongod:
        """The member that takes writes."""
        host = self.client.admin.command("hello")["me"]
        return next(member for member in self.members if member.address == host)

    def empty(self, database: str) -> None:
        """Empty a database and reset its fence. Its schema is kept unless dropping it is faster."""
        # The client's own timeout is for failover, and too short for a drop on a busy disk.
        with pymongo.timeout(STARTUP_TIMEOUT_SECONDS):
            if self.client[database]["tasks"].estimated_document_count() > DROP_THRESHOLD_DOCUMENTS:
                self.client.drop_database(database)
                return
            for name in COLLECTIONS:
                unreplicated = self.client[database].get_collection(
                    name, write_concern=WriteConcern(1)
                )
                unreplicated.delete_many({})
            # Waits until a majority has the deletes.
            self.client[database][SCHEMA].replace_one({"_id": FENCE_ID}, asdict(Fence()))

    def stop(self) -> None:
        """Kill all members."""
        self.client.close()
        for member in self.members:
            member.send(signal.SIGKILL)


@contextmanager
def replica_set(parent: Path | None = None, members: int = 3) -> Iterator[ReplicaSet]:
    """Yield a running replica set. Its data goes under ``parent``, by default the temp directory."""
    require("mongod")
    program = find_program(MONGOD)
    with tempfile.TemporaryDirectory(prefix="accord-mongodb-", dir=parent) as directory:
        running = ReplicaSet(program, Path(directory), members)
        try:
            running.initiate()
            yield running
        finally:
            running.stop()
