# A large collection: each element has its own allocation, and an array keeps them in the order that
# elements.py describes. An open-addressing hash table with 8-byte slots finds an element's index.
#
# Elements come from Python's allocator. malloc() would keep millions of freed ones in lists, and
# merge them all in some later call, which takes 0.1 s.
#
# Threading: under the store's lock.

from cpython.bytes cimport PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from libc.stdint cimport uint32_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcmp, memcpy, memmove

from marram.foundation.native.items cimport fetch_line
from marram.foundation.native.pieces cimport Seen, byte, needs, see, sized, write
from marram.foundation.native.table cimport hash_of_text

cdef extern from "Python.h":
    Py_hash_t hash_of "PyObject_Hash"(object) noexcept  # of bytes: it cannot fail

cdef enum:
    ORDER_KEPT = 512  # elements.ORDERED
    _SLOTS_MIN = 256
    _PAGE_SLOTS = 512  # in the smallest page of memory


cdef struct Slot:  # of the hash table
    uint32_t hash
    uint32_t place  # the element's index + 1; 0 marks a free slot


cdef struct Large:
    byte** elements
    Slot* slots
    uint32_t room  # for elements
    uint32_t mask  # slots - 1
    void* undo  # the _Undo that saves changed elements for older copies (elements.pyx), or NULL


cdef inline uint32_t _hash_of(Seen* it) noexcept:
    return <uint32_t>hash_of_text(<const char*>it.name, it.name_size)


cdef inline Slot* slot_of(
    Large* large, uint32_t key, const char* name, size_t size, Seen* it
) noexcept nogil:
    """The slot of a name, or NULL. If it is found, `it` describes the element."""
    cdef uint32_t at = key & large.mask
    while large.slots[at].place:
        if large.slots[at].hash == key:
            see(large.elements[large.slots[at].place - 1], it)
            if it.name_size == size and memcmp(it.name, name, size) == 0:
                return &large.slots[at]
        at = (at + 1) & large.mask
    return NULL


cdef inline void _occupy(Slot* slots, uint32_t mask, uint32_t key, uint32_t place) noexcept nogil:
    cdef uint32_t at = key & mask
    while slots[at].place:
        at = (at + 1) & mask
    slots[at].hash = key
    slots[at].place = place


cdef inline void _vacate(Large* large, uint32_t at) noexcept nogil:
    """Free a slot, and shift back the slots that it displaced, so that no search ends too early."""
    cdef uint32_t onward = at, mask = large.mask
    while True:
        onward = (onward + 1) & mask
        if not large.slots[onward].place:
            break
        if ((onward - large.slots[onward].hash) & mask) >= ((onward - at) & mask):
            large.slots[at] = large.slots[onward]
            at = onward
    large.slots[at].place = 0


cdef inline int resize(Large* large, uint32_t count) except -1 nogil:
    """Rebuild the hash table with enough slots for `count` elements."""
    cdef uint32_t wanted = _SLOTS_MIN, at
    cdef Slot* slots
    while wanted // 3 * 2 < count:
        wanted *= 2
    slots = <Slot*>calloc(wanted, sizeof(Slot))
    if slots is NULL:
        with gil:
            raise MemoryError()
    if large.slots is not NULL:
        for at in range(large.mask + 1):
            if large.slots[at].place:
                _occupy(slots, wanted - 1, large.slots[at].hash, large.slots[at].place)
        free(large.slots)
    large.slots = slots
    large.mask = wanted - 1
    return 0


cdef inline void touch_slots(Large* large) noexcept nogil:
    """Have the pages of a new hash table mapped now, or each insertion would wait for one."""
    cdef size_t page
    for page in range(large.mask // _PAGE_SLOTS):
        if not large.slots[page * _PAGE_SLOTS].place:
            large.slots[page * _PAGE_SLOTS].hash = 0


cdef inline Large* new_large(const byte* piece, uint32_t count) except NULL:
    """Convert a small collection's piece: copy each element into its own allocation."""
    cdef Large* large = <Large*>calloc(1, sizeof(Large))
    cdef Seen it
    cdef uint32_t place = 0
    if large is NULL:
        raise MemoryError()
    try:
        large.elements = <byte**>sized(NULL, (count + 16) * sizeof(byte*))
        large.room = count + 16
        resize(large, 2 * count)
        while place < count:
            see(piece, &it)
            large.elements[place] = new_element(it.end - piece)
            memcpy(large.elements[place], piece, it.end - piece)
            place += 1
            _occupy(large.slots, large.mask, _hash_of(&it), place)
            piece = it.end
    except:
        free_elements(large, 0, place)
        free_large(large)
        raise
    return large


cdef inline byte* new_element(size_t size) except NULL:
    cdef byte* made = <byte*>PyMem_Malloc(size)
    if made is NULL:
        raise MemoryError()
    return made


cdef inline void free_elements(Large* large, uint32_t start, uint32_t stop) noexcept:
    cdef uint32_t at
    for at in range(start, stop):
        PyMem_Free(large.elements[at])


cdef inline void free_large(Large* large) noexcept nogil:
    """Free what is left after free_elements()."""
    free(large.elements)
    free(large.slots)
    free(large)


cdef inline int add(
    Large* large, bytes name, const void* value, size_t size, uint32_t count
) except -1:
    """Add an element with a new name. `count` is the number of elements before the call."""
    cdef byte* made
    if count == large.room:
        large.elements = <byte**>sized(
            large.elements, (count + count // 8 + 16) * sizeof(byte*)
        )
        large.room = count + count // 8 + 16
    if count >= (large.mask + 1) // 3 * 2:
        resize(large, 2 * count)
    made = new_element(needs(PyBytes_GET_SIZE(name), size))
    write(made, name, value, size)
    large.elements[count] = made
    _occupy(large.slots, large.mask, <uint32_t>hash_of(name), count + 1)
    return 0


cdef inline void fetch_slot(Large* large, uint32_t key) noexcept nogil:
    """Prefetch the home slot of a hash. A removal spends most of its time waiting for it."""
    fetch_line(&large.slots[key & large.mask])


cdef inline uint32_t fetch_last(Large* large, uint32_t count) noexcept:
    """Prefetch the slot of the last element, which drop() needs. Returns its hash; 0 if empty."""
    cdef Seen it
    cdef uint32_t key
    if not count:
        return 0
    see(large.elements[count - 1], &it)
    key = _hash_of(&it)
    fetch_slot(large, key)
    return key


cdef inline int drop(Large* large, uint32_t at, uint32_t count, uint32_t other) except -1:
    """Remove the element in slot `at`, one of `count`. other: the result of fetch_last()."""
    cdef uint32_t place = large.slots[at].place - 1, last = count - 1
    cdef byte* gone = large.elements[place]
    _vacate(large, at)
    if last >= ORDER_KEPT:
        fetch_line(large.elements[last - 1])  # for the next removal
        if place != last:
            other &= large.mask
            while large.slots[other].place != last + 1:
                other = (other + 1) & large.mask
            large.slots[other].place = place + 1
            large.elements[place] = large.elements[last]
    else:
        memmove(&large.elements[place], &large.elements[place + 1], (last - place) * sizeof(byte*))
        for other in range(large.mask + 1):
            large.slots[other].place -= large.slots[other].place > place + 1
    PyMem_Free(gone)
    if last < large.mask // 8 and large.mask >= _SLOTS_MIN:
        resize(large, 2 * last)
        large.room = last + 16
        large.elements = <byte**>sized(large.elements, large.room * sizeof(byte*))
    return 0
