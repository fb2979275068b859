# Frees much memory in short steps. free() gives up to 64 MB back to the kernel at once, which takes
# 15 ms, and other threads wait for locks of malloc and of the kernel meanwhile. So the pages are
# dropped first, a few at a time.
#
# Not here: which memory is freed in the background (elements.pyx).
# Threading: any thread, also without the GIL.

from libc.stdlib cimport free, qsort, realloc
from posix.mman cimport MADV_DONTNEED, madvise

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
