# Gives the unused memory of glibc's malloc() back to the kernel, a slice at a time.
#
# malloc_trim() alone does that in one go, and so does free() when the end of the heap becomes
# unused. Either takes about 25 ms for 100 MB. Releasing the GIL would not help, because every other
# thread that allocates waits for the heap's lock meanwhile.
#
# So begin_trim() keeps free() from shrinking the heap. When all is freed, take_unused() allocates
# the unused memory in blocks, the large ones first, and discards the pages of each block.
# end_trim() frees the blocks, and leaves only the small gaps to malloc_trim().
#
# While the blocks are held, other allocations find few gaps, and may have to extend the heap. So a
# Trim holds them only briefly, and none beyond the heap's end. Otherwise the heap's address space
# would grow with each map that is freed.
#
# It reaches only the main arena, which is a server's only one (env/heap.py). With another malloc(),
# every block is outside the heap, so it ends after one block of each size.
#
# Threading: any thread, with a Trim of its own. Only a server's own process may trim in slices.

from libc.stdlib cimport free, malloc

cdef extern from *:
    """
    #ifdef __GLIBC__
    #include <malloc.h>
    #include <sys/auxv.h>
    #include <sys/mman.h>
    #include <unistd.h>
    // The heap lies between the program's own headers and the program break.
    #define marram_heap_start() ((size_t)getauxval(AT_PHDR))
    #define marram_heap_stop() ((size_t)sbrk(0))
    #define marram_trim() ((void)malloc_trim(0))
    #define marram_set_threshold(size) ((void)mallopt(M_TRIM_THRESHOLD, size))
    // Discard the whole pages in [start, stop).
    static void marram_discard(size_t start, size_t stop) {
        size_t mask = (size_t)getpagesize() - 1;
        start = (start + mask) & ~mask;
        (void)madvise((void*)start, (stop & ~mask) - start, MADV_DONTNEED);
    }
    #else
    #define marram_heap_start() 0
    #define marram_heap_stop() 0
    #define marram_trim() ((void)0)
    #define marram_set_threshold(size) ((void)0)
    #define marram_discard(start, stop) ((void)0)
    #endif
    """
    size_t _heap_start "marram_heap_start"() noexcept nogil
    size_t _heap_stop "marram_heap_stop"() noexcept nogil
    void _trim "marram_trim"() noexcept nogil
    void _set_threshold "marram_set_threshold"(int size) noexcept nogil
    void _discard "marram_discard"(size_t start, size_t stop) noexcept nogil

cdef enum:
    _LARGEST = 1 << 22  # the first size of a block, and the bytes of one slice
    _SMALLEST = 1 << 16
    _NO_THRESHOLD = -1
    _THRESHOLD = 32 << 20  # the trim threshold that tune_heap() sets


cdef struct Trim:
    bint in_slices
    void** blocks  # the newest block; each begins with the address of the one before it
    size_t size  # of the next block
    size_t stop  # where the heap ended before the first block; 0 until then


cdef inline Trim begin_trim(bint in_slices) noexcept:
    """Call it before the memory is freed. Without `in_slices`, end_trim() does all the work."""
    if in_slices:
        _set_threshold(_NO_THRESHOLD)
    return Trim(in_slices, NULL, _LARGEST, 0)


cdef inline bint take_unused(Trim* trim) noexcept:
    """Discard one slice of the heap's unused pages. Returns whether more may be left."""
    cdef void** block
    cdef size_t taken = 0
    if not trim.in_slices:
        return False
    trim.stop = trim.stop or _heap_stop()
    while taken < _LARGEST and trim.size >= _SMALLEST:
        block = <void**>malloc(trim.size)
        if _heap_start() < <size_t>block and <size_t>block + trim.size <= trim.stop:
            block[0] = trim.blocks
            trim.blocks = block
            _discard(<size_t>(block + 1), <size_t>block + trim.size)
            taken += trim.size
        else:
            # malloc() has failed or needed new memory, so the heap has no more gaps of this size.
            free(block)
            trim.size //= 8
    return trim.size >= _SMALLEST


cdef inline void end_trim(Trim* trim) noexcept:
    """Free the blocks, and give back all that is still unused."""
    cdef void** block
    while trim.blocks != NULL:
        block = trim.blocks
        trim.blocks = <void**>block[0]
        free(block)
    _trim()
    if trim.in_slices:
        _set_threshold(_THRESHOLD)
