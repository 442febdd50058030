"""The system calls that a sandbox may use. All others fail, including those that future kernels add.

Left out on purpose:

- clone3, because BPF cannot read its flags. On ENOSYS, glibc falls back to clone.
- inotify, cachestat and mincore, because sandboxes share the files in /usr and could watch what others run.
- futex_waitv and the other futex2 calls, and kernel AIO, which C libraries do not use.
"""

from __future__ import annotations


def _split_names(text: str) -> frozenset[str]:
    return frozenset(text.split())


_FILE_CALLS = _split_names("""
    access chdir chmod chown close close_range copy_file_range creat dup dup2 dup3 faccessat
    faccessat2 fadvise64 fallocate fchdir fchmod fchmodat fchmodat2 fchown fchownat fcntl fdatasync
    fgetxattr flistxattr flock fremovexattr fsetxattr fstat fstatfs fsync ftruncate futimesat getcwd
    getdents getdents64 getxattr ioctl lchown lgetxattr link linkat listxattr llistxattr
    lremovexattr lseek lsetxattr lstat mkdir mkdirat mknod mknodat newfstatat open openat openat2
    pipe pipe2 pread64 preadv preadv2 pwrite64 pwritev pwritev2 read readahead readlink readlinkat
    readv removexattr rename renameat renameat2 rmdir sendfile setxattr splice stat statfs statx
    symlink symlinkat sync sync_file_range syncfs tee truncate umask unlink unlinkat utime utimensat
    utimes vmsplice write writev
""")
_WAIT_CALLS = _split_names("""
    epoll_create epoll_create1 epoll_ctl epoll_pwait epoll_pwait2 epoll_wait eventfd eventfd2 futex
    poll ppoll pselect6 select
""")
_MEMORY_CALLS = _split_names("""
    brk get_mempolicy madvise map_shadow_stack membarrier memfd_create mlock mlock2 mlockall mmap
    mprotect mremap msync munlock munlockall munmap pkey_alloc pkey_free pkey_mprotect
""")
_SIGNAL_CALLS = _split_names("""
    kill pause pidfd_send_signal restart_syscall rt_sigaction rt_sigpending rt_sigprocmask
    rt_sigqueueinfo rt_sigreturn rt_sigsuspend rt_sigtimedwait rt_tgsigqueueinfo sigaltstack
    signalfd signalfd4 tgkill tkill
""")
_TIME_CALLS = _split_names("""
    alarm clock_getres clock_gettime clock_nanosleep getitimer gettimeofday nanosleep setitimer time
    timer_create timer_delete timer_getoverrun timer_gettime timer_settime timerfd_create
    timerfd_gettime timerfd_settime times
""")
_PROCESS_CALLS = _split_names("""
    arch_prctl clone execve execveat exit exit_group fork get_robust_list getcpu getpgid getpgrp
    getpid getppid getpriority getrandom getrlimit getrusage getsid gettid ioprio_get personality
    pidfd_open prctl prlimit64 rseq sched_get_priority_max sched_get_priority_min sched_getaffinity
    sched_getattr sched_getparam sched_getscheduler sched_rr_get_interval sched_setscheduler
    sched_yield set_robust_list set_tid_address setpgid setrlimit setsid sysinfo uname vfork wait4
    waitid
""")
_CREDENTIAL_CALLS = _split_names("""
    capget capset getegid geteuid getgid getgroups getresgid getresuid getuid landlock_add_rule
    landlock_create_ruleset landlock_restrict_self seccomp setfsgid setfsuid setgid setgroups
    setregid setresgid setresuid setreuid setuid
""")
_SOCKET_CALLS = _split_names("""
    accept accept4 bind connect getpeername getsockname getsockopt listen recvfrom recvmmsg recvmsg
    sendmmsg sendmsg sendto setsockopt shutdown socket socketpair
""")
_IPC_CALLS = _split_names("""
    mq_getsetattr mq_notify mq_open mq_timedreceive mq_timedsend mq_unlink msgctl msgget msgrcv
    msgsnd semctl semget semop semtimedop shmat shmctl shmdt shmget
""")
ALLOWED_CALLS = (
    _FILE_CALLS
    | _WAIT_CALLS
    | _MEMORY_CALLS
    | _SIGNAL_CALLS
    | _TIME_CALLS
    | _PROCESS_CALLS
    | _CREDENTIAL_CALLS
    | _SOCKET_CALLS
    | _IPC_CALLS
)
"""The calls that a task may use. ``seccomp.build_filter`` restricts the arguments of some."""

DENIED_CALLS = _split_names("""
    acct add_key adjtimex bpf chroot clock_adjtime clock_settime delete_module fanotify_init
    file_setattr finit_module fsconfig fsmount fsopen fspick init_module io_uring_enter
    io_uring_register io_uring_setup ioperm iopl ioprio_set kcmp kexec_file_load kexec_load keyctl
    lookup_dcookie mbind memfd_secret migrate_pages modify_ldt mount mount_setattr move_mount
    move_pages name_to_handle_at open_by_handle_at open_tree open_tree_attr perf_event_open
    pidfd_getfd pivot_root process_madvise process_vm_readv process_vm_writev ptrace quotactl
    quotactl_fd reboot request_key sched_setattr sched_setparam set_mempolicy setdomainname
    sethostname setns setpriority settimeofday swapoff swapon sysfs syslog umount2 unshare
    userfaultfd ustat vhangup
""")
"""The calls that fail with EPERM instead of ENOSYS, as programs expect if they lack a privilege."""
UNMAPPED_MEMORY_CALLS = _split_names("""
    memfd_create msgget shmget
""")
"""The calls that allocate memory which belongs to no process."""
HOST_IPC_CALLS = _split_names("""
    mq_open mq_unlink msgctl msgget msgrcv msgsnd semctl semget semop semtimedop shmat shmctl shmget
""")
"""The calls that reach the host's IPC objects if a sandbox has no IPC namespace."""
OLD_FILE_TIME_CALLS = _split_names("futimesat utime utimes")
"""Landlock does not restrict these. C libraries use utimensat instead, which the monitor performs."""
XATTR_CALLS = _split_names("""
    fgetxattr flistxattr fremovexattr fsetxattr getxattr lgetxattr listxattr llistxattr lremovexattr
    lsetxattr removexattr setxattr
""")
"""The allowed calls that read or change extended attributes, which Landlock does not restrict."""

CONTAINER_CALLS = _split_names("""
    adjtimex chroot clock_adjtime getxattrat io_cancel io_destroy io_getevents io_pgetevents
    io_setup io_submit ioprio_set listmount listxattrat mseal name_to_handle_at process_mrelease
    process_vm_readv process_vm_writev ptrace remap_file_pages removexattrat sched_setaffinity
    sched_setattr sched_setparam sched_setscheduler setpriority setxattrat statmount
""")
"""The calls of Docker's default profile that a container may use in addition to ``ALLOWED_CALLS``.

docs/reference/workspace-container.md lists those that are left out.
"""
INOTIFY_CALLS = _split_names("inotify_add_watch inotify_init inotify_init1 inotify_rm_watch")
OWNERSHIP_CALLS = _split_names("chown fchown fchownat lchown setgroups")
"""The calls that must seem to succeed for package managers to work with a single uid."""
