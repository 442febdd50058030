"""Reads the credentials of registries from a file in the format of Docker's ``config.json``."""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from pathlib import Path

import msgspec

from accord.apps.workspaces.images.references import normalize_registry
from accord.client.files.text import BadText, read_text
from accord.core.model.errors import PullFailed

_URL_AFFIX_PATTERN = re.compile(r"^https?://|/(?:v[12]/?)?$")
"""``docker login`` writes Docker Hub as https://index.docker.io/v1/."""


class Login(msgspec.Struct, frozen=True):
    """An account at a registry."""

    username: str
    password: str

    def __repr__(self) -> str:
        return f"Login({self.username!r})"

    @property
    def authorization(self) -> str:
        return f"Basic {base64.b64encode(f'{self.username}:{self.password}'.encode()).decode()}"


class _Entry(msgspec.Struct):
    auth: bytes = b""
    username: str = ""
    password: str = ""
    identitytoken: str = ""


class _Config(msgspec.Struct, rename="camel"):
    auths: dict[str, _Entry] = {}
    cred_helpers: dict[str, str] = {}


def read_logins(path: str) -> dict[str, Login]:
    """Return the logins by HOST or HOST/PATH. There are none for an empty path. Raises PullFailed."""
    if not path:
        return {}
    try:
        config = msgspec.json.decode(read_text(Path(path).expanduser()), type=_Config)
    except OSError as error:
        raise _describe_bad_file(f"cannot be read ({error.strerror})") from error
    except (msgspec.DecodeError, BadText, RecursionError) as error:
        raise _describe_bad_file("is not in the format of Docker's config.json") from error
    entries = dict.fromkeys(config.cred_helpers, _Entry()) | config.auths
    return {_normalize_key(key): _read_login(entry) for key, entry in entries.items()}


def find_login(logins: Mapping[str, Login], repository: str) -> Login | None:
    """Return the login with the longest key that covers HOST/PATH, as Kubernetes does. Raises PullFailed.

    >>> logins = {"r.example": Login("all", "x"), "r.example/a": Login("a", "x")}
    >>> [find_login(logins, name) for name in ("r.example/a/b", "r.example/ab", "r.example.org/a")]
    [Login('a'), Login('all'), None]
    """
    keys = [key for key in logins if f"{repository}/".startswith(f"{key}/")]
    login = logins.get(key := max(keys, key=len, default=""))
    if login and not login.password:
        raise _describe_bad_file(
            f"has no password for {key}. Accord uses neither credential helpers nor identity tokens"
        )
    return login


def _normalize_key(key: str) -> str:
    host, slash, path = _URL_AFFIX_PATTERN.sub("", key).partition("/")
    return normalize_registry(host) + slash + path


def _read_login(entry: _Entry) -> Login:
    """Return a login, without a password if the entry needs a helper or has an identity token."""
    username, _, password = entry.auth.decode(errors="replace").partition(":")
    password = "" if entry.identitytoken else password or entry.password
    return Login(username or entry.username, password)


def _describe_bad_file(problem: str) -> PullFailed:
    return PullFailed(
        f"The executor's file workspaces.registry_credentials {problem}. An administrator can write it "
        "with: skopeo login --authfile FILE REGISTRY"
    )
