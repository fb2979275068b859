# Gives the unused memory of glibc's malloc() back to the kernel, a slice at a time.
#
# malloc_trim() alone does that in one go, and so does free() when the end of the heap becomes
# unused. Either takes about 25 ms for 100 MB. Releasing the GIL would not help, because every other
# thread that allocates waits for the heap's lock meanwhile.
#
# So a Trim allocates the unused memory in blocks, the large ones first, and discards the pages of
# each block. Some blocks are at the end of the heap, which keeps free() from shrinking the heap.
# end_trim() frees the blocks, and leaves only the small gaps to malloc_trim().
#
# It reaches only the main arena, which is a server's only one (env/heap.py). With another malloc(),
# every block is outside the heap, so a pass ends after one block of each size.
#
# Threading: any thread, with a Trim of its own.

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
    #define marram_discard(start, stop) ((void)0)
    #endif
    """
    size_t _heap_start "marram_heap_start"() noexcept nogil
    size_t _heap_stop "marram_heap_stop"() noexcept nogil
    void _trim "marram_trim"() noexcept nogil
    void _discard "marram_discard"(size_t start, size_t stop) noexcept nogil

cdef enum:
    _LARGEST = 1 << 22  # the first size of a block, and the bytes of one slice
    _SMALLEST = 1 << 16


cdef struct Trim:  # all zeros is a valid start
    void** blocks  # the newest block; each begins with the address of the one before it
    size_t size  # of the next block; below _SMALLEST between two passes
    size_t stop  # where the heap ended when this pass began


cdef inline bint take_unused(Trim* trim) noexcept:
    """Run one slice of a pass over the heap. Returns whether the pass goes on."""
    cdef void** block
    cdef size_t taken = 0
    if trim.size < _SMALLEST:
        trim.size, trim.stop = _LARGEST, _heap_stop()
    while taken < _LARGEST and trim.size >= _SMALLEST:
        taken += trim.size
        block = <void**>malloc(trim.size)
        if block != NULL:
            block[0] = trim.blocks
            trim.blocks = block
            _discard(<size_t>(block + 1), <size_t>block + trim.size)
        # If malloc() needed new memory, then the heap has no more gaps of this size.
        if <size_t>block <= _heap_start() or <size_t>block + trim.size > trim.stop:
            trim.size //= 8
    return trim.size >= _SMALLEST


cdef inline void end_trim(Trim* trim) noexcept:
    """Free the blocks, if there are any, and give back all that is still unused."""
    cdef void** block
    while trim.blocks != NULL:
        block = trim.blocks
        trim.blocks = <void**>block[0]
        free(block)
    _trim()
