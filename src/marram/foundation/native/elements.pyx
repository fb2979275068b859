# cython: boundscheck=False, wraparound=False, cdivision=True
# The compiled form of elements.py, which documents it.
#
# A small collection is one piece of memory, with its elements back to back (pieces.pxd). In a large
# one each element has its own allocation (many.pxd), and a Ranking also has an Order (scores.pxd).
#
# copy() of a large collection takes O(1). The copy takes over the memory, because it is the one
# that goes on changing. The original becomes a *past* version, which has only an _Undo: the
# elements that the copy has replaced since, by their indexes. That is enough for encoded(), which
# is all that a snapshot usually needs. Any other use first rebuilds the version, in O(N).
#
#     past v1 -> _Undo {7: old} -> _Undo {7: newer, 9: old} -> v3, which has the memory
#                       past v2 ---^
#
# No Python code runs inside a method, so the GIL lets one thread read a past version while another
# changes the newest.

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free
from cpython.object cimport PyObject
from cpython.ref cimport Py_DECREF, Py_INCREF
from libc.math cimport INFINITY, nextafter
from libc.stdint cimport int64_t, uint32_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcmp, memcpy, memmove

from marram.foundation.native.bulks cimport Bulks
from marram.foundation.native.items cimport fetch_line
from marram.foundation.native.many cimport (
    ORDER_KEPT, Large, Slot, add, drop, fetch_last, fetch_slot, free_elements,
    free_large, hash_of, new_element, new_large, resize, slot_of, touch_slots,
)
from marram.foundation.native.pieces cimport (
    Seen, byte, name_of, needs, see, sized, value_of, write, write_u32,
)
from marram.foundation.native.scores cimport (
    Order, Rated, enter, free_order, is_before, new_order, rank_of, read_score, take_out,
    write_score,
)
from marram.foundation.native.ops cimport put_item, reply_of, some_items, op_items

cdef extern from "Python.h":
    Py_ssize_t Py_REFCNT(PyObject* it) noexcept

ORDERED = ORDER_KEPT
NAMES, VALUES = 1, 2
Pair = tuple[float, bytes]
Op = tuple[int, list[bytes]]

cdef uint32_t _LARGE = 0xFFFFFFFF  # as the value of _used, it means that _data is a Large
cdef uint32_t _PAST = 0xFFFFFFFE  # as the value of _used, it means that _data is an _Undo
cdef uint32_t _PIECE_COUNT = 128
cdef size_t _PIECE_BYTES = 8192

cdef enum:
    _FREED_AT_ONCE = 8192  # elements
    # With more unfreed elements than this, free_some() has fallen behind.
    _UNFREED_MAX = 1 << 24
    _BLOCK_LISTS_MAX = 16  # the same limit, as a number of lists and streams
    _AHEAD = 8  # how many elements a loop over all of them prefetches


cpdef bytes op(int kind, items, Py_ssize_t first=0):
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


def read_items(bytes ops not None, size_t at, uint32_t count):
    cdef Py_ssize_t end = PyBytes_GET_SIZE(ops), here = min(at, <size_t>end)
    items = some_items(<byte*>PyBytes_AS_STRING(ops), &here, end, count)
    return items, here


cpdef list read_ops(bytes ops):
    cdef Py_ssize_t at = 0
    return _some_ops(ops, &at, PyBytes_GET_SIZE(ops))


def read_some_ops(bytes ops not None, size_t at, Py_ssize_t item_count):
    cdef Py_ssize_t here = min(at, <size_t>PyBytes_GET_SIZE(ops))
    found = _some_ops(ops, &here, item_count)
    return found, here


cdef list _some_ops(bytes ops, Py_ssize_t* at, Py_ssize_t item_count):
    cdef const byte* start = <byte*>PyBytes_AS_STRING(ops)
    cdef Py_ssize_t end = PyBytes_GET_SIZE(ops)
    cdef list found = [], items
    cdef int kind
    while at[0] < end and item_count > 0:
        kind = start[at[0]]
        items = op_items(start, at, end)
        found.append((kind, items))
        item_count -= len(items)
    return found


cdef class Collection:
    def __init__(self, int64_t since):
        self.since = since

    def __bytes__(self):
        return b"".join(self.parts())

    def parts(self):
        raise AssertionError("a subclass of Collection must implement parts()")

    def reserve(self, uint32_t count, bint may_yield):
        pass

    cpdef Py_ssize_t count(self) except -1:
        raise AssertionError("a subclass of Collection must implement count()")

    cpdef apply(self, bytes ops):
        cdef const byte* start = <byte*>PyBytes_AS_STRING(ops)
        cdef Py_ssize_t at = 0, end = PyBytes_GET_SIZE(ops)
        cdef int kind
        while at < end:
            kind = start[at]
            self.take(kind, op_items(start, &at, end))

    cpdef take(self, int kind, list items):
        raise AssertionError("a subclass of Collection must implement take()")

    cpdef copy(self, int64_t since):
        raise AssertionError("a subclass of Collection must implement copy()")


cdef const byte** _elements(Table table, uint32_t start, uint32_t count) except NULL:
    """An array of `count` elements from index `start`; all must exist. The caller frees it."""
    cdef const byte** found = <const byte**>sized(NULL, (<size_t>count + 1) * sizeof(byte*))
    cdef const byte* at = <byte*>table._data
    cdef uint32_t place
    cdef Seen it
    if table._used == _LARGE:
        memcpy(found, (<Large*>table._data).elements + start, count * sizeof(byte*))
    elif table._used == _PAST:
        try:
            (<_Undo>table._data).read(found, start, count)
        except:
            free(found)
            raise
    elif count:
        for place in range(start + count):
            if place >= start:
                found[place - start] = at
            see(at, &it)
            at = it.end
    return found


cdef class Table(Collection):
    def __dealloc__(self):
        self._clear()

    cdef void _clear(self) noexcept:
        if self._used == _LARGE:
            _discard(<Large*>self._data, self._count, NULL)
        elif self._used == _PAST:
            Py_DECREF(<object>self._data)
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
        _present(self)
        return self._find(name, &it) is not NULL

    cpdef get(self, bytes name):
        cdef Seen it
        _present(self)
        return None if self._find(name, &it) is NULL else value_of(&it)

    cpdef list get_many(self, names):
        return [self.get(name) for name in names]

    cpdef bint put(self, bytes name, bytes value) except -1:
        cdef Seen it
        cdef const char* text = PyBytes_AS_STRING(value)
        cdef size_t size = PyBytes_GET_SIZE(value)
        cdef byte* at
        cdef Slot* slot
        cdef byte* made
        _present(self)
        at = self._find(name, &it)
        if at is NULL:
            self._add(name, text, size)
            return True
        _before_overwriting(self, name)
        self._weight += <int64_t>size - <int64_t>it.value_size
        if it.value_size == size:
            memcpy(<byte*>it.value, text, size)
            return False
        if self._used != _LARGE:
            if self._fits(self._count, size):
                self._splice(at - <byte*>self._data, it.end - at, name, text, size)
                return False
            self._enlarge()
        made = new_element(needs(PyBytes_GET_SIZE(name), size))
        write(made, name, text, size)
        slot = slot_of(<Large*>self._data, <uint32_t>hash_of(name), PyBytes_AS_STRING(name),
                       PyBytes_GET_SIZE(name), &it)
        PyMem_Free((<Large*>self._data).elements[slot.place - 1])
        (<Large*>self._data).elements[slot.place - 1] = made
        return False

    cpdef bint remove(self, bytes name) except -1:
        cdef Seen it
        cdef Slot* slot
        cdef byte* at
        cdef Large* large
        cdef uint32_t last
        _present(self)
        if self._used == _LARGE:
            large = <Large*>self._data
            last = fetch_last(large, self._count)
            slot = slot_of(large, <uint32_t>hash_of(name), PyBytes_AS_STRING(name),
                           PyBytes_GET_SIZE(name), &it)
            if slot is NULL:
                return False
            if large.undo is not NULL:
                (<_Undo>large.undo).save_removal(large, slot.place - 1, self._count)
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
        _present(self)
        return reply_of(_elements(self, 0, self._count), self._count, halves, kind)

    def encoded(self, uint32_t start, uint32_t stop):
        cdef bint is_scored = isinstance(self, Ranking), has_values = not isinstance(self, Names)
        cdef uint32_t count = max(start, min(stop, self._count)) - start, at
        cdef const byte** elements = _elements(self, start, count)
        cdef size_t size = 0
        cdef bytes made
        cdef byte* to
        cdef Seen it
        try:
            for at in range(count):
                fetch_line(elements[min(at + _AHEAD, count - 1)])
                see(elements[at], &it)
                size += 4 + it.name_size + (4 + it.value_size if has_values else 0)
            made = PyBytes_FromStringAndSize(NULL, size)
            to = <byte*>PyBytes_AS_STRING(made)
            for at in range(count):
                see(elements[at], &it)
                if is_scored:
                    to = put_item(to, it.value, it.value_size)
                to = put_item(to, it.name, it.name_size)
                if has_values and not is_scored:
                    to = put_item(to, it.value, it.value_size)
        finally:
            free(elements)
        return made

    def reserve(self, uint32_t count, bint may_yield):
        cdef Large* large = <Large*>self._data
        if self._used != _LARGE or count <= large.room:
            return
        large.elements = <byte**>sized(large.elements, count * sizeof(byte*))
        large.room = count
        if not may_yield:
            resize(large, count)
            return
        # Release the GIL, because rehashing causes a page fault for each existing element.
        with nogil:
            resize(large, count)
            touch_slots(large)

    cdef list _listed(self, Py_ssize_t start, Py_ssize_t stop, int which):
        cdef Seen it
        cdef Py_ssize_t place
        cdef list found = []
        _present(self)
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
        cdef _Undo undo = _Undo() if self._used >= _PAST else None
        _present(self)
        if undo is not None:
            undo.begin(<Large*>self._data, self._count, made)
            made._data, made._used = self._data, _LARGE
            Py_INCREF(undo)
            self._data, self._used = <void*>undo, _PAST
        elif self._used:
            made._data = memcpy(sized(NULL, self._used), self._data, self._used)
            made._used = self._used
        made._count, made._weight = self._count, self._weight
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
        raise ValueError("a score must be eight bytes long")
    return read_score(<byte*>PyBytes_AS_STRING(item))


cdef class Ranking(Table):
    # Up to _PIECE_COUNT members are stored in one piece, ordered by score. _order is then NULL.

    def __dealloc__(self):
        if self._order is not NULL and self._used == _LARGE:
            _discard(<Large*>self._data, self._count, <Order*>self._order)
            self._data, self._used = NULL, 0
        elif self._order is not NULL:
            # _enlarge() ran out of memory after it had created the order.
            free_order(<Order*>self._order)

    cpdef score(self, bytes member):
        cdef Seen it
        _present(self)
        return None if self._find(member, &it) is NULL else read_score(it.value)

    cpdef bint rate(self, bytes member, double score) except -1:
        cdef Seen it
        cdef byte value[8]
        _present(self)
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
            _before_overwriting(self, member)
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
        _present(self)
        if self._find(member, &it) is NULL:
            return None
        return self._before(read_score(it.value), member)

    cpdef list members(self, Py_ssize_t start, Py_ssize_t stop):
        return self._slice(start, stop, False)

    cpdef list pairs(self, Py_ssize_t start, Py_ssize_t stop):
        return self._slice(start, stop, True)

    cpdef Bulks ranked_bulks(self, Py_ssize_t start, Py_ssize_t stop):
        cdef Py_ssize_t count = max(0, min(stop, self._count) - start)
        return reply_of(self._ranked(start, count), count, 1, 0)

    cpdef copy(self, int64_t since):
        cdef Ranking made = Table.copy(self, since)
        made._order, self._order = self._order, NULL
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
        _present(self)
        if self._order is NULL:
            self._offset(score, member, &found)
            return found
        return rank_of(
            <Order*>self._order, score, PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member)
        )

    cdef const byte** _ranked(self, Py_ssize_t start, Py_ssize_t count) except NULL:
        """An array of `count` elements from rank `start`; all must exist. The caller frees it."""
        _present(self)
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
            # Prefetch the next member, for a caller that pops members one by one.
            fetch_line(order.runs[run].members[start].element)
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
            # A single member is probably about to be removed, so prefetch its slot.
            if count == 1 and self._used == _LARGE:
                fetch_slot(<Large*>self._data, <uint32_t>hash_of(name))
        finally:
            free(elements)
        return found


# -- past versions ---------------------------------------------------------------------------------


@cython.final
@cython.no_gc
cdef class _Undo:
    """The elements that were replaced or moved between one copy() and the next, by index.

    The newest _Undo of a chain has no `later` one, but the table that has the memory. That memory
    points back to it, without a reference: saving ends when the last past version is freed.
    """

    cdef dict saved
    cdef uint32_t count  # the past version's length; higher indexes are not saved
    cdef _Undo later
    cdef Table newest

    def __cinit__(self):
        self.saved = {}

    def __dealloc__(self):
        cdef _Undo later = self.later, following
        if self.newest is not None:
            (<Large*>self.newest._data).undo = NULL
        self.later = None
        # Free the chain in a loop, because nested __dealloc__ calls could overflow the C stack.
        while later is not None and Py_REFCNT(<PyObject*>later) == 1:
            following, later.later = later.later, None
            later, following = following, None

    cdef void begin(self, Large* large, uint32_t count, Table newest) noexcept:
        """Become the newest _Undo of this memory, which goes to the table `newest`."""
        if large.undo is not NULL:
            (<_Undo>large.undo).later = self
            (<_Undo>large.undo).newest = None
        large.undo = <void*>self
        self.count, self.newest = count, newest

    cdef int save(self, Large* large, uint32_t place) except -1:
        """Keep the element at an index, unless an earlier one from there is kept."""
        cdef const byte* element = large.elements[place]
        cdef Seen it
        if place < self.count and place not in self.saved:
            see(element, &it)
            self.saved[place] = PyBytes_FromStringAndSize(<char*>element, it.end - element)
        return 0

    cdef int save_removal(self, Large* large, uint32_t place, uint32_t count) except -1:
        """Keep the element that drop() removes from `count`, and those that it moves."""
        cdef uint32_t moved
        self.save(large, place)
        for moved in range(count - 1 if count > ORDER_KEPT else place + 1, count):
            self.save(large, moved)
        return 0

    cdef int read(self, const byte** found, uint32_t start, uint32_t count) except -1:
        """Find the version's elements from index `start`. They are valid until the next change."""
        cdef _Undo last
        cdef uint32_t at
        while self.later is not None and self.later.later is not None:  # shorten the chain
            for place, element in self.later.saved.items():
                self.saved.setdefault(place, element)
            self.later = self.later.later
        last = self if self.later is None else self.later
        for at in range(count):
            element = None
            if self.saved or last.saved:
                place = start + at
                element = self.saved.get(place) or last.saved.get(place)
            if element is None:
                found[at] = (<Large*>last.newest._data).elements[start + at]
            else:
                found[at] = <byte*>PyBytes_AS_STRING(element)
        return 0


cdef inline int _before_overwriting(Table table, bytes name) except -1:
    """Save the element of an existing name, if a past version needs it."""
    cdef Large* large = <Large*>table._data
    cdef Slot* slot
    cdef Seen it
    if table._used == _LARGE and large.undo is not NULL:
        slot = slot_of(
            large, <uint32_t>hash_of(name), PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name), &it
        )
        (<_Undo>large.undo).save(large, slot.place - 1)
    return 0


cdef inline int _present(Table table) except -1:
    """Make sure that the table has memory of its own."""
    return _rebuild(table) if table._used == _PAST else 0


cdef int _rebuild(Table past) except -1:
    """Give a past version its own elements, hash table and order."""
    cdef bint is_scored = isinstance(past, Ranking)
    cdef Table made = Ranking(0) if is_scored else Table(0)
    cdef const byte** elements = _elements(past, 0, past._count)
    cdef uint32_t at
    cdef Seen it
    try:
        made._enlarge()
        for at in range(past._count):
            see(elements[at], &it)
            if is_scored:
                (<Ranking>made).rate(name_of(&it), read_score(it.value))
            else:
                made._add(name_of(&it), it.value, it.value_size)
    finally:
        free(elements)
    past._data, made._data = made._data, past._data  # `made` now owns the _Undo
    past._used, made._used = _LARGE, _PAST
    if is_scored:
        (<Ranking>past)._order, (<Ranking>made)._order = (<Ranking>made)._order, NULL
    return 0


# -- freeing ---------------------------------------------------------------------------------------


cdef struct Unfreed:  # the memory of a collection that was dropped
    Large* large
    uint32_t count
    Order* order
    Unfreed* below


cdef Unfreed* _unfreed = NULL  # a stack
cdef size_t _unfreed_count = 0
cdef int _freers = 0
cdef list _blocks = []  # what discard_blocks() was given


def defer_freeing(bint is_deferred):
    global _freers
    _freers += 1 if is_deferred else -1


def discard_blocks(list addresses not None):
    if _freers > 0 and len(_blocks) < _BLOCK_LISTS_MAX:
        _blocks.append(addresses)
    else:
        _free_blocks(addresses)


cdef bint _free_blocks(list addresses) except -1:
    for address in addresses:
        free(<void*><size_t>address)
    return True


def unfreed():
    return _unfreed_count + len(_blocks)


def free_some():
    global _unfreed, _unfreed_count
    cdef Unfreed* top = _unfreed
    cdef uint32_t some
    if top is NULL:
        return bool(_blocks) and _free_blocks(_blocks.pop())
    some = min(top.count, <uint32_t>_FREED_AT_ONCE)
    top.count -= some
    _unfreed_count -= some
    free_elements(top.large, top.count, top.count + some)
    if not top.count:
        _unfreed = top.below
        with nogil:
            free_large(top.large)
            free_order(top.order)
            free(top)
    return True


cdef void _discard(Large* large, uint32_t count, Order* order) noexcept:
    """Free a large collection's memory, or leave that to free_some()."""
    global _unfreed, _unfreed_count
    cdef Unfreed* top = NULL
    if _freers > 0 and count > _FREED_AT_ONCE and _unfreed_count < _UNFREED_MAX:
        top = <Unfreed*>malloc(sizeof(Unfreed))
    if top is NULL:
        free_elements(large, 0, count)
        free_large(large)
        free_order(order)
        return
    top[0] = Unfreed(large, count, order, _unfreed)
    _unfreed = top
    _unfreed_count += count
