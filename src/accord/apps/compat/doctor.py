"""The check of ``accord doctor`` for the libraries that code benchmarks assume.

If a library is missing, a correct program fails just as a wrong one does, so a training run would
silently get wrong rewards.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from pathlib import Path

from accord.apps.compat.runner import read_script
from accord.client.api import resolve_server
from accord.client.errors import AccordClientError
from accord.client.transport import Transport
from accord.config import Settings
from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB, Limits
from accord.executor.probe import create_sandbox_provider
from accord.executor.toolchains import Toolchains, sandbox_env
from accord.ports.sandbox import Command
from accord.sandbox.diagnose import Diagnosis

_SUBJECT = "benchmarks"
_SCRIPT = "libraries.sh"
_TIMEOUT_SECONDS = 60.0


def check_benchmark_libraries(settings: Settings) -> Iterator[Diagnosis]:
    """Yield the result of checking for the libraries.

    The check runs through the server's SandboxFusion API, so that it sees the packages configured for
    that API. If that fails and none are configured, it runs on this machine.
    """
    place = "in the server's SandboxFusion API"
    try:
        output = _run_on_server()
    except (AccordClientError, ValueError) as error:
        if name := settings.gateway.compat_environment("sandboxfusion"):
            remedy = (
                "Start the server, create the environment, and set ACCORD_URL and ACCORD_TOKEN."
            )
            detail = f"the environment {name} could not be checked: {error}"
            yield Diagnosis(_SUBJECT, "warning", detail, remedy)
            return
        place = "on this machine"
        output = _run_locally(settings)
    if missing := output.splitlines():
        remedy = (
            "Only code benchmarks need them. As root, run deploy/benchmark-libraries.sh. "
            "Without root, use an environment: see docs/howto/training/sandboxfusion.md"
        )
        yield Diagnosis(_SUBJECT, "warning", f"missing {place}: {', '.join(missing)}", remedy)
    else:
        yield Diagnosis(_SUBJECT, "ok", f"all libraries that they assume are {place}")


def _run_on_server() -> str:
    """Run the library check script on the server, and return its output.

    Raises AccordClientError or ValueError.
    """
    body = {"language": "bash", "code": read_script(_SCRIPT), "run_timeout": _TIMEOUT_SECONDS}
    url, token = resolve_server(None, None)
    transport = Transport(url, token, _TIMEOUT_SECONDS)
    with contextlib.closing(transport):
        result = transport.json("POST", "/run_code", json=body)
    if result.get("status") != "Success":
        raise ValueError(result.get("message") or result.get("run_result"))
    return str(result["run_result"]["stdout"])


def _run_locally(settings: Settings) -> str:
    """Run the library check script in a local sandbox, and return its output. Raises SandboxError."""
    env = sandbox_env(Toolchains(settings.sandbox.mounts, Path.home()).for_language(None).env)
    command = Command(argv=("bash", "-c", read_script(_SCRIPT)), env=env, limits=Limits())
    output = bytearray()
    with (
        contextlib.closing(create_sandbox_provider(settings, reuse_self_test=True)) as provider,
        contextlib.closing(provider.open(0, 16 * MIB)) as sandbox,
    ):
        result = sandbox.run(command, output.extend, output.extend, threading.Event())
    if result.exit_code != 0:
        raise SandboxError("The libraries of code benchmarks could not be checked. Try again.")
    return output.decode(errors="replace")
