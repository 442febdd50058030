"""``python -m tests.release.faults.dying STEP CONFIG``: the mongodb service, killed while it initiates.

The steps are those after which something is different for the others.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from typing import Any

from accord.boot.mongodb.membership import INITIATOR_KEY, REPLICA_SET_ID_KEY
from accord.boot.mongodb.mongod import MongodClient
from accord.entrypoints.serve import serve
from accord.stores.etcd.client import EtcdClient

STEPS = ("chosen", "initiated", "primary", "declared")


def die_after(cls: type, name: str, when: Callable[..., bool]) -> None:
    """Kill the process when the method returns from a call whose arguments satisfy ``when``."""
    method = getattr(cls, name)

    def wrapper(self: Any, *args: Any) -> Any:
        result = method(self, *args)
        if when(*args):
            os.kill(os.getpid(), signal.SIGKILL)
        return result

    setattr(cls, name, wrapper)


def main(step: str, config: str) -> int:
    """Serve until that step."""
    if step == "chosen":
        die_after(EtcdClient, "create", lambda key, *_: key == INITIATOR_KEY)
    elif step == "initiated":
        die_after(MongodClient, "initiate", lambda *_: True)
    elif step == "primary":
        die_after(MongodClient, "members", lambda *_: True)
    else:
        die_after(EtcdClient, "create", lambda key, *_: key == REPLICA_SET_ID_KEY)
    return serve(["mongodb", "--config", config])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
