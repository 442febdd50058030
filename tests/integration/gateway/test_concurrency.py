"""Under gevent, in a process of its own: other requests go on while one is busy."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

ALONE = """
from gevent import monkey
monkey.patch_all()
import gevent
from accord.gateway.http.fairness import apart, let_others

def wait(others_go_on):
    going = []
    gevent.spawn(going.append, 1)
    while not going:
        others_go_on()

apart(lambda: 1)  # its thread is there
{}
print("done")
"""


@pytest.mark.parametrize(
    "busy",
    ["wait(let_others)", "going = []; gevent.spawn(going.append, 1); apart(lambda: spin(going))"],
)
def test_others_go_on_while_one_is_busy(busy: str) -> None:
    """What waits here for another request without ever sleeping would wait for ever otherwise."""
    spin = "def spin(going):\n    while not going: pass\n"
    argv = [sys.executable, "-c", ALONE.format(spin + busy)]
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


def test_others_go_on_while_a_file_waits_for_the_disk() -> None:
    argv = [sys.executable, "-c", ALONE.format(SLOW_DISK)]
    assert subprocess.run(argv, stdout=subprocess.PIPE, timeout=60, check=True).stdout == b"done\n"


BURST = """
from gevent import monkey
monkey.patch_all()
import gevent
from accord.gateway.http.fairness import entrance

answered = []
entrance.know("mallory")
entrance.know("bob")

def request(who):
    entrance.enter(who, "host")
    answered.append(who)

came = []
for who in ["mallory"] * 50 + ["bob"]:
    came.append(gevent.spawn(request, who))
    gevent.idle(2)  # as uWSGI accepts connections, one in each turn of the loop
gevent.joinall(came)
print(answered.index("bob"))
"""


def test_a_burst_of_one_users_requests_goes_before_no_request_of_another() -> None:
    argv = [sys.executable, "-c", BURST]
    said = subprocess.run(argv, stdout=subprocess.PIPE, timeout=60, check=True).stdout
    assert int(said) <= 2


def test_an_error_of_work_that_is_done_apart_comes_back(tmp_path: Path) -> None:
    said = tmp_path / "stderr"
    code = ALONE.format("try: apart(lambda: 1 / 0)\nexcept ZeroDivisionError: pass")
    with said.open("w") as stderr:
        subprocess.run([sys.executable, "-c", code], stderr=stderr, timeout=60, check=True)
    assert said.read_text() == ""


BLANK_LINES = """
import socket
from accord.gateway.http.parsing import lines_of
gevent.setswitchinterval(3600)  # else the loop also looks for data when some time has passed
one, other = socket.socketpair()
waiting = gevent.spawn(other.recv, 1)
gevent.sleep(0)
one.send(b"x")
list(lines_of([b"", b"\\n" * 5000].pop))
assert waiting.dead
"""


def test_others_are_heard_while_blank_lines_are_read() -> None:
    argv = [sys.executable, "-c", ALONE.format(BLANK_LINES)]
    assert subprocess.run(argv, stdout=subprocess.PIPE, timeout=60, check=True).stdout == b"done\n"
