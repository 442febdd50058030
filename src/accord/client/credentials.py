"""The tokens that ``accord user login`` has saved, and the URL that ``accord config set`` has."""

from __future__ import annotations

import json
import os
from pathlib import Path

from accord.client.errors import AccordClientError
from accord.client.files.nesting import parse_nested


def state_directory() -> Path:
    """Return ``$XDG_STATE_HOME/accord``, which may not exist."""
    base = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")  # noqa: PTH111  # never raises
    return Path(base) / "accord"


def saved_url_path() -> Path:
    """Return the file with the saved URL. It is beside the records of the user's own servers."""
    return state_directory() / "url"


def read_saved_url() -> str | None:
    """Return the URL of the server to use by default, or None if none is saved."""
    try:
        return saved_url_path().read_text(encoding="utf-8", errors="replace").strip() or None
    except OSError:  # a service may have no home directory, or another user's
        return None


def saved_tokens_path() -> Path:
    """Return ``$XDG_CONFIG_HOME/accord/tokens.json``, which may not exist."""
    base = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")  # noqa: PTH111  # never raises
    return Path(base) / "accord" / "tokens.json"


def read_saved_tokens() -> dict[str, str]:
    """Return the tokens by server URL. Raises AccordClientError if the file is damaged."""
    path = saved_tokens_path()
    try:
        tokens = parse_nested(json.loads, path.read_bytes())
        return {url: str(token) for url, token in tokens.items()}
    except OSError:  # a service may have no home directory, or another user's
        return {}
    except (ValueError, AttributeError) as error:
        raise AccordClientError(
            f"{path} is damaged. Delete it, then run: accord user login"
        ) from error
