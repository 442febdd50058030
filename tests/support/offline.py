"""A network namespace without a way out, for the tests that have the marker ``offline``.

Such a test names a public host or a cloud's metadata address, which a broken guard would really contact. As
root, this runs a command in the namespace:

    python -m tests.support.offline COMMAND...
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

_NAMESPACE_VARIABLE = "TESTS_OFFLINE_NAMESPACE"


def is_offline() -> bool:
    """Return whether this process is in a namespace that ``main`` has created."""
    return (
        _NAMESPACE_VARIABLE in os.environ
        and os.environ[_NAMESPACE_VARIABLE] == _identify_namespace()
    )


def _identify_namespace() -> str:
    return str(Path("/proc/self/ns/net").readlink())


def main(command: list[str]) -> None:
    try:
        os.unshare(os.CLONE_NEWNET)
    except PermissionError:
        if os.environ.get("CI"):
            raise
        sys.stderr.write("The tests with the marker offline need root, and are skipped.\n")
        return

    # Every address leads back to this namespace. Without a route, a test could not tell a sandbox that has
    # no network from one that shares ours.
    setup = "link set lo up\nroute add default dev lo\n"
    subprocess.run(["ip", "-batch", "-"], input=setup, text=True, check=True)
    os.environ[_NAMESPACE_VARIABLE] = _identify_namespace()
    os.execvp(command[0], command)  # noqa: S606  # no shell is needed


if __name__ == "__main__":
    main(sys.argv[1:])
