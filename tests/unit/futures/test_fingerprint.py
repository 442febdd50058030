"""Which edits of a script change the identity of a call."""

from __future__ import annotations

from typing import Any

import pytest

from accord.client import Client
from accord.futures.fingerprint import Fingerprint, fingerprint
from accord.futures.pickling import BlobUploader

SCRIPT = """
import dataclasses, enum, functools, math
SCALE = 2
UNUSED = 1
class Color(enum.Enum):
    RED = 1
@dataclasses.dataclass
class Model:
    size: int = 3
    def predict(self): return self.size + 10
@functools.cache
def helper(x): return x * SCALE if x < 5 else helper(x - 1)
def make(offset):
    def f(model, key, ring): return helper(model.predict()) + offset + Color.RED.value
    return f
ring = []
call = make(4), Model(), lambda v: v + 7, ring
"""


def fingerprint_script(script: str) -> Fingerprint:
    namespace: dict[str, Any] = {"__name__": "__main__"}
    exec(compile(script, "main.py", "exec", dont_inherit=True), namespace)  # noqa: S102
    return fingerprint(namespace["call"], BlobUploader(Client("http://unused")))


@pytest.mark.parametrize(
    ("old", "new", "changed"),
    [
        ("SCALE = 2", "# a comment\n\nSCALE = 2", ""),
        ("UNUSED = 1", "UNUSED = 2", ""),
        ("x < 5", "x < math.pi", "code"),
        ("size + 10", "size + 11", "code"),
        ("SCALE = 2", "SCALE = 3", "data"),
        ("make(4)", "make(5)", "data"),
        ("Model(),", "Model(4),", "data"),
        ("RED = 1", "RED = 2", "data"),
        ("v + 7", "v + 8", "data"),
        ("ring = []", "ring = []; ring.append(ring)", "data"),
    ],
)
def test_edit_changes_what_the_documentation_says(old: str, new: str, changed: str) -> None:
    before, after = fingerprint_script(SCRIPT), fingerprint_script(SCRIPT.replace(old, new))
    if before.data != after.data:
        assert changed == "data"
    elif before.code != after.code:
        assert changed == "code"
    else:
        assert changed == ""


def test_order_of_sets_and_identity_of_equal_values_do_not_matter() -> None:
    blobs, item = BlobUploader(Client("http://unused")), ["x"]
    assert fingerprint(({0, 8}, item, item), blobs) == fingerprint(({8, 0}, ["x"], ["x"]), blobs)
