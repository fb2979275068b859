/* A disk and a wall clock that can fail, for one process and its children. Loaded by LD_PRELOAD.
 *
 * $PROVE_SHIM names a folder with the file `control`, which machine.py maps too, and writes.
 * $PROVE_DATA names the folder whose files are affected; all others are left alone.
 *
 * Before a file changes, a record in the journal says how to undo the change. After a sync, a
 * record says which changes are durable. So machine.py can take back what a power cut would lose.
 * Changes through mmap() and stdio are not seen, nor are those of directories.
 *
 * Every call goes straight to the kernel: dlsym() would deadlock inside some allocators.
 */
#define _GNU_SOURCE
#undef _FILE_OFFSET_BITS
#undef _FORTIFY_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/vfs.h>
#include <time.h>
#include <unistd.h>

_Static_assert(sizeof(off_t) == 8, "needs a 64-bit system");

struct control { int64_t clock_ahead_s, is_full, sync_ms, changes; };
/* A change is followed by `length` old bytes. In the record of a sync, `length` is -1. */
struct record { int64_t number, inode, born_ns, old_size, offset, length; };

static volatile struct control *control;
static char folder[PATH_MAX - 32], data[PATH_MAX];

__attribute__((constructor)) static void start(void) {
    char path[PATH_MAX];
    if (!getenv("PROVE_SHIM") || !getenv("PROVE_DATA")) return;
    snprintf(folder, sizeof folder, "%s", getenv("PROVE_SHIM"));
    snprintf(data, sizeof data, "%s/", getenv("PROVE_DATA"));
    snprintf(path, sizeof path, "%s/control", folder);
    int fd = open(path, O_RDWR | O_CLOEXEC);
    void *mapped = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (mapped == MAP_FAILED) abort();
    control = mapped;
    close(fd);
}

/* -- the journal ------------------------------------------------------------------------------ */

/* Whether `fd` is a file of the data folder. If so, describe it in `found`. */
static int is_data(int fd, struct record *found) {
    struct statx about;
    char link[32], path[PATH_MAX];
    unsigned wanted = STATX_TYPE | STATX_INO | STATX_SIZE | STATX_BTIME;
    if (!control || syscall(SYS_statx, fd, "", AT_EMPTY_PATH, wanted, &about)) return 0;
    if (!S_ISREG(about.stx_mode)) return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t size = readlink(link, path, sizeof path);
    if (size < (ssize_t)strlen(data) || memcmp(path, data, strlen(data))) return 0;
    /* A new file may get the inode of a deleted one: the time of birth tells them apart. */
    int64_t born_ns = about.stx_btime.tv_sec * 1000000000LL + about.stx_btime.tv_nsec;
    *found = (struct record){.inode = about.stx_ino, .born_ns = born_ns, .old_size = about.stx_size};
    return 1;
}

static int64_t next_number(void) { return __atomic_add_fetch(&control->changes, 1, __ATOMIC_SEQ_CST); }

/* Each process has its own journal, so a record that SIGKILL tears is the last of its file. */
static void append(const void *record, size_t size) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/journal.%d", folder, getpid());
    int fd = open(path, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    if (syscall(SYS_write, fd, record, size) != (long)size) abort();
    close(fd);
}

/* Journal a change of [offset, stop). Returns -1 and sets errno if the disk has no room for it. */
static int change(int fd, struct record file, int64_t offset, int64_t stop) {
    char link[32];
    if (control->is_full && stop > file.old_size) return errno = ENOSPC, -1;
    int64_t length = (stop < file.old_size ? stop : file.old_size) - offset;
    struct record *record = malloc(sizeof file + (length > 0 ? length : 0));
    if (!record) abort();
    file.number = next_number();
    file.offset = offset;
    if (length > 0) {
        snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
        int reader = open(link, O_RDONLY | O_CLOEXEC); /* `fd` may be write-only */
        if ((file.length = pread(reader, record + 1, length, offset)) < 0) abort();
        close(reader);
    }
    *record = file;
    append(record, sizeof file + file.length);
    free(record);
    return 0;
}

static int synced(int fd, long call) {
    struct record file;
    if (!is_data(fd, &file)) return syscall(call, fd);
    file.number = next_number(); /* a change that begins later may miss this sync */
    file.length = -1;
    /* In steps, so that a sync which hangs ends when the disk is repaired. */
    for (int64_t waited_ms = 0; waited_ms < control->sync_ms; waited_ms += 10) usleep(10000);
    if (syscall(call, fd)) return -1;
    append(&file, sizeof file);
    return 0;
}

/* -- files ------------------------------------------------------------------------------------ */

ssize_t write(int fd, const void *bytes, size_t size) {
    struct record file;
    if (is_data(fd, &file)) {
        int64_t offset = fcntl(fd, F_GETFL) & O_APPEND ? file.old_size : lseek(fd, 0, SEEK_CUR);
        if (change(fd, file, offset, offset + size)) return -1;
    }
    return syscall(SYS_write, fd, bytes, size);
}

ssize_t pwrite(int fd, const void *bytes, size_t size, off_t offset) {
    struct record file;
    if (is_data(fd, &file) && change(fd, file, offset, offset + size)) return -1;
    return syscall(SYS_pwrite64, fd, bytes, size, offset);
}

ssize_t pwritev2(int fd, const struct iovec *pieces, int count, off_t offset, int flags) {
    struct record file;
    int64_t stop = offset;
    for (int at = 0; at < count; at++) stop += pieces[at].iov_len;
    if (is_data(fd, &file) && change(fd, file, offset, stop)) return -1;
    return syscall(SYS_pwritev2, fd, pieces, count, offset, 0L, flags);
}

ssize_t pwritev(int fd, const struct iovec *pieces, int count, off_t offset) {
    return pwritev2(fd, pieces, count, offset, 0);
}

int ftruncate(int fd, off_t size) {
    struct record file;
    if (is_data(fd, &file) && change(fd, file, size, file.old_size)) return -1;
    return syscall(SYS_ftruncate, fd, size);
}

int posix_fallocate(int fd, off_t offset, off_t size) {
    struct record file;
    if (is_data(fd, &file) && change(fd, file, file.old_size, offset + size)) return errno;
    return syscall(SYS_fallocate, fd, 0, offset, size) ? errno : 0;
}

int fsync(int fd) { return synced(fd, SYS_fsync); }
int fdatasync(int fd) { return synced(fd, SYS_fdatasync); }

int fstatvfs(int fd, struct statvfs *found) {
    struct statfs disk;
    if (syscall(SYS_fstatfs, fd, &disk)) return -1;
    if (control && control->is_full) disk.f_bfree = disk.f_bavail = 0;
    *found = (struct statvfs){
        .f_bsize = disk.f_bsize, .f_frsize = disk.f_frsize, .f_blocks = disk.f_blocks,
        .f_bfree = disk.f_bfree, .f_bavail = disk.f_bavail, .f_files = disk.f_files,
        .f_ffree = disk.f_ffree, .f_favail = disk.f_ffree, .f_namemax = disk.f_namelen,
    };
    return 0;
}

#ifdef __GLIBC__ /* glibc has a second name for these functions */
#define ALIAS(name, of) __asm__(".globl " #name "\n.type " #name ", %function\n.set " #name ", " #of)
ALIAS(pwrite64, pwrite);
ALIAS(pwritev64, pwritev);
ALIAS(pwritev64v2, pwritev2);
ALIAS(ftruncate64, ftruncate);
ALIAS(posix_fallocate64, posix_fallocate);
ALIAS(fstatvfs64, fstatvfs);
#endif

/* -- the wall clock --------------------------------------------------------------------------- */

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (syscall(SYS_clock_gettime, clock, now)) return -1;
    int is_wall = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE;
    if (control && is_wall) now->tv_sec += control->clock_ahead_s;
    return 0;
}

int gettimeofday(struct timeval *restrict found, void *restrict zone) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (zone) memset(zone, 0, sizeof(struct timezone));
    *found = (struct timeval){now.tv_sec, now.tv_nsec / 1000};
    return 0;
}

time_t time(time_t *found) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return found ? *found = now.tv_sec : now.tv_sec;
}

/* -- for machine.py, which loads this library without $PROVE_SHIM ------------------------------ */

/* A file's time of birth, as the journal has it. */
int64_t born_ns(int fd) {
    struct statx about;
    if (syscall(SYS_statx, fd, "", AT_EMPTY_PATH, STATX_BTIME, &about)) return -1;
    return about.stx_btime.tv_sec * 1000000000LL + about.stx_btime.tv_nsec;
}
