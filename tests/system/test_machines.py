"""Accord uses the strongest sandbox that a machine allows, and each piece of advice works as it is printed.

The machines are imitated (see tests/support/machines.py). tests/release/platforms has real engines.
"""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
import urllib3

from accord.client import Client, Unauthenticated
from accord.config import SandboxSettings
from accord.core.lifecycle.sandbox_advice import LANDLOCK_ADVICE
from accord.core.model.spec import WEAK_ISOLATION_NOTICES
from accord.ports.sandbox import Mount
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.support.machines import build_launcher
from tests.support.paths import ROOT
from tests.support.running_server import RunningServer, clean_env
from tests.support.suites.sandbox_suite import DISK_BYTES, PROMISES, bash, open_sandbox, python
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.requires("mounts", "x86-64", "landlock")

CONTAINER = build_launcher("default-container")
ADVISED_CONTAINER = build_launcher("container-with-advised-options")
NO_SANDBOX = build_launcher("gvisor")
PRINT_CAPABILITIES = "grep CapEff /proc/$$/status"
NO_CAPABILITIES = ["CapEff:", "0" * 16]
LANDLOCK_NOTICE = WEAK_ISOLATION_NOTICES["landlock"]
NO_SANDBOX_NOTICE = WEAK_ISOLATION_NOTICES["none"]


@pytest.fixture(autouse=True)
def _work_in_a_private_directory(tmp_path, monkeypatch):
    (tmp_path / "hello.py").write_text("print(6 * 7)")
    monkeypatch.chdir(tmp_path)


def run(launcher: Sequence[str], command: str, **env: str) -> subprocess.CompletedProcess[str]:
    argv = [*launcher, sys.executable, "-m", "accord", *shlex.split(command)]
    return subprocess.run(
        argv, env=clean_env(**env), stdin=subprocess.DEVNULL, capture_output=True, text=True
    )


@contextmanager
def serve(launcher: Sequence[str], *options: str) -> Iterator[RunningServer]:
    server = RunningServer(Path("data").absolute(), ["--slots", "1", *options])
    server.python = [*launcher, sys.executable]
    try:
        server.start()
        yield server
    finally:
        server.stop()


def find_option(text: str) -> list[str]:
    """Return the option that ends the last line that has one."""
    return shlex.split(re.findall(r": (--[a-z-]+(?: \S+?)?)\.?$", text, re.MULTILINE)[-1])


# -- root with few capabilities --------------------------------------------------------------

HIDE_FILES = """
import tempfile, time
files = [tempfile.TemporaryFile(buffering=0) for _ in range(2)]
for file in files:
    file.write(bytes(12 << 20))
time.sleep(10)
"""


def check_promises_as_root() -> None:
    """Check what takes capabilities that root may lack. This runs in a process of its own."""
    shared_memory_counts_once = PROMISES["memory that forked processes share counts once"]
    with closing(LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID)) as provider:
        shared_memory_counts_once(provider)
        with open_sandbox(provider) as sandbox:
            assert bash(sandbox, "id -u").out != b"0\n"
            assert python(sandbox, HIDE_FILES).ran.limit == "disk"
        with tempfile.TemporaryDirectory() as private:
            tools = Path(private, "tools")
            tools.mkdir()
            (tools / "file").touch()
            with closing(provider.open(0, DISK_BYTES, [Mount(source=str(tools))])) as sandbox:
                output = bash(sandbox, f"ls {tools}; {PRINT_CAPABILITIES}").out
        assert output.decode().split() == ["file", *NO_CAPABILITIES]
        shared_memory_counts_once(provider)  # that mount has changed how sandboxes are started


@pytest.mark.parametrize("launcher", [CONTAINER, ADVISED_CONTAINER], ids=["landlock", "bwrap"])
def test_root_in_a_container_measures_programs_and_shows_them_private_paths(launcher):
    script = f"from {__name__} import check_promises_as_root; check_promises_as_root()"
    subprocess.run([*launcher, sys.executable, "-c", script], cwd=ROOT, check=True)


@pytest.mark.parametrize("launcher", [CONTAINER, ADVISED_CONTAINER], ids=["landlock", "bwrap"])
def test_root_in_a_container_pins_programs_to_their_cpus(launcher):
    with serve(launcher, "--slots", "64") as server, Client(server.url) as client:
        assert client.run(language="bash", source="nproc").stdout == "1\n"


@pytest.mark.parametrize(
    "launcher",
    [build_launcher("container-without-capabilities"), ["unshare", "--map-root-user"]],
    ids=["no capabilities", "no other uids"],
)
def test_root_that_cannot_change_its_uid_gives_programs_no_capabilities(launcher):
    Path("caps.sh").write_text(PRINT_CAPABILITIES)
    assert run(launcher, "run caps.sh").stdout.split() == NO_CAPABILITIES


def test_root_that_cannot_mount_for_other_uids_gets_landlock():
    launcher = [*ADVISED_CONTAINER, "setpriv", "--bounding-set=-setfcap"]
    assert run(launcher, "run hello.py").stdout == "42\n"


# -- only Landlock ---------------------------------------------------------------------------


@pytest.mark.parametrize("options", ["", "--quorum 2 --set redundancy.distinct=none"])
def test_run_accepts_landlock_with_one_line(options):
    result = run(CONTAINER, f"run hello.py {options}")
    assert (result.stdout, result.stderr) == ("42\n", f"accord: {LANDLOCK_NOTICE}\n")


def test_run_says_that_landlock_may_have_broken_a_script():
    Path("fixed.sh").write_text("echo 1 > /tmp/accord-fixed; echo done")
    assert run(CONTAINER, "run fixed.sh").stderr.endswith(f"denied\naccord: {LANDLOCK_ADVICE}\n")


def test_landlock_avoids_a_temporary_directory_with_noexec():
    mount = [
        "unshare",
        "--mount",
        "sh",
        "-ec",
        'mount -t tmpfs -o noexec none /mnt; exec "$@"',
        "sh",
    ]
    Path("copy.sh").write_text("cp /bin/true . && ./true")
    assert run([*mount, *CONTAINER], "run copy.sh", TMPDIR="/mnt").returncode == 0


def test_doctor_accepts_landlock_and_ticks_no_weakness():
    result = run(CONTAINER, "doctor --json")
    states = {check["subject"]: check["state"] for check in json.loads(result.stdout)}
    assert result.returncode == 0
    assert {states[subject] for subject in ("sandbox", "accounting", "images")} == {"warning"}


def test_doctor_and_run_both_honor_a_higher_minimum():
    for command in ("doctor", "run hello.py"):
        assert run(CONTAINER, command, ACCORD_JUDICATOR_MIN_ISOLATION="bwrap+poll").returncode


def test_a_local_server_accepts_landlock_and_checks_formats():
    with serve(CONTAINER) as server, Client(server.url) as client:
        check = {"type": "json", "schema": {"type": "array"}}
        task = client.run(language="python", source="print(1)", check=check)
    assert (task.verdict, task.isolation) == ("format_error", "landlock")
    assert server.stderr.count(LANDLOCK_NOTICE) == 1


@pytest.mark.parametrize(
    "options", [[], ["--join"], ["--external-url", "https://example.org"]], ids=str
)
def test_a_server_for_others_needs_the_explicit_choice(options):
    token = ""
    if "--join" not in options:
        Path("data").mkdir()
        token = run([], "token create --user ada --role admin --data data").stdout.strip()
    with serve(CONTAINER, *options) as server, Client(server.url, token) as client:
        task = client.submit(execute=["true"], requires={"isolation": "landlock"})
        assert "isolation bwrap+poll" in client.explain(task.id)
    assert ("because it has a token" in server.stderr) == bool(token)
    with (
        serve(CONTAINER, *options, *find_option(server.stderr)) as server,
        Client(server.url, token) as client,
    ):
        assert client.run(execute=["true"]).ok


def test_images_and_workspaces_are_refused_at_once():
    with serve(CONTAINER) as server:
        for command in ("env create gcc --image gcc:14", "workspace create"):
            result = run([], command, ACCORD_URL=server.url)
            assert (result.returncode != 0, "user namespaces" in result.stderr) == (True, True)


def test_installing_a_language_is_refused_at_once():
    result = run(CONTAINER, "language install cpp")
    assert result.returncode == 69
    assert result.stderr.startswith("accord: Installed toolchains need a sandbox with namespaces.")
    assert "Fix: " in result.stderr


def test_a_push_does_not_advise_the_installation_that_is_refused():
    run([], "problem init double")
    Path("double/submissions/accepted/sum.nim").write_text("echo 0")
    with serve(CONTAINER) as server:
        output = run([], "problem push double", ACCORD_URL=server.url, COLUMNS="300").stdout
    assert "no executor has nim. Install it with the machine's package manager" in output


# -- no sandbox ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "command",
    [
        "run hello.py",
        "run hello.py --quorum 2",
        "up --data data --port 0",
        "cluster up --dir cluster --port 0",
    ],
)
def test_a_refusal_is_a_few_lines_printed_once(command):
    result = run(NO_SANDBOX, command)
    lines = result.stderr.splitlines()
    assert (result.returncode, result.stdout) == (69, "")
    assert lines[0] == "accord: This machine cannot create a sandbox."
    assert "gVisor" in lines[1]
    assert len(lines) <= 4
    assert max(map(len, lines)) < 160


def test_doctor_fails_where_run_is_refused():
    assert run(NO_SANDBOX, "doctor").returncode == 1


def test_the_option_that_the_refusal_names_runs_the_program():
    (option,) = find_option(run(NO_SANDBOX, "run hello.py").stderr)
    result = run(NO_SANDBOX, f"run hello.py {option}")
    assert (result.stdout, result.stderr) == ("42\n", f"accord: {NO_SANDBOX_NOTICE}\n")
    Path("spin.py").write_text("while True: pass")
    assert run(NO_SANDBOX, f"run spin.py --cpu 200ms {option}").returncode == 124


def test_a_server_without_a_sandbox_needs_its_token_and_says_so_everywhere():
    option = find_option(run(NO_SANDBOX, "up --data data --port 0").stderr)
    with serve(NO_SANDBOX, *option) as server:
        with Client(server.url) as stranger, pytest.raises(Unauthenticated):
            stranger.submit(execute=["true"])

        with Client(server.url, server.token) as client:
            task = client.run(execute=["true"])
        assert (task.ok, task.isolation) == (True, "none")

        for path in ("/", "/submit", "/sign-in", f"/tasks/{task.id}"):
            headers = {"Authorization": f"Bearer {server.token}"}
            response = urllib3.request("GET", server.url + path, headers=headers)
            assert NO_SANDBOX_NOTICE in response.data.decode()
            assert response.headers["X-Accord-Isolation"] == "none"

        shown = run([], f"show {task.id}", XDG_STATE_HOME=server.state_home)
        assert NO_SANDBOX_NOTICE in shown.stderr  # the user's own commands find the token

        files = ROOT / "examples/tiny_eval"
        command = f"eval {files}/problems.jsonl {files}/samples.jsonl --output out.jsonl --json"
        summary = json.loads(run([], command, XDG_STATE_HOME=server.state_home).stdout)
        assert (summary["passed"], summary["isolated"]) == (4, 0)

    with (
        serve([]) as later,
        Client(later.url, server.token) as client,
        pytest.raises(Unauthenticated),
    ):
        client.get(task.id)


def test_the_token_of_a_killed_server_does_not_outlive_it():
    with serve(NO_SANDBOX, "--unsafe-no-sandbox") as server:
        server.kill("boot")
    assert "there is no token yet" in run([], "up --data data --port 0 --host 0.0.0.0").stderr


def test_tokens_cannot_be_turned_off_without_a_sandbox():
    result = run(NO_SANDBOX, "up --data data --unsafe-no-sandbox", ACCORD_GATEWAY_TOKENS="false")
    assert "gateway.tokens cannot be off" in result.stderr


# -- the fixes -------------------------------------------------------------------------------


def test_a_data_directory_that_cannot_be_created_names_the_option():
    assert "Choose another with --data" in run([], "up", XDG_DATA_HOME="/proc/none").stderr


def test_the_advised_sysctl_gives_a_sandbox_with_namespaces():
    """Each user namespace has its own value of this sysctl, so the machine's stays as it is."""
    script = f"""
        sudo() {{ "$@"; }}
        accord() {{ {sys.executable} -m accord "$@"; }}
        sysctl -qw user.max_user_namespaces=0
        export ACCORD_SANDBOX_CGROUP=poll
        eval "$(accord doctor | sed -n 's/.*→.*\\(sudo sysctl.*\\)/\\1/p')"
        accord run hello.py
    """

    drop_admin = "setpriv --bounding-set=-sys_admin"  # or the backend bwrap-root would work
    # The second shell starts once the namespace has its ids, and so gets the capabilities.
    argv = [
        "unshare",
        "--user",
        "sh",
        "-c",
        f'echo; read _; exec {drop_admin} bash -ec "$0" 2>&1',
        script,
    ]

    pipe = subprocess.PIPE
    with subprocess.Popen(argv, env=clean_env(), stdin=pipe, stdout=pipe, text=True) as shell:
        assert shell.stdout
        shell.stdout.readline()
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{shell.pid}/{name}").write_text("0 0 100000000")
        output, _ = shell.communicate("\n")

    assert output == "user.max_user_namespaces = 15000\n42\n"
