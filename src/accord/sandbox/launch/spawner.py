"""A small helper process that starts bubblewrap for the executor.

Forking the executor takes tens of milliseconds, and ``--die-with-parent`` is tied to the parent
thread. As root, the spawner gives each sandbox its own uid, and *stages* (binds or copies into a public
directory) the paths that this uid could not otherwise reach.

Requests and responses (any request can also get ``fail reason``):

- ``bind name path`` or ``copy name path`` → ``ok staged_path``
- ``map name path owner group uid count`` → the same, with ``count`` owners shifted to the uid
- ``attach name`` with a detached mount → ``ok staged_path``, until ``detach staged_path`` → ``ok``
- ``ids pid uid_map gid_map`` → ``ok``, once the process's user namespace has these maps
- ``spawn uid gid argv…`` with descriptors → ``ok pid`` with a pidfd. In argv, ``@N`` is descriptor N.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import _socket
import ctypes
import os
import resource

from accord.sandbox.guest.frames import ConnectionBroken, FrameSocket, SandboxFrame
from accord.sandbox.guest.process_tree import descendants
from accord.system.syscalls import attach_mount, bind_with_owner, pidfd_open

_PROCESS_NAME = b"accord-spawner"
_PR_SET_NAME = 15
_CLONE_NEWNS = 0x20000
_CLONE_NEWUSER = 0x1000_0000
_MS_BIND = 0x1000
_MS_REC = 0x4000
_MS_SLAVE = 0x80000
_MNT_DETACH = 2
_SIGNALS_TO_RESET = (_signal.SIGPIPE, _signal.SIGXFSZ, _signal.SIGCHLD, _signal.SIGINT)
"""The signals whose disposition Python or the spawner changes, but for which programs expect the default."""
MAX_STACK_BYTES = 256 << 20
"""The stack size limit. It is set before a sandbox's first process starts, because the address space
layout is fixed at exec, and programs may be forks of that process.
"""
_STAGING_DIR_CANDIDATES = (b"/sys/fs/cgroup", b"/mnt", b"/media", b"/srv")
"""The first of these directories that exists is covered with a tmpfs for staged paths, in this
process's mount namespace only.

Covering any other part of /sys would keep containers from mounting their own.
"""


class _SpawnServer:
    def __init__(self, connection: FrameSocket) -> None:
        self.connection = connection
        self.libc = ctypes.CDLL(None, use_errno=True)
        self.libc.prctl(_PR_SET_NAME, _PROCESS_NAME, 0, 0, 0)
        self.staging_dir: bytes | None = None

    def serve(self) -> None:
        while True:
            frame = self.connection.recv()
            try:
                handlers = {
                    b"bind": self._bind,
                    b"copy": self._copy,
                    b"map": self._map,
                    b"attach": self._attach,
                    b"detach": self._detach,
                    b"ids": self._set_ids,
                    b"spawn": self._spawn,
                }
                handlers[frame.verb](frame)
            except OSError as error:
                self.connection.send(b"fail", (error.strerror or str(error)).encode())
            finally:
                frame.close()

    def _bind(self, frame: SandboxFrame) -> None:
        name, path = frame.fields
        target = self._staging_path(name)
        if os.path.isdir(path):  # noqa: PTH112 - pathlib takes no bytes
            os.mkdir(target, 0o755)  # noqa: PTH102
        else:
            os.close(os.open(target, os.O_CREAT | os.O_WRONLY, 0o644))
        self._mount(path, target, None, _MS_BIND | _MS_REC)
        self.connection.send(b"ok", target)

    def _copy(self, frame: SandboxFrame) -> None:
        """Stage a copy of a program or library, which works even if other users cannot read the original."""
        name, path = frame.fields
        target = self._staging_path(name)
        with open(path, "rb") as source, open(target, "xb") as copy:  # noqa: PTH123
            copy.write(source.read())
            os.fchmod(copy.fileno(), 0o755)
        self.connection.send(b"ok", target)

    def _map(self, frame: SandboxFrame) -> None:
        name, path, owner, group, uid, count = frame.fields
        target = self._staging_path(name)
        os.mkdir(target, 0o755)  # noqa: PTH102
        userns_fd = self._create_user_namespace(
            b" ".join((owner, uid, count)), b" ".join((group, uid, count))
        )
        try:
            bind_with_owner(path, target, userns_fd)
        finally:
            os.close(userns_fd)
        self.connection.send(b"ok", target)

    def _attach(self, frame: SandboxFrame) -> None:
        target = self._staging_path(frame.fields[0])
        os.mkdir(target, 0o755)  # noqa: PTH102
        attach_mount(frame.fds[0], target)
        self.connection.send(b"ok", target)

    def _detach(self, frame: SandboxFrame) -> None:
        if self.libc.umount2(frame.fields[0], _MNT_DETACH) != 0:
            raise self._errno_error("umount")
        os.rmdir(frame.fields[0])  # noqa: PTH106
        self.connection.send(b"ok")

    def _create_user_namespace(self, uid_map: bytes, gid_map: bytes) -> int:
        """Return a descriptor of a new user namespace.

        A child process creates the namespace, and stays alive until the descriptor is open.
        """
        parent_end, child_end = _socket.socketpair()
        pid = os.fork()
        if pid == 0:
            try:
                parent_end.close()
                self.libc.unshare(_CLONE_NEWUSER)  # if this fails, so does writing the maps
                child_end.send(b"!")
                child_end.recv(1)
            finally:
                os._exit(0)
        child_end.close()
        try:
            parent_end.recv(1)
            _write_id_maps(pid, uid_map, gid_map)
            return os.open(f"/proc/{pid}/ns/user", os.O_RDONLY)
        finally:
            parent_end.close()

    def _set_ids(self, frame: SandboxFrame) -> None:
        pid, uid_map, gid_map = frame.fields
        _write_id_maps(int(pid), uid_map, gid_map)
        self.connection.send(b"ok")

    def _enter_identity_namespace(self) -> None:
        """Enter a user namespace in which all ids stay the same. Root has every capability in it.

        A child process writes the maps, because that takes capabilities in the old namespace.
        """
        maps = [_read_identity_map(kind) for kind in ("uid", "gid")]
        os.close(self._create_user_namespace(*maps))  # a trial, since there is no way back
        pid = os.getpid()
        parent_end, child_end = _socket.socketpair()
        if os.fork() == 0:
            try:
                parent_end.close()
                child_end.recv(1)
                _write_id_maps(pid, *maps)
            finally:
                os._exit(0)
        child_end.close()
        try:
            self.libc.unshare(_CLONE_NEWUSER)
            parent_end.send(b"!")
            parent_end.recv(1)  # until the child has exited
        finally:
            parent_end.close()

    def _staging_path(self, name: bytes) -> bytes:
        if self.staging_dir is None:
            self.staging_dir = self._create_staging_dir()
        target = self.staging_dir + b"/" + name
        os.makedirs(os.path.dirname(target), 0o755, exist_ok=True)  # noqa: PTH103, PTH120
        return target

    def _create_staging_dir(self) -> bytes:
        """Enter a private mount namespace, and return an empty directory in it that every uid can enter."""
        if self.libc.unshare(_CLONE_NEWNS) != 0:  # root in a container lacks CAP_SYS_ADMIN
            self._enter_identity_namespace()
            if self.libc.unshare(_CLONE_NEWNS) != 0:
                raise self._errno_error("unshare")
        self._mount(b"none", b"/", None, _MS_REC | _MS_SLAVE)
        for path in _STAGING_DIR_CANDIDATES:
            if os.path.isdir(path):  # noqa: PTH112
                self._mount(b"accord", path, b"tmpfs", 0)
                os.chmod(path, 0o755)  # noqa: PTH101, S103 - sandboxes must enter it
                return path
        raise FileNotFoundError(2, "there is no directory for staging mounts")

    def _mount(self, source: bytes, target: bytes, fs_type: bytes | None, flags: int) -> None:
        if self.libc.mount(source, target, fs_type, ctypes.c_ulong(flags), None) != 0:
            raise self._errno_error("mount")

    def _errno_error(self, call: str) -> OSError:
        code = ctypes.get_errno()
        return OSError(code, f"{call}: {os.strerror(code)}")

    def _spawn(self, frame: SandboxFrame) -> None:
        uid = int(frame.fields[0])
        gid = int(frame.fields[1])
        argv = list(frame.fields[2:])
        # The child waits until its pidfd is open. If it exited sooner, its error message would be lost.
        waiting_end, releasing_end = os.pipe()
        try:
            pid = os.fork()
            if pid == 0:
                os.close(releasing_end)
                self._exec_child(frame, uid, gid, argv, waiting_end)
            pidfd = pidfd_open(pid)
        finally:
            os.close(waiting_end)
            os.close(releasing_end)
        self.connection.send(b"ok", b"%d" % pid, fds=[pidfd])
        os.close(pidfd)

    def _exec_child(
        self, frame: SandboxFrame, uid: int, gid: int, argv: list[bytes], waiting_end: int
    ) -> None:
        """Drop privileges and exec the program, which inherits only the descriptors that were sent. Never
        returns.
        """
        try:
            os.read(waiting_end, 1)
            os.setsid()
            if uid != os.geteuid():
                # The uid changes last, because the other two calls need root.
                os.setgroups([])
                os.setresgid(gid, gid, gid)
                os.setresuid(uid, uid, uid)

            fds = _set_up_child_fds(frame.fds)
            hard_limit = resource.getrlimit(resource.RLIMIT_STACK)[1]
            if hard_limit == resource.RLIM_INFINITY or hard_limit >= MAX_STACK_BYTES:
                resource.setrlimit(resource.RLIMIT_STACK, (MAX_STACK_BYTES, hard_limit))
            argv = [b"%d" % fds[int(arg[1:])] if arg[:1] == b"@" else arg for arg in argv]

            for signum in _SIGNALS_TO_RESET:
                _signal.signal(signum, _signal.SIG_DFL)
            os.execve(argv[0], argv, {b"PATH": b"/usr/bin:/bin"})  # noqa: S606
        except OSError as error:
            os.write(2, f"{argv[0].decode()}: {error.strerror}\n".encode())
        finally:
            os._exit(127)


def _write_id_maps(pid: int, uid_map: bytes, gid_map: bytes) -> None:
    for name, mapping in (("uid_map", uid_map), ("gid_map", gid_map)):
        with open(f"/proc/{pid}/{name}", "wb", 0) as file:  # noqa: PTH123
            file.write(mapping)


def _read_identity_map(kind: str) -> bytes:
    """Return a map from each uid or gid of this user namespace to itself."""
    with open(f"/proc/self/{kind}_map", "rb") as file:  # noqa: PTH123
        ranges = [line.split() for line in file]
    return b"".join(b"%s %s %s\n" % (first, first, count) for first, _, count in ranges)


def _set_up_child_fds(fds: list[int]) -> list[int]:
    null = os.open(b"/dev/null", os.O_RDWR)
    os.dup2(null, 0)
    os.dup2(null, 1)
    os.dup2(fds[0], 2)
    for fd in fds[1:]:
        os.set_inheritable(fd, True)
    return fds


def detach_from_parent(fd: int) -> None:
    """In a fork that is to call ``main``, leave the parent's session and close all its other descriptors."""
    os.setsid()
    os.chdir("/")
    os.closerange(3, fd)
    os.closerange(fd + 1, resource.getrlimit(resource.RLIMIT_NOFILE)[0])


def _kill_starting_sandboxes() -> None:
    """Kill the process group of each bubblewrap child.

    A sandbox that bubblewrap is still setting up does not die with its parent, and would wait forever.
    """
    for pid in list(descendants(os.getpid())):
        try:
            with open(f"/proc/{pid}/cmdline", "rb") as command:  # noqa: PTH123
                if b"--die-with-parent" in command.read().split(b"\0"):
                    os.killpg(pid, _signal.SIGKILL)
        except (FileNotFoundError, ProcessLookupError):  # it has exited, or leads no group
            continue


def main(fd: int) -> None:
    """Serve until the executor disconnects. The kernel then kills every sandbox."""
    os.set_inheritable(fd, False)
    os.umask(0o022)  # independent of the executor's
    _signal.signal(_signal.SIGCHLD, _signal.SIG_IGN)  # the kernel then reaps children
    _signal.signal(_signal.SIGINT, _signal.SIG_IGN)
    try:
        _SpawnServer(FrameSocket(_socket.socket(fileno=fd))).serve()
    except ConnectionBroken:
        _kill_starting_sandboxes()
        os._exit(0)
