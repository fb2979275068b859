# An Item of a packed map: a key and its value in one allocation, in this order:
#
#     header (4 bytes)
#     deadline (8) and index in the heap (4)    only with HAS_DEADLINE
#     key size (4)                              only for keys of _LONG bytes or more
#     key
#     value                                     with IS_EXTERNAL, a reference to an object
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
    # The header. Its fields are bit fields.
    ctypedef struct Item "marram_item":
        unsigned int short_size  # the key's size, capped at _LONG
        unsigned int value_size
        unsigned int flags
        unsigned int type
    void fetch "marram_fetch"(void* place) noexcept nogil  # prefetches 128 bytes; fetch_line 64
    void fetch_line "marram_fetch_line"(void* place) noexcept nogil

cdef extern from "Python.h":
    void Py_FatalError(const char* message)

cdef enum:
    HAS_DEADLINE = 1  # the deadline and the item's index in the heap come before the key
    _DUE_BYTES = 12  # the size of these two
    _LONG = 4095  # a key of this many bytes or more has its size right before it
    _SIZE_BYTES = 4
    IS_EXTERNAL = 2  # the value is a Python object, and the item has only a reference
    IS_GONE = 4  # a tombstone: the key has no value
    IS_HIDDEN = 8  # invisible to readers of earlier positions (map.pxd)
    IS_KEPT = 16  # the key's earlier value may be kept elsewhere, for such readers
    NOTES = IS_HIDDEN | IS_KEPT  # the flags that do not affect the layout
    IS_FREE = 32  # a free place in a slab; short_size is the next free place, or 0
    TYPES = 16  # a type is less than this
    AHEAD = 8  # how many items ahead a loop prefetches



cdef struct External:  # a reference to a value that is stored outside the item
    PyObject* value
    int64_t size


cdef inline void* must_allocate(Py_ssize_t size, void* old=NULL) noexcept:
    """Allocate memory for an index, or abort the process: an index must not be left half changed.

    old: a block to reallocate, keeping its contents.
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
    """Write an item's key. Its flags must be set already."""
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


cdef inline External external_of(Item* item) noexcept:
    cdef External found
    memcpy(&found, value_of(item), sizeof(External))
    return found


cdef inline int64_t size_of(Item* item) noexcept:
    """The size of the item's value, in bytes."""
    return external_of(item).size if item.flags & IS_EXTERNAL else item.value_size


cdef inline Py_ssize_t words(
    Py_ssize_t key_size, Py_ssize_t value_size, bint has_deadline
) noexcept:
    """The size of an item in words of 8 bytes, which is also its size class in the slabs."""
    cdef Py_ssize_t size = sizeof(Item) + key_size + value_size + _DUE_BYTES * has_deadline
    return (size + (_SIZE_BYTES if key_size >= _LONG else 0) + 7) >> 3


cdef inline Py_ssize_t words_of(Item* item) noexcept:
    return words(key_size_of(item), item.value_size, item.flags & HAS_DEADLINE)


cdef inline int compare(
    const char* left, Py_ssize_t left_size, const char* right, Py_ssize_t right_size
) noexcept nogil:
    cdef int found = memcmp(left, right, left_size if left_size < right_size else right_size)
    return found if found else (left_size > right_size) - (left_size < right_size)
