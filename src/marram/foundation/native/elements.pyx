# cython: boundscheck=False, wraparound=False, cdivision=True
# The compiled form of elements.py, which documents it.
#
# A small collection is one piece of memory, with its elements back to back (pieces.pxd). In a large
# one each element has its own allocation (many.pxd), and a Ranking also has an Order (scores.pxd).

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.object cimport PyObject
from libc.math cimport INFINITY, nextafter
from libc.stdint cimport int64_t, uint32_t
from libc.stdlib cimport free
from libc.string cimport memcmp, memcpy, memmove

from marram.foundation.native.bulks cimport Bulks, bulk_size, bulks_of, put_bulk
from marram.foundation.native.items cimport fetch_line
from marram.foundation.native.many cimport (
    ORDER_KEPT, Large, Slot, add, copied_large, drop, fetch_last, fetch_slot, free_large, hash_of,
    new_large, slot_of,
)
from marram.foundation.native.pieces cimport (
    Seen, byte, name_of, needs, see, sized, u32_at, value_of, write, write_u32,
)
from marram.foundation.native.scores cimport (
    Order, Rated, copy_order, enter, free_order, is_before, new_order, rank_of, read_score,
    take_out, write_score,
)

cdef extern from "Python.h":
    # The first returns a new reference, and the second steals one.
    PyObject* new_bytes "PyBytes_FromStringAndSize"(const char* text, Py_ssize_t size) except NULL
    void set_item "PyList_SET_ITEM"(list items, Py_ssize_t at, PyObject* item)
    list new_list "PyList_New"(Py_ssize_t size)

ORDERED = ORDER_KEPT
NAMES, VALUES = 1, 2
Pair = tuple[float, bytes]

cdef uint32_t _LARGE = 0xFFFFFFFF  # as the value of _used, it means that _data is a Large
cdef uint32_t _PIECE_COUNT = 128
cdef size_t _PIECE_BYTES = 8192


cpdef bytes step(int kind, items, Py_ssize_t first=0):
    cdef list given = items if type(items) is list else list(items)
    cdef Py_ssize_t size = 5, count = len(given), at
    cdef bytes item, made
    cdef byte* to
    for at in range(first, count):
        item = given[at]
        size += 4 + len(item)
    made = PyBytes_FromStringAndSize(NULL, size)
    to = <byte*>PyBytes_AS_STRING(made)
    to[0] = kind
    write_u32(to + 1, count - first)
    to += 5
    for at in range(first, count):
        item = given[at]
        size = PyBytes_GET_SIZE(item)
        write_u32(to, size)
        memcpy(to + 4, PyBytes_AS_STRING(item), size)
        to += 4 + size
    return made


cdef list _items(const byte* start, Py_ssize_t* at, Py_ssize_t end):
    """Decode the items of the step at offset `at[0]`, and advance the offset past it."""
    cdef Py_ssize_t here = at[0], size
    cdef uint32_t count, place
    cdef list items
    if end - here < 5:
        raise ValueError("a step is cut short")
    count = u32_at(start + here + 1)
    here += 5
    if count > (end - here) // 4:
        raise ValueError(f"{count} items cannot fit")
    items = new_list(count)
    for place in range(count):
        if end - here < 4:
            raise ValueError("an item is cut short")
        size = u32_at(start + here)
        here += 4
        if size > end - here:
            raise ValueError("an item passes the end")
        set_item(items, place, new_bytes(<char*>start + here, size))
        here += size
    at[0] = here
    return items


cpdef list read_steps(bytes steps):
    cdef const byte* start = <byte*>PyBytes_AS_STRING(steps)
    cdef Py_ssize_t at = 0, end = PyBytes_GET_SIZE(steps)
    cdef list found = []
    cdef int kind
    while at < end:
        kind = start[at]
        found.append((kind, _items(start, &at, end)))
    return found


cdef class Collection:
    def __init__(self, int64_t since):
        self.since = since

    cpdef Py_ssize_t count(self) except -1:
        raise AssertionError("every type has its own")

    cpdef apply(self, bytes steps):
        cdef const byte* start = <byte*>PyBytes_AS_STRING(steps)
        cdef Py_ssize_t at = 0, end = PyBytes_GET_SIZE(steps)
        cdef int kind
        while at < end:
            kind = start[at]
            self.take(kind, _items(start, &at, end))

    cpdef take(self, int kind, list items):
        raise AssertionError("every type has its own")

    cpdef copy(self, int64_t since):
        raise AssertionError("every type has its own")


cdef Bulks _bulks(const byte** elements, Py_ssize_t count, int halves, int kind):
    """Encode elements as a reply, and free the array `elements`."""
    cdef Seen it
    cdef Py_ssize_t at
    cdef size_t size = 0
    cdef bytes made
    cdef char* to
    try:
        for at in range(count):
            see(elements[at], &it)
            if halves & 1:
                size += bulk_size(it.name_size)
            if halves & 2:
                size += bulk_size(it.value_size)
        made = PyBytes_FromStringAndSize(NULL, size)
        to = PyBytes_AS_STRING(made)
        for at in range(count):
            see(elements[at], &it)
            if halves & 1:
                to = put_bulk(to, it.name, it.name_size)
            if halves & 2:
                to = put_bulk(to, it.value, it.value_size)
    finally:
        free(elements)
    return bulks_of(kind, count * (2 if halves == 3 else 1), made)


cdef class Table(Collection):
    def __dealloc__(self):
        self._clear()

    cdef void _clear(self) noexcept:
        if self._used == _LARGE:
            free_large(<Large*>self._data, self._count)
        else:
            free(self._data)

    def __len__(self):
        return 5 + 8 * <int64_t>self._count + self._weight if self._count else 0

    cpdef Py_ssize_t count(self) except -1:
        return self._count

    cpdef Py_ssize_t weight(self) except -1:
        return self._weight

    cpdef bint has(self, bytes name) except -1:
        cdef Seen it
        return self._find(name, &it) is not NULL

    cpdef get(self, bytes name):
        cdef Seen it
        return None if self._find(name, &it) is NULL else value_of(&it)

    cpdef list get_many(self, names):
        return [self.get(name) for name in names]

    cpdef bint put(self, bytes name, bytes value) except -1:
        cdef Seen it
        cdef const char* text = PyBytes_AS_STRING(value)
        cdef size_t size = PyBytes_GET_SIZE(value)
        cdef byte* at = self._find(name, &it)
        cdef Slot* slot
        cdef byte* made
        if at is NULL:
            self._add(name, text, size)
            return True
        self._weight += <int64_t>size - <int64_t>it.value_size
        if it.value_size == size:
            memcpy(<byte*>it.value, text, size)
            return False
        if self._used != _LARGE:
            if self._fits(self._count, size):
                self._splice(at - <byte*>self._data, it.end - at, name, text, size)
                return False
            self._enlarge()
        made = <byte*>sized(NULL, needs(PyBytes_GET_SIZE(name), size))
        write(made, name, text, size)
        slot = slot_of(<Large*>self._data, <uint32_t>hash_of(name), PyBytes_AS_STRING(name),
                       PyBytes_GET_SIZE(name), &it)
        free((<Large*>self._data).elements[slot.place - 1])
        (<Large*>self._data).elements[slot.place - 1] = made
        return False

    cpdef bint remove(self, bytes name) except -1:
        cdef Seen it
        cdef Slot* slot
        cdef byte* at
        cdef Large* large = <Large*>self._data
        cdef uint32_t last
        if self._used == _LARGE:
            last = fetch_last(large, self._count)
            slot = slot_of(large, <uint32_t>hash_of(name), PyBytes_AS_STRING(name),
                           PyBytes_GET_SIZE(name), &it)
            if slot is NULL:
                return False
            self._weight -= it.name_size + it.value_size
            self._leave(large.elements[slot.place - 1], &it)
            drop(large, slot - large.slots, self._count, last)
            self._count -= 1
            return True
        at = self._find(name, &it)
        if at is NULL:
            return False
        self._weight -= it.name_size + it.value_size
        self._count -= 1
        self._splice(at - <byte*>self._data, it.end - at, None, NULL, 0)
        return True

    cdef void _leave(self, byte* at, Seen* it) noexcept:
        """A hook for Ranking: an element of a large collection is about to be removed."""

    cpdef list names(self, Py_ssize_t start=0, Py_ssize_t stop=0x4000000000000000):
        return self._listed(start, min(stop, self._count), 1)

    cpdef list values(self):
        return self._listed(0, self._count, 2)

    cpdef list halves(self):
        return self._listed(0, self._count, 3)

    cpdef Bulks bulks(self, int halves, int kind):
        cdef const byte** elements = <const byte**>sized(NULL, (self._count + 1) * sizeof(byte*))
        cdef const byte* at = <byte*>self._data
        cdef uint32_t place
        cdef Seen it
        if self._used == _LARGE:
            memcpy(elements, (<Large*>self._data).elements, self._count * sizeof(byte*))
        else:
            for place in range(self._count):
                elements[place] = at
                see(at, &it)
                at = it.end
        return _bulks(elements, self._count, halves, kind)

    cdef list _listed(self, Py_ssize_t start, Py_ssize_t stop, int which):
        cdef Seen it
        cdef Py_ssize_t place
        cdef list found = []
        it.end = <const byte*>self._data
        for place in range(0 if self._used != _LARGE else start, stop):
            see(it.end if self._used != _LARGE else (<Large*>self._data).elements[place], &it)
            if place >= start:
                if which & 1:
                    found.append(name_of(&it))
                if which & 2:
                    found.append(value_of(&it))
        return found

    cpdef copy(self, int64_t since):
        cdef Table made = type(self)(since)
        made._weight = self._weight
        if self._used == _LARGE:
            made._data = copied_large(<Large*>self._data, self._count)
        elif self._used:
            made._data = sized(NULL, self._used)
            memcpy(made._data, self._data, self._used)
        made._used = self._used
        made._count = self._count
        return made

    cdef byte* _find(self, bytes name, Seen* it) noexcept:
        """The element with that name, or NULL. If it is found, `it` describes it."""
        cdef const char* text = PyBytes_AS_STRING(name)
        cdef size_t size = PyBytes_GET_SIZE(name)
        cdef byte* at
        cdef byte* end
        cdef Slot* slot
        if self._used == _LARGE:
            slot = slot_of(<Large*>self._data, <uint32_t>hash_of(name), text, size, it)
            return NULL if slot is NULL else (<Large*>self._data).elements[slot.place - 1]
        at = <byte*>self._data
        end = at + self._used
        while at < end:
            see(at, it)
            if it.name_size == size and memcmp(it.name, text, size) == 0:
                return at
            at = <byte*>it.end
        return NULL

    cdef bint _fits(self, uint32_t count, size_t more) noexcept:
        """Whether a single piece can still hold `count` elements, and `more` additional bytes."""
        return count <= _PIECE_COUNT and self._used + more <= _PIECE_BYTES

    cdef int _splice(
        self, size_t at, size_t old, bytes name, const void* value, size_t size
    ) except -1:
        """In the piece, replace `old` bytes by an element, or by nothing if there is no name."""
        cdef size_t new = 0 if name is None else needs(PyBytes_GET_SIZE(name), size)
        cdef size_t rest = self._used - at - old
        cdef byte* piece = <byte*>self._data
        if new > old:
            piece = <byte*>sized(piece, self._used - old + new)
            self._data = piece
        if new != old:
            memmove(piece + at + new, piece + at + old, rest)
        if new:
            write(piece + at, name, value, size)
        self._used += new - old
        if not self._used:
            free(piece)
            self._data = NULL
        elif new < old:
            self._data = sized(piece, self._used)
        return 0

    cdef int _add(self, bytes name, const void* value, size_t size) except -1:
        """Add an element with a new name."""
        if self._used != _LARGE and self._fits(
            self._count + 1, needs(PyBytes_GET_SIZE(name), size)
        ):
            self._splice(self._used, 0, name, value, size)
        else:
            if self._used != _LARGE:
                self._enlarge()
            add(<Large*>self._data, name, value, size, self._count)
        self._count += 1
        self._weight += PyBytes_GET_SIZE(name) + size
        return 0

    cdef int _enlarge(self) except -1:
        """Convert to the large form, in which each element has its own allocation."""
        cdef Large* large = new_large(<byte*>self._data, self._count)
        free(self._data)
        self._data = large
        self._used = _LARGE
        return 0


cdef class Names(Table):
    def __len__(self):
        return 5 + 4 * <int64_t>self._count + self._weight if self._count else 0


# -- scores ----------------------------------------------------------------------------------------


cpdef bytes score_bytes(double score):
    cdef byte made[8]
    write_score(made, score)
    return PyBytes_FromStringAndSize(<char*>made, 8)


cpdef double score_of(bytes item) except? -1:
    if PyBytes_GET_SIZE(item) != 8:
        raise ValueError("a score has eight bytes")
    return read_score(<byte*>PyBytes_AS_STRING(item))


cdef class Ranking(Table):
    # Up to _PIECE_COUNT members are a piece in the order of their scores, and _order is NULL.

    def __dealloc__(self):
        if self._order is not NULL:
            free_order(<Order*>self._order)

    cpdef score(self, bytes member):
        cdef Seen it
        return None if self._find(member, &it) is NULL else read_score(it.value)

    cpdef bint rate(self, bytes member, double score) except -1:
        cdef Seen it
        cdef byte value[8]
        cdef byte* at = self._find(member, &it)
        cdef bint is_new = at is NULL
        cdef double before = 0 if is_new else read_score(it.value)
        if not is_new and before == score:
            return False
        write_score(value, score)
        if self._used != _LARGE:
            if not is_new:
                self._count -= 1
                self._weight -= it.name_size + 8
                self._splice(at - <byte*>self._data, it.end - at, None, NULL, 0)
            if self._fits(self._count + 1, needs(PyBytes_GET_SIZE(member), 8)):
                self._splice(self._offset(score, member), 0, member, value, 8)
                self._count += 1
                self._weight += PyBytes_GET_SIZE(member) + 8
                return is_new
            self._enlarge()
            at = NULL
        if at is NULL:
            self._add(member, value, 8)
            at = (<Large*>self._data).elements[self._count - 1]
        else:
            take_out(<Order*>self._order, before, at)
            memcpy(<byte*>it.value, value, 8)
        enter(<Order*>self._order, score, at)
        return is_new

    cdef void _leave(self, byte* at, Seen* it) noexcept:
        take_out(<Order*>self._order, read_score(it.value), at)

    cpdef Py_ssize_t below(self, double score, bint inclusive=False) except -1:
        if inclusive:
            if score == INFINITY:
                return self._count
            score = nextafter(score, INFINITY)
        return self._before(score, b"")

    cpdef rank(self, bytes member):
        cdef Seen it
        if self._find(member, &it) is NULL:
            return None
        return self._before(read_score(it.value), member)

    cpdef list members(self, Py_ssize_t start, Py_ssize_t stop):
        return self._slice(start, stop, False)

    cpdef list pairs(self, Py_ssize_t start, Py_ssize_t stop):
        return self._slice(start, stop, True)

    cpdef Bulks ranked_bulks(self, Py_ssize_t start, Py_ssize_t stop):
        cdef Py_ssize_t count = max(0, min(stop, self._count) - start)
        return _bulks(self._ranked(start, count), count, 1, 0)

    cpdef copy(self, int64_t since):
        cdef Ranking made = Table.copy(self, since)
        if self._order is not NULL:
            made._order = new_order()
            copy_order(
                <Order*>made._order, <Order*>self._order, (<Large*>self._data).elements,
                (<Large*>made._data).elements, self._count,
            )
        return made

    cdef int _enlarge(self) except -1:
        cdef Order* order = new_order()
        cdef uint32_t at
        cdef Seen it
        self._order = order
        Table._enlarge(self)
        for at in range(self._count):
            see((<Large*>self._data).elements[at], &it)
            enter(order, read_score(it.value), (<Large*>self._data).elements[at])
        return 0

    cdef size_t _offset(self, double score, bytes member, Py_ssize_t* rank=NULL) noexcept:
        """The offset in the piece at which a member belongs."""
        cdef byte* at = <byte*>self._data
        cdef byte* end = at + self._used
        cdef Rated rated
        cdef Seen it
        while at < end:
            see(at, &it)
            rated.score = read_score(it.value)
            rated.element = at
            if not is_before(&rated, score, PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member)):
                break
            if rank is not NULL:
                rank[0] += 1
            at = <byte*>it.end
        return at - <byte*>self._data

    cdef Py_ssize_t _before(self, double score, bytes member) except -1:
        """How many members sort before the given one."""
        cdef Py_ssize_t found = 0
        if self._order is NULL:
            self._offset(score, member, &found)
            return found
        return rank_of(
            <Order*>self._order, score, PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member)
        )

    cdef const byte** _ranked(self, Py_ssize_t start, Py_ssize_t count) except NULL:
        """An array of `count` elements from rank `start`; all must exist. The caller frees it."""
        cdef const byte** found = <const byte**>sized(NULL, (count + 1) * sizeof(byte*))
        cdef Order* order = <Order*>self._order
        cdef const byte* onward = <byte*>self._data
        cdef Py_ssize_t at
        cdef size_t run = 0
        cdef Seen it
        if not count:
            return found
        if order is NULL:
            for at in range(start + count):
                if at >= start:
                    found[at - start] = onward
                see(onward, &it)
                onward = it.end
            return found
        while start >= order.runs[run].count:
            start -= order.runs[run].count
            run += 1
        for at in range(count):
            if start == order.runs[run].count:
                run += 1
                start = 0
            found[at] = order.runs[run].members[start].element
            start += 1
        if start < order.runs[run].count:
            fetch_line(order.runs[run].members[start].element)  # for a caller that pops one by one
        return found

    cdef list _slice(self, Py_ssize_t start, Py_ssize_t stop, bint with_scores):
        cdef Py_ssize_t count = max(0, min(stop, self._count) - start), at
        cdef const byte** elements = self._ranked(start, count)
        cdef list found = []
        cdef bytes name
        cdef Seen it
        try:
            for at in range(count):
                see(elements[at], &it)
                name = name_of(&it)
                found.append((read_score(it.value), name) if with_scores else name)
            if count == 1 and self._used == _LARGE:  # it is likely to be taken out next
                fetch_slot(<Large*>self._data, <uint32_t>hash_of(name))
        finally:
            free(elements)
        return found
