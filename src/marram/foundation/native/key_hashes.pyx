# cython: boundscheck=False, wraparound=False, cdivision=True
# The compiled form of key_hashes.py, which documents it.
#
# An open-addressing hash table that is at least half empty. Each call holds the GIL throughout, so
# has() on another thread sees the table either before a change or after it.

from cpython.mem cimport PyMem_Calloc, PyMem_Free
from libc.stdint cimport int64_t, uint64_t

from marram.foundation.coding.raw cimport u32
from marram.foundation.native.table cimport hash_of_key, hash_of_text

cdef enum:
    _ROOM = 32  # the initial number of slots


cdef inline uint64_t* _slot_of(uint64_t* slots, Py_ssize_t room, uint64_t number) noexcept:
    """The slot that contains `number`, or the free slot where it belongs."""
    cdef Py_ssize_t at = number & (room - 1)
    while slots[at] and slots[at] != number:
        at = (at + 1) & (room - 1)
    return slots + at


cdef inline uint64_t _number_of(bytes key) noexcept:
    """The key's hash, but never 0, which marks a free slot."""
    cdef uint64_t number = hash_of_key(key)
    return number if number else 1


cdef class KeyHashes:
    def __dealloc__(self):
        PyMem_Free(self._slots)

    def __len__(self):
        return self._count

    cpdef add(self, bytes key):
        self._add(_number_of(key))

    cpdef add_all(self, keys):
        cdef bytes key
        # Grow the table before adding the keys, while there are few entries to move.
        while 2 * (self._count + len(keys)) > self._room:
            self._grow()
        for key in keys:
            self._add(_number_of(key))

    cdef add_rows(
        self, const unsigned char* data, const unsigned long long* places, Py_ssize_t count
    ):
        cdef Py_ssize_t row
        cdef const u32* sizes
        cdef uint64_t number
        for row in range(count):
            sizes = <const u32*>(data + (places[row] << 1 >> 1))
            number = hash_of_text(<const char*>(sizes + 2 + 2 * (places[row] >> 63)), sizes[0])
            self._add(number if number else 1)

    cpdef bint has(self, bytes key) noexcept:
        return self._count > 0 and _slot_of(self._slots, self._room, _number_of(key))[0] != 0

    cpdef join(self, KeyHashes others):
        cdef Py_ssize_t at
        for at in range(others._room):
            if others._slots[at]:
                self._add(others._slots[at])

    cpdef list numbers(self):
        cdef Py_ssize_t at
        return [<int64_t>self._slots[at] for at in range(self._room) if self._slots[at]]

    cdef int _add(self, uint64_t number) except -1:
        cdef uint64_t* slot
        if 2 * self._count >= self._room:
            self._grow()
        slot = _slot_of(self._slots, self._room, number)
        if not slot[0]:
            slot[0] = number
            self._count += 1
        return 0

    cdef int _grow(self) except -1:
        cdef Py_ssize_t room = 4 * self._room if self._room else _ROOM, at
        cdef uint64_t* slots = <uint64_t*>PyMem_Calloc(room, sizeof(uint64_t))
        if slots == NULL:
            raise MemoryError()
        for at in range(self._room):
            if self._slots[at]:
                _slot_of(slots, room, self._slots[at])[0] = self._slots[at]
        PyMem_Free(self._slots)
        self._slots, self._room = slots, room
        return 0
