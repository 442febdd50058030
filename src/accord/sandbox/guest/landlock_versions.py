"""The version of Landlock's ABI that added each feature.

Where a kernel lacks one, the seccomp filter and the monitor take its place (see launch/seccomp.py and
seccomp_supervisor.py).
"""

from __future__ import annotations

REFER_VERSION = 2
"""Renames and links between directories (Linux 5.19)."""
TRUNCATE_VERSION = 3
"""The right to truncate a file (Linux 6.2)."""
TCP_VERSION = 4
"""The rights to bind and connect TCP sockets (Linux 6.7)."""
DEVICE_IOCTL_VERSION = 5
"""The right to call ioctl on a device (Linux 6.10)."""
SCOPE_VERSION = 6
"""Domains that signals and connections to abstract Unix sockets cannot leave (Linux 6.12)."""
UNIX_SOCKET_VERSION = 9
"""The right to connect to a Unix socket by its path (Linux 7.1)."""
