"""When root runs ``accord up``, the judicator, gateway and proxy run as an unprivileged user.

Boot stays root because it must be able to restart the executor as root. Each of the three services calls
``drop_root`` on itself before it opens a socket or the store. It then sees only its own part of the data
directory.
"""

from __future__ import annotations

import ctypes
import importlib
import importlib.util
import os
import stat
import sys
from contextlib import suppress
from pathlib import Path

import msgspec

import accord
from accord.boot import mount_view, uwsgi
from accord.boot.data_dir import DataLayout
from accord.config import Settings, debug_service_settings, local_judicator_address
from accord.core.model.errors import Unavailable
from accord.sandbox.uids import can_switch_uids
from accord.system import logs
from accord.system.peers import OWNER_UID_ENV_VAR
from accord.tls.credentials import Credentials, node_directory, website_files

UNPRIVILEGED_SERVICES = ("judicator", "gateway", "proxy")
CERTIFICATE_COPY_INTERVAL_SECONDS = 5.0
_FIRST_UNPRIVILEGED_PORT = 1024
_PR_SET_KEEPCAPS = 8
_PR_SET_NO_NEW_PRIVS = 38
_PR_CAP_AMBIENT = 47
_PR_CAP_AMBIENT_RAISE = 2
_CAP_NET_BIND_SERVICE = 10
_CAPABILITY_VERSION = 0x2008_0522

_libc = ctypes.CDLL(None, use_errno=True)
_log = logs.get_logger("boot")


def should_drop_root(settings: Settings) -> bool:
    """Return whether root is running ``accord up``. A cluster node runs as the user who starts it."""
    return os.geteuid() == 0 and not settings.node.role


def service_uid(settings: Settings) -> int:
    """Return the uid and gid of the unprivileged services: the one below the executor's."""
    return settings.executor.first_uid - 1


def runs_as_root(pid: int) -> bool:
    """Return whether the process has the real uid 0. False if it has exited."""
    try:
        return b"\nUid:\t0\t" in Path(f"/proc/{pid}/status").read_bytes()
    except OSError:
        return False


class _Needs(msgspec.Struct, frozen=True):
    """What a service needs besides its code."""

    owned: list[Path]
    """Directories that the service may write to."""
    read_only: list[Path]
    copied: list[Path]
    ports: list[int]


def _needs_of(service: str, settings: Settings) -> _Needs:
    layout = DataLayout(Path(settings.data))
    own_dir = layout.service_dir(service)
    config = layout.config_file("gateway")
    judicator = settings.judicator
    gateway = settings.gateway

    if service == "judicator":
        owned = [own_dir, layout.root / "store", layout.root / "assimilated"]
        owned += [node_directory(settings)] if judicator.join else []
        return _Needs(
            owned=owned, read_only=[], copied=[], ports=[judicator.port, judicator.metrics_port]
        )

    if service == "proxy":
        return _Needs(
            owned=[],
            read_only=[own_dir, layout.service_dir("gateway")],
            copied=[config],
            ports=[gateway.port],
        )

    debug = debug_service_settings(gateway)
    return _Needs(
        owned=[own_dir, layout.run_dir / uwsgi.METRICS_DIR_NAME],
        read_only=[
            Path(local_judicator_address(settings)).parent,
            layout.run_dir / uwsgi.RELOAD_FILE_NAME,
            layout.run_dir / uwsgi.STOPPING_FILE_NAME,
        ],
        copied=[config, layout.run_dir / uwsgi.INI_FILE_NAME],
        ports=[0 if gateway.uses_proxy else gateway.port, debug.port if debug else 0],
    )


def drop_root(service: str, settings: Settings) -> None:
    """Become the unprivileged user permanently. The process must have one thread.

    If this machine does not allow it, log why and stay root; Boot then warns the operator. Raises
    Unavailable if it fails halfway.
    """
    layout = DataLayout(Path(settings.data))
    uid = service_uid(settings)
    needs = _needs_of(service, settings)
    if obstacle := _prepare(needs, layout.service_dir(service), uid):
        _log.warning("The service stays root", extra={"action": "stays_root", "reason": obstacle})
        return

    code = [path for path in _code_paths() if _is_world_readable(path)]
    try:
        mount_view.expose_paths(
            hidden=layout.root,
            read_only=[path for path in needs.read_only if path.exists()],
            # The code paths are not mounted read-only, because they may include /tmp. Their file
            # permissions still apply.
            writable=[*needs.owned, *code],
            copied=needs.copied,
        )
        os.chdir(layout.run_dir)  # the old working directory is outside the new mounts
        _become(uid, may_bind=any(0 < port < _FIRST_UNPRIVILEGED_PORT for port in needs.ports))
    except OSError as error:
        raise Unavailable(
            f"The {service} cannot give up root: {error}. Start Accord as an ordinary user."
        ) from error

    # Root has started this server. Another one's sandboxes may have the uid that the service has now.
    os.environ[OWNER_UID_ENV_VAR] = "0"

    # The gateway imports its code only now, and root's cache is out of reach.
    if service == "gateway":
        os.environ["XDG_CACHE_HOME"] = str(layout.service_dir(service))


def _prepare(needs: _Needs, own_dir: Path, uid: int) -> str:
    """Enter a mount namespace, and make ``uid`` the owner of the service's files.

    Return why that is not possible, or an empty string on success.
    """
    if uid < 1:
        return "executor.first_uid must be at least 2."
    if not can_switch_uids(uid, 1):
        return f"Root cannot change to the uid {uid} here."
    for module in (accord, msgspec, ctypes):
        if (file := module.__file__) and not all(
            map(_is_world_readable, (Path(file), Path(file).parent))
        ):
            return f"Other users cannot read {file}. Run chmod -R a+rX on its installation."
    try:
        mount_view.enter_mount_namespace()
        for directory in (own_dir, *needs.owned):
            _hand_over(directory, uid)
    except OSError as error:
        return (
            f"It needs a mount namespace (CAP_SYS_ADMIN) and the uid {uid}: {error}. Start Accord as "
            "an ordinary user."
        )
    return ""


def _code_paths() -> set[Path]:
    prefixes = (sys.prefix, sys.base_prefix, sys.base_exec_prefix, sys.executable)
    certificates = (os.environ.get(name, "") for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"))
    names = (*prefixes, *sys.path, *accord.__path__, *certificates)
    return {Path(name) for name in names if name and name != "/"}


def _is_world_readable(path: Path) -> bool:
    """Check the file's own mode, regardless of the directories above it."""
    needed = stat.S_IROTH | (stat.S_IXOTH if path.is_dir() else 0)
    return path.exists() and path.stat().st_mode & needed == needed


def _hand_over(directory: Path, uid: int) -> None:
    """Create the directory, and give it and its contents to ``uid``. Follows no symlink inside it.

    Only the top level is checked, so that a start does not take longer with more data.
    """
    directory.mkdir(mode=0o700, exist_ok=True)
    top_level = (directory.resolve(), *directory.iterdir())
    with suppress(FileNotFoundError):  # If a temporary file vanishes meanwhile, check everything.
        if all(path.lstat().st_uid == uid for path in top_level):
            return
    # Root owns the directory until the end, so that the next start completes an interrupted pass.
    os.chown(directory, 0, 0)
    for _, directories, files, dir_fd in os.fwalk(directory.resolve()):
        for name in (*directories, *files):
            with suppress(FileNotFoundError):
                os.chown(name, uid, uid, dir_fd=dir_fd, follow_symlinks=False)
    os.chown(directory, uid, uid)


def _become(uid: int, *, may_bind: bool) -> None:
    """Switch to ``uid`` without capabilities, except for binding ports below 1024 if ``may_bind``."""
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)
    _prctl(_PR_SET_KEEPCAPS, 1)
    os.setgroups([])
    os.setresgid(uid, uid, uid)
    os.setresuid(uid, uid, uid)
    kept = (1 << _CAP_NET_BIND_SERVICE) if may_bind else 0
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION, 0)
    _check(_libc.capset(header, (ctypes.c_uint32 * 6)(kept, kept, kept)))
    if may_bind:  # an ambient capability survives the exec of uWSGI
        _prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, _CAP_NET_BIND_SERVICE)


def _prctl(option: int, first: int, second: int = 0) -> None:
    _check(_libc.prctl(option, *map(ctypes.c_ulong, (first, second, 0, 0))))


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def share_bytecode(module_path: Path, *modules: str) -> None:
    """Import ``modules`` and make the bytecode of all loaded modules world-readable.

    Nothing is done if ``module_path`` already has current, world-readable bytecode.

    The gateway imports its code after it has given up root, when it cannot write bytecode. Without this, it
    would compile everything at each start, unless the installer has done so.
    """
    cached = Path(importlib.util.cache_from_source(str(module_path)))
    is_current = (
        _is_world_readable(cached) and cached.stat().st_mtime >= module_path.stat().st_mtime
    )
    if is_current or sys.dont_write_bytecode or not os.access(module_path.parent, os.W_OK):
        return
    for name in modules:
        importlib.import_module(name)
    for module in list(sys.modules.values()):
        spec = getattr(module, "__spec__", None)
        if spec and spec.cached and _is_world_readable(Path(spec.origin)):
            # The bytecode file may be missing, or on a read-only file system.
            with suppress(OSError):
                for path, mode in ((Path(spec.cached), 0o044), (Path(spec.cached).parent, 0o055)):
                    path.chmod(stat.S_IMODE(path.stat().st_mode) | mode)


def certificate_copy_path(settings: Settings) -> Path:
    return DataLayout(Path(settings.data)).service_dir("proxy") / "website.pem"


def copy_website_certificate(settings: Settings) -> float:
    """Copy the certificate and key to where the proxy can read them. Return the seconds until the next check.

    The originals may be readable only by root, and may be replaced at any time. Raises OSError.
    """
    copy = certificate_copy_path(settings)
    pem = b"\n".join(path.read_bytes() for path in dict.fromkeys(website_files(settings)))
    if not copy.exists() or copy.read_bytes() != pem:
        Credentials(copy.parent).install({copy: pem})
    return CERTIFICATE_COPY_INTERVAL_SECONDS
