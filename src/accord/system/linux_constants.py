"""Constants of Linux that some CPython builds lack, because they were compiled against old headers.

conda-forge's builds up to 2024 are examples. The values are the same on x86-64 and AArch64. This module is
also sent into sandboxes.
"""

CLOCK_BOOTTIME = 7
F_SETPIPE_SZ = 1031
F_GETPIPE_SZ = 1032
O_PATH = 0o1000_0000
O_TMPFILE_BIT = 0o2000_0000
"""O_TMPFILE is this bit together with O_DIRECTORY, whose value depends on the architecture."""
SEEK_DATA = 3
SEEK_HOLE = 4

_SIGNALS_IN_ORDER = (
    "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP TSTP "
    "TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS"
)
SIGNAL_NAMES = dict(enumerate(_SIGNALS_IN_ORDER.split(), 1))
"""By number, as in signal(7). A client's own system may number them differently."""
