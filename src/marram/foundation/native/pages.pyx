# The compiled form of pages.py, which documents it.
#
# Only write_back() releases the GIL. Next to a thread that computes, getting the GIL back takes
# five milliseconds, while copying a block takes three microseconds.

import os

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize

cdef extern from *:
    """
    #ifdef __linux__
    #include <errno.h>
    #include <fcntl.h>
    #include <sys/syscall.h>
    #include <sys/uio.h>
    #include <unistd.h>
    static Py_ssize_t marram_cached(int fd, void* place, size_t size, long long offset) {
        struct iovec part = {place, size};
        /* The kernel takes the offset in two halves. 8 is RWF_NOWAIT. */
        return syscall(SYS_preadv2, fd, &part, 1L, (long)offset, (long)(offset >> 31 >> 1), 8);
    }
    #define marram_expect(fd, size, offset) \
        ((void)posix_fadvise(fd, offset, size, POSIX_FADV_WILLNEED))
    #define marram_read_ahead(fd, is_on) \
        ((void)posix_fadvise(fd, 0, 0, (is_on) ? POSIX_FADV_NORMAL : POSIX_FADV_RANDOM))
    #else
    #define marram_read_ahead(fd, is_on) ((void)0)
    #define marram_cached(fd, place, size, offset) (-1)
    #define marram_expect(fd, size, offset) ((void)0)
    #endif
    #if defined(__LP64__) && defined(SYS_sync_file_range)
    /* Flags: 2 starts writing, 7 also waits for it. The kernel reports a disk error only once, so
       every error counts, except those that mean that the call is not supported here. */
    static int marram_write_back(int fd, long long size, long long offset) {
        if (syscall(SYS_sync_file_range, fd, offset, size, 2L))
            return errno == ENOSYS || errno == EPERM || errno == EBADF || errno == EINVAL
                || errno == ESPIPE ? 0 : errno;
        if (offset >= size && syscall(SYS_sync_file_range, fd, offset - size, size, 7L))
            return errno;
        return 0;
    }
    #else
    #define marram_write_back(fd, size, offset) 0
    #endif
    """
    void _expect "marram_expect"(int fd, Py_ssize_t size, long long offset) noexcept
    void _read_ahead "marram_read_ahead"(int fd, bint is_on) noexcept
    int _write_back "marram_write_back"(int fd, long long size, long long offset) noexcept nogil
    Py_ssize_t _cached "marram_cached"(int fd, void* place, size_t size, long long offset) noexcept


cpdef bytes cached(int fd, Py_ssize_t size, long long offset):
    cdef bytes made = PyBytes_FromStringAndSize(NULL, size)
    return made if _cached(fd, PyBytes_AS_STRING(made), size, offset) == size else b""


cpdef void expect(int fd, Py_ssize_t size, long long offset) noexcept:
    _expect(fd, size, offset)


cpdef void read_ahead(int fd, bint is_on) noexcept:
    _read_ahead(fd, is_on)


cpdef write_back(int fd, Py_ssize_t size, long long offset):
    cdef int error
    with nogil:
        error = _write_back(fd, size, offset)
    if error:
        raise OSError(error, os.strerror(error))
