# cython: boundscheck=False, wraparound=False, cdivision=True
# The layout of a stream entry in memory, and its conversion to an op and to a reply.
#
# A piece begins with the field names of its first entry: [count], then [size][name] for each.
# Its entries follow, each in one of two forms:
#
#     the same field names   [0][ms][number], then [size][value] for each name
#     other field names      [1 + count of fields and values][ms][number], then [size][bytes] each
#
# All numbers are varints. ms is relative to the piece's first id.
#
# Threading: none of its own.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy

from marram.foundation.native.bulks cimport put_bulk
from marram.foundation.native.digits cimport digits_before
from marram.foundation.native.pieces cimport byte, sized, write_u32

cdef enum:
    OP_BYTES = 25  # the size of an entry's op, with its id but without fields and values


cdef struct Id:
    uint64_t ms
    uint64_t number


cdef struct Piece:  # `memory` has the field names, and the entries in [start, stop)
    byte* memory
    size_t room
    size_t start
    size_t stop
    uint32_t count
    uint32_t weight  # the size of the entries' ops; a piece of one entry may be too large for it
    Id first  # no entry in the piece has a smaller id


cdef struct Entry:  # a parsed entry, as read_entry() fills it in
    Id id
    size_t count  # the number of items stored in the entry itself
    const byte* names  # the piece's field names if the entry has only values; otherwise NULL
    const byte* items
    const byte* end


cdef struct Text:  # a growing buffer for a reply
    char* memory
    size_t size
    size_t room


# -- bytes -----------------------------------------------------------------------------------------


cdef inline byte* put_number(byte* to, uint64_t number) noexcept nogil:
    while number > 127:
        to[0] = 128 | number & 127
        to += 1
        number >>= 7
    to[0] = number
    return to + 1


cdef inline const byte* get_number(const byte* at, uint64_t* number) noexcept nogil:
    cdef int shift = 7
    number[0] = at[0] & 127
    while at[0] > 127:
        at += 1
        number[0] |= <uint64_t>(at[0] & 127) << shift
        shift += 7
    return at + 1


cdef inline byte* put_item(byte* to, bytes item) noexcept:
    to = put_number(to, PyBytes_GET_SIZE(item))
    memcpy(to, PyBytes_AS_STRING(item), PyBytes_GET_SIZE(item))
    return to + PyBytes_GET_SIZE(item)


cdef inline size_t most_bytes(list items, Py_ssize_t at, Py_ssize_t pace) except? 0:
    """An upper bound on the encoded size of items[at::pace]."""
    cdef size_t size = 0
    cdef bytes item
    while at < len(items):
        item = items[at]
        size += 10 + len(item)
        at += pace
    return size


cdef inline const byte* read_entry(Piece* piece, const byte* at, Entry* it) noexcept nogil:
    """Read an entry; returns where it ends."""
    cdef uint64_t size, ms
    cdef size_t left
    at = get_number(get_number(get_number(at, &size), &ms), &it.id.number)
    it.id.ms = piece.first.ms + ms
    it.names = NULL
    if size == 0:
        it.names = get_number(piece.memory, &size)
        size += 1
    it.count = left = size - 1
    it.items = at
    while left:
        at = get_number(at, &size) + size
        left -= 1
    it.end = at
    return at


cdef inline const byte* entries_of(Piece* piece) noexcept nogil:
    return piece.memory + piece.start


cdef inline int64_t weight_of(Entry* it) noexcept nogil:
    """The size in bytes of the op that adds an entry."""
    cdef int64_t weight = OP_BYTES
    cdef const byte* at = it.items
    cdef const byte* name = it.names
    cdef uint64_t size
    for _ in range(it.count):
        at = get_number(at, &size) + size
        weight += 4 + size
        if name is not NULL:
            name = get_number(name, &size) + size
            weight += 4 + size
    return weight


cdef inline bint has_names(Piece* piece, list items) except -1:
    """Whether an entry has the same field names as the piece's first entry."""
    cdef uint64_t size
    cdef const byte* at = get_number(piece.memory, &size)
    cdef bytes name
    cdef size_t place
    if 2 * size + 1 != <size_t>len(items):
        return False
    for place in range(1, len(items), 2):
        name = items[place]
        at = get_number(at, &size)
        if size != <size_t>len(name) or memcmp(at, PyBytes_AS_STRING(name), size):
            return False
        at += size
    return True


# -- ids -------------------------------------------------------------------------------------------


cdef inline uint64_t _word(const byte* at) noexcept nogil:
    cdef uint64_t found = 0
    cdef int place
    for place in range(8):
        found = found << 8 | at[place]
    return found


cdef inline int read_id(bytes id_, Id* to) except -1:
    if PyBytes_GET_SIZE(id_) != 16:
        raise ValueError("a stream entry's id must be 16 bytes long")
    to.ms = _word(<byte*>PyBytes_AS_STRING(id_))
    to.number = _word(<byte*>PyBytes_AS_STRING(id_) + 8)
    return 0


cdef inline void _write_id(byte* to, const Id* id_) noexcept nogil:
    cdef int place
    for place in range(8):
        to[place] = id_.ms >> (56 - 8 * place) & 255
        to[8 + place] = id_.number >> (56 - 8 * place) & 255


cdef inline bytes id_bytes(const Id* id_):
    cdef byte made[16]
    _write_id(made, id_)
    return PyBytes_FromStringAndSize(<char*>made, 16)


cdef inline bint is_less(const Id* left, const Id* right) noexcept nogil:
    return left.ms < right.ms or (left.ms == right.ms and left.number < right.number)


# -- ops and replies -----------------------------------------------------------------------------


cdef inline byte* _sized_item(byte* to, const byte* item, uint64_t size) noexcept nogil:
    write_u32(to, size)
    memcpy(to + 4, item, size)
    return to + 4 + size


cdef inline byte* write_op(byte* to, int kind, const Entry* it) noexcept nogil:
    """Write the op that adds an entry; return where it ends."""
    cdef const byte* at = it.items
    cdef const byte* name = it.names
    cdef uint64_t size
    to[0] = kind
    write_u32(to + 1, 1 + (it.count if name is NULL else 2 * it.count))
    write_u32(to + 5, 16)
    _write_id(to + 9, &it.id)
    to += OP_BYTES
    for _ in range(it.count):
        if name is not NULL:
            name = get_number(name, &size)
            to = _sized_item(to, name, size)
            name += size
        at = get_number(at, &size)
        to = _sized_item(to, at, size)
        at += size
    return to


cdef inline char* _line(char* to, char kind, uint64_t number) noexcept nogil:
    cdef char text[20]
    cdef char* at = digits_before(text + 20, number)
    to[0] = kind
    memcpy(to + 1, at, text + 20 - at)
    to += 1 + (text + 20 - at)
    to[0] = 13
    to[1] = 10
    return to + 2


cdef inline int show_entry(Entry* it, Text* text) except -1:
    """Append an entry as RESP: an array of its id and an array of its fields and values."""
    cdef char id_[41]
    cdef char* digits = digits_before(id_ + 41, it.id.number) - 1
    cdef const byte* at = it.items
    cdef const byte* name = it.names
    cdef uint64_t size
    cdef size_t most = 100 + (it.end - at) + 30 * it.count
    cdef char* to
    if name is not NULL:
        for _ in range(it.count):
            name = get_number(name, &size) + size
        most += (name - it.names) + 30 * it.count
        name = it.names
    if most > text.room - text.size:
        text.room = 2 * (text.room + most)
        text.memory = <char*>sized(text.memory, text.room)
    digits[0] = 45  # -
    digits = digits_before(digits, it.id.ms)
    to = _line(text.memory + text.size, 42, 2)  # *
    to = put_bulk(to, digits, id_ + 41 - digits)
    to = _line(to, 42, it.count if name is NULL else 2 * it.count)
    for _ in range(it.count):
        if name is not NULL:
            name = get_number(name, &size)
            to = put_bulk(to, name, size)
            name += size
        at = get_number(at, &size)
        to = put_bulk(to, at, size)
        at += size
    text.size = to - text.memory
    return 0
