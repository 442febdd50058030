"""Reading a user's file under ``ulimit -v``."""

import subprocess
import sys

READ_ENDLESS_LINE = """
import resource
from accord.client.files.text import BadText, read_lines

class Endless:
    def read1(self, size):
        return b"x" * size

used = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize()
resource.setrlimit(resource.RLIMIT_AS, (used + (20 << 20),) * 2)
try:
    next(read_lines(Endless(), "f"))
except BadText as error:
    print(error)
"""


def test_line_that_exhausts_the_memory_is_refused_with_the_limit():
    argv = [sys.executable, "-c", READ_ENDLESS_LINE]
    message = subprocess.run(argv, capture_output=True, text=True, check=True).stdout
    assert "line 1: it does not fit into memory. A line can have 1,073,741,824" in message
