# Frees much memory in short steps. free() gives up to 64 MB back to the kernel at once, which takes
# 15 ms, and other threads wait for locks of malloc and of the kernel meanwhile. So the pages are
# dropped first, a few at a time, and a thread that waits for the processor gets it in between.
#
# Not here: which memory is freed in the background (elements.pyx).
# Threading: any thread.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.dict cimport PyDict_Next
from cpython.object cimport PyObject
from libc.stdlib cimport free, qsort, realloc
from posix.mman cimport MADV_DONTNEED, madvise

from marram.foundation.native.pieces cimport sized

cdef extern from "Python.h":
    Py_ssize_t Py_REFCNT(PyObject* it) noexcept
    bint PyGILState_Check() noexcept nogil

cdef extern from "<sched.h>" nogil:
    int sched_yield()

cdef enum:
    _PAGE_BYTES = 1 << 16  # a multiple of any page's size
    _DROPPED_BYTES = 1 << 20
    _GAP_BYTES = 1 << 16  # blocks that begin further apart are not taken for neighbours
    FEW_BLOCKS = 256  # so many are freed in well under a millisecond


cdef inline void drop_pages(void* memory, size_t size) noexcept nogil:
    """Give the pages of memory that is about to be freed back to the kernel."""
    cdef size_t at = (<size_t>memory // _PAGE_BYTES + 1) * _PAGE_BYTES
    cdef size_t stop = (<size_t>memory + size) // _PAGE_BYTES * _PAGE_BYTES
    while at < stop:
        madvise(<void*>at, min(stop - at, <size_t>_DROPPED_BYTES), MADV_DONTNEED)
        at += _DROPPED_BYTES
        if at < stop and not PyGILState_Check():
            sched_yield()


cdef inline int _by_address(const void* one, const void* other) noexcept nogil:
    cdef size_t first = (<const size_t*>one)[0], second = (<const size_t*>other)[0]
    return (first > second) - (first < second)


cdef inline void free_blocks(size_t* addresses, size_t count) noexcept nogil:
    """Free small blocks of malloc. This sorts the array.

    Only the owner of memory may drop its pages. So neighbours are freed except for the first, which
    realloc() then extends over them. If it moves the block instead, their pages merely stay.
    """
    cdef size_t at = 0, first, size
    cdef void* joined
    qsort(addresses, count, sizeof(size_t), _by_address)
    while at < count:
        first, size = addresses[at], 0
        at += 1
        while at < count and size < _DROPPED_BYTES and addresses[at] - first - size < _GAP_BYTES:
            size = addresses[at] - first
            free(<void*>addresses[at])
            at += 1
        joined = realloc(<void*>first, size) if size > 2 * _PAGE_BYTES else NULL
        if joined is not NULL:
            drop_pages(joined, size)
        free(<void*>first if joined is NULL else joined)


cdef inline bint free_listed(list blocks) except -1:
    """free_blocks() of a list of addresses, without the GIL. An address of 0 is skipped."""
    cdef size_t* addresses = <size_t*>sized(NULL, (len(blocks) + 1) * sizeof(size_t))
    cdef size_t address, count = 0
    for address in blocks:
        addresses[count] = address
        count += address != 0
    with nogil:
        free_blocks(addresses, count)
        free(addresses)
    return True


cdef inline PyObject* key_of_unused(dict values) noexcept:
    """The key of a value that nothing but the dict refers to, or NULL."""
    cdef Py_ssize_t at = 0
    cdef PyObject* key
    cdef PyObject* data
    while PyDict_Next(values, &at, &key, &data):
        if Py_REFCNT(data) == 1:
            return key
    return NULL


cdef inline bint free_unused(dict values) except -1:
    """Free one such value, which is bytes, its pages without the GIL; False if there was none."""
    cdef PyObject* key = key_of_unused(values)
    if key is NULL:
        return False
    data = values.pop(<object>key)
    cdef char* start = PyBytes_AS_STRING(data)
    cdef size_t size = PyBytes_GET_SIZE(data)
    with nogil:
        drop_pages(start, size)
    return True
