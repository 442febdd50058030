"""Tells a client-only installation from one with the ``server`` extra, the optional dependencies that
run programs and servers.
"""

from __future__ import annotations

import importlib.util
import sys

_IS_LINUX = sys.platform == "linux"
_MIN_PYTHON_VERSION = (3, 14)
"""The client also runs on older versions, because trainers do."""
SERVER_MODULES = ("flask", "gevent", "psutil", "pymongo", "pyuwsgi", "thriftpy2")
"""Some of the modules that the ``server`` extra installs. A client's environment may have some of
them for other reasons, but rarely all.
"""


def has_server_extra() -> bool:
    """Return whether this installation can run programs and servers. Imports none of the modules."""
    is_supported = _IS_LINUX and sys.version_info >= _MIN_PYTHON_VERSION
    return is_supported and all(map(importlib.util.find_spec, SERVER_MODULES))


def server_extra_hint() -> str:
    """Return a sentence that says how to get the extra on this system."""
    # Imported here, because this module is loaded at every start.
    from accord.client.extras import format_install_command

    if not _IS_LINUX:
        return "It runs only on Linux. Install Accord on a Linux machine, in WSL or in a container."
    if sys.version_info < _MIN_PYTHON_VERSION:
        version = ".".join(map(str, _MIN_PYTHON_VERSION))
        return f"It needs Python {version} or newer. Install Accord with such a Python."
    return f"To install it, run: {format_install_command('server')}"
