"""A minimal Debian with only what the README asks for, and fresh clones of this checkout.

It is entered with ``pivot_root``, because the kernel refuses user namespaces, and so sandboxes, in a chroot.
It shares the host's kernel and network. Scripts run with the restrictions of a row of ``MACHINES``.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from accord.cli.admin.launcher import find_free_ports
from accord.core.model.spec import WEAK_ISOLATION_NOTICES
from tests.support.conda_programs import install_for_tests
from tests.support.debian import CERTIFICATES, bootstrap_debian
from tests.support.machines import MACHINES
from tests.support.paths import ROOT
from tests.support.readme import find_block
from tests.support.requirements import require
from tests.support.uids import FIRST_UID

_BUILD_LOG = ".venv/website/build.log"
_UID = FIRST_UID + 300
_MISSING_SOFTWARE = ("curl", "git")
"""What ``make test`` would use, and a bare machine lacks."""
_NETWORK_VARIABLES = (
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "pip_index_url",
    "pip_default_timeout",
)
_ENTER_SCRIPT = f"""
mount --bind "$0" "$0"
cd "$0"
mount -t proc proc proc
mount --rbind /sys sys
mount --rbind /dev dev
mount -t tmpfs shm dev/shm
/sbin/pivot_root . mnt
cd "$HOME/$1"
umount --lazy /mnt
python3 -I tests/support/machines.py "$2" {_UID} bash -ec "$3"
exit  # keeps this shell as the init process, which reaps orphans
"""


def select_network_variables() -> dict[str, str]:
    """Return the variables with which programs in another file system reach the package indexes."""
    env = {name: value for name, value in os.environ.items() if name.lower() in _NETWORK_VARIABLES}
    return env | {"PIP_CERT": str(CERTIFICATES), "SSL_CERT_FILE": str(CERTIFICATES)}


def run_script(argv: Sequence[str], env: Mapping[str, str]) -> str:
    """Run a command that ends with a script, and return its stdout and stderr. It must succeed."""
    completed = subprocess.run(
        argv,
        env=env,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    print(completed.stdout)  # noqa: T201  # pytest shows it in full if the test fails
    assert completed.returncode == 0, f"{argv[-1]} failed"
    return completed.stdout


def clone_checkout(target: Path) -> None:
    """Clone this checkout, with its uncommitted changes to tracked files."""
    subprocess.run(["git", "clone", "--quiet", "--no-hardlinks", ROOT, target], check=True)
    if changes := subprocess.check_output(["git", "diff", "--binary", "HEAD"], cwd=ROOT):
        subprocess.run(["git", "apply", "--index"], input=changes, cwd=target, check=True)


def install_python(version: str) -> Path:
    """Return the prefix of a Python from conda-forge."""
    return install_for_tests(f"bare-python-{version}", f"python {version}.*").parent


class BareMachine:
    """A root file system in the directory ``root``."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def run(self, script: str, row: str = "debian", **variables: str) -> str:
        """Run a Bash script in a clone, and return its stdout and stderr. It must succeed.

        Rows with the same user and Python share their clone.
        """
        machine = MACHINES[row]
        if machine.refused_calls:
            require("x86-64")
        if machine.isolation == "landlock":
            require("landlock")
        is_root = machine.root_capabilities is not None
        home = "/root" if is_root else "/home/user"
        clone = f"accord{machine.python_version}"
        self._ensure_clone(f"{home}/{clone}", 0 if is_root else _UID)
        path = "/opt/python/bin:/usr/bin:/bin"
        if machine.python_version:
            path = f"{self._ensure_python(machine.python_version)}/bin:{path}"
        env = {"PATH": path, "HOME": home, "USER": "root" if is_root else "user"}
        unshare = ["unshare", "--mount", "--pid", "--ipc", "--kill-child"]
        argv = [*unshare, "sh", "-ec", _ENTER_SCRIPT, str(self.root), clone, row, script]
        return run_script(argv, select_network_variables() | env | variables)

    def run_in_gvisor(self, script: str, **variables: str) -> str:
        """Like ``run``, but as root under runsc, and offline. Changes to files are lost afterwards."""
        self._ensure_clone("/root/accord", 0)
        env = {"PATH": "/usr/bin:/bin", "HOME": "/root", "USER": "root"}
        runsc = ["runsc", "--network=none", "--ignore-cgroups", "do", "-quiet"]
        argv = [*runsc, f"-root={self.root}", "/bin/bash", "-ec", f"cd ~/accord\n{script}"]
        return run_script(argv, env | variables)

    def install(self, suite: str, python_prefix: Path | None) -> None:
        """Install the system and the user. See ``open_bare_machine``."""
        packages = ["make"] if python_prefix else ["make", "python3-venv"]
        bootstrap_debian(suite, self.root, packages)
        if python_prefix:
            shutil.copytree(python_prefix, self.root / "opt/python", symlinks=True)
        shutil.copy("/etc/hosts", self.root / "etc")
        add_user = ["useradd", "--no-log-init", "--create-home", f"--uid={_UID}", "user"]
        subprocess.run(["chroot", self.root, *add_user], check=True, capture_output=True)

    def _ensure_clone(self, path: str, owner: int) -> None:
        clone = Path(f"{self.root}{path}")
        if not clone.exists():
            clone_checkout(clone)
            subprocess.run(["chown", "-R", f"{owner}:{owner}", clone], check=True)

    def _ensure_python(self, version: str) -> str:
        """Return the prefix on this machine of a Python beside Debian's."""
        prefix = f"/opt/python{version}"
        if not (copy := Path(f"{self.root}{prefix}")).exists():
            shutil.copytree(install_python(version), copy, symlinks=True)
        return prefix


def check_quick_start(machine: BareMachine, row: str) -> None:
    """Run the README's ``make run`` and its first program, and check their output."""
    isolation = MACHINES[row].isolation
    port = find_free_ports(3)[0]  # on the default one, other tests' commands would find this server
    output = machine.run(find_block("make run").script, row, ACCORD_GATEWAY_PORT=str(port))
    check_make_run(output, isolation)
    for built in ("editor.js", "docs/index.html", "docs/_static/mermaid.js"):
        machine.run(f"test -s src/accord/gateway/web/static/{built} || ! cat {_BUILD_LOG}", row)
    machine.run("test -s src/accord/sandbox/guest/native_init-*.so", row)

    first_program = find_block(". .venv/bin/activate")
    script = first_program.script
    expected = list(first_program.output)
    if isolation == "none":
        script = script.replace("accord run", "accord run --unsafe-no-sandbox")
    if isolation in WEAK_ISOLATION_NOTICES:
        expected.append(f"accord: {WEAK_ISOLATION_NOTICES[isolation]}")
    assert machine.run(script, row).splitlines() == expected


def check_make_run(output: str, isolation: str) -> None:
    """Check what ``make run`` has printed on a machine without a compiler."""
    lines = output.splitlines()
    assert re.search(r"^✓ +fewcoins .* 5 of 5 programs judged right", output, re.MULTILINE)
    assert re.search(r"^✓ +comic_crawler ", output, re.MULTILINE)
    assert re.search(r"^- +sum_cpp .* skipped", output, re.MULTILINE)
    assert ("To install it: accord language install cpp" in output) == (isolation == "bwrap")
    assert lines.count(WEAK_ISOLATION_NOTICES["landlock"]) == (isolation == "landlock")
    attacks = re.findall(r"^(.) +(?:loops|writes)_forever ", output, re.MULTILINE)
    if isolation == "none":
        assert attacks == ["-", "-"]
        assert output.index("has no sandbox") < output.index("Running")
        assert lines[-1] == "These examples ran without a sandbox."
    else:
        assert attacks == ["✓", "✓"]
        assert re.search(r"^✓ +survives_crash .* ran again after", output, re.MULTILINE)
        assert "For the website at http://127.0.0.1:" in output


def describe_expected_skips(isolation: str) -> dict[str, str]:
    """Return the variables with which ``make test`` fails if it skips more than such a machine must."""
    missing = {"bwrap": [], "landlock": ["namespaces"], "none": ["namespaces", "sandbox"]}[
        isolation
    ]
    return {"CI": "true", "TESTS_MAY_LACK": ",".join([*_MISSING_SOFTWARE, *missing])}


def check_make_test(output: str, isolation: str) -> None:
    """Check that the last lines of ``make test`` count the skips."""
    summary = output.partition("slowest")[2]
    assert ("skipped: This test needs user namespaces" in summary) == (isolation != "bwrap")
    assert ("skipped: This test needs a sandbox" in summary) == (isolation == "none")


@contextmanager
def open_bare_machine(suite: str, python_prefix: Path | None = None) -> Iterator[BareMachine]:
    """Yield a machine with a Debian release, such as ``trixie``, and delete it afterwards.

    If ``python_prefix`` is given, that installation is copied to ``/opt/python`` and is the only Python.
    """
    require("mounts", "mmdebstrap", "git")
    with tempfile.TemporaryDirectory(prefix="accord-bare-") as directory:
        machine = BareMachine(Path(directory, "system"))
        machine.install(suite, python_prefix)
        yield machine
