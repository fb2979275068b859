# An Item of a packed map: a key that lies with its value in one allocation. Its fields, the room it
# needs, and how two keys compare.
#
# Threading: none of its own.

from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.mem cimport PyMem_Realloc
from cpython.object cimport PyObject
from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memcmp, memcpy, memset

cdef extern from *:
    """
    #define marram_fetch_line(place) __builtin_prefetch(place)
    #define marram_fetch(place) (__builtin_prefetch(place), __builtin_prefetch((char*)(place) + 64))
    typedef struct { unsigned short_size : 12, value_size : 10, flags : 6, type : 4; } marram_item;
    """
    # One allocation: this, its deadline and place if any, the key, the value.
    ctypedef struct Item "marram_item":
        unsigned int short_size  # of the key; _LONG: see there
        unsigned int value_size
        unsigned int flags
        unsigned int type
    void fetch "marram_fetch"(void* place) noexcept nogil  # 128 bytes, the next one only 64
    void fetch_line "marram_fetch_line"(void* place) noexcept nogil

cdef extern from "Python.h":
    void Py_FatalError(const char* message)

cdef enum:
    HAS_DEADLINE = 1  # it lies before the key, with the item's place in the heap
    _DUE_BYTES = 12  # of both
    _LONG = 4095  # a key of so many bytes, or more: their number lies right before it
    _SIZE_BYTES = 4
    IS_APART = 2  # the value is a Held: the object itself is elsewhere
    IS_GONE = 4  # the key holds nothing
    IS_HIDDEN = 8  # from readers of earlier states (map.pxd T5)
    IS_KEPT = 16  # what the key held before may be kept elsewhere, for such readers
    NOTES = IS_HIDDEN | IS_KEPT  # which say nothing of how it lies here
    IS_FREE = 32  # no item is here; short_size: the next such place of its slab, 0: there is none
    TYPES = 16  # less than that is a type
    AHEAD = 8  # items that a loop asks memory for before it comes to them



cdef struct Held:  # a value that lies elsewhere
    PyObject* value
    int64_t size


cdef inline void* must(Py_ssize_t size, void* old=NULL) noexcept:
    """Memory for an index of many keys, which must not be left half changed.

    old: some that it takes the place of, with what is in it.
    """
    cdef void* made = PyMem_Realloc(old, size)
    if made == NULL:
        Py_FatalError("marram: no memory is left for the index of the keys")
    return made


cdef inline char* key_of(const Item* item) noexcept nogil:
    cdef char* key = <char*>(item + 1) + _DUE_BYTES * (item.flags & HAS_DEADLINE)
    return key if item.short_size != _LONG else key + _SIZE_BYTES


cdef inline Py_ssize_t key_size_of(const Item* item) noexcept nogil:
    cdef unsigned int size = item.short_size
    if size == _LONG:
        memcpy(&size, key_of(item) - _SIZE_BYTES, _SIZE_BYTES)
    return size


cdef inline bytes key_bytes(const Item* item):
    """The key as an object."""
    return PyBytes_FromStringAndSize(key_of(item), key_size_of(item))


cdef inline void set_key(Item* item, const char* key, unsigned int size) noexcept:
    """Have an item's key; its flags are there already."""
    item.short_size = min(size, <unsigned int>_LONG)
    if size >= _LONG:
        memcpy(key_of(item) - _SIZE_BYTES, &size, _SIZE_BYTES)
    memcpy(key_of(item), key, size)


cdef inline char* value_of(Item* item) noexcept:
    return key_of(item) + key_size_of(item)


cdef inline int64_t deadline_of(const Item* item) noexcept:
    cdef int64_t found = 0
    if item.flags & HAS_DEADLINE:
        memcpy(&found, item + 1, 8)
    return found


cdef inline Held held_of(Item* item) noexcept:
    cdef Held found
    memcpy(&found, value_of(item), sizeof(Held))
    return found


cdef inline int64_t size_of(Item* item) noexcept:
    """Of the value, bytes."""
    return held_of(item).size if item.flags & IS_APART else item.value_size


cdef inline Py_ssize_t words(
    Py_ssize_t key_size, Py_ssize_t value_size, bint has_deadline
) noexcept:
    """How much room an item needs, in units of 8 bytes; slabs are by that."""
    cdef Py_ssize_t size = sizeof(Item) + key_size + value_size + _DUE_BYTES * has_deadline
    return (size + (_SIZE_BYTES if key_size >= _LONG else 0) + 7) >> 3


cdef inline Py_ssize_t words_of(Item* item) noexcept:
    return words(key_size_of(item), item.value_size, item.flags & HAS_DEADLINE)


cdef inline int compare(
    const char* left, Py_ssize_t left_size, const char* right, Py_ssize_t right_size
) noexcept nogil:
    cdef int found = memcmp(left, right, left_size if left_size < right_size else right_size)
    return found if found else (left_size > right_size) - (left_size < right_size)
