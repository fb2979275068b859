# The layout of an element in memory: [size of name][size of value][name][value]. A size below 255
# is one byte; a larger one is the byte 255 followed by 4 bytes.
#
# Threading: none of its own.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint32_t
from libc.stdlib cimport realloc
from libc.string cimport memcpy

ctypedef unsigned char byte


cdef struct Seen:  # a parsed element, as see() fills it in
    const byte* name
    size_t name_size
    const byte* value
    size_t value_size
    const byte* end


cdef inline void write_u32(byte* to, uint32_t number) noexcept nogil:
    to[0] = number & 0xFF
    to[1] = number >> 8 & 0xFF
    to[2] = number >> 16 & 0xFF
    to[3] = number >> 24


cdef inline uint32_t u32_at(const byte* at) noexcept nogil:
    return at[0] | at[1] << 8 | at[2] << 16 | <uint32_t>at[3] << 24


cdef inline const byte* _size_at(const byte* at, size_t* size) noexcept nogil:
    if at[0] < 255:
        size[0] = at[0]
        return at + 1
    size[0] = u32_at(at + 1)
    return at + 5


cdef inline void see(const byte* at, Seen* it) noexcept nogil:
    at = _size_at(_size_at(at, &it.name_size), &it.value_size)
    it.name = at
    it.value = at + it.name_size
    it.end = it.value + it.value_size


cdef inline size_t needs(size_t name, size_t value) noexcept nogil:
    return (1 if name < 255 else 5) + (1 if value < 255 else 5) + name + value


cdef inline byte* _write_size(byte* to, size_t size) noexcept nogil:
    if size < 255:
        to[0] = size
        return to + 1
    to[0] = 255
    write_u32(to + 1, size)
    return to + 5


cdef inline void write(byte* to, bytes name, const void* value, size_t size) noexcept:
    to = _write_size(_write_size(to, PyBytes_GET_SIZE(name)), size)
    memcpy(to, PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
    memcpy(to + PyBytes_GET_SIZE(name), value, size)


cdef inline bytes name_of(Seen* it):
    return PyBytes_FromStringAndSize(<char*>it.name, it.name_size)


cdef inline bytes value_of(Seen* it):
    return PyBytes_FromStringAndSize(<char*>it.value, it.value_size)


cdef inline void* sized(void* memory, size_t size) except NULL:
    """realloc() that raises MemoryError."""
    cdef void* made = realloc(memory, size)
    if made is NULL:
        raise MemoryError()
    return made
