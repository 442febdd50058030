"""A small image for agents that run inside their container, and a task for them.

It has Debian's Python, mini-swe-agent, and what verifiers' bash harness installs when it starts. Building
takes minutes, so the image is kept for the machine.
"""

from __future__ import annotations

import fcntl
import shutil
import subprocess
import sys
from pathlib import Path

from accord.programs.locate import install_directory
from tests.support.debian import bootstrap_debian
from tests.support.requirements import require

IMAGE = "example/agents:1"
SCRIPTS = {
    "right-model": ["cat mean.py", "sed -i 's|//|/|' mean.py"],
    "wrong-model": ["cat mean.py", "sed -i 's|sum|max|' mean.py"],
}
"""The commands of two models that are asked to fix the task's bug."""
REWARDS = {"right-model": 1.0, "wrong-model": 0.0}
TEST_COMMAND = ("python3", "-c", "from mean import mean; assert mean([1, 2]) == 1.5")

_DIRECTORY = install_directory() / "tests" / "agent-image-1"
"""Raise the number after changing the image."""
_BUGGY_SOURCE = "def mean(numbers):\n    return sum(numbers) // len(numbers)\n"
_SITE_PACKAGES = "usr/local/lib/python3.11/dist-packages"
_MINI_SWE_AGENT = "mini-swe-agent==3.1.0"
_MINI_SWE_AGENT_NEEDS = (
    *("jinja2", "platformdirs", "pydantic", "python-dotenv"),
    *("pyyaml", "requests", "rich", "tenacity"),
)
"""Not litellm and datasets, which are ten times as large, and which the agent here does not import."""
_VERIFIERS_NEEDS = ("openai", "mcp==2.3.0", "httpx", "httpx2", "tenacity", "certifi")
_ENV = {
    "PATH": "/usr/local/bin:/usr/bin:/bin",
    # The containers have no network, so uv must find its packages in the image.
    "UV_DEFAULT_INDEX": "file:///opt/wheels",
    "UV_FIND_LINKS": "/opt/wheels",
    "UV_PYTHON_DOWNLOADS": "never",
}


def build_agent_image() -> str:
    """Build the image unless the machine has it. Return its reference for ``push_image``."""
    require("root", "mmdebstrap", "umoci")
    _DIRECTORY.mkdir(parents=True, exist_ok=True)

    with (_DIRECTORY / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (_DIRECTORY / "oci").exists():
            scratch = _DIRECTORY / "scratch"
            shutil.rmtree(scratch, ignore_errors=True)
            _collect_files(scratch / "root")
            _pack_image(scratch)
            (scratch / "oci").rename(_DIRECTORY / "oci")
            shutil.rmtree(scratch)
    return f"oci:{_DIRECTORY}/oci:agents"


def _collect_files(root: Path) -> None:
    def run_pip(command: str, *arguments: str) -> None:
        options = ["--quiet", "--python-version=3.11", "--only-binary=:all:"]
        _run(sys.executable, "-m", "pip", command, *options, *arguments)

    install = ["install", "--no-compile", f"--target={root / _SITE_PACKAGES}"]
    run_pip(*install, "uv", *_MINI_SWE_AGENT_NEEDS)
    (root / _SITE_PACKAGES / "bin").rename(root / "usr/local/bin")
    run_pip(*install, "--no-deps", _MINI_SWE_AGENT)
    run_pip("download", f"--dest={root}/opt/wheels", *_VERIFIERS_NEEDS)

    (root / "testbed").mkdir()
    (root / "testbed/mean.py").write_text(_BUGGY_SOURCE)


def _pack_image(scratch: Path) -> None:
    hooks = [
        f"--customize-hook=sync-in {scratch}/root /",
        # Otherwise each container would compile them.
        f'--customize-hook=chroot "$1" python3 -m compileall -q /{_SITE_PACKAGES}',
    ]
    bootstrap_debian("bookworm", scratch / "layer.tar", ["python3"], *hooks)

    image = f"--image={scratch}/oci:agents"
    _run("umoci", "init", f"--layout={scratch}/oci")
    _run("umoci", "new", image)
    _run("umoci", "raw", "add-layer", image, scratch / "layer.tar")
    variables = [f"--config.env={name}={value}" for name, value in _ENV.items()]
    _run("umoci", "config", image, "--config.workingdir=/testbed", *variables)


def _run(*argv: str | Path) -> None:
    subprocess.run(argv, check=True, umask=0o022)
