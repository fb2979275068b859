# Sorting new items by key before they enter the tree of a packed map, so that adjacent keys are
# inserted one after the other.
#
# Threading: none of its own.

from cpython.mem cimport PyMem_Free, PyMem_Malloc
from libc.stdint cimport uint64_t
from libc.stdlib cimport qsort
from libc.string cimport memcpy, memset

from marram.foundation.native.items cimport Item, compare, key_of, key_size_of

cdef enum:
    _FEW = 24  # up to this many, insertion sort is used


cdef struct Placed:
    uint64_t word  # the 8 bytes of the key after the prefix that all the new keys share
    Item* item


cdef inline int _by_key(const void* left, const void* right) noexcept nogil:
    cdef const Placed* one = <const Placed*>left
    cdef const Placed* other = <const Placed*>right
    if one.word != other.word:
        return -1 if one.word < other.word else 1
    return compare(
        key_of(one.item), key_size_of(one.item), key_of(other.item), key_size_of(other.item)
    )


cdef inline void sort(Placed* new, Py_ssize_t count) noexcept:
    """Sort by key. Hot: a radix sort on the words avoids a call for each comparison."""
    cdef Placed* other = <Placed*>PyMem_Malloc(count * sizeof(Placed)) if count > _FEW else NULL
    if other == NULL:
        qsort(new, count, sizeof(Placed), _by_key)
        return
    _part(new, other, count, 56)
    PyMem_Free(other)


cdef inline void _part(Placed* new, Placed* other, Py_ssize_t count, int shift) noexcept nogil:
    """Partition by the byte of the word at `shift`, then sort each part by the later bytes.

    other: scratch space for `count` entries.
    """
    cdef Py_ssize_t ends[256]
    cdef Py_ssize_t at, place, before = 0
    cdef int byte
    cdef Placed one
    if count <= _FEW:
        for at in range(1, count):
            one = new[at]
            place = at
            while place and _by_key(&new[place - 1], &one) > 0:
                new[place] = new[place - 1]
                place -= 1
            new[place] = one
        return
    if shift < 0:
        qsort(new, count, sizeof(Placed), _by_key)
        return
    memset(ends, 0, sizeof(ends))
    for at in range(count):
        ends[new[at].word >> shift & 255] += 1
    if ends[new[0].word >> shift & 255] == count:
        _part(new, other, count, shift - 8)
        return
    for byte in range(256):
        at = ends[byte]
        ends[byte] = before
        before += at
    for at in range(count):
        byte = new[at].word >> shift & 255
        other[ends[byte]] = new[at]
        ends[byte] += 1
    memcpy(new, other, count * sizeof(Placed))
    before = 0
    for byte in range(256):
        if ends[byte] > before:
            _part(new + before, other, ends[byte] - before, shift - 8)
            before = ends[byte]
