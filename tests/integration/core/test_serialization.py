"""Decoding in a fresh process, where no decoder is cached yet."""

import subprocess
import sys

AT_ONCE = """
import sys, msgspec
from tests.support.concurrency import run_concurrently
sys.setswitchinterval(1e-6)
# Annotations that are strings are evaluated by Python code, during which another thread can run.
fields = [(f"field_{number}", "list[int] | None", None) for number in range(30)]
for _ in range(100):
    inner = msgspec.defstruct("Inner", fields, module="__main__")
    outer = msgspec.defstruct("Outer", [("inner", inner)])
    run_concurrently([lambda: msgspec.convert({"inner": {"field_29": [1]}}, outer)] * 4)
"""


def test_concurrent_first_decodes_do_not_crash():
    """The threads of a gateway or of a trainer may all be the first to decode a type."""
    subprocess.run([sys.executable, "-c", AT_ONCE], check=True, timeout=60)
