"""The zygote: a process that holds one Accord user's range of uids, and forks for each job that needs them.

A job either starts a container, or saves, unpacks, measures, hashes or deletes files.

The zygote has all capabilities in a user namespace of its own. Each container gets a nested user namespace,
so it has no power over its own mounts or network. The other jobs stay outside the containers' pid
namespaces. Those that work for a user join that user's cgroup. Those that enforce limits do not, so that no
container can delay them.

The executor sends a socket for each job. The fork reads one frame from it: the job's name, its arguments as
JSON, and descriptors. It responds with ``ok json``, or with one of the failures in ``faults``. The job
``start`` responds with the router's sockets, if any. The socket then belongs to the container's agent.
"""

from __future__ import annotations

import _socket
import contextlib
import ctypes
import gc
import json
import marshal
import os
import resource
import signal
import sys
import time

from accord.sandbox.guest.container.agent import (
    Agent,
    lower_limit,
    replace_name_files,
    set_dumpable,
)
from accord.sandbox.guest.container.faults import Refusal, encode_failure
from accord.sandbox.guest.container.id_map import list_id_blocks
from accord.sandbox.guest.container.layers import index_files, write_layer
from accord.sandbox.guest.container.root import (
    BUILD_DIR,
    become_root,
    bind,
    enter_root,
    mount,
    open_path,
    read_file,
    unshare,
    unshare_mounts,
    write_file,
)
from accord.sandbox.guest.file_trees import DeletedFiles, TreeTooDeep, hash_tree, measure_tree
from accord.sandbox.guest.frames import ConnectionBroken, FrameSocket
from accord.sandbox.guest.image_init import call_libc, drop_capabilities, load_filter, pivot_root
from accord.sandbox.guest.init import protect_init
from accord.sandbox.guest.unpack_layer import MAX_MEMORY_BYTES, BadLayer, has_used_up_memory
from accord.sandbox.guest.unpack_layer import main as unpack_layer

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, NoReturn

_FILE_CAPABILITIES = {"CHOWN": 0, "DAC_OVERRIDE": 1, "FOWNER": 3, "FSETID": 4, "SETFCAP": 31}
_CONTAINER_CAPABILITIES = {
    **_FILE_CAPABILITIES,
    "KILL": 5,
    "SETGID": 6,
    "SETUID": 7,
    "SETPCAP": 8,
    "NET_BIND_SERVICE": 10,
    "NET_RAW": 13,
    "SYS_CHROOT": 18,
    "SYS_PTRACE": 19,
    "MKNOD": 27,
    "AUDIT_WRITE": 29,
}
"""Docker's default capabilities and SYS_PTRACE, with their numbers from linux/capability.h.

Without SYS_PTRACE, ``service NAME stop`` does not find a daemon that runs as another user. The capability
does not apply to the agent, which is undumpable and was executed outside the user namespace.
"""
_PR_SET_NAME = 15
_PR_SET_CHILD_SUBREAPER = 36
_CPU_GRACE_SECONDS = 10
_SHUTDOWN_CHECK_SECONDS = 0.1
_SHARED_COUNTERS = ("max_inotify_instances", "max_inotify_watches")
"""The limits in /proc/sys/user that the kernel also charges to the creator of a user namespace."""


# -- starting a container --------------------------------------------------------------------


def _start_container(connection: FrameSocket, fds: list[int], options: dict[str, Any]) -> None:
    """Fork the container's pid 1, and map its ids, which only a process outside can do."""
    unshare("pid")
    parent_end, child_end = _socket.socketpair()
    pid = os.fork()
    if not pid:
        parent_end.close()
        _run_init(connection, child_end, fds, options)
        return
    child_end.close()
    if parent_end.recv(1):  # otherwise the child has failed, and reports why
        blocks = list_id_blocks(options["id_count"])
        mapping = "\n".join(f"{block.start} {block.start} {len(block)}" for block in blocks)
        for name in ("uid_map", "gid_map"):
            write_file(f"/proc/{pid}/{name}", mapping)
        parent_end.send(b"!")


def _run_init(
    connection: FrameSocket, parent: _socket.socket, fds: list[int], options: dict[str, Any]
) -> None:
    volume_fd = fds.pop() if options["has_volume"] else None
    filter_fd, inotify_filter_fd, *cgroup_fds = fds
    for fd in cgroup_fds:
        os.write(fd, b"0")

    os.sched_setaffinity(0, options["cores"])
    os.setsid()
    _rename_process(b"init")

    is_inotify_safe, router_fds = enter_root(options, volume_fd, has_cgroup=bool(cgroup_fds))
    # The limit that is in force when a user namespace is created caps the processes of all of the
    # zygote's containers together.
    lower_limit(resource.RLIMIT_NPROC, options["max_user_processes"])
    unshare("user")
    # Wait until the parent has mapped the ids, which only a process outside the namespace can do.
    parent.send(b"!")
    if not parent.recv(1):
        raise OSError("The container's uids could not be mapped")
    parent.close()

    protect_init()
    # With CAP_SYS_ADMIN a filter needs no no_new_privs, which would disable sudo.
    load_filter(inotify_filter_fd if is_inotify_safe else filter_fd)
    drop_capabilities([*_CONTAINER_CAPABILITIES.values()])

    connection.send(b"ok", fds=router_fds)
    own_fd = connection.socket.fileno()
    os.dup2(0, 2)
    os.closerange(3, own_fd)
    os.closerange(own_fd + 1, max(map(int, os.listdir("/proc/self/fd"))) + 1)

    if not options["keeps_name_files"]:
        replace_name_files()
    Agent(connection, options["max_processes"], options["id_count"]).serve()


def _rename_process(name: bytes) -> None:
    """Replace the name and the command line, so that ``pkill -f python`` does not match this process."""
    call_libc("prctl", _PR_SET_NAME, name, 0, 0, 0)
    fields = read_file("/proc/self/stat").rpartition(")")[2].split()
    start, end = map(int, fields[45:47])  # arg_start and arg_end in proc(5)
    # If the last byte is not NUL, the kernel shows the command line only up to the first NUL.
    ctypes.memmove(start, (name + b"\0").ljust(end - start), end - start)


# -- jobs on files ---------------------------------------------------------------------------


def _confine(root: str, filter_fd: int) -> None:
    """Leave this process only a directory, and the capabilities to access files of any owner in it."""
    os.chdir(root)
    become_root()
    load_filter(filter_fd)
    os.chroot(".")
    drop_capabilities([*_FILE_CAPABILITIES.values()])


def _save(fds: list[int], max_bytes: int, verifies: bool) -> bool:
    """Save the changes to a container's files, and return whether there are any.

    This writes a new index, which describes each of the container's own files. If ``fds`` has a file for it,
    it also writes a layer: a tar archive of the differences from the old index.

    With ``verifies``, this fails if a process has added, moved or removed an entry meanwhile.
    """
    filter_fd, state_fd, old_index_fd, new_index_fd, *layer_fds = fds
    os.fchdir(state_fd)
    os.close(state_fd)  # it leads out of the directory to which this process is confined
    _confine("upper", filter_fd)
    lower_limit(resource.RLIMIT_FSIZE, max_bytes)

    try:
        return _write_changes(old_index_fd, new_index_fd, layer_fds, verifies)
    except MemoryError as error:
        if not has_used_up_memory(resource.getrlimit(resource.RLIMIT_AS)[0]):
            raise
        raise Refusal("There are too many files for the workspace's memory limit") from error


def _write_changes(
    old_index_fd: int, new_index_fd: int, layer_fds: list[int], verifies: bool
) -> bool:
    with open(old_index_fd, "rb") as file:
        data = file.read()
    old_index = marshal.loads(data) if data else {}  # noqa: S302 - this function has written it

    new_index = index_files()
    with open(new_index_fd, "wb") as index_file:
        marshal.dump(new_index, index_file)
    for fd in layer_fds:
        with open(fd, "wb") as layer_file:
            write_layer(layer_file, old_index, new_index)

    if verifies and new_index != index_files():
        raise Refusal("A process changed files meanwhile. Stop it, or try again")
    return new_index != old_index


def _unpack(
    fds: list[int], staging_dir: str, layers_dir: str, cpu_seconds: float, arguments: list[str]
) -> tuple[int, str, float]:
    """Measure or unpack one layer of an image. Return the unpacker's exit code, output and CPU seconds.

    The process sees only ``staging_dir`` at /staging and, read-only, ``layers_dir`` at /layers.
    """
    unshare("net", "ipc")
    unshare_mounts()
    sources = {"staging": open_path(staging_dir), "layers": open_path(layers_dir)}
    become_root()
    mount("tmpfs", BUILD_DIR)
    for name, source in sources.items():
        os.mkdir(f"{BUILD_DIR}/{name}")
        bind(source, f"{BUILD_DIR}/{name}", is_read_only=name == "layers")
        os.close(int(os.path.basename(source)))
    pivot_root(os.fsencode(BUILD_DIR))
    _confine("/", fds[0])
    # The timer blames the archive. A kill at the resource limit looks like a fault of the machine.
    signal.signal(signal.SIGPROF, _refuse_slow_layer)
    signal.setitimer(signal.ITIMER_PROF, cpu_seconds)
    lower_limit(resource.RLIMIT_CPU, int(cpu_seconds) + _CPU_GRACE_SECONDS)
    exit_code, output = unpack_layer(*arguments)
    signal.setitimer(signal.ITIMER_PROF, 0)
    return exit_code, output, time.process_time()


def _refuse_slow_layer(*_: object) -> NoReturn:
    raise BadLayer("it takes too much CPU time")


def _measure(_fds: list[int], path: str, max_bytes: int) -> tuple[int, int, bool]:
    try:
        return measure_tree(path, max_bytes)
    except TreeTooDeep as error:
        raise Refusal(str(error)) from error


def _measure_deleted(fds: list[int]) -> tuple[int, int, int, bool]:
    os.fchdir(fds[0])
    files = DeletedFiles(".")
    return files.disk_bytes, files.disk_inodes, files.memfd_bytes, files.is_incomplete


def _delete(_fds: list[int], path: str) -> None:
    """Delete a tree with rm, which copes with any depth.

    The process first becomes the namespace's root, because any other uid would lose its
    capabilities when it starts rm.
    """
    os.chdir(os.path.dirname(path))
    become_root()
    os.spawnlp(os.P_WAIT, "rm", "rm", "-rf", "--", os.path.basename(path))


_JOBS: dict[bytes, Callable[..., Any]] = {
    b"save": _save,
    b"unpack": _unpack,
    b"measure": _measure,
    b"measure_deleted": _measure_deleted,
    b"hash": lambda _fds, path: hash_tree(os.fsencode(path)).hex(),
    b"delete": _delete,
}


def _charge_job(fds: list[int], cgroup_count: int, extra_memory_bytes: int) -> None:
    """Join the cgroup whose descriptors come last, and limit this process's memory.

    Each job gets as much as unpacking does. Saving a container also gets as much as the container has.
    """
    for _ in range(cgroup_count):
        with open(fds.pop(), "wb") as cgroup:
            cgroup.write(b"0")
    lower_limit(resource.RLIMIT_AS, MAX_MEMORY_BYTES + extra_memory_bytes)


def _exit_on_shutdown(connection: FrameSocket) -> None:
    """Make this process exit soon after the executor has shut down its side of the connection."""

    def check(*_: object) -> None:
        with contextlib.suppress(BlockingIOError):
            connection.socket.recv(1, _socket.MSG_DONTWAIT)
            os._exit(0)

    signal.signal(signal.SIGALRM, check)
    signal.setitimer(signal.ITIMER_REAL, _SHUTDOWN_CHECK_SECONDS, _SHUTDOWN_CHECK_SECONDS)


def _run_job(socket_fd: int) -> NoReturn:
    connection = FrameSocket(_socket.socket(fileno=socket_fd))
    try:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        request = connection.recv()
        arguments = json.loads(request.fields[0])
        if request.verb == b"start":
            _start_container(connection, request.fds, arguments)
        else:
            _charge_job(
                request.fds, arguments.pop("cgroup_count"), arguments.pop("memory_bytes", 0)
            )
            if arguments.pop("is_stoppable"):
                _exit_on_shutdown(connection)
            result = _JOBS[request.verb](request.fds, **arguments)
            connection.send(b"ok", json.dumps(result).encode())
    except Exception as error:  # noqa: BLE001 - the executor reports it
        connection.send(*encode_failure(error))
    finally:
        os._exit(0)


# -- the zygote itself -----------------------------------------------------------------------


def _enter_user_namespace(connection: FrameSocket, owner: int) -> None:
    shares_owner = owner == os.geteuid()
    if not shares_owner:
        os.setresgid(owner, owner, owner)
        os.setresuid(owner, owner, owner)
        set_dumpable(True)
    limits = {name: int(read_file(f"/proc/sys/user/{name}")) for name in _SHARED_COUNTERS}
    unshare("user")
    connection.send(b"ok", b"null")
    connection.recv()  # the executor has mapped the ids
    if shares_owner:
        for name, limit in limits.items():
            with contextlib.suppress(OSError):  # /proc/sys is read-only in some containers
                write_file(f"/proc/sys/user/{name}", str(limit // 2))


def main(socket_fd: int, owner: bytes) -> None:
    """Serve until the executor disconnects. ``owner`` is the host uid that creates the user namespace."""
    # Disable imports, because a later one could load a container's untrusted files.
    sys.meta_path.clear()
    connection = FrameSocket(_socket.socket(fileno=socket_fd))
    try:
        _enter_user_namespace(connection, int(owner))
    except OSError as error:
        connection.send(*encode_failure(error))
        return

    _rename_process(b"accord-zygote")
    call_libc("prctl", _PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel then reaps children
    gc.freeze()  # forks then share these objects' memory for good

    with contextlib.suppress(ConnectionBroken):
        while True:
            request = connection.recv()
            with contextlib.suppress(OSError):  # the executor sees the job's socket close
                if not os.fork():
                    connection.socket.close()
                    _run_job(request.fds[0])
            request.close()

    # The executor has disconnected. As a subreaper, this process has also adopted its jobs' orphans.
    for pid in read_file(f"/proc/self/task/{os.getpid()}/children").split():
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(pid), signal.SIGKILL)
