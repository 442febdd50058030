/* The fast path of the sandbox's init process: runs programs, writes and restores files, and checks whether the
   sandbox is still clean.

   The init is a Python interpreter (init.py), which does all of this itself if there is no compiler.
   ``serve`` handles the executor's frames (frames.py), and returns when the next frame needs the
   interpreter. Programs are started with vfork and exec, so no memory is copied and no helper program
   runs. Behavior and messages must match init.py.

   Without this library, judging a batch of Python programs takes 3.4 times the CPU time. */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <link.h>
#include <poll.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <sys/xattr.h>
#include <time.h>
#include <unistd.h>

#define MAX_EXEC_ATTEMPTS 50
#define MIN_SCHEDSTAT_MICROS 5000 /* half the shortest wall limit */
#define MAX_FRAME_BYTES 65600 /* fits one file chunk; the interpreter handles larger frames */
#define ROOT_COUNT 3
#define MAX_FDS 4 /* stdin, stdout, stderr, and the crash record pipe */
#define MAX_UNLINKED_FILES 100 /* beyond this, the interpreter wipes the sandbox */
#define EMPTY_WIPE_BYTES 16 /* size of a wipe frame that preserves no files */
#define TABLE_COUNT 5
#define MAX_TABLE_BYTES 4096
#define ZIP_TRAILER_BYTES (22 + 65535) /* the end of central directory record, with the longest comment */
#define MAX_RESTORED_FILES 64 /* beyond this, the interpreter restores a snapshot */
#define NANOS 1000000000
#define CLOSE_RANGE_SYSCALL 436
#define MAX_INIT_FDS 1024 /* the init has a few dozen descriptors */
#define MAX_KEPT_FILES 8 /* must match prepared_parent.py */
#define LANDLOCK_CREATE_RULESET_SYSCALL 444
#define LANDLOCK_RESTRICT_SELF_SYSCALL 446
#define LANDLOCK_SCOPE_SIGNAL 2

/* -- frames -------------------------------------------------------------------------------- */

static unsigned char frame[MAX_FRAME_BYTES + 1];
static size_t dirty_bytes; /* bytes of ``frame`` used since it was last cleared */
static char *words[MAX_FRAME_BYTES / 4 + 4];

static uint32_t read_u32(const unsigned char *at)
{
    return (uint32_t)at[0] << 24 | (uint32_t)at[1] << 16 | (uint32_t)at[2] << 8 | at[3];
}

static unsigned char *write_u32(unsigned char *at, uint32_t number)
{
    for (int shift = 24; shift >= 0; shift -= 8)
        *at++ = number >> shift;
    return at;
}

/* Peeks at the next frame. Returns its size including the header if it has this verb, else 0. */
static size_t peek_frame(int connection, const char *verb)
{
    unsigned char head[16]; /* two lengths and the longest verb */
    size_t length = strlen(verb), size;
    ssize_t received;
    do
        received = recv(connection, head, sizeof head, MSG_PEEK);
    while (received < 0 && errno == EINTR);
    if (received < (ssize_t)(8 + length) || read_u32(head + 4) != length)
        return 0;
    size = 4 + (size_t)read_u32(head);
    return !memcmp(head + 8, verb, length) && size <= MAX_FRAME_BYTES ? size : 0;
}

/* Reads a frame of this size and up to MAX_FDS descriptors. Returns the number of descriptors. */
static int receive_frame(int connection, size_t size, int *fds)
{
    union {
        struct cmsghdr head;
        char buffer[CMSG_SPACE(MAX_FDS * sizeof(int))];
    } control;
    int count = 0;
    if (dirty_bytes < size)
        dirty_bytes = size;
    for (size_t at = 0; at < size;) {
        struct iovec part = {frame + at, size - at};
        struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1};
        struct cmsghdr *head;
        ssize_t received;
        message.msg_control = &control;
        message.msg_controllen = sizeof control;
        received = recvmsg(connection, &message, MSG_CMSG_CLOEXEC);
        if (received < 0 && errno == EINTR)
            continue;
        if (received <= 0)
            _exit(0); /* the executor is gone */
        head = CMSG_FIRSTHDR(&message);
        if (head && head->cmsg_level == SOL_SOCKET && head->cmsg_type == SCM_RIGHTS && !count) {
            count = (head->cmsg_len - CMSG_LEN(0)) / sizeof(int);
            memcpy(fds, CMSG_DATA(head), count * sizeof(int));
        }
        at += received;
    }
    return count;
}

/* Returns a copy of the first descriptor of the next frame, or -1. */
static int peek_descriptor(int connection)
{
    union {
        struct cmsghdr head;
        char buffer[CMSG_LEN(sizeof(int))];
    } control;
    char first;
    int fd = -1;
    struct iovec part = {&first, 1};
    struct msghdr message = {
        .msg_iov = &part, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control.buffer};
    if (recvmsg(connection, &message, MSG_PEEK | MSG_CMSG_CLOEXEC) > 0 && CMSG_FIRSTHDR(&message) &&
        control.head.cmsg_level == SOL_SOCKET && control.head.cmsg_type == SCM_RIGHTS)
        memcpy(&fd, CMSG_DATA(&control.head), sizeof fd);
    return fd;
}

static unsigned char *write_field(unsigned char *at, const char *text)
{
    return (unsigned char *)stpcpy((char *)write_u32(at, strlen(text)), text);
}

/* Sends a verb, then a short ``reason`` unless it is NULL, then numbers. Passes ``fd`` unless it is -1. */
static void send_frame(int connection, int fd, const char *verb, const char *reason,
                       const unsigned long *numbers, int count)
{
    union {
        struct cmsghdr head;
        char buffer[CMSG_SPACE(sizeof(int))];
    } control = {0};
    unsigned char text[256], *at = write_field(text + 4, verb);
    struct iovec part = {text, 0};
    struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1};
    if (reason)
        at = write_field(at, reason);
    for (int index = 0; index < count; index++) {
        int length = sprintf((char *)at + 4, "%lu", numbers[index]);
        at = write_u32(at, length) + length;
    }
    part.iov_len = at - text;
    write_u32(text, part.iov_len - 4);
    if (fd >= 0) {
        message.msg_control = &control;
        message.msg_controllen = sizeof control;
        control.head = (struct cmsghdr){
            .cmsg_len = CMSG_LEN(sizeof fd), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS};
        memcpy(CMSG_DATA(&control.head), &fd, sizeof fd);
    }
    if (sendmsg(connection, &message, MSG_NOSIGNAL) < 0)
        _exit(0);
}

/* Responds to a request that wrote files. ``error`` is an errno, or 0. */
static void send_outcome(int connection, int error)
{
    if (!error || error == ENOSPC || error == EDQUOT)
        send_frame(connection, -1, error ? "full" : "ok", NULL, NULL, 0);
    else
        send_frame(connection, -1, "fail", strerror(error), NULL, 0);
}

/* -- timing a program ---------------------------------------------------------------------- */

static volatile unsigned long start_micros; /* when the running program started */
static unsigned long own_wait_micros; /* our run queue time when the program was last seen alive */
static int quick_exit_millis; /* a program that exits within this time gets no "ready" frame */
static int own_schedstat_fd = -1;

/* Whether a forked child has not yet read its request, which must not leak to the next program. */
static int has_unread_fork(int connection)
{
    char head[12];
    ssize_t received = recv(connection, head, sizeof head, MSG_PEEK | MSG_DONTWAIT);
    return received > 0 && memmem(head, received, "fork", 4);
}

static unsigned long now(void)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000UL + time.tv_nsec / 1000;
}

/* Returns the microseconds that a thread has waited for a CPU, plus those it ran if ``with_run``. */
static unsigned long read_schedstat(int fd, int with_run)
{
    char text[80] = {0}, *end;
    unsigned long ran;
    if (pread(fd, text, sizeof text - 1, 0) <= 0)
        return 0;
    ran = strtoul(text, &end, 10);
    return (strtoul(end, NULL, 10) + (with_run ? ran : 0)) / 1000;
}

static unsigned long read_active_micros(pid_t pid)
{
    char path[40];
    unsigned long micros;
    int fd;
    sprintf(path, "/proc/%d/schedstat", pid);
    fd = open(path, O_RDONLY | O_CLOEXEC);
    micros = read_schedstat(fd, 1);
    close(fd);
    return micros;
}

/* Returns the time, and our run queue time at that moment. Being preempted in between would skew them. */
static unsigned long read_time_and_wait(unsigned long *waited)
{
    for (*waited = read_schedstat(own_schedstat_fd, 0);;) {
        unsigned long time = now(), before = *waited;
        if ((*waited = read_schedstat(own_schedstat_fd, 0)) == before)
            return time;
    }
}

static void start_timing(void)
{
    own_wait_micros = read_schedstat(own_schedstat_fd, 0);
    start_micros = now();
}

/* -- starting a program --------------------------------------------------------------------- */

struct request {
    int last, has_record, is_parent, fds[3], record;
    char **argv, **env, **limits;
    size_t argc;
    unsigned long max_file_bytes;
};

static void parse_request_header(struct request *request, char *word, size_t *argc, size_t *envc)
{
    *argc = strtoul(word, &word, 10);
    *envc = strtoul(word, &word, 10);
    request->last = strtoul(word, &word, 10);
    request->has_record = strtoul(word, &word, 10) != 0;
    quick_exit_millis = strtoul(word, &word, 10);
    request->max_file_bytes = strtoul(word, &word, 10);
    request->is_parent = strtoul(word, &word, 10) != 0;
}

/* Parses the request in ``frame``. The words need no copy to be NUL-terminated: each is followed by
   the next word's big-endian length, whose first byte is 0. */
static struct request parse_request(size_t size)
{
    struct request request = {.argv = words};
    size_t at = 4 + 4 + read_u32(frame + 4), seen = 0, argc = 0, envc = 0;
    char **next = words;
    frame[size] = 0;
    while (at + 4 <= size) {
        size_t length = read_u32(frame + at);
        char *word = (char *)frame + at + 4;
        if (length > size - at - 4)
            _exit(1);
        at += 4 + length;
        if (!seen++) {
            parse_request_header(&request, word, &argc, &envc);
            continue;
        }
        *next++ = word;
        if (seen == argc + 1) {
            *next++ = NULL;
            request.env = next;
        }
        if (seen == argc + envc + 1) {
            *next++ = NULL;
            request.limits = next;
        }
    }
    *next = NULL;
    if (!argc || !request.limits)
        _exit(1);
    request.argc = argc;
    return request;
}

/* Reads a "run" or "fork" frame of this size. All descriptors of the request are the caller's to close. */
static struct request receive_request(int connection, size_t size)
{
    int fds[MAX_FDS], count = receive_frame(connection, size, fds);
    struct request request = parse_request(size);
    if (request.has_record && count)
        request.record = fds[--count];
    if (count < 2)
        _exit(1);
    request.fds[0] = count == 2 ? open("/dev/null", O_RDONLY | O_CLOEXEC) : fds[0];
    memcpy(request.fds + 1, fds + count - 2, 2 * sizeof(int));
    return request;
}

static int report_start_error(const char *what)
{
    dprintf(2, "accord: the program could not be started: %s: %s\n", what, strerror(errno));
    return 126;
}

/* Prints why a program could not be started. It avoids dprintf, whose buffer would leave the program's
   name in the heap that later forks inherit. */
static void report_exec_error(const char *name, int error)
{
    const char *parts[] = {"accord: cannot run '", name, "': ", strerror(error), "\n"};
    struct iovec message[5];
    for (int index = 0; index < 5; index++)
        message[index] = (struct iovec){(char *)parts[index], strlen(parts[index])};
    writev(2, message, 5);
}

/* Applies the rlimits, capped at the current hard limits. Returns 0 on failure. */
static int apply_rlimits(char **limits)
{
    for (; *limits; limits++) {
        struct rlimit current, limit;
        char *end;
        int number = (int)strtol(*limits, &end, 10);
        limit.rlim_cur = strtoull(end, &end, 10);
        limit.rlim_max = strtoull(end, &end, 10);
        if (getrlimit(number, &current) != 0)
            return 0;
        if (current.rlim_max < limit.rlim_max)
            limit.rlim_max = current.rlim_max;
        if (limit.rlim_max < limit.rlim_cur)
            limit.rlim_cur = limit.rlim_max;
        if (setrlimit(number, &limit) != 0)
            return 0;
    }
    return 1;
}

static int exec_with_retry(const char *path, char **argv, char **env)
{
    for (int tries = 0; tries < MAX_EXEC_ATTEMPTS; tries++) {
        execve(path, argv, env);
        if (errno != ETXTBSY)
            break;
    }
    return errno;
}

static const char *get_search_path(char **env)
{
    for (; *env; env++)
        if (!strncmp(*env, "PATH=", 5))
            return *env + 5;
    return "/bin:/usr/bin";
}

/* Like execvp with the program's own PATH, but without the fallback to a shell. Returns an errno;
   a file that exists but cannot be executed takes precedence over a missing one. */
static int exec_in_path(char **argv, char **env)
{
    const char *at = get_search_path(env);
    size_t name = strlen(argv[0]);
    int missing = ENOENT, first_error = 0;
    if (strchr(argv[0], '/') || !name)
        return exec_with_retry(argv[0], argv, env);
    for (;;) {
        char path[PATH_MAX];
        size_t length = strcspn(at, ":");
        int error = ENAMETOOLONG;
        if (length + name + 2 <= sizeof path) {
            memcpy(path, at, length);
            if (length && path[length - 1] != '/')
                path[length++] = '/';
            memcpy(path + length, argv[0], name + 1);
            error = exec_with_retry(path, argv, env);
        }
        if (error == ENOENT || error == ENOTDIR)
            missing = error;
        else if (!first_error)
            first_error = error;
        at += strcspn(at, ":");
        if (!*at++)
            return first_error ? first_error : missing;
    }
}

/* Restores the dispositions that the init changed, and unblocks all signals. exec resets handlers. */
static void reset_signals(void)
{
    static const unsigned long none[1];
    signal(SIGPIPE, SIG_DFL);
    signal(SIGXFSZ, SIG_DFL);
    signal(SIGINT, SIG_DFL);
    syscall(SYS_rt_sigprocmask, SIG_SETMASK, none, NULL, 8);
}

/* Gives this process the request's descriptors and limits. Returns an exit code on failure, else 0. */
static int set_up_program(int directory, const struct request *request)
{
    for (int number = 0; number < 3; number++)
        if (dup2(request->fds[number], number) < 0)
            return report_start_error("descriptors");
    umask(022);
    setsid();
    if (!apply_rlimits(request->limits))
        return report_start_error("limits");
    if (fchdir(directory) != 0)
        return report_start_error("work directory");
    /* Last, because fd 3 may be one of ours. If it is 3 already, dup2 does not clear FD_CLOEXEC. */
    if (request->has_record && (dup2(request->record, 3) < 0 || fcntl(3, F_SETFD, 0) < 0))
        return report_start_error("descriptors");
    return 0;
}

/* Runs in the vfork child, so it must not modify the init's state. Returns an exit code on failure. */
static int exec_program(int directory, const struct request *request)
{
    int error = set_up_program(directory, request);
    if (error)
        return error;
    reset_signals();
    start_micros = now(); /* shared with the init */
    error = exec_in_path(request->argv, request->env);
    report_exec_error(request->argv[0], error);
    return error == ENOENT ? 127 : 126;
}

/* Blocks signals around vfork: the init's handlers must not run in a child that shares its memory. */
static pid_t spawn_program(int directory, const struct request *request)
{
    unsigned long all = ~0UL, before;
    pid_t pid;
    syscall(SYS_rt_sigprocmask, SIG_SETMASK, &all, &before, 8);
    pid = vfork();
    if (pid == 0)
        _exit(exec_program(directory, request));
    syscall(SYS_rt_sigprocmask, SIG_SETMASK, &before, NULL, 8);
    return pid;
}

/* -- turning a fork of the interpreter into a program (see fork_server.py) ------------------ */

/* The flags, argc, argv and the environment of this program. Each but the last is followed by a NUL. */
char program_words[MAX_FRAME_BYTES];

enum { HAS_OTHER_STREAMS = 1, MAY_BE_ARCHIVE = 2, IS_PARENT = 4 };

static int inherited_libraries;

static int read_library_count(struct dl_phdr_info *first, size_t size, void *unused)
{
    return (int)first->dlpi_adds; /* counts the whole process's libraries; nonzero ends the iteration */
}

static int is_pipe(int fd)
{
    struct stat file;
    return fstat(fd, &file) == 0 && S_ISFIFO(file.st_mode);
}

/* Whether Python might run main.py as a zip file or a directory, and not as source code. */
static int may_be_archive(void)
{
    static char trailer[ZIP_TRAILER_BYTES];
    struct stat file;
    ssize_t length = -1;
    int fd = open("main.py", O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    if (fstat(fd, &file) == 0 && S_ISREG(file.st_mode))
        length = pread(fd, trailer, sizeof trailer, MAX(0, file.st_size - ZIP_TRAILER_BYTES));
    close(fd);
    return length < 0 || memmem(trailer, length, "PK\5\6", 4);
}

/* Reads the "fork" frame, takes its descriptors and limits, and closes all other descriptors. */
static struct request take_fork_request(int connection, int directory)
{
    struct request request = receive_request(connection, peek_frame(connection, "fork"));
    int first_fd = 3 + request.has_record, error = set_up_program(directory, &request);
    if (error)
        _exit(error);
    if (syscall(CLOSE_RANGE_SYSCALL, first_fd, ~0U, 0) != 0) /* before Linux 5.9 */
        for (int fd = first_fd; fd < MAX_INIT_FDS; fd++)
            close(fd);
    prctl(PR_SET_DUMPABLE, 1, 0, 0, 0); /* unlike the init */
    return request;
}

/* Applies all of the "fork" frame that an exec would not leave to Python. Returns the length of
   ``program_words``. In Python, this would copy a hundred more pages of the init. */
int become_program(int connection, int directory)
{
    struct request request = take_fork_request(connection, directory);
    int flags = request.is_parent ? IS_PARENT : 0;
    char *at = program_words;
    environ = request.env;
    inherited_libraries = dl_iterate_phdr(read_library_count, NULL);
    if (lseek(0, 0, SEEK_CUR) != 0 || !is_pipe(1) || !is_pipe(2))
        flags |= HAS_OTHER_STREAMS;
    if (may_be_archive())
        flags |= MAY_BE_ARCHIVE;
    at += sprintf(at, "%d%c%zu", flags, 0, request.argc);
    for (char **word = request.argv; word < request.limits; word++)
        if (*word)
            at = stpcpy(at + 1, *word);
    return at - program_words;
}

/* Exits with 0. The exit handlers of the init's own libraries do nothing but copy their pages. */
void exit_program(int has_called_c)
{
    if (has_called_c || dl_iterate_phdr(read_library_count, NULL) != inherited_libraries)
        exit(0);
    fflush(NULL);
    _exit(0);
}

/* Exits with 0, unless the program has loaded a library, whose objects Python must finalize. */
void exit_unless_extended(void)
{
    if (dl_iterate_phdr(read_library_count, NULL) == inherited_libraries)
        exit_program(0);
}

/* -- waiting for a program ------------------------------------------------------------------ */

struct exit_info {
    unsigned long status, micros, rss, ended, active;
};

static pid_t reap(pid_t which, int options, int *status, struct exit_info *used)
{
    struct rusage usage;
    pid_t pid = wait4(which, status, options | __WALL, &usage);
    if (pid > 0) {
        used->micros += (usage.ru_utime.tv_sec + usage.ru_stime.tv_sec) * 1000000UL +
                        usage.ru_utime.tv_usec + usage.ru_stime.tv_usec;
        if ((unsigned long)usage.ru_maxrss > used->rss)
            used->rss = usage.ru_maxrss;
    }
    return pid;
}

/* Kills and reaps all other processes in the sandbox. They all descend from the init, so none is left
   once it has no children. One kill suffices: a process with a pending signal cannot fork. */
static void kill_remaining(struct exit_info *used)
{
    int status;
    pid_t pid;
    while ((pid = reap(-1, WNOHANG, &status, used)) > 0)
        ;
    if (pid == 0) {
        kill(-1, SIGKILL);
        while (reap(-1, 0, &status, used) > 0 || errno == EINTR)
            ;
    }
}

/* Returns when the program exited, without reaping it. On a busy machine we learn of that late, by as
   long as we have waited for a CPU since it was last seen alive. */
static unsigned long reap_orphans_until_exit(pid_t pid, struct exit_info *used)
{
    const int options = WEXITED | WNOWAIT | __WALL;
    for (;;) {
        siginfo_t info = {0};
        unsigned long waited = read_schedstat(own_schedstat_fd, 0);
        int status;
        if (waitid(P_ALL, 0, &info, options | WNOHANG) == 0 && !info.si_pid) {
            own_wait_micros = waited;
            waitid(P_ALL, 0, &info, options);
        }
        if (info.si_pid == pid || (!info.si_pid && errno != EINTR)) {
            unsigned long time = read_time_and_wait(&waited);
            return time - (waited - own_wait_micros);
        }
        if (info.si_pid)
            reap(info.si_pid, 0, &status, used);
    }
}

/* Waits for the program. Sends a pidfd if it does not exit quickly. */
static void wait_for_exit(int connection, pid_t pid, struct exit_info *used)
{
    int status = 0;
    struct pollfd end = {.fd = (int)syscall(SYS_pidfd_open, pid, 0), .events = POLLIN};
    if (poll(&end, 1, quick_exit_millis) <= 0) /* also if a signal interrupts the poll */
        send_frame(connection, end.fd, "ready", NULL, NULL, 0);
    close(end.fd);
    used->ended = reap_orphans_until_exit(pid, used);
    if (now() - start_micros >= MIN_SCHEDSTAT_MICROS)
        used->active = read_active_micros(pid);
    reap(pid, 0, &status, used);
    if (has_unread_fork(connection))
        _exit(1); /* the child was killed before it read its request */
    used->status = status;
    kill_remaining(used);
}

/* -- checking that the sandbox is clean ----------------------------------------------------- */

static const mode_t modes[ROOT_COUNT] = {0755, 01777, 01777};
static const char *const tables[TABLE_COUNT] = {"/proc/sysvipc/shm", "/proc/sysvipc/sem",
                                           "/proc/sysvipc/msg", "/proc/self/net/dev",
                                           "/proc/self/net/unix"};
static char clean_tables[TABLE_COUNT][MAX_TABLE_BYTES];
static ssize_t table_sizes[TABLE_COUNT];
static int table_fds[TABLE_COUNT], mqueue_fd = -1;

/* Records the clean state of the kernel tables. Must be called before any program runs. */
static void record_clean_state(void)
{
    mqueue_fd = open("/dev/mqueue", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    for (int index = 0; index < TABLE_COUNT; index++) {
        table_fds[index] = open(tables[index], O_RDONLY | O_CLOEXEC);
        table_sizes[index] = pread(table_fds[index], clean_tables[index], MAX_TABLE_BYTES, 0);
    }
}

/* Unlinks up to ``max_unlinks`` files and returns whether the directory is then empty. Subdirectories
   are left to the interpreter, which shares the descriptor, so its offset is rewound. */
static int try_empty(int directory, int max_unlinks)
{
    char entries[1024];
    long received, names = 0;
    while ((received = syscall(SYS_getdents64, directory, entries, sizeof entries)) > 0)
        for (long at = 0; at < received; names++) {
            const char *name = entries + at + 19;
            int dots = !strcmp(name, ".") || !strcmp(name, "..");
            if (!dots && max_unlinks > 0 && unlinkat(directory, name, 0) == 0) {
                max_unlinks--;
                names--;
            }
            at += *(unsigned short *)(entries + at + 16); /* d_reclen */
        }
    return lseek(directory, 0, SEEK_SET) == 0 && received == 0 && names == 2;
}

/* Resets the mode and timestamps, which a program can change. Returns 0 if it has xattrs. */
static int reset_root(int root, mode_t mode)
{
    return flistxattr(root, NULL, 0) == 0 && fchmod(root, mode) == 0 && futimens(root, NULL) == 0;
}

/* Tries to clean the roots from index ``first`` on, and returns whether the sandbox is back in its
   initial state. If not, the interpreter wipes it. */
static int try_clean(const int *roots, int first)
{
    struct exit_info used = {0};
    char now[MAX_TABLE_BYTES];
    kill_remaining(&used);
    for (int index = first; index < ROOT_COUNT; index++)
        if (!try_empty(roots[index], MAX_UNLINKED_FILES) || !reset_root(roots[index], modes[index]))
            return 0;
    if (mqueue_fd < 0 || !try_empty(mqueue_fd, 0))
        return 0;
    if (chmod("/dev/pts", 0755) != 0 || chmod("/dev/pts/ptmx", 0666) != 0) /* terminals */
        return 0;
    if (utimensat(AT_FDCWD, "/dev/pts", NULL, 0) || utimensat(AT_FDCWD, "/dev/pts/ptmx", NULL, 0))
        return 0;
    for (int index = 0; index < TABLE_COUNT; index++) {
        ssize_t length = pread(table_fds[index], now, MAX_TABLE_BYTES, 0);
        if (length < 0 || length != table_sizes[index] || memcmp(now, clean_tables[index], length))
            return 0;
    }
    return 1;
}

/* -- request handling ----------------------------------------------------------------------- */

/* Whether a directory has a file of at least this size, or anything but a few regular files. */
static int may_have_large_file(int directory, unsigned long min_bytes)
{
    char entries[1024];
    struct stat file;
    long received = syscall(SYS_getdents64, directory, entries, sizeof entries);
    int may_have = received < 0;
    for (long at = 0; at < received && !may_have; at += *(unsigned short *)(entries + at + 16)) {
        const char *name = entries + at + 19;
        if (strcmp(name, ".") && strcmp(name, ".."))
            may_have = fstatat(directory, name, &file, AT_SYMLINK_NOFOLLOW) != 0 ||
                       !S_ISREG(file.st_mode) || (unsigned long)file.st_size >= min_bytes;
    }
    may_have |= syscall(SYS_getdents64, directory, entries, sizeof entries) != 0;
    return lseek(directory, 0, SEEK_SET) != 0 || may_have;
}

/* Whether the executor must see the files to tell if the program hit its disk or file size limit. */
static int may_show_limit(const int *roots, unsigned long status, unsigned long max_file_bytes)
{
    struct statfs disk;
    if (fstatfs(roots[0], &disk) != 0 || disk.f_bfree == 0 ||
        (disk.f_blocks - disk.f_bfree) * disk.f_bsize > max_file_bytes)
        return 1;
    /* A sparse file can be at the limit without taking any space. */
    return status != 0 && (!max_file_bytes || may_have_large_file(roots[0], max_file_bytes) ||
                           may_have_large_file(roots[1], max_file_bytes));
}

/* Waits for a program to exit and sends the "done" frame. */
static void wait_and_report(int connection, const int *roots, pid_t pid, const struct request *request)
{
    struct exit_info used = {.status = 126 << 8};
    unsigned long numbers[7];
    if (pid > 0)
        wait_for_exit(connection, pid, &used);
    numbers[0] = used.status;
    numbers[1] = used.micros;
    numbers[2] = used.rss;
    numbers[3] = request->last && !may_show_limit(roots, used.status, request->max_file_bytes) &&
                 try_clean(roots, request->last - 1);
    numbers[4] = start_micros;
    numbers[5] = used.ended;
    numbers[6] = used.active;
    send_frame(connection, -1, "done", NULL, numbers, 7);
}

static void run_program(int connection, const int *roots, size_t size)
{
    struct request request = receive_request(connection, size);
    pid_t pid;
    start_timing();
    pid = spawn_program(roots[0], &request);
    if (pid < 0)
        dprintf(request.fds[2], "accord: the program could not be started: %s\n", strerror(errno));
    if (request.has_record)
        close(request.record);
    for (int number = 0; number < 3; number++)
        close(request.fds[number]);
    wait_and_report(connection, roots, pid, &request);
}

/* Returns an errno, or 0. */
static int write_all(int file, const unsigned char *data, size_t size)
{
    for (size_t at = 0; at < size;) {
        ssize_t done = write(file, data + at, size - at);
        if (done < 0)
            return errno;
        at += done;
    }
    return 0;
}

/* Writes a new file in the working directory. Returns 0 without consuming the frame if the file
   exists or is in a subdirectory. */
static int write_file(int connection, int directory, size_t size)
{
    int none[MAX_FDS], file, error = 0;
    size_t length, name = 4 + 4 + 5 + 4;
    char path[NAME_MAX + 1] = {0};
    mode_t mode;
    unsigned char head[NAME_MAX + 64] = {0};
    if (size >= sizeof head || recv(connection, head, size, MSG_PEEK) != (ssize_t)size)
        return 0;
    length = read_u32(head + name - 4);
    if (!length || length > NAME_MAX || name + length + 4 > size)
        return 0;
    memcpy(path, head + name, length);
    mode = strtoul((char *)head + name + length + 4, NULL, 10) & 0777;
    if (strlen(path) != length || strchr(path, '/') || !strcmp(path, ".") || !strcmp(path, ".."))
        return 0;
    file = openat(directory, path, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (file < 0)
        return 0;
    fchmod(file, mode);
    receive_frame(connection, size, none);
    while ((size = peek_frame(connection, "data"))) {
        receive_frame(connection, size, none);
        if (!error && size > 16)
            error = write_all(file, frame + 16, size - 16);
    }
    if (!(size = peek_frame(connection, "end")))
        _exit(1);
    receive_frame(connection, size, none);
    close(file);
    send_outcome(connection, error);
    return 1;
}

/* Creates a new symbolic link in the working directory. Returns 0 as ``write_file`` does. */
static int create_link(int connection, int directory, size_t size)
{
    int none[MAX_FDS];
    size_t length, name = 4 + 4 + 4 + 4;
    char path[NAME_MAX + 1] = {0};
    unsigned char head[1024] = {0};
    if (size >= sizeof head || recv(connection, head, size, MSG_PEEK) != (ssize_t)size)
        return 0;
    length = read_u32(head + name - 4);
    if (!length || length > NAME_MAX || name + length + 4 > size)
        return 0;
    memcpy(path, head + name, length);
    if (strlen(path) != length || strchr(path, '/'))
        return 0;
    if (symlinkat((char *)head + name + length + 4, directory, path))
        return 0;
    receive_frame(connection, size, none);
    send_outcome(connection, 0);
    return 1;
}

/* The header of an entry of a snapshot (see snapshot.py). Its name and content follow. */
struct __attribute__((packed)) entry {
    uint16_t mode, name_length;
    uint64_t size;
    int64_t mtime_nanos;
};

/* Reads the entry at ``*at``, and advances to its content. Returns 0 unless it has a plain name. */
static int read_entry(int snapshot, off_t *at, struct entry *entry, char name[NAME_MAX + 1])
{
    if (pread(snapshot, entry, sizeof *entry, *at) != sizeof *entry || entry->name_length > NAME_MAX)
        return 0;
    *at += sizeof *entry;
    if (pread(snapshot, name, entry->name_length, *at) != entry->name_length)
        return 0;
    *at += entry->name_length;
    name[entry->name_length] = 0;
    return strlen(name) == entry->name_length && !strchr(name, '/') && strcmp(name, ".") &&
           strcmp(name, "..") && entry->mtime_nanos >= 0;
}

/* Whether the snapshot is complete, and is a directory with nothing but a few regular files. */
static int is_flat_snapshot(int snapshot, off_t at)
{
    struct entry entry;
    struct stat file;
    char name[NAME_MAX + 1];
    if (fstat(snapshot, &file) != 0 || !read_entry(snapshot, &at, &entry, name) || !S_ISDIR(entry.mode))
        return 0;
    for (int count = 0; count <= MAX_RESTORED_FILES && read_entry(snapshot, &at, &entry, name); count++) {
        if (!entry.mode)
            return at == file.st_size;
        if (!S_ISREG(entry.mode) || entry.size > (uint64_t)(file.st_size - at))
            return 0;
        at += entry.size;
    }
    return 0;
}

/* Sets a file's mode and mtime. Its atime is set far in the future, so that the kernel never updates it
   and it cannot reveal what another test case read. Returns 0 on failure. */
static int set_mode_and_times(int fd, mode_t mode, int64_t mtime_nanos)
{
    const struct timespec times[2] = {{INT64_MAX / NANOS, INT64_MAX % NANOS},
                                      {mtime_nanos / NANOS, mtime_nanos % NANOS}};
    return fchmod(fd, mode) == 0 && futimens(fd, times) == 0;
}

/* Creates a file with the content at ``*at``, and advances past that. Returns an errno. */
static int restore_file(int snapshot, off_t *at, int directory, const struct entry *entry, const char *name)
{
    const off_t end = *at + entry->size;
    int error = 0;
    int file = openat(directory, name, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (file < 0)
        return errno;
    while (*at < end && !error) { /* not sendfile, which some file systems lack */
        ssize_t length = pread(snapshot, frame, MIN(end - *at, MAX_FRAME_BYTES), *at);
        if (length <= 0) {
            error = EIO;
            break;
        }
        dirty_bytes = MAX(dirty_bytes, (size_t)length);
        error = write_all(file, frame, length);
        *at += length;
    }
    if (!error && !set_mode_and_times(file, entry->mode & 0777, entry->mtime_nanos))
        error = errno;
    close(file);
    return error;
}

/* Restores the snapshot of a typical compiled program. Returns 0 without consuming the frame for any
   other. The interpreter would have to fork, which takes longer than running the program. */
static int restore_snapshot(int connection, int directory, size_t size)
{
    struct entry root, entry;
    char name[NAME_MAX + 1];
    int fds[MAX_FDS], snapshot = peek_descriptor(connection), error = 0;
    off_t at = lseek(snapshot, 0, SEEK_CUR);
    if (at < 0 || !is_flat_snapshot(snapshot, at)) {
        close(snapshot);
        return 0;
    }
    for (int count = receive_frame(connection, size, fds); count;)
        close(fds[--count]);
    read_entry(snapshot, &at, &root, name);
    while (!error && read_entry(snapshot, &at, &entry, name) && entry.mode)
        error = restore_file(snapshot, &at, directory, &entry, name);
    if (!error && !set_mode_and_times(directory, root.mode & 07777, root.mtime_nanos))
        error = errno;
    close(snapshot);
    send_outcome(connection, error);
    return 1;
}

/* The files of a prepared parent's program, which are written anew for each test case. */
static struct kept_file {
    const char *name;
    const unsigned char *data;
    int size, mode;
} kept_files[MAX_KEPT_FILES];
static int kept_count;

/* The name and the data must stay valid. */
void keep_file(const char *name, const unsigned char *data, int size, int mode)
{
    kept_files[kept_count++] = (struct kept_file){name, data, size, mode};
}

static void write_kept_files(int directory)
{
    static int has_run_case; /* the first one has the files that the executor wrote */
    if (!kept_count || !has_run_case++)
        return;
    for (const struct kept_file *kept = kept_files; kept < kept_files + kept_count; kept++) {
        int file = openat(directory, kept->name, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, kept->mode);
        if (file < 0 || write_all(file, kept->data, kept->size))
            _exit(1);
        close(file);
    }
}

/* Erases earlier tasks' data from the memory that a forked program inherits. Its array must lie where the
   frames of its caller's other calls have been. */
static __attribute__((noinline)) void scrub_memory(void)
{
    unsigned char stack[4 * PATH_MAX];
    explicit_bzero(stack, sizeof stack);
    memset(frame, 0, dirty_bytes);
    dirty_bytes = 0;
}

/* Whether the next frame asks for a fork of the interpreter. The child reads the frame itself. */
static int peek_fork_request(int connection, int directory, struct request *request)
{
    size_t none;
    char head[128] = {0}; /* four lengths and the verb, then the numbers */
    if (!peek_frame(connection, "fork") || recv(connection, head, sizeof head - 1, MSG_PEEK) < 16)
        return 0;
    parse_request_header(request, head + 16, &none, &none);
    write_kept_files(directory);
    scrub_memory();
    start_timing();
    return 1;
}

enum { NEEDS_INTERPRETER, NEEDS_FORK, IS_FORK };

/* Serves until the interpreter must handle the next frame or fork. With ``may_fork``, it forks by itself,
   and returns in the child. ``work``, ``tmp`` and ``shm`` are the working directory, /tmp and /dev/shm.
   ``child`` is the pid of the interpreter's new fork to wait for, if positive. */
int serve(int connection, int work, int tmp, int shm, int child, int may_fork)
{
    static struct request fork_request;
    const int roots[ROOT_COUNT] = {work, tmp, shm};
    int none[MAX_FDS];
    size_t size;
    if (own_schedstat_fd < 0)
        own_schedstat_fd = open("/proc/self/schedstat", O_RDONLY | O_CLOEXEC);
    if (mqueue_fd < 0)
        record_clean_state();
    if (child > 0)
        wait_and_report(connection, roots, child, &fork_request);
    for (;;) {
        if (peek_fork_request(connection, work, &fork_request)) {
            if (!may_fork || (child = fork()) < 0) /* the interpreter also reports a failure */
                return NEEDS_FORK;
            if (!child)
                return IS_FORK;
            wait_and_report(connection, roots, child, &fork_request);
        } else if ((size = peek_frame(connection, "run")))
            run_program(connection, roots, size);
        else if ((size = peek_frame(connection, "write")) && write_file(connection, work, size))
            continue;
        else if ((size = peek_frame(connection, "link")) && create_link(connection, work, size))
            continue;
        else if ((size = peek_frame(connection, "restore")) && restore_snapshot(connection, work, size))
            continue;
        else if ((size = peek_frame(connection, "wipe")) == EMPTY_WIPE_BYTES && try_clean(roots, 0)) {
            receive_frame(connection, size, none);
            send_frame(connection, -1, "clean", NULL, NULL, 0);
        } else
            return NEEDS_INTERPRETER;
    }
}

/* -- a prepared parent (see prepared_parent.py) --------------------------------------------- */

static int signal_scope_fd;

/* Moves the environment out of ``frame`` and ``words``, which the next request uses. Returns 0 on failure. */
static int copy_environment(void)
{
    char **copy;
    size_t count = 0;
    while (environ[count])
        count++;
    if (!(copy = calloc(count + 1, sizeof *copy)))
        return 0;
    while (count--)
        if (!(copy[count] = strdup(environ[count])))
            return 0;
    environ = copy;
    return 1;
}

/* Enters a new Landlock domain, from which no signal reaches a process outside. Returns 0 on failure. */
static int confine_signals(void)
{
    return syscall(LANDLOCK_RESTRICT_SELF_SYSCALL, signal_scope_fd, 0) == 0;
}

/* Gives this fork what the init has by being pid 1. Returns 0 on failure. */
int become_parent(void)
{
    const uint64_t ruleset[3] = {0, 0, LANDLOCK_SCOPE_SIGNAL};
    own_schedstat_fd = mqueue_fd = -1; /* ``take_fork_request`` has closed them */
    signal_scope_fd = syscall(LANDLOCK_CREATE_RULESET_SYSCALL, ruleset, sizeof ruleset, 0);
    return confine_signals() && copy_environment() && prctl(PR_SET_DUMPABLE, 0, 0, 0, 0) == 0 &&
           prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0;
}

/* Like ``serve``. Returns 1 in a fork that has become a test case, and 0 if the parent must end. */
int serve_cases(int connection, int work, int tmp, int shm)
{
    if (serve(connection, work, tmp, shm, 0, 1) != IS_FORK)
        return 0;
    if (!confine_signals())
        _exit(126); /* its request is unread, so the parent exits too */
    take_fork_request(connection, work);
    return 1;
}
