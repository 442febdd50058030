"""Decoding in a fresh process, where no decoder is cached yet."""

import subprocess
import sys

AT_ONCE = """
import sys, threading
from tests.support import wire  # and with it all that travels
from accord.core.model.serialization import encode
from accord.core.lifecycle.status import summary_of
from tests.support.samples import succeeded
from accord.stores import paging
from accord.stores.sqlite import rows
sys.setswitchinterval(1e-6)
together = threading.Barrier(8)
task = succeeded(1)
kinds = [(rows._read_task, encode(task)), (paging.read_summary, encode(summary_of(task, {})))]
def read(reader, document):
    together.wait()
    reader(document)
threads = [threading.Thread(target=read, args=kind) for kind in kinds * 4]
for thread in threads: thread.start()
for thread in threads: thread.join()
"""


def test_concurrent_first_decodes_do_not_crash():
    """The process crashes if two threads build msgspec's type information at once."""
    for _ in range(3):
        subprocess.run([sys.executable, "-W", "ignore", "-c", AT_ONCE], check=True, timeout=60)
