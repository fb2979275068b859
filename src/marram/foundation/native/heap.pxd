# The deadlines of a packed map's items, as a 4-ary min-heap.
#
# Each item with a deadline has exactly one entry here, and stores that entry's index (items.pxd).
# The children of entry n are 4n + 1 to 4n + 4.
#
# So listing the expired items takes time proportional to their number, and picking a random item
# takes O(1). A new item with the latest deadline of all stays at the end, where it is put.
#
# Threading: under the map's lock.

from libc.stdint cimport int64_t
from libc.string cimport memcpy

from marram.foundation.native.items cimport HAS_DEADLINE, Item, deadline_of, must_allocate

cdef enum:
    _DEEPEST = 64  # the most indexes that next_due() has to remember
    _FREED_AT_ONCE = 1 << 19  # entries; 8 MiB


cdef struct Due:
    int64_t deadline_ms
    Item* item


cdef struct Heap:
    Due* entries
    Py_ssize_t count
    Py_ssize_t room


cdef struct DueWalk:  # a stack of the indexes still to visit; at first only the root
    unsigned int places[_DEEPEST]
    int count


cdef inline Py_ssize_t _place_of(const Item* item) noexcept nogil:
    cdef unsigned int found
    memcpy(&found, <const char*>(item + 1) + sizeof(int64_t), sizeof(found))
    return found


cdef inline void _set(Heap* heap, unsigned int place, Due one) noexcept nogil:
    heap.entries[place] = one
    memcpy(<char*>(one.item + 1) + sizeof(int64_t), &place, sizeof(place))


cdef inline void _put_near(Heap* heap, Py_ssize_t place, Due one) noexcept nogil:
    """Put an entry into the hole at `place`, sifting it up or down as needed."""
    cdef Py_ssize_t other, least, stop
    while place and heap.entries[(place - 1) >> 2].deadline_ms > one.deadline_ms:
        _set(heap, place, heap.entries[(place - 1) >> 2])
        place = (place - 1) >> 2
    while 4 * place + 1 < heap.count:
        least = 4 * place + 1
        stop = min(least + 4, heap.count)
        for other in range(least + 1, stop):
            if heap.entries[other].deadline_ms < heap.entries[least].deadline_ms:
                least = other
        if heap.entries[least].deadline_ms >= one.deadline_ms:
            break
        _set(heap, place, heap.entries[least])
        place = least
    _set(heap, place, one)


cdef inline bint free_some_due(Heap* heap) noexcept:
    """Shorten a long heap that has no use any more. Returns whether it was long."""
    if heap.room <= _FREED_AT_ONCE:
        return False
    heap.room -= _FREED_AT_ONCE
    heap.entries = <Due*>must_allocate(heap.room * sizeof(Due), heap.entries)
    return True


cdef inline void add_due(Heap* heap, Item* item) noexcept:
    """Add an item that has a deadline."""
    cdef Due one
    if heap.count == heap.room:
        heap.room += heap.room // 8 + 8
        heap.entries = <Due*>must_allocate(heap.room * sizeof(Due), heap.entries)
    one.deadline_ms, one.item = deadline_of(item), item
    heap.count += 1
    _put_near(heap, heap.count - 1, one)


cdef inline void take_over(Heap* heap, const Item* old, Item* item) noexcept:
    """Update the heap when `item` replaces `old`. Either of them may have a deadline."""
    if not old.flags & HAS_DEADLINE:
        if item.flags & HAS_DEADLINE:
            add_due(heap, item)
    elif not item.flags & HAS_DEADLINE:
        cut_due(heap, old)
    else:
        memcpy(<char*>(item + 1) + sizeof(int64_t), <char*>(old + 1) + sizeof(int64_t), 4)
        change_due(heap, item)


cdef inline void cut_due(Heap* heap, const Item* item) noexcept:
    """Remove an item that has a deadline."""
    cdef Py_ssize_t place = _place_of(item)
    heap.count -= 1
    if place != heap.count:
        _put_near(heap, place, heap.entries[heap.count])
    if heap.count < heap.room // 4:
        heap.room = heap.count + heap.count // 8 + 8
        heap.entries = <Due*>must_allocate(heap.room * sizeof(Due), heap.entries)


cdef inline void change_due(Heap* heap, Item* item) noexcept:
    """Update the entry of an item that has moved or has a new deadline, and kept its index."""
    cdef Due one
    one.deadline_ms, one.item = deadline_of(item), item
    _put_near(heap, _place_of(item), one)


cdef inline Item* next_due(Heap* heap, DueWalk* walk, int64_t now_ms) noexcept nogil:
    """The walk's next expired item, in any order; NULL if there are no more."""
    cdef Py_ssize_t place, below
    while walk.count:
        walk.count -= 1
        place = walk.places[walk.count]
        if place >= heap.count or heap.entries[place].deadline_ms > now_ms:
            continue
        for below in range(4 * place + 1, min(4 * place + 5, heap.count)):
            walk.places[walk.count] = below
            walk.count += 1
        return heap.entries[place].item
    return NULL
