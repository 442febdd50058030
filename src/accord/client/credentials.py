"""The tokens that ``accord user login`` has saved."""

from __future__ import annotations

import json
import os
from pathlib import Path

from accord.client.errors import AccordClientError


def saved_tokens_path() -> Path:
    """Return ``$XDG_CONFIG_HOME/accord/tokens.json``, which may not exist."""
    base = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")  # noqa: PTH111  # never raises
    return Path(base) / "accord" / "tokens.json"


def read_saved_tokens() -> dict[str, str]:
    """Return the tokens by server URL. Raises AccordClientError if the file is damaged."""
    path = saved_tokens_path()
    try:
        return {url: str(token) for url, token in json.loads(path.read_bytes()).items()}
    except OSError:  # a service may have no home directory, or another user's
        return {}
    except (ValueError, AttributeError) as error:
        raise AccordClientError(
            f"{path} is damaged. Delete it, then run: accord user login"
        ) from error
