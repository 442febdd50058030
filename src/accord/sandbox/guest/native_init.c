/* The init's hands for what every task needs: runs programs, and sees that a box is still as new.

   The init is an interpreter (init.py), which can do all of this itself where there is no compiler.
   ``serve`` answers the executor's frames (frames.py) for it, and comes back when the next one is
   for the interpreter. A program shares the init's memory until it is there (vfork), so nothing is
   copied, and nothing but the program itself is executed. What is done, and said, is what the init
   does and says. */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <sys/xattr.h>
#include <time.h>
#include <unistd.h>

#define BUSY_TRIES 50
#define FLUSH_SIGNAL 63 /* see command.py */
#define FLUSH_TIME 200000 /* microseconds */
#define LARGEST_FRAME 65600 /* as long as a part of a file; a longer one is the interpreter's */
#define ROOTS 3
#define FDS 4 /* stdin, stdout, stderr, and one to be told of the end by */
#define MOST_REMOVED 100 /* files; it may take the interpreter too long to empty the box */
#define EMPTY_WIPE 16 /* bytes of that frame where no file stays */
#define TABLES 5
#define LARGEST_TABLE 4096

/* -- frames -------------------------------------------------------------------------------- */

static unsigned char frame[LARGEST_FRAME + 1];
static size_t written; /* bytes of it that were in use since a program was forked from us */
static char *words[LARGEST_FRAME / 4 + 4];

static uint32_t number_at(const unsigned char *at)
{
    return (uint32_t)at[0] << 24 | (uint32_t)at[1] << 16 | (uint32_t)at[2] << 8 | at[3];
}

static unsigned char *put_number(unsigned char *at, uint32_t number)
{
    for (int shift = 24; shift >= 0; shift -= 8)
        *at++ = number >> shift;
    return at;
}

/* The length of the next frame with its head, where it has that verb; it stays unread. */
static size_t next_is(int connection, const char *verb)
{
    unsigned char head[16]; /* two lengths and the longest verb */
    size_t length = strlen(verb), size;
    ssize_t got;
    do
        got = recv(connection, head, sizeof head, MSG_PEEK);
    while (got < 0 && errno == EINTR);
    if (got < (ssize_t)(8 + length) || number_at(head + 4) != length)
        return 0;
    size = 4 + (size_t)number_at(head);
    return !memcmp(head + 8, verb, length) && size <= LARGEST_FRAME ? size : 0;
}

/* Takes a frame of that size, and at most FDS descriptors beside it: how many came. */
static int take(int connection, size_t size, int *fds)
{
    union {
        struct cmsghdr head;
        char room[CMSG_SPACE(FDS * sizeof(int))];
    } beside;
    int count = 0;
    if (written < size)
        written = size;
    for (size_t at = 0; at < size;) {
        struct iovec part = {frame + at, size - at};
        struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1};
        struct cmsghdr *head;
        ssize_t got;
        message.msg_control = &beside;
        message.msg_controllen = sizeof beside;
        got = recvmsg(connection, &message, MSG_CMSG_CLOEXEC);
        if (got < 0 && errno == EINTR)
            continue;
        if (got <= 0)
            _exit(0); /* the executor is gone */
        head = CMSG_FIRSTHDR(&message);
        if (head && head->cmsg_level == SOL_SOCKET && head->cmsg_type == SCM_RIGHTS && !count) {
            count = (head->cmsg_len - CMSG_LEN(0)) / sizeof(int);
            memcpy(fds, CMSG_DATA(head), count * sizeof(int));
        }
        at += got;
    }
    return count;
}

/* Sends a verb with numbers, and a descriptor where it is not -1. */
static void say(int connection, int fd, const char *verb, const unsigned long *numbers, int count)
{
    union {
        struct cmsghdr head;
        char room[CMSG_SPACE(sizeof(int))];
    } beside = {0};
    unsigned char text[256], *at = put_number(text + 4, strlen(verb));
    struct iovec part = {text, 0};
    struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1};
    at = (unsigned char *)stpcpy((char *)at, verb);
    for (int index = 0; index < count; index++) {
        int length = sprintf((char *)at + 4, "%lu", numbers[index]);
        at = put_number(at, length) + length;
    }
    part.iov_len = at - text;
    put_number(text, part.iov_len - 4);
    if (fd >= 0) {
        message.msg_control = &beside;
        message.msg_controllen = sizeof beside;
        beside.head = (struct cmsghdr){
            .cmsg_len = CMSG_LEN(sizeof fd), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS};
        memcpy(CMSG_DATA(&beside.head), &fd, sizeof fd);
    }
    if (sendmsg(connection, &message, MSG_NOSIGNAL) < 0)
        _exit(0);
}

/* -- its time ------------------------------------------------------------------------------- */

static volatile unsigned long began, most; /* microseconds: when the program began, and may last */
static int quick; /* ms: a program that is over by then is not told of before its end */
static volatile pid_t timed;
static volatile int flushes; /* the program is asked to write what it holds back, before it is killed */
static int wire; /* the connection */

/* Whether a fork has not yet read what it is to do: the next program must not find that. */
static int is_unread(void)
{
    char head[12];
    ssize_t got = recv(wire, head, sizeof head, MSG_PEEK | MSG_DONTWAIT);
    return got > 0 && memmem(head, got, "fork", 4);
}

static unsigned long now(void)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000UL + time.tv_nsec / 1000;
}

/* Programs can send the signal too, so it only tells to look at the clock. */
static void end_in_time(int number)
{
    unsigned long used = now() - began;
    (void)number;
    if (timed <= 0 || used < most || is_unread())
        return;
    if (!flushes || used >= most + FLUSH_TIME)
        kill(timed, SIGKILL);
    else if (flushes == 1) {
        flushes = 2;
        kill(timed, FLUSH_SIGNAL);
    }
}

/* The executor may be too busy to end a program in time. */
static void limit_time(pid_t pid)
{
    struct sigaction action = {.sa_handler = end_in_time, .sa_flags = SA_RESTART};
    unsigned long used = now() - began, left = used < most ? most - used : 1;
    struct itimerval timer = {.it_value = {left / 1000000, left % 1000000},
                              .it_interval = {0, FLUSH_TIME}};
    timed = pid;
    sigaction(SIGALRM, &action, NULL);
    setitimer(ITIMER_REAL, &timer, NULL);
}

static unsigned long time_used(void)
{
    static const struct itimerval none;
    unsigned long used = now() - began;
    timed = 0;
    setitimer(ITIMER_REAL, &none, NULL);
    return used;
}

/* -- becoming the program ------------------------------------------------------------------- */

struct request {
    int waits, last, recorded, fds[3], record;
    char **argv, **env, **limits;
};

static void read_counts(struct request *made, char *word, size_t *argc, size_t *envc)
{
    *argc = strtoul(word, &word, 10);
    *envc = strtoul(word, &word, 10);
    made->waits = strtoul(word, &word, 10) != 0;
    made->last = strtoul(word, &word, 10);
    made->recorded = strtoul(word, &word, 10) != 0;
    most = strtoul(word, &word, 10);
    quick = strtoul(word, &word, 10);
}

/* The words of a frame end where the next one's length begins, which is below 2^24: with a NUL. */
static struct request read_request(size_t size)
{
    struct request made = {.argv = words};
    size_t at = 4 + 4 + 3, seen = 0, argc = 0, envc = 0;
    char **next = words;
    frame[size] = 0;
    while (at + 4 <= size) {
        size_t length = number_at(frame + at);
        char *word = (char *)frame + at + 4;
        if (length > size - at - 4)
            _exit(1);
        at += 4 + length;
        if (!seen++) {
            read_counts(&made, word, &argc, &envc);
            continue;
        }
        *next++ = word;
        if (seen == argc + 1) {
            *next++ = NULL;
            made.env = next;
        }
        if (seen == argc + envc + 1) {
            *next++ = NULL;
            made.limits = next;
        }
    }
    *next = NULL;
    if (!argc || !made.limits)
        _exit(1);
    return made;
}

static int failed(const char *what)
{
    dprintf(2, "accord: the program could not be started: %s: %s\n", what, strerror(errno));
    return 126;
}

/* Never above the hard limit that is there. */
static int limited(char **limits)
{
    for (; *limits; limits++) {
        struct rlimit now, wanted;
        char *end;
        int number = (int)strtol(*limits, &end, 10);
        wanted.rlim_cur = strtoull(end, &end, 10);
        wanted.rlim_max = strtoull(end, &end, 10);
        if (getrlimit(number, &now) != 0)
            return 0;
        if (now.rlim_max < wanted.rlim_max)
            wanted.rlim_max = now.rlim_max;
        if (wanted.rlim_max < wanted.rlim_cur)
            wanted.rlim_cur = wanted.rlim_max;
        if (setrlimit(number, &wanted) != 0)
            return 0;
    }
    return 1;
}

static int run(const char *path, char **argv, char **env)
{
    for (int tries = 0; tries < BUSY_TRIES; tries++) {
        execve(path, argv, env);
        if (errno != ETXTBSY)
            break;
    }
    return errno;
}

static const char *path_of(char **env)
{
    for (; *env; env++)
        if (!strncmp(*env, "PATH=", 5))
            return *env + 5;
    return "/bin:/usr/bin";
}

/* Along the program's own PATH; a name that is there but cannot be run says more than one that is
   not. No shell is asked about files without a format. */
static int search(char **argv, char **env)
{
    const char *at = path_of(env);
    size_t name = strlen(argv[0]);
    int missing = ENOENT, worse = 0;
    if (strchr(argv[0], '/') || !name)
        return run(argv[0], argv, env);
    for (;;) {
        char path[PATH_MAX];
        size_t length = strcspn(at, ":");
        int error = ENAMETOOLONG;
        if (length + name + 2 <= sizeof path) {
            memcpy(path, at, length);
            if (length && path[length - 1] != '/')
                path[length++] = '/';
            memcpy(path + length, argv[0], name + 1);
            error = run(path, argv, env);
        }
        if (error == ENOENT || error == ENOTDIR)
            missing = error;
        else if (!worse)
            worse = error;
        at += strcspn(at, ":");
        if (!*at++)
            return worse ? worse : missing;
    }
}

/* What the init treats otherwise than programs expect. Handlers end with the exec by themselves. */
static void forget_signals(void)
{
    static const unsigned long none[1];
    signal(SIGPIPE, SIG_DFL);
    signal(SIGXFSZ, SIG_DFL);
    signal(SIGINT, SIG_DFL);
    signal(SIGALRM, SIG_DFL);
    syscall(SYS_rt_sigprocmask, SIG_SETMASK, none, NULL, 8);
}

/* The executor puts this process into its control group, and then says "go". */
static int may_go(int connection)
{
    char go[10];
    int self = (int)syscall(SYS_pidfd_open, getpid(), 0);
    say(connection, self, "ready", NULL, 0);
    return recv(connection, go, sizeof go, MSG_WAITALL) == sizeof go;
}

/* In the child, which must not return, nor change what the init will look at. */
static int become(int connection, int folder, const struct request *wanted)
{
    int error;
    for (int number = 0; number < 3; number++)
        if (dup2(wanted->fds[number], number) < 0)
            return failed("descriptors");
    umask(022);
    setsid();
    if (wanted->waits && !may_go(connection)) /* before the limit of open files holds */
        return failed("the executor");
    if (!limited(wanted->limits))
        return failed("limits");
    if (fchdir(folder) != 0)
        return failed("work directory");
    forget_signals();
    /* Last, as that number may have been something of ours; with its own number it stays as it is. */
    if (wanted->recorded && (dup2(wanted->record, 3) < 0 || fcntl(3, F_SETFD, 0) < 0))
        return failed("descriptors");
    began = now(); /* in the init's memory */
    error = search(wanted->argv, wanted->env);
    dprintf(2, "accord: cannot run '%s': %s\n", wanted->argv[0], strerror(error));
    return error == ENOENT ? 127 : 126;
}

/* No handler of the init may run in the child, whose memory is the init's. */
static pid_t forked(int connection, int folder, const struct request *wanted)
{
    unsigned long all = ~0UL, before;
    pid_t pid;
    syscall(SYS_rt_sigprocmask, SIG_SETMASK, &all, &before, 8);
    pid = vfork();
    if (pid == 0)
        _exit(become(connection, folder, wanted));
    syscall(SYS_rt_sigprocmask, SIG_SETMASK, &before, NULL, 8);
    return pid;
}

/* -- its end -------------------------------------------------------------------------------- */

struct used {
    unsigned long status, micros, rss, wall;
};

static pid_t reap(int options, int *status, struct used *used)
{
    struct rusage usage;
    pid_t pid = wait4(-1, status, options | __WALL, &usage);
    if (pid > 0) {
        used->micros += (usage.ru_utime.tv_sec + usage.ru_stime.tv_sec) * 1000000UL +
                        usage.ru_utime.tv_usec + usage.ru_stime.tv_usec;
        if ((unsigned long)usage.ru_maxrss > used->rss)
            used->rss = usage.ru_maxrss;
    }
    return pid;
}

/* Ends whatever is left in the box: all of it is below the init, so without children it is alone.
   One sweep is enough: the kernel lets no process fork that has a signal waiting. */
static void end_the_rest(struct used *used)
{
    int status;
    pid_t pid;
    while ((pid = reap(WNOHANG, &status, used)) > 0)
        ;
    if (pid == 0) {
        kill(-1, SIGKILL);
        while (reap(0, &status, used) > 0 || errno == EINTR)
            ;
    }
}

/* The executor gets hold of a program that lasts, where it does not have it already. */
static void await(int connection, pid_t pid, int known, struct used *used)
{
    int status = 0;
    pid_t found;
    if (!known) {
        struct pollfd end = {.fd = (int)syscall(SYS_pidfd_open, pid, 0), .events = POLLIN};
        if (poll(&end, 1, quick) <= 0) /* also where a program's signals disturb us */
            say(connection, end.fd, "ready", NULL, 0);
        close(end.fd);
    }
    do
        found = reap(0, &status, used);
    while (found != pid && (found > 0 || errno == EINTR));
    if (is_unread())
        _exit(1); /* somebody else killed it that early */
    used->wall = time_used();
    used->status = status;
    end_the_rest(used);
}

/* -- a box that is still as new ------------------------------------------------------------- */

static const mode_t modes[ROOTS] = {0755, 01777, 01777};
static const char *const tables[TABLES] = {"/proc/sysvipc/shm", "/proc/sysvipc/sem",
                                           "/proc/sysvipc/msg", "/proc/self/net/dev",
                                           "/proc/self/net/unix"};
static char fresh[TABLES][LARGEST_TABLE];
static ssize_t lengths[TABLES];
static int opened[TABLES], queues = -1;

/* Remembers what new looks like; to be called before any program has run. */
static void remember(void)
{
    queues = open("/dev/mqueue", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    for (int index = 0; index < TABLES; index++) {
        opened[index] = open(tables[index], O_RDONLY | O_CLOEXEC);
        lengths[index] = pread(opened[index], fresh[index], LARGEST_TABLE, 0);
    }
}

/* Removes up to that many files; folders are the interpreter's, which reads from where we leave it. */
static int is_empty(int folder, int removes)
{
    char entries[1024];
    long got, names = 0;
    while ((got = syscall(SYS_getdents64, folder, entries, sizeof entries)) > 0)
        for (long at = 0; at < got; names++) {
            const char *name = entries + at + 19;
            int dots = !strcmp(name, ".") || !strcmp(name, "..");
            if (!dots && removes > 0 && unlinkat(folder, name, 0) == 0) {
                removes--;
                names--;
            }
            at += *(unsigned short *)(entries + at + 16); /* d_reclen */
        }
    return lseek(folder, 0, SEEK_SET) == 0 && got == 0 && names == 2;
}

/* Attributes, mode and times of a root were the program's to change. */
static int as_made(int root, mode_t mode)
{
    return flistxattr(root, NULL, 0) == 0 && fchmod(root, mode) == 0 && futimens(root, NULL) == 0;
}

/* Whether nothing needs to be emptied from that root on, and all else is as it was; if not, the
   interpreter wipes. */
static int is_new(const int *roots, int first)
{
    struct used used = {0};
    char now[LARGEST_TABLE];
    end_the_rest(&used);
    for (int index = first; index < ROOTS; index++)
        if (!is_empty(roots[index], MOST_REMOVED) || !as_made(roots[index], modes[index]))
            return 0;
    if (queues < 0 || !is_empty(queues, 0))
        return 0;
    if (chmod("/dev/pts", 0755) != 0 || chmod("/dev/pts/ptmx", 0666) != 0) /* terminals */
        return 0;
    for (int index = 0; index < TABLES; index++) {
        ssize_t length = pread(opened[index], now, LARGEST_TABLE, 0);
        if (length < 0 || length != lengths[index] || memcmp(now, fresh[index], length))
            return 0;
    }
    return 1;
}

/* -- what the executor asks for --------------------------------------------------------------- */

/* Sees a program to its end, and tells of it. */
static void watch(int connection, const int *roots, pid_t pid, const struct request *wanted)
{
    struct used used = {.status = 126 << 8};
    unsigned long numbers[5];
    if (pid > 0)
        await(connection, pid, wanted->waits, &used);
    numbers[0] = used.status;
    numbers[1] = used.micros;
    numbers[2] = used.rss;
    numbers[3] = wanted->last && is_new(roots, wanted->last - 1);
    numbers[4] = used.wall;
    say(connection, -1, "done", numbers, 5);
}

static void run_program(int connection, const int *roots, size_t size)
{
    int fds[FDS], count = take(connection, size, fds), null = -1;
    struct request wanted = read_request(size);
    pid_t pid;
    if (wanted.recorded && count)
        wanted.record = fds[--count];
    if (count < 2)
        _exit(1);
    if (count == 2)
        null = open("/dev/null", O_RDONLY | O_CLOEXEC);
    wanted.fds[0] = count == 2 ? null : fds[0];
    memcpy(wanted.fds + 1, fds + count - 2, 2 * sizeof(int));
    began = now();
    flushes = wanted.recorded;
    pid = forked(connection, roots[0], &wanted);
    if (pid > 0)
        limit_time(pid);
    else
        dprintf(fds[count - 1], "accord: the program could not be started: %s\n", strerror(errno));
    if (null >= 0)
        close(null);
    if (wanted.recorded)
        close(wanted.record);
    while (count)
        close(fds[--count]);
    watch(connection, roots, pid, &wanted);
}

/* Writes a new file of the work directory; 0 where it is in a folder, or there already. */
static int write_file(int connection, int folder, size_t size)
{
    int none[FDS], file, error = 0;
    size_t length, name = 4 + 4 + 5 + 4;
    char path[NAME_MAX + 1] = {0};
    mode_t mode;
    unsigned char head[NAME_MAX + 64] = {0};
    if (size >= sizeof head || recv(connection, head, size, MSG_PEEK) != (ssize_t)size)
        return 0;
    length = number_at(head + name - 4);
    if (!length || length > NAME_MAX || name + length + 4 > size)
        return 0;
    memcpy(path, head + name, length);
    mode = strtoul((char *)head + name + length + 4, NULL, 10) & 0777;
    if (strlen(path) != length || strchr(path, '/') || !strcmp(path, ".") || !strcmp(path, ".."))
        return 0;
    file = openat(folder, path, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (file < 0)
        return 0;
    fchmod(file, mode);
    take(connection, size, none);
    while ((size = next_is(connection, "data"))) {
        take(connection, size, none);
        for (size_t at = 16; at < size && !error;) {
            ssize_t done = write(file, frame + at, size - at);
            error = done < 0 ? errno : 0;
            at += done;
        }
    }
    if (!(size = next_is(connection, "end")))
        _exit(1);
    take(connection, size, none);
    close(file);
    say(connection, -1, !error ? "ok" : error == ENOSPC ? "full" : "fail", NULL, 0);
    return 1;
}

/* Leaves nothing of a task in the memory that a program gets. */
static void forget(void)
{
    unsigned char stack[4 * PATH_MAX];
    explicit_bzero(stack, sizeof stack);
    memset(frame, 0, written);
    written = 0;
}

/* Whether the next program is to be a fork of the interpreter, which reads the frame itself. */
static int asks_for_fork(int connection, struct request *wanted)
{
    size_t none;
    char head[128] = {0}; /* four lengths and the verb, then the numbers */
    if (!next_is(connection, "fork") || recv(connection, head, sizeof head - 1, MSG_PEEK) < 16)
        return 0;
    read_counts(wanted, head + 16, &none, &none);
    flushes = wanted->recorded;
    forget();
    began = now();
    return 1;
}

/* Comes back with 1 when the interpreter is to fork, and with 0 when the next frame is for it.
   ``roots`` are the work directory, /tmp and /dev/shm; ``fork`` is the fork, if there is a new one. */
int serve(int connection, int work, int tmp, int shm, int fork)
{
    static struct request forks;
    const int roots[ROOTS] = {work, tmp, shm};
    int none[FDS];
    size_t size;
    wire = connection;
    if (queues < 0)
        remember();
    if (fork > 0) {
        limit_time(fork);
        watch(connection, roots, fork, &forks);
    }
    for (;;) {
        if (asks_for_fork(connection, &forks))
            return 1;
        if ((size = next_is(connection, "run")))
            run_program(connection, roots, size);
        else if ((size = next_is(connection, "write")) && write_file(connection, work, size))
            continue;
        else if ((size = next_is(connection, "wipe")) == EMPTY_WIPE && is_new(roots, 0)) {
            take(connection, size, none);
            say(connection, -1, "clean", NULL, 0);
        } else
            return 0;
    }
}
