"""The real servers of other makers that tests use: started once for a session, and ended with it.

Each is started by a launcher that has the kernel kill it when the tests end in whatever way.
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
from pymongo.errors import PyMongoError
from pymongo.write_concern import WriteConcern

from accord.boot.child_server import MONGOD, find_program
from accord.boot.mongodb.mongod import SWITCH, TIMES
from accord.cli.admin.launcher import free_ports
from accord.core.model.errors import Unavailable
from accord.stores.mongodb.client import REPLICA_SET, Client, connect
from accord.stores.mongodb.schema import COLLECTIONS
from tests.support.absent import absent
from tests.support.waiting import until

PATIENCE = 60
"""Seconds for which servers may start on a busy machine."""
MANY = 2000
"""Documents that take longer to remove than it takes to make the collections anew."""

_LAUNCH = """
import ctypes, os, signal, sys
ctypes.CDLL(None).prctl(1, signal.SIGKILL, 0, 0, 0)
if os.getppid() != int(sys.argv[1]):
    sys.exit("the tests have ended")
os.execv(sys.argv[2], sys.argv[2:])
"""


def launched(argv: list[str], log: Path) -> subprocess.Popen[bytes]:
    """A server that dies with the tests."""
    launcher = [sys.executable, "-S", "-c", _LAUNCH, str(os.getpid())]
    with log.open("ab") as output:
        return subprocess.Popen([*launcher, *argv], stdout=output, stderr=subprocess.STDOUT)


class Mongod:
    """One member of a replica set."""

    def __init__(self, program: Path, folder: Path, port: int) -> None:
        self.address = f"127.0.0.1:{port}"
        self._folder = folder
        self._argv = [
            str(program),
            *("--replSet", REPLICA_SET, "--dbpath", str(folder), "--port", str(port)),
            *("--bind_ip", "127.0.0.1", "--nounixsocket", "--oplogSize", "200"),
            *("--wiredTigerCacheSizeGB", "0.25"),
            *("--setParameter", "diagnosticDataCollectionEnabled=false"),
            *("--setParameter", "enableTestCommands=1"),  # faults on demand: failCommand
            *("--setParameter", SWITCH),
        ]
        folder.mkdir()
        self.start()

    def start(self) -> None:
        """Start it, also again after a kill, on its data."""
        self._process = launched(self._argv, self._folder.with_suffix(".log"))

    def send(self, number: signal.Signals) -> None:
        """Kill it, freeze it, or let it go on."""
        self._process.send_signal(number)
        if number is signal.SIGKILL:
            self._process.wait()

    def recover(self, fault: signal.Signals) -> None:
        """Let it go on after it was killed or frozen."""
        if fault is signal.SIGSTOP:
            self.send(signal.SIGCONT)
        else:
            self.start()

    def direct(self) -> Client:
        """A client of this member alone."""
        return pymongo.MongoClient(
            f"mongodb://{self.address}/?directConnection=true",
            serverSelectionTimeoutMS=1000 * PATIENCE,
        )


class ReplicaSet:
    """Real mongods on this machine."""

    def __init__(self, program: Path, folder: Path, members: int) -> None:
        self.members = [
            Mongod(program, folder / str(n), port) for n, port in enumerate(free_ports(members))
        ]
        self.addresses = [member.address for member in self.members]
        self.client = connect(self.addresses, "")

    def initiate(self) -> None:
        """Make one replica set of them."""
        hosts = [{"_id": n, "host": address} for n, address in enumerate(self.addresses)]
        for member in self.members[1:]:
            with member.direct() as client:
                client.admin.command("ping")  # who initiates asks the others whether they are there
        with self.members[0].direct() as first:
            first.admin.command(
                "replSetInitiate", {"_id": REPLICA_SET, "members": hosts, "settings": TIMES}
            )
        until(self.is_whole, PATIENCE, "a primary, and the others following it")

    def is_whole(self) -> bool:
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
        """Remove what a database holds, but for its schema where that is quicker."""
        if self.client[database]["tasks"].estimated_document_count() > MANY:
            self.client.drop_database(database)
            return
        for name in COLLECTIONS:
            unsafe = self.client[database].get_collection(name, write_concern=WriteConcern(1))
            unsafe.delete_many({})
        nothing = {"_id": "none"}
        self.client[database]["schema"].delete_one(nothing)  # waits until a majority has all that

    def stop(self) -> None:
        """End them."""
        self.client.close()
        for member in self.members:
            member.send(signal.SIGKILL)


@contextmanager
def replica_set(where: Path | None = None, members: int = 3) -> Iterator[ReplicaSet]:
    """A replica set for as long as the context lasts; ``where`` its data are, if not in /tmp."""
    try:
        program = find_program(MONGOD)
    except Unavailable as error:
        absent(error.message)
    with tempfile.TemporaryDirectory(prefix="accord-mongodb-", dir=where) as folder:
        running = ReplicaSet(program, Path(folder), members)
        try:
            running.initiate()
            yield running
        finally:
            running.stop()
