"""``python -m tests.system.faults.dying STEP CONFIG``: the mongodb service, killed while it initiates.

The steps are those after which something is different for the others.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from typing import Any

from accord.boot.mongodb.membership import INITIATOR, SET
from accord.boot.mongodb.mongod import Mongod
from accord.entrypoints.serve import serve
from accord.stores.etcd.client import Etcd

STEPS = ("chosen", "initiated", "primary", "declared")


def die_after(cls: type, name: str, when: Callable[..., bool]) -> None:
    """Have the process killed when that method returns from a call that ``when`` holds of."""
    method = getattr(cls, name)

    def called(self: Any, *args: Any) -> Any:
        result = method(self, *args)
        if when(*args):
            os.kill(os.getpid(), signal.SIGKILL)
        return result

    setattr(cls, name, called)


def main(step: str, config: str) -> int:
    """Serve until that step."""
    if step == "chosen":
        die_after(Etcd, "create", lambda key, *_: key == INITIATOR)
    elif step == "initiated":
        die_after(Mongod, "initiate", lambda *_: True)
    elif step == "primary":
        die_after(Mongod, "members", lambda *_: True)
    else:
        die_after(Etcd, "create", lambda key, *_: key == SET)
    return serve(["mongodb", "--config", config])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
