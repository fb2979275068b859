# The allocator for items. An item is stored in a slab, with other items of the same size. Only the
# largest items are allocated one by one.
#
# For example, a key of 16 bytes with a value of 100 takes 4 + 16 + 100 = 120 bytes, or 15 words.
# A slab of 32 KiB has 272 places of that size. Slabs are aligned to their size, so masking an
# item's address gives its slab.
#
# A slab that is less than a quarter full moves its items to other slabs, if those have enough room,
# and gives its memory back. In the example that takes fewer than 68 items, and more than 136 free
# places elsewhere. So any Item may move when one is freed, and a change must free its item last.
#
# Unless the map is small, its slabs use huge pages if the kernel has them. The kernel clears those
# in half the time or less, and a lookup avoids a TLB miss. Redis does without them because it
# forks, and would then copy 2 MiB for each byte written. marram does not fork.
#
# Not here: updating the pointers to a moved item, and releasing the object that a freed item
# refers to (map.pxd).
# Threading: under the map's lock.

from cpython.mem cimport PyMem_Calloc, PyMem_Free, PyMem_Malloc, PyMem_Realloc
from cpython.ref cimport Py_INCREF
from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memcpy, memset

from marram.foundation.native.items cimport (
    HAS_DEADLINE, IS_EXTERNAL, IS_FREE, Item, external_of, must_allocate, set_key, value_of, words,
    words_of,
)

cdef extern from *:
    """
    #include <stdint.h>
    #include <sys/mman.h>
    #define MARRAM_HUGE ((size_t)2 << 20)
    // Reserve address space aligned to `unit`, or return NULL. A page gets memory when written.
    static void *marram_map(size_t size, size_t unit) {
        char *found = mmap(NULL, size + unit, PROT_READ | PROT_WRITE,
                           MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
        if (found == MAP_FAILED)
            return NULL;
        size_t before = (unit - (uintptr_t)found % unit) % unit;
        if (before)
            munmap(found, before);
        if (before < unit)
            munmap(found + before + size, unit - before);
        return found + before;
    }
    #ifdef __linux__
    // The kernel rebuilds huge pages in the background. It must not do so where memory was given
    // back, until some of that memory is in use again.
    #define marram_advise(place, advice) \
        ((void)madvise((char*)place - (size_t)place % MARRAM_HUGE, MARRAM_HUGE, advice))
    #define marram_give_back(place, size) \
        (marram_advise(place, MADV_NOHUGEPAGE), (void)madvise(place, size, MADV_DONTNEED))
    #define marram_take_back(place) marram_advise(place, MADV_HUGEPAGE)
    #define marram_have(place, size) \
        ((void)madvise(place, size, MADV_HUGEPAGE), \
         (void)madvise(place, size, 23))  /* POPULATE_WRITE, 5.14 */
    #else
    #define marram_give_back(place, size) ((void)0)
    #define marram_take_back(place) ((void)0)
    #define marram_have(place, size) ((void)0)
    #endif
    """
    void* _map "marram_map"(size_t size, size_t unit) noexcept nogil
    int _unmap "munmap"(void* place, size_t size) noexcept nogil
    void _give_back "marram_give_back"(void* place, size_t size) noexcept nogil
    void _take_back "marram_take_back"(void* place) noexcept nogil
    void _have "marram_have"(void* place, size_t size) noexcept nogil

cdef enum:
    _SLAB = 1 << 15  # the size and alignment of a slab, in bytes
    _HUGE = 1 << 21  # a huge page
    _FIRST = 4 * _HUGE  # the first region, which has small pages; most maps need no other
    _REGION = 16 * _HUGE  # the size of each further region of address space
    _LARGEST = 256  # the largest item in a slab, in words of 8 bytes


cdef struct Slab:  # the header; places for items of one size follow it
    Slab* before  # the list of slabs of this size that have room
    Slab* after
    unsigned int words  # the size of an item, in words of 8 bytes
    unsigned int room  # the number of places
    unsigned int count  # the number of items
    unsigned int fresh  # how many places have ever been used
    uint64_t free  # the first place in the free list, or 0


cdef struct Size:  # one size class
    Slab* open  # the first slab that has room
    Py_ssize_t free  # the free places in all its slabs


cdef struct Slabs:  # all zeros is a valid empty allocator
    Size* sizes
    void** spare  # the addresses of slabs whose memory was given back
    Py_ssize_t spare_count, spare_room
    Py_ssize_t external  # items that must be freed one by one: outside a slab, or with an object
    void** regions  # the address ranges that slabs are cut from
    Py_ssize_t region_count, freed_count
    size_t fresh, fresh_stop  # the unused part of the last region


cdef inline Item* made(
    Slabs* slabs, const char* key, Py_ssize_t key_size, const char* value, Py_ssize_t value_size,
    int64_t deadline_ms, int flags, int type_,
) except NULL:
    """Allocate and fill a new item. If its value is an object, the item takes a reference."""
    cdef Py_ssize_t size = words(key_size, value_size, deadline_ms != 0)
    cdef Item* item
    if size > _LARGEST:
        item = <Item*>PyMem_Malloc(8 * size)
        if item == NULL:
            raise MemoryError()
    else:
        item = take(slabs, size)
    item.value_size = value_size
    item.flags = flags | (HAS_DEADLINE if deadline_ms else 0)
    item.type = type_
    if deadline_ms:
        memcpy(item + 1, &deadline_ms, 8)
    set_key(item, key, key_size)
    if value_size:
        memcpy(value_of(item), value, value_size)
    if flags & IS_EXTERNAL:
        Py_INCREF(<object>external_of(item).value)
    slabs.external += (flags & IS_EXTERNAL) != 0 or size > _LARGEST
    return item


cdef inline Slab* free_item(Slabs* slabs, Item* item) noexcept:
    """Free an item. Returns its slab if the caller should empty that with moved(), or NULL."""
    cdef Slab* slab
    cdef Py_ssize_t size = words_of(item)
    slabs.external -= (item.flags & IS_EXTERNAL) != 0 or size > _LARGEST
    if size > _LARGEST:
        PyMem_Free(item)
        return NULL
    slab = <Slab*>(<size_t>item & ~<size_t>(_SLAB - 1))
    item.flags = IS_FREE
    item.short_size = slab.free
    slab.free = (<char*>item - <char*>(slab + 1)) // (8 * size) + 1
    if slab.count == slab.room:
        _open(slabs, slab)
    slab.count -= 1
    slabs.sizes[size].free += 1
    return slab if is_sparse(slabs, slab) else NULL


cdef inline bint is_sparse(Slabs* slabs, Slab* slab) noexcept:
    """Whether a slab has few items, for which the other slabs have room."""
    cdef Py_ssize_t elsewhere
    if 4 * slab.count >= slab.room:
        return False
    elsewhere = slabs.sizes[slab.words].free - (slab.room - slab.count)
    return elsewhere > slab.room // 2  # with a margin, so the slab is not needed again at once


cdef inline void close_slab(Slabs* slabs, Slab* slab) noexcept:
    """Begin to empty a slab: no more items are allocated in it."""
    _close(slabs, slab)
    slabs.sizes[slab.words].free -= slab.room - slab.count


cdef inline Item* moved(Slabs* slabs, Slab* slab, Py_ssize_t at) noexcept:
    """Copy the item at place `at` of a closed slab to another slab; NULL if the place is free."""
    cdef Item* item = place_of(slab, at)
    cdef Item* copy
    if item.flags & IS_FREE:
        return NULL
    copy = take(slabs, slab.words)  # cannot fail: is_sparse() checked that there is room
    memcpy(copy, item, 8 * slab.words)
    return copy


cdef inline void give_back(Slabs* slabs, Slab* slab) noexcept:
    """Give a closed slab's memory back to the kernel. Nothing may point into it any more."""
    if slabs.spare_count == slabs.spare_room:
        slabs.spare_room = 2 * slabs.spare_count + 8
        slabs.spare = <void**>must_allocate(slabs.spare_room * sizeof(void*), slabs.spare)
    slabs.spare[slabs.spare_count] = slab
    slabs.spare_count += 1
    _give_back(slab, _SLAB)


cdef inline bint free_region(Slabs* slabs) noexcept:
    """Free one region, with any items that are still in it. Returns whether others are left."""
    cdef Py_ssize_t at = slabs.freed_count
    if at < slabs.region_count:
        _unmap(slabs.regions[at], _REGION if at else _FIRST)
        slabs.freed_count += 1
    return slabs.freed_count < slabs.region_count


cdef inline void free_slabs(Slabs* slabs) noexcept:
    """Free the allocator, after all its regions."""
    PyMem_Free(slabs.regions)
    PyMem_Free(slabs.spare)
    PyMem_Free(slabs.sizes)


cdef inline Item* place_of(Slab* slab, Py_ssize_t at) noexcept:
    """The places of a slab are counted from 1."""
    return <Item*>(<char*>(slab + 1) + (at - 1) * 8 * slab.words)


cdef inline Item* take(Slabs* slabs, Py_ssize_t words) except NULL:
    """Allocate a place for an item of that many words."""
    cdef Slab* slab
    cdef Item* item
    if slabs.sizes == NULL:
        slabs.sizes = <Size*>PyMem_Calloc(_LARGEST + 1, sizeof(Size))
        if slabs.sizes == NULL:
            raise MemoryError()
    slab = slabs.sizes[words].open
    if slab == NULL:
        slab = _new_slab(slabs, words)
    if slab.free:
        item = place_of(slab, slab.free)
        slab.free = item.short_size
    else:
        slab.fresh += 1
        item = place_of(slab, slab.fresh)
    slab.count += 1
    slabs.sizes[words].free -= 1
    if slab.count == slab.room:
        _close(slabs, slab)
    return item


cdef inline Slab* _new_slab(Slabs* slabs, Py_ssize_t words) except NULL:
    """An empty slab for items of a size."""
    cdef Slab* slab
    if slabs.spare_count:
        slabs.spare_count -= 1
        slab = <Slab*>slabs.spare[slabs.spare_count]
        if slabs.region_count > 1:
            _take_back(slab)
    else:
        if slabs.fresh == slabs.fresh_stop:
            _grow_regions(slabs)
        if slabs.region_count > 1 and slabs.fresh % _HUGE == 0:
            _have(<void*>slabs.fresh, _HUGE)
        slab = <Slab*>slabs.fresh
        slabs.fresh += _SLAB
    memset(slab, 0, sizeof(Slab))
    slab.words = words
    slab.room = (_SLAB - sizeof(Slab)) // (8 * words)
    slabs.sizes[words].free += slab.room
    _open(slabs, slab)
    return slab


cdef inline int _grow_regions(Slabs* slabs) except -1:
    cdef void** regions
    cdef void* region
    cdef size_t size = _REGION if slabs.region_count else _FIRST
    regions = <void**>PyMem_Realloc(slabs.regions, (slabs.region_count + 1) * sizeof(void*))
    if regions == NULL:
        raise MemoryError()
    slabs.regions = regions
    region = _map(size, _HUGE)
    if region == NULL:
        raise MemoryError()
    regions[slabs.region_count] = region
    slabs.region_count += 1
    slabs.fresh = <size_t>region
    slabs.fresh_stop = slabs.fresh + size
    return 0


cdef inline void _open(Slabs* slabs, Slab* slab) noexcept:
    """Add a slab to its size's list of slabs that have room."""
    cdef Size* size = slabs.sizes + slab.words
    slab.before, slab.after = NULL, size.open
    if size.open != NULL:
        size.open.before = slab
    size.open = slab


cdef inline void _close(Slabs* slabs, Slab* slab) noexcept:
    """Remove a slab from that list, because it is full or about to be emptied."""
    if slab.before != NULL:
        slab.before.after = slab.after
    else:
        slabs.sizes[slab.words].open = slab.after
    if slab.after != NULL:
        slab.after.before = slab.before
