# cython: boundscheck=False, wraparound=False, cdivision=True
# The compiled form of queue.py, which documents it.
#
# An element is [size][bytes][size], so that a piece can be read from either end. The first size is
# one byte, or the byte 255 followed by 4 bytes. The second has these two parts in reverse order.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint32_t
from libc.stdlib cimport free
from libc.string cimport memcpy, memmove, memset

from marram.foundation.native.blocks cimport (
    FEW_BLOCKS, given_up, own_block, release_block, resized_block, share_block,
)
from marram.foundation.native.bulks cimport Bulks, bulk_size, bulks_of, put_bulk
from marram.foundation.native.pieces cimport byte, sized, write_u32

from marram.foundation.native.elements import discard_blocks

cdef uint32_t _PIECE_BYTES = 8192  # the limit for a piece that has more than one element


cdef inline size_t _needs(size_t size) noexcept nogil:
    return size + (2 if size < 255 else 10)


cdef inline byte* _text(byte* element, uint32_t* size) noexcept nogil:
    """An element's bytes."""
    size[0] = element[0]
    if element[0] < 255:
        return element + 1
    memcpy(size, element + 1, 4)
    return element + 5


cdef inline byte* _next(byte* element) noexcept nogil:
    cdef uint32_t size
    _text(element, &size)
    return element + _needs(size)


cdef inline byte* _before(byte* end) noexcept nogil:
    """The start of the element that ends at `end`."""
    cdef uint32_t size = (end - 1)[0]
    if size == 255:
        memcpy(&size, end - 5, 4)
    return end - _needs(size)


cdef inline void _write(byte* to, const char* text, uint32_t size) noexcept nogil:
    if size < 255:
        to[0] = to[1 + size] = size
        memcpy(to + 1, text, size)
        return
    to[0] = to[9 + size] = 255
    memcpy(to + 1, &size, 4)
    memcpy(to + 5, text, size)
    memcpy(to + 5 + size, &size, 4)


cdef int _move(Piece* piece, uint32_t at, uint32_t gap) except -1:
    """Reallocate a piece with a gap at offset `at`, and spare room on that side for more."""
    cdef uint32_t before = at - piece.start, needs = piece.stop - piece.start + gap
    cdef uint32_t room = max(needs, min(needs + needs // 4 + 8, _PIECE_BYTES))
    cdef uint32_t start = 0 if before else room - needs
    cdef byte* memory = resized_block(NULL, room)
    if piece.memory is not NULL:
        memcpy(memory + start, piece.memory + piece.start, before)
        memcpy(memory + start + before + gap, piece.memory + at, piece.stop - at)
    release_block(piece.memory, piece.room)
    piece.memory, piece.room, piece.start, piece.stop = memory, room, start, start + needs
    return 0


cdef int _put(Piece* piece, uint32_t at, bytes item) except -1:
    """Add an element to a piece."""
    cdef uint32_t size = PyBytes_GET_SIZE(item), needs = _needs(size), before = at - piece.start
    if piece.memory is not NULL:
        piece.memory = own_block(piece.memory, piece.room)
    if at == piece.stop and needs <= piece.room - at:
        piece.stop += needs
    elif not before and needs <= at:
        piece.start -= needs
    else:
        _move(piece, at, needs)
    _write(piece.memory + piece.start + before, PyBytes_AS_STRING(item), size)
    piece.count += 1
    return 0


cdef inline bint _fits(Piece* piece, bytes item) noexcept:
    return piece.stop - piece.start + _needs(PyBytes_GET_SIZE(item)) <= _PIECE_BYTES


cdef bytes _written(Queue queue, Py_ssize_t start, Py_ssize_t count, bint is_reply):
    """`count` elements from index `start`: as bulk strings, or else as the items of an op."""
    cdef size_t first, total = 0
    cdef Py_ssize_t turn, each
    cdef char* to = NULL
    cdef bytes made
    cdef uint32_t size
    cdef Piece* piece
    cdef byte* text
    cdef byte* at
    cdef byte* begin
    if count <= 0:
        return b""
    begin = queue._find(&start, &first)
    for turn in range(2):  # the first pass only adds up the sizes
        piece, at = &queue._pieces[queue._first + first], begin
        for each in range(count):
            if at == piece.memory + piece.stop:
                piece += 1
                at = piece.memory + piece.start
            text = _text(at, &size)
            if to is NULL:
                total += bulk_size(size) if is_reply else 4 + <size_t>size
            elif is_reply:
                to = put_bulk(to, text, size)
            else:
                write_u32(<byte*>to, size)
                to = <char*>memcpy(to + 4, text, size) + size
            at += _needs(size)
        if to is NULL:
            made = PyBytes_FromStringAndSize(NULL, total)
            to = PyBytes_AS_STRING(made)
    return made


cdef void _keep_first(Queue queue, Piece* piece) noexcept:
    """Remove all elements of a piece but the first."""
    cdef byte* second = _next(piece.memory + piece.start)
    cdef byte* at = second
    cdef byte* end = piece.memory + piece.stop
    cdef uint32_t size, weight = 0
    while at < end:
        _text(at, &size)
        weight += size
        at += _needs(size)
    queue._weight -= weight
    queue._count -= piece.count - 1
    piece.stop, piece.count = second - piece.memory, 1


cdef class Queue(Collection):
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

    def __len__(self):
        return 5 + 4 * <int64_t>self._count + self._weight if self._count else 0

    cpdef Py_ssize_t count(self) except -1:
        return self._count

    cpdef Py_ssize_t weight(self) except -1:
        return self._weight

    cpdef bytes get(self, Py_ssize_t index):
        cdef size_t place
        cdef uint32_t size
        cdef byte* text = _text(self._find(&index, &place), &size)
        return PyBytes_FromStringAndSize(<char*>text, size)

    cpdef list slice(self, Py_ssize_t start, Py_ssize_t stop):
        cdef list found = []
        cdef size_t place
        cdef uint32_t size
        cdef byte* text
        cdef byte* at
        stop -= start
        if stop > 0:
            at = self._find(&start, &place)
            place += self._first
        while stop > 0:
            if at == self._pieces[place].memory + self._pieces[place].stop:
                place += 1
                at = self._pieces[place].memory + self._pieces[place].start
            text = _text(at, &size)
            found.append(PyBytes_FromStringAndSize(<char*>text, size))
            at += _needs(size)
            stop -= 1
        return found

    cpdef Bulks bulks(self, Py_ssize_t start, Py_ssize_t stop):
        return bulks_of(0, max(0, stop - start), _written(self, start, stop - start, True))

    def encoded(self, size_t start, size_t stop):
        return _written(self, start, min(stop, <size_t>self._count) - start, False)

    cpdef push(self, bytes item, bint at_head):
        cdef Piece* piece = NULL
        if self._count:
            piece = &self._pieces[self._first if at_head else self._end - 1]
        if piece is NULL or not _fits(piece, item):
            piece = self._new_piece(0 if at_head else self._end - self._first)
        _put(piece, piece.start if at_head else piece.stop, item)
        self._count += 1
        self._weight += PyBytes_GET_SIZE(item)

    cpdef pop(self, Py_ssize_t count, bint at_head):
        cdef Piece* piece
        cdef size_t place
        while count > 0 and self._count:
            place = 0 if at_head else self._end - 1 - self._first
            piece = &self._pieces[self._first + place]
            if 1 < piece.count <= count:
                count -= piece.count - 1
                _keep_first(self, piece)
            self._cut(
                place, piece.memory + piece.start if at_head else _before(piece.memory + piece.stop)
            )
            count -= 1

    cpdef insert(self, Py_ssize_t index, bytes item):
        cdef size_t place
        cdef byte* element
        cdef uint32_t at, rest
        cdef Piece* piece
        cdef Piece* other
        if index == 0 or index == self._count:
            self.push(item, index == 0)
            return
        element = self._find(&index, &place)
        piece = &self._pieces[self._first + place]
        at = element - piece.memory
        if index == 0 and place and _fits(piece - 1, item):
            _put(piece - 1, (piece - 1).stop, item)
        elif _fits(piece, item):
            _put(piece, at, item)
        else:
            if index:  # the elements from `index` on move to a piece of their own
                place += 1
                other = self._new_piece(place)
                piece = other - 1
                rest = piece.stop - at
                other.memory = resized_block(NULL, rest)
                memcpy(other.memory, piece.memory + at, rest)
                other.room = other.stop = rest
                other.count = piece.count - index
                piece.stop, piece.count = at, index
            _put(self._new_piece(place), 0, item)
        self._count += 1
        self._weight += PyBytes_GET_SIZE(item)

    cpdef drop(self, Py_ssize_t index):
        cdef size_t place
        cdef byte* element = self._find(&index, &place)
        self._cut(place, element)

    cpdef copy(self, int64_t since):
        cdef Queue made = type(self)(since)
        cdef size_t at
        cdef Piece piece
        if self._count:
            made._pieces = <Piece*>sized(NULL, self._room * sizeof(Piece))
            made._room, made._first, made._end = self._room, self._first, self._first
        for at in range(self._first, self._end):
            piece = self._pieces[at]
            piece.memory = share_block(piece.memory, piece.room)
            made._pieces[at] = piece
            made._end += 1
        made._count, made._weight = self._count, self._weight
        return made

    cdef Piece* _new_piece(self, size_t place) except NULL:
        """Insert an empty piece before the one at `place`, counted from the first piece."""
        cdef size_t count = self._end - self._first
        cdef Piece* made
        if place == 0 and count:
            if not self._first:
                self._spread(count + 1)
            self._first -= 1
        else:
            if self._end == self._room:
                self._spread(0)
            made = &self._pieces[self._first + place]
            memmove(made + 1, made, (count - place) * sizeof(Piece))
            self._end += 1
        made = &self._pieces[self._first + place]
        memset(made, 0, sizeof(Piece))
        return made

    cdef int _spread(self, size_t first) except -1:
        """Make room for as many pieces again. `first` is the number of free places in front."""
        cdef size_t count = self._end - self._first
        cdef Piece* pieces = self._pieces
        if first or self._first <= count:
            pieces = <Piece*>sized(NULL, (2 * count + 1) * sizeof(Piece))
            self._room = 2 * count + 1
        if count:
            memmove(pieces + first, self._pieces + self._first, count * sizeof(Piece))
        if pieces is not self._pieces:
            free(self._pieces)
            self._pieces = pieces
        self._first, self._end = first, first + count
        return 0

    cdef byte* _find(self, Py_ssize_t* index, size_t* place) noexcept:
        """Find an element. Sets `place` to its piece, and `index` to its index in that piece."""
        cdef Piece* piece = &self._pieces[self._first]
        cdef Py_ssize_t at = index[0], behind
        cdef byte* element
        if at < self._count // 2:
            while at >= piece.count:
                at -= piece.count
                piece += 1
        else:  # from the nearer end
            piece = &self._pieces[self._end - 1]
            behind = self._count - at
            while behind > piece.count:
                behind -= piece.count
                piece -= 1
            at = piece.count - behind
        index[0] = at
        place[0] = piece - self._pieces - self._first
        if at <= piece.count // 2:
            element = piece.memory + piece.start
            for _ in range(at):
                element = _next(element)
        else:
            element = piece.memory + piece.stop
            for _ in range(piece.count - at):
                element = _before(element)
        return element

    cdef int _cut(self, size_t place, byte* element) except -1:
        """Remove an element from a piece, and remove the piece if that leaves it empty."""
        cdef Piece* piece = &self._pieces[self._first + place]
        cdef uint32_t size, needs, at = element - piece.memory
        _text(element, &size)
        needs = _needs(size)
        self._count -= 1
        self._weight -= size
        piece.count -= 1
        if not piece.count:
            release_block(piece.memory, piece.room)
            if place:
                self._end -= 1
                memmove(piece, piece + 1, (self._end - self._first - place) * sizeof(Piece))
            else:
                self._first += 1
            return 0
        if at == piece.start:
            piece.start += needs
        else:
            piece.stop -= needs
            if at < piece.stop:
                piece.memory = own_block(piece.memory, piece.room)
                memmove(piece.memory + at, piece.memory + at + needs, piece.stop - at)
        if piece.room > 64 and piece.stop - piece.start < piece.room // 4:
            _move(piece, piece.stop, 0)
        return 0
