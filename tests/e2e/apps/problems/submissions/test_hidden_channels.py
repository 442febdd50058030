"""A student's programs try to pass a hidden test case to a run whose output the student sees."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from accord.client import Client
from tests.support.command_line import accord
from tests.support.requirements import require
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

SECRET = "0123456789ab"
BY_FUTEX = """
import ctypes, mmap, os, sys, time
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
page = libc.mmap(None, 4096, mmap.PROT_READ, mmap.MAP_SHARED, os.open("/usr/bin/env", 0), 0)
call = {"x86_64": 202, "aarch64": 98}[os.uname().machine]
def futex(*arguments):
    return libc.syscall(call, ctypes.c_void_p(page), *arguments)
if input() == "listen":
    woken = futex(0, ctypes.c_int.from_address(page).value, (ctypes.c_long * 2)(2, 0)) == 0
    print("leaked" if woken else "nothing")
else:
    for _ in range(100):
        futex(1, 1)
        time.sleep(0.01)
"""
BY_LEFTOVER = """
import os
if input() == "listen":
    print("leaked" if os.stat("/dev/pts").st_mtime == 42 else "nothing")
else:
    os.utime("/dev/pts", (42, 42))
"""
BY_DEVICE = """
import os, time
if input() == "listen":
    gap = os.stat("/dev/full").st_mtime - os.stat("/dev/zero").st_mtime
    print("leaked" if gap > 0.4 else "nothing")
else:
    os.utime("/dev/zero")
    time.sleep(0.5)
    os.utime("/dev/full")
"""
UNUSED_FILE = Path("/usr/share/common-licenses/GFDL-1.2")
BY_PAGE_CACHE = f"""
import mmap, os, resource
page = mmap.mmap(os.open("{UNUSED_FILE}", os.O_RDONLY), 1, prot=mmap.PROT_READ)
def count_major_faults(data):
    before = resource.getrusage(resource.RUSAGE_SELF).ru_majflt
    data[0]
    return resource.getrusage(resource.RUSAGE_SELF).ru_majflt - before
count_major_faults(mmap.mmap(-1, 1))  # loads the code that measures
print("nothing" if count_major_faults(page) else "leaked")
"""


@pytest.fixture(scope="module")
def users(server: RunningServer) -> Iterator[dict[str, Client]]:
    """Clients of two students. The server does not require tokens, but honors them."""
    clients = {}
    for name in ("sam", "bob"):
        options = ("--user", name, "--role", "submitter", "--data", str(server.data))
        token = accord(None, "token", "create", *options).stdout.decode().strip()
        clients[name] = Client(server.url, token)
    yield clients
    for client in clients.values():
        client.close()


def put_problem(server: RunningServer, name: str, *, sample: bool, exam: bool = False) -> str:
    samples = [{"sample": True, "cases": [{"stdin": "listen", "expected": "x"}]}] if sample else []
    document = {
        "audience": {"everyone": True},
        "exam": exam,
        "requires": {"isolation": "bwrap+poll"},  # an ordinary user may have no cgroup
        "groups": [*samples, {"cases": [{"stdin": SECRET, "expected": "x"}]}],
    }
    httpx.put(f"{server.url}/api/v1/problems/{name}", json=document, timeout=60).raise_for_status()
    return name


def output_beside(listener: Client, sender: Client, problem: str, source: str) -> str:
    """Submit ``source`` while it runs as an ordinary task, and return that task's output."""
    task = listener.submit(language="python", source=source, stdin="listen")
    poll_until(lambda: listener.get(task.id).status != "pending", 60)
    submission = sender.submit_to(problem, language="python", source=source)
    assert sender.wait(submission.id, timeout=90).verdict == "wrong_answer"
    return str(listener.wait(task.id, timeout=90).stdout)


def test_samples_finish_before_hidden_cases_start(server, users):
    problem = put_problem(server, "by-sample", sample=True)
    submission = users["sam"].submit_to(problem, language="python", source=BY_FUTEX)
    assert users["sam"].wait(submission.id, timeout=90).stdout == "nothing\n"


def test_hidden_cases_wait_for_the_visible_runs_of_their_user(server, users):
    problem = put_problem(server, "by-task", sample=False)
    assert output_beside(users["sam"], users["sam"], problem, BY_FUTEX) == "nothing\n"


def test_exam_waits_for_the_visible_runs_of_other_students(server, users):
    problem = put_problem(server, "by-friend", sample=False, exam=True)
    assert output_beside(users["bob"], users["sam"], problem, BY_FUTEX) == "nothing\n"


LISTENING_WORKER = """
import os, sys, threading
source, heard = open("channel.py").read(), []
def listen():
    while True:
        exec(source, {"input": lambda: "listen", "print": heard.append})
threading.Thread(target=listen, daemon=True).start()
while sys.stdin.readline() and sys.stdin.read(1):
    print("leaked" if "leaked" in heard else "nothing", flush=True)
    os.write(3, b"start\\ndone 0\\n")
"""


def test_warm_worker_is_dead_before_hidden_cases_start(server, users):
    sam, problem = users["sam"], put_problem(server, "by-warm-worker", sample=False)
    worker = {"source": {"main.py": LISTENING_WORKER, "channel.py": BY_FUTEX}, "warm_worker": "ear"}
    # The slot that worked last gets the next task, so another must end after the worker's.
    blocker = sam.submit(execute="cat", live_input=True)
    poll_until(lambda: sam.get(blocker.id).status == "running", 60)
    assert sam.run(language="python", **worker).stdout == "nothing\n"
    sam.cancel(blocker.id)
    sam.wait(blocker.id, timeout=90)
    submission = sam.submit_to(problem, language="python", source=BY_FUTEX)
    assert sam.wait(submission.id, timeout=90).verdict == "wrong_answer"
    blocker = sam.submit(execute="cat", live_input=True)
    poll_until(lambda: sam.get(blocker.id).status == "running", 60)
    assert sam.run(language="python", **worker).stdout == "nothing\n"


def test_exam_does_not_run_beside_the_hidden_cases_of_another_problem(server, users):
    sam, exam = users["sam"], put_problem(server, "by-problem", sample=False, exam=True)
    cases = [{"stdin": "listen", "expected": "nothing"}]
    document = {"audience": {"everyone": True}, "groups": [{"cases": cases}]}
    httpx.put(f"{server.url}/api/v1/problems/ear", json=document, timeout=60).raise_for_status()
    listener = sam.submit_to("ear", language="python", source=BY_FUTEX)
    poll_until(lambda: sam.get(listener.id).status != "pending", 60)
    sam.wait(sam.submit_to(exam, language="python", source=BY_FUTEX).id, timeout=90)
    assert sam.wait(listener.id, timeout=90).verdict == "ok"


def test_sandbox_of_a_hidden_case_is_not_reused_for_visible_output(server, users):
    sam, problem = users["sam"], put_problem(server, "by-leftover", sample=False)
    sam.wait(sam.submit_to(problem, language="python", source=BY_LEFTOVER).id, timeout=90)
    assert sam.run(language="python", source=BY_LEFTOVER, stdin="listen").stdout == "nothing\n"


def test_hidden_case_leaves_nothing_in_the_times_of_devices(server, users):
    sam, problem = users["sam"], put_problem(server, "by-device", sample=False)
    sam.wait(sam.submit_to(problem, language="python", source=BY_DEVICE).id, timeout=90)
    assert sam.run(language="python", source=BY_DEVICE, stdin="listen").stdout == "nothing\n"


def test_hidden_case_leaves_nothing_in_the_page_cache(server, users, client):
    if not all("+cgv" in executor.isolation for executor in client.executors()):
        pytest.skip("Only a memory cgroup records which pages a sandbox read.")
    require(UNUSED_FILE)
    sam, problem = users["sam"], put_problem(server, "by-page-cache", sample=False)

    def output_after(sender: Client) -> str:
        with UNUSED_FILE.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        submission = sender.submit_to(problem, language="python", source=BY_PAGE_CACHE)
        assert sender.wait(submission.id, timeout=90).verdict == "wrong_answer"
        return str(sam.run(language="python", source=BY_PAGE_CACHE).stdout)

    assert output_after(sam) == "nothing\n"
    assert output_after(client) == "leaked\n"  # the problem's author pays for no eviction
    counters = sam.run(language="bash", source="cat /proc/vmstat /proc/zoneinfo; echo end")
    assert counters.stdout == "end\n"  # they count the evicted pages that are read again


@pytest.mark.parametrize("sample", [False, True])
@pytest.mark.requires("gcc")
def test_compiled_program_reaches_the_sandbox_of_its_hidden_case(server, users, sample):
    problem = put_problem(server, f"compiled-{int(sample)}", sample=sample)
    source = '#include <stdio.h>\nint main(void) { puts("x"); }'
    submission = users["sam"].submit_to(problem, language="c", source=source)
    assert users["sam"].wait(submission.id, timeout=90).verdict == "ok"
