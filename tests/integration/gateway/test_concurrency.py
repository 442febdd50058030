"""Under gevent, in a subprocess: a busy request does not block others."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

GEVENT_TEMPLATE = """
from gevent import monkey
monkey.patch_all()
import gevent
from accord.gateway.http.fairness import run_in_thread, yield_to_others

def wait(others_go_on):
    going = []
    gevent.spawn(going.append, 1)
    while not going:
        others_go_on()

run_in_thread(lambda: 1)  # its thread is there
{}
print("done")
"""


@pytest.mark.parametrize(
    "busy",
    [
        "wait(yield_to_others)",
        "going = []; gevent.spawn(going.append, 1); run_in_thread(lambda: spin(going))",
    ],
)
def test_busy_request_yields_to_others(busy: str) -> None:
    """These busy loops wait for another greenlet without sleeping, so they hang unless they yield."""
    spin = "def spin(going):\n    while not going: pass\n"
    argv = [sys.executable, "-c", GEVENT_TEMPLATE.format(spin + busy)]
    assert subprocess.run(argv, stdout=subprocess.PIPE, timeout=60, check=True).stdout == b"done\n"


SLOW_DISK = """
import os
from accord.gateway.http.parsing import UploadedFile
source, target = os.pipe()
file = UploadedFile()
file._file, file._rolled = open(target, "wb", 0), True

def read():
    left = 1 << 20
    while left:
        left -= len(os.read(source, left))
gevent.spawn(read)
file.write(bytes(1 << 20))
"""


def test_slow_disk_write_yields_to_others() -> None:
    argv = [sys.executable, "-c", GEVENT_TEMPLATE.format(SLOW_DISK)]
    assert subprocess.run(argv, stdout=subprocess.PIPE, timeout=60, check=True).stdout == b"done\n"


BURST = """
from gevent import monkey
monkey.patch_all()
import gevent
from accord.gateway.http.fairness import admission

answered = []
admission.mark_valid("mallory", "mallory")
admission.mark_valid("bob", "bob")

def request(who):
    admission.wait_for_turn(admission.identify_client(who, "host"))
    answered.append(who)

came = []
for who in ["mallory"] * 50 + ["bob"]:
    came.append(gevent.spawn(request, who))
    gevent.idle(2)  # as uWSGI accepts connections, one in each turn of the loop
gevent.joinall(came)
print(answered.index("bob"))
"""


def test_burst_from_one_user_does_not_delay_another() -> None:
    argv = [sys.executable, "-c", BURST]
    output = subprocess.run(argv, stdout=subprocess.PIPE, timeout=60, check=True).stdout
    assert int(output) <= 2


def test_error_in_worker_thread_propagates_without_logging(tmp_path: Path) -> None:
    stderr_path = tmp_path / "stderr"
    code = GEVENT_TEMPLATE.format(
        "try: run_in_thread(lambda: 1 / 0)\nexcept ZeroDivisionError: pass"
    )
    with stderr_path.open("w") as stderr:
        subprocess.run([sys.executable, "-c", code], stderr=stderr, timeout=60, check=True)
    assert stderr_path.read_text() == ""


BLANK_LINES = """
import socket
from accord.gateway.http.parsing import iter_lines
gevent.setswitchinterval(3600)  # else the loop also looks for data when some time has passed
one, other = socket.socketpair()
waiting = gevent.spawn(other.recv, 1)
gevent.sleep(0)
one.send(b"x")
list(iter_lines([b"", b"\\n" * 5000].pop))
assert waiting.dead
"""


def test_reading_blank_lines_yields_to_others() -> None:
    argv = [sys.executable, "-c", GEVENT_TEMPLATE.format(BLANK_LINES)]
    assert subprocess.run(argv, stdout=subprocess.PIPE, timeout=60, check=True).stdout == b"done\n"
