"""Says how to add optional dependencies to this installation.

The advice never names the package ``accord``, because that name is not ours in the public index.
"""

from __future__ import annotations

import importlib.util
import json
import re
import shlex
import sys
from importlib import metadata
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import url2pathname

_MAX_LISTED_REQUIREMENTS = 3
"""A larger extra is installed through Accord's own wheel or directory, if that still exists."""


def find_installer() -> list[str]:
    """Return the start of a command that installs packages for the running Python."""
    if importlib.util.find_spec("pip"):
        return [sys.executable, "-m", "pip", "install"]
    return ["uv", "pip", "install", "--python", sys.executable]  # its environments have no pip


def format_install_command(extra: str) -> str:
    """Return a command that installs an extra's packages for the running Python, from any directory."""
    words = [*find_installer(), *_list_arguments(extra)]
    if sys.platform == "win32":
        return " ".join(f'"{word}"' if re.search("[ <>]", word) else word for word in words)
    return shlex.join(words)


def _list_arguments(extra: str) -> list[str]:
    # A checkout has a second copy of the metadata, which does not say how it was installed.
    copies = sorted(
        metadata.distributions(name="accord"), key=lambda d: not d.read_text("INSTALLER")
    )
    if not copies:  # a checkout on PYTHONPATH
        return ["-e", f"{Path(__file__).parents[3]}[{extra}]"]
    requirements = [
        line.partition(";")[0]
        for line in copies[0].requires or ()
        if line.endswith(f'extra == "{extra}"')
    ]
    origin = json.loads(copies[0].read_text("direct_url.json") or "{}")  # PEP 610
    url = urlsplit(origin.get("url", ""))
    path = Path(url2pathname(url.path))
    if len(requirements) <= _MAX_LISTED_REQUIREMENTS or url.scheme != "file" or not path.exists():
        return requirements
    is_editable = origin.get("dir_info", {}).get("editable")
    return ["-e", f"{path}[{extra}]"] if is_editable else [f"{path}[{extra}]"]
