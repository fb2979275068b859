# cython: boundscheck=False, wraparound=False, cdivision=True
# The compiled form of entries.py, which documents it. entry.pxd has the layout of a piece.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint64_t
from libc.stdlib cimport free
from libc.string cimport memmove

from marram.foundation.native.blocks cimport (
    FEW_BLOCKS, given_up, is_shared, own_block, release_block, resized_block, share_block,
)
from marram.foundation.native.bulks cimport Bulks, bulks_of
from marram.foundation.native.entry cimport (
    OP_BYTES, Entry, Id, Piece, Text, entries_of, get_number, has_names, id_bytes, is_less,
    most_bytes, put_item, put_number, read_entry, read_id, show_entry, weight_of, write_op,
)
from marram.foundation.native.pieces cimport byte, sized

from marram.foundation.native.elements import discard_blocks

cdef enum:
    _PIECE_BYTES = 4096  # the limit for a piece that has more than one entry
    _PIECE_COUNT = 128
    _HEAD = 30  # the most bytes that come before an entry's items


cdef class Entries(Collection):
    def __dealloc__(self):
        cdef size_t at
        if self._end - self._first > FEW_BLOCKS:
            discard_blocks([
                <size_t>given_up(self._pieces[at].memory, self._pieces[at].room)
                for at in range(self._first, self._end)
            ])
        else:
            for at in range(self._first, self._end):
                release_block(self._pieces[at].memory, self._pieces[at].room)
        free(self._pieces)

    cpdef Py_ssize_t count(self) except -1:
        return self._count

    cpdef int64_t weight(self) except -1:
        return self._weight

    cpdef bytes ops(self, int kind, size_t start, size_t stop):
        cdef size_t first = self._first, place, rank, total = 0
        cdef byte* to = NULL
        cdef bytes made
        cdef const byte* at
        cdef Entry it
        cdef int turn
        stop = min(stop, <size_t>self._count)
        if start >= stop:
            return b""
        while start >= self._pieces[first].count:
            start -= self._pieces[first].count
            stop -= self._pieces[first].count
            first += 1
        for turn in range(2):  # the first pass only adds up the sizes
            place, rank = first, 0
            while rank < stop:
                at = entries_of(&self._pieces[place])
                for _ in range(min(self._pieces[place].count, stop - rank)):
                    at = read_entry(&self._pieces[place], at, &it)
                    if rank >= start and to is NULL:
                        total += weight_of(&it)
                    elif rank >= start:
                        to = write_op(to, kind, &it)
                    rank += 1
                place += 1
            if to is NULL:
                made = PyBytes_FromStringAndSize(NULL, total)
                to = <byte*>PyBytes_AS_STRING(made)
        return made

    cpdef list get(self, bytes id_):
        cdef Id wanted
        cdef Entry it
        cdef list found = []
        cdef const byte* at
        cdef uint64_t size
        read_id(id_, &wanted)
        if self._find(&wanted, &it) is NULL:
            return None
        at = it.items
        for _ in range(it.count):
            if it.names is not NULL:
                it.names = get_number(it.names, &size)
                found.append(PyBytes_FromStringAndSize(<char*>it.names, size))
                it.names += size
            at = get_number(at, &size)
            found.append(PyBytes_FromStringAndSize(<char*>at, size))
            at += size
        return found

    cpdef Py_ssize_t below(self, bytes id_) except -1:
        cdef Id wanted
        cdef Entry it
        cdef size_t place, before
        cdef Py_ssize_t found = 0
        cdef const byte* at
        read_id(id_, &wanted)
        if not self._count:
            return 0
        place = self._place(&wanted)
        for before in range(self._first, place):
            found += self._pieces[before].count
        at = entries_of(&self._pieces[place])
        for _ in range(self._pieces[place].count):
            at = read_entry(&self._pieces[place], at, &it)
            if not is_less(&it.id, &wanted):
                break
            found += 1
        return found

    cpdef list ids(self, bytes start, bytes stop, Py_ssize_t count=-1, bint reverse=False):
        cdef list found = []
        self._range(start, stop, count, reverse, found, NULL)
        return found

    cpdef Bulks bulks(self, bytes start, bytes stop, Py_ssize_t count=-1, bint reverse=False):
        cdef Text text = Text(NULL, 0, 0)
        try:
            count = self._range(start, stop, count, reverse, None, &text)
            return bulks_of(0, count, PyBytes_FromStringAndSize(text.memory, text.size))
        finally:
            free(text.memory)

    cpdef add(self, list items):
        cdef Id id_
        cdef Piece* piece = NULL
        cdef size_t needs, at, weight = OP_BYTES
        cdef bint is_like = False
        cdef Py_ssize_t pace
        cdef byte* to
        cdef bytes item
        read_id(items[0], &id_)
        if self._count:
            piece = &self._pieces[self._end - 1]
            is_like = has_names(piece, items)
        pace = 2 if is_like else 1
        needs = _HEAD + most_bytes(items, pace, pace)
        if (
            not self._count or piece.count == _PIECE_COUNT
            or piece.stop + needs > _PIECE_BYTES
        ):
            piece = self._new_piece(&id_, items)
            needs = _HEAD + most_bytes(items, 2, 2)
            is_like, pace = True, 2
        piece.memory = own_block(piece.memory, piece.room)
        if piece.stop + needs > piece.room:
            at = max(piece.stop + needs, min(piece.room + piece.room // 2, _PIECE_BYTES))
            piece.memory = resized_block(piece.memory, at)
            piece.room = at
        to = put_number(piece.memory + piece.stop, 0 if is_like else len(items))
        to = put_number(put_number(to, id_.ms - piece.first.ms), id_.number)
        at = pace
        while at < <size_t>len(items):
            to = put_item(to, items[at])
            at += pace
        piece.stop = to - piece.memory
        piece.count += 1
        self._count += 1
        for at in range(1, len(items)):
            item = items[at]
            weight += 4 + PyBytes_GET_SIZE(item)
        piece.weight += weight
        self._weight += weight

    cpdef bint remove(self, bytes id_) except -1:
        cdef Id wanted
        cdef Entry it
        cdef Piece* piece
        cdef byte* at
        cdef size_t start, stop
        read_id(id_, &wanted)
        at = self._find(&wanted, &it)
        if at is NULL:
            return False
        self._weight -= weight_of(&it)
        self._count -= 1
        piece = &self._pieces[self._place(&wanted)]
        piece.count -= 1
        piece.weight -= weight_of(&it)
        if not piece.count:
            self._drop_piece(piece - self._pieces)
            return True
        start, stop = at - piece.memory, it.end - piece.memory
        piece.memory = own_block(piece.memory, piece.room)
        memmove(piece.memory + start, piece.memory + stop, piece.stop - stop)
        piece.stop -= stop - start
        if 2 * piece.stop < piece.room:
            _fit(piece)
        return True

    cpdef trim(self, Py_ssize_t count):
        cdef Piece* piece
        cdef const byte* at
        cdef Entry it
        while count > 0 and self._count:
            piece = &self._pieces[self._first]
            if 1 < piece.count <= count:
                self._weight -= piece.weight
                self._count -= piece.count
                count -= piece.count
                self._drop_piece(self._first)
                continue
            at = read_entry(piece, entries_of(piece), &it)
            piece.weight -= weight_of(&it)
            self._weight -= weight_of(&it)
            self._count -= 1
            count -= 1
            piece.start = at - piece.memory
            piece.count -= 1
            if not piece.count:
                self._drop_piece(self._first)

    cpdef copy(self, int64_t since):
        cdef Entries made = type(self)(since)
        cdef size_t at, count = self._end - self._first
        cdef Piece* piece
        if count:
            made._pieces = <Piece*>sized(NULL, count * sizeof(Piece))
            made._room = count
        for at in range(count):
            piece = &made._pieces[at]
            piece[0] = self._pieces[self._first + at]
            piece.memory = share_block(piece.memory, piece.room)
            made._end += 1
        made._count, made._weight = self._count, self._weight
        return made

    cdef Piece* _new_piece(self, const Id* first, list items) except NULL:
        """Append an empty piece that has the field names of the entry `items`."""
        cdef size_t at, count = self._end - self._first
        cdef Piece* piece
        cdef byte* to
        if count:
            _fit(&self._pieces[self._end - 1])
        if self._end == self._room:
            if self._first <= count:
                at = 2 * self._room + 1
                self._pieces = <Piece*>sized(self._pieces, at * sizeof(Piece))
                self._room = at
            memmove(self._pieces, self._pieces + self._first, count * sizeof(Piece))
            self._first, self._end = 0, count
        piece = &self._pieces[self._end]
        piece.room = 10 + most_bytes(items, 1, 2) + _HEAD + most_bytes(items, 2, 2)
        piece.memory = resized_block(NULL, piece.room)
        to = put_number(piece.memory, len(items) // 2)
        for at in range(1, len(items) - 1, 2):
            to = put_item(to, items[at])
        piece.start = piece.stop = to - piece.memory
        piece.count = piece.weight = 0
        piece.first = first[0]
        self._end += 1
        return piece

    cdef int _drop_piece(self, size_t at) except -1:
        release_block(self._pieces[at].memory, self._pieces[at].room)
        if at == self._first:
            self._first += 1
            return 0
        self._end -= 1
        memmove(&self._pieces[at], &self._pieces[at + 1], (self._end - at) * sizeof(Piece))
        return 0

    cdef size_t _place(self, const Id* id_) noexcept:
        """The index of the only piece that can contain the id. There must be a piece."""
        cdef size_t first = self._first, end = self._end, middle
        while end - first > 1:
            middle = first + (end - first) // 2
            if is_less(id_, &self._pieces[middle].first):
                end = middle
            else:
                first = middle
        return first

    cdef byte* _find(self, const Id* id_, Entry* it) noexcept:
        """The entry with that id, or NULL."""
        cdef Piece* piece
        cdef const byte* at
        if not self._count:
            return NULL
        piece = &self._pieces[self._place(id_)]
        it.end = entries_of(piece)
        for _ in range(piece.count):
            at = it.end
            read_entry(piece, at, it)
            if it.id.ms == id_.ms and it.id.number == id_.number:
                return <byte*>at
        return NULL

    cdef Py_ssize_t _range(
        self, bytes start, bytes stop, Py_ssize_t count, bint reverse, list ids, Text* text
    ) except -1:
        """Append the entries of a range to `text`, or to `ids` if there is no text."""
        cdef Id first, last
        cdef Entry found[_PIECE_COUNT]
        cdef Entry* it
        cdef Piece* piece
        cdef const byte* at
        cdef size_t place, seen, some
        cdef Py_ssize_t left = count if count >= 0 else self._count
        cdef Py_ssize_t total = 0
        read_id(start, &first)
        read_id(stop, &last)
        if not self._count:
            return 0
        place = self._place(&last if reverse else &first)
        while left:
            piece = &self._pieces[place]
            at = entries_of(piece)
            some = 0
            for seen in range(piece.count):
                it = &found[some]
                at = read_entry(piece, at, it)
                if is_less(&last, &it.id):
                    break
                some += not is_less(&it.id, &first)
                if <Py_ssize_t>some == left and not reverse:
                    break
            for seen in range(some):
                if not left:
                    break
                it = &found[some - 1 - seen if reverse else seen]
                if text is NULL:
                    ids.append(id_bytes(&it.id))
                else:
                    show_entry(it, text)
                left -= 1
                total += 1
            if reverse:
                if place == self._first or is_less(&piece.first, &first):
                    break
                place -= 1
            else:
                place += 1
                if place == self._end or is_less(&last, &self._pieces[place].first):
                    break
        return total


cdef int _fit(Piece* piece) except -1:
    """Shrink a piece's memory to the size that it uses, unless a copy shares it."""
    if not is_shared(piece.memory, piece.room):
        piece.memory = resized_block(piece.memory, piece.stop)
        piece.room = piece.stop
    return 0
