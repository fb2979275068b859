# cython: boundscheck=False, wraparound=False, cdivision=True
# The compiled form of packed.py, which documents it.
#
# map.pxd puts the parts together: slabs for the items, a hash table for lookups, a B+ tree for
# ranges, and a heap for deadlines.
#
# A change may move or free any Item. So between finding an Item and its last use, nothing may run
# Python code or let another thread run. Creating an object that the garbage collector tracks can
# do both.

from cpython.bytearray cimport (
    PyByteArray_AS_STRING, PyByteArray_FromStringAndSize, PyByteArray_Resize,
)
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.list cimport PyList_GET_SIZE
from cpython.object cimport PyObject
from cpython.ref cimport Py_DECREF
from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memcpy

from marram.foundation.coding.raw cimport copy_out, room_of, triple, u32, u64
from marram.foundation.native.heap cimport (
    DueWalk, add_due, change_due, cut_due, next_due, take_over,
)
from marram.foundation.native.items cimport (
    AHEAD, HAS_DEADLINE, IS_EXTERNAL, IS_GONE, IS_HIDDEN, IS_KEPT, NOTES, TYPES, External, Item,
    compare, deadline_of, external_of, fetch, fetch_line, key_bytes, key_of, key_size_of, size_of,
    value_of, words, words_of,
)
from marram.foundation.native.map cimport (
    Map, empty_slab, find_again, find_item, free_slice, give, is_large, new_map, show,
)
from marram.foundation.native.slabs cimport Slab, free_item, is_sparse, made
from marram.foundation.native.strings cimport capacity_of, is_unshared, lengthened, write_into
from marram.foundation.native.table cimport (
    SLOTS, Table, begin_loading, end_loading, enter, enter_soon, hash_of, hash_of_key, home_of,
    item_of, leave, likely, room_in, slot_of, slots_in, with_item,
)
from marram.foundation.native.tree cimport (
    Node, add_late, count_less, descend, fetch_ahead, find, insert, insert_late, outermost,
    take_out, take_out_many,
)
from marram.foundation.native.trimming cimport Trim, begin_trim, end_trim, take_unused

from marram.foundation.native.freeing import BACKLOG

cdef extern from "Python.h":
    int PyGC_Disable()
    int PyGC_Enable()
    void PyObject_GC_UnTrack(object made)

cdef enum:
    _TURN = 64  # rows whose table slots are prefetched together
    _FEW = 4096  # this many keys fit in the processor's cache, and need no prefetch
    _BULK = 4096  # a batch of this many keys is taken for a part of a bulk load
    _WAITING = 1 << 16  # keys of such batches that enter the tree together, in up to 30 ms
    _DRAWS = 64  # random slots that are tried before falling back to near()
    _COPY_ROOM = 1 << 17  # the initial size of the buffer of copies(), in bytes
    _COPY_MOST = 1 << 22
    _INLINE = 1024  # values of this size or more stay objects, so that a read need not copy them

KEY_BYTES = 40
INLINE_BYTES = _INLINE

cdef uint64_t _OFFSET = 0x7FFFFFFFFFFFFFFF  # masks the deadline bit of an offset in put_rows()

cdef int64_t _LAST = 0x7FFFFFFFFFFFFFFF  # a position from which no key is hidden


cdef inline Item* _find(void* map, bytes key) noexcept:
    return find_item(<Map*>map, key)


cdef Py_ssize_t _take_first(Map* map, bytes start, bytes stop, Item** items) noexcept:
    """Move up to _TURN of the first items of a range from the tree to `items`; return how many."""
    cdef bint is_there
    cdef Node* leaf = descend(&map.tree, PyBytes_AS_STRING(start), PyBytes_GET_SIZE(start))
    cdef Py_ssize_t at = find(leaf, PyBytes_AS_STRING(start), PyBytes_GET_SIZE(start), &is_there)
    cdef Py_ssize_t count
    while at == leaf.count:
        leaf, at = leaf.after, 0
        if leaf == NULL:
            return 0
    count = min(_TURN, (leaf.count if stop is None else count_less(leaf, stop)) - at)
    if count <= 0:
        return 0
    memcpy(items, leaf.items + at, count * sizeof(Item*))
    fetch_ahead(leaf, at, 1)
    descend(&map.tree, key_of(items[0]), key_size_of(items[0]))  # for the path to this leaf
    take_out_many(&map.tree, at, count)
    return count


def _slices(size_t map):
    cdef bint trims = is_large(<Map*>map)
    cdef Trim trim = begin_trim(trims and _backlog.freers)
    while free_slice(<Map*>map):
        yield True
    while take_unused(&trim):
        yield True
    if trims:
        end_trim(&trim)


# Not globals of the module, because a map may outlive those when the interpreter ends.
cdef object _slices_of = _slices, _backlog = BACKLOG


cdef class Packed:
    def __cinit__(self, kind):
        self._kind = kind
        self._map = new_map()

    def __dealloc__(self):
        if self._map != NULL and free_slice(<Map*>self._map):
            _backlog.free(_slices_of(<size_t>self._map))

    def retire(self):
        pass

    def __len__(self):
        return self.count

    def __contains__(self, bytes key not None):
        return self.deadline(key) >= 0

    # -- single keys -----------------------------------------------------------------------------

    cpdef get(self, bytes key):
        cdef Item* item = _find(self._map, key)
        return None if item == NULL else self._stored(item)

    cpdef live(self, bytes key, int type_, int64_t now_ms):
        cdef Item* item = find_again(<Map*>self._map, key)
        cdef object value
        if item == NULL or item.type != type_ or not item.flags & IS_EXTERNAL:
            return None
        if item.flags & HAS_DEADLINE and deadline_of(item) <= now_ms:
            return None
        value = <object>external_of(item).value
        return None if type(value) is bytes else value

    cpdef text(self, bytes key, int64_t now_ms):
        cdef Item* item = _find(self._map, key)
        if item == NULL or item.flags & IS_GONE:
            return None
        if item.type or (item.flags & HAS_DEADLINE and deadline_of(item) <= now_ms):
            return ...
        if item.flags & IS_EXTERNAL:
            return <object>external_of(item).value
        return PyBytes_FromStringAndSize(value_of(item), item.value_size)

    cpdef Py_ssize_t expect(self, list requests, Py_ssize_t at) noexcept:
        cdef Table* table = &(<Map*>self._map).table
        cdef uint64_t numbers[_TURN]
        cdef Py_ssize_t stop = min(at + _TURN, PyList_GET_SIZE(requests)), count = 0, each
        cdef list words
        if self.count < _FEW:
            return PyList_GET_SIZE(requests)
        for each in range(at, stop):
            words = <list>requests[each]
            if PyList_GET_SIZE(words) > 1 and type(words[1]) is bytes:
                numbers[count] = hash_of_key(<bytes>words[1])
                fetch_line(home_of(table, numbers[count]))
                count += 1
        for each in range(count):
            fetch(likely(table, numbers[each]))
        return stop

    cpdef int64_t deadline(self, bytes key) noexcept:
        cdef Item* item = _find(self._map, key)
        return -1 if item == NULL or item.flags & IS_GONE else deadline_of(item)

    cpdef tuple weigh(self, bytes key):
        cdef Item* item = _find(self._map, key)
        cdef int64_t size, deadline_ms
        if item == NULL or item.flags & IS_GONE:
            return None
        size, deadline_ms = size_of(item), deadline_of(item)
        return size, deadline_ms

    cpdef put(self, bytes key, stored, int64_t deadline_ms=0):
        self._put(key, stored, deadline_ms, 0)

    cpdef bint put_hidden(self, bytes key, stored, int64_t pinned) except -1:
        return pinned < (<Map*>self._map).since and self._put(key, stored, 0, IS_HIDDEN)

    cdef bint _put(self, bytes key, stored, int64_t deadline_ms, int new_flag) except -1:
        """put() with `new_flag` for a new key. False if the key exists without the flag."""
        cdef Map* map = <Map*>self._map
        cdef const char* where = PyBytes_AS_STRING(key)
        cdef Py_ssize_t key_size = PyBytes_GET_SIZE(key), at
        cdef uint64_t number = hash_of_key(key)
        cdef uint64_t* slot
        cdef int flags = 0, type_ = 0
        cdef object value = stored
        cdef const char* data
        cdef Py_ssize_t size
        cdef External external
        cdef Item* item
        cdef Item* old
        cdef Node* leaf
        cdef bint is_there
        if type(stored) is self._kind:
            value, deadline_ms, type_ = <tuple>stored
            if not 0 <= type_ < TYPES:
                raise ValueError(f"unknown value type {type_}")
        if type(value) is bytes and PyBytes_GET_SIZE(value) < _INLINE:
            data, size = PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value)
        elif value is None:
            data, size, flags = NULL, 0, IS_GONE
        else:
            external.value, external.size = <PyObject*>value, len(value)
            data, size, flags = <const char*>&external, sizeof(External), IS_EXTERNAL
        slot = slot_of(&map.table, where, key_size, number)
        if slot == NULL:
            flags |= new_flag
            item = made(&map.slabs, where, key_size, data, size, deadline_ms, flags, type_)
            leaf = descend(&map.tree, where, key_size)
            at = find(leaf, where, key_size, &is_there)
            insert(&map.tree, map.tree.depth, at, item)
            enter(&map.table, number, item)
            if deadline_ms:
                add_due(&map.heap, item)
            self._count(item, 1)
            return True
        old = item_of(slot[0])
        if new_flag & ~old.flags:
            return False
        if (flags | old.flags) & (IS_EXTERNAL | IS_GONE) == 0 and (
            (deadline_ms != 0) == (old.flags & HAS_DEADLINE)
            and words_of(old) == words(key_size, size, deadline_ms != 0)
        ):
            self._write_over(old, data, size, deadline_ms, type_)
            return True
        flags |= old.flags & NOTES
        item = made(&map.slabs, where, key_size, data, size, deadline_ms, flags, type_)
        leaf = descend(&map.tree, where, key_size)
        leaf.items[find(leaf, where, key_size, &is_there)] = item
        slot[0] = with_item(slot[0], item)
        take_over(&map.heap, old, item)
        self._count(old, -1)
        self._count(item, 1)
        give(map, old)
        return True

    cpdef Py_ssize_t put_many(self, list keys, list values, Py_ssize_t at) except -1:
        cdef Map* map = <Map*>self._map
        cdef uint64_t numbers[_TURN]
        cdef Py_ssize_t ahead = at, stop = len(keys)
        cdef bytes key, value
        try:
            while at < stop and type(values[at]) is bytes:
                while ahead < min(stop, at + 2 * AHEAD):
                    numbers[ahead % _TURN] = hash_of_key(keys[ahead])
                    fetch(home_of(&map.table, numbers[ahead % _TURN]))
                    ahead += 1
                key, value = keys[at], values[at]
                if not self._add(
                    numbers[at % _TURN], PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key),
                    PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value), 0,
                ):
                    self.put(key, value)
                at += 1
        finally:
            # One batch has about one key for each leaf of a large tree, and would wait for each.
            if stop < _BULK or map.tree.late_count >= _WAITING:
                insert_late(&map.tree)
        return at

    cdef int put_rows(
        self, const unsigned char* data, const unsigned long long* places, Py_ssize_t at,
        Py_ssize_t stop,
    ) except -1:
        cdef Map* map = <Map*>self._map
        cdef uint64_t numbers[_TURN]
        cdef Py_ssize_t row, start, end
        cdef const u32* sizes
        cdef const char* place
        cdef int64_t deadline_ms
        while at < stop:
            start, end = at, min(stop, at + _TURN)
            for row in range(start, end):
                sizes = <const u32*>(data + (places[row] & _OFFSET))
                place = <const char*>(sizes + 2) + 8 * (places[row] >> 63)
                numbers[row - start] = hash_of(&map.table, place, sizes[0])
                fetch(home_of(&map.table, numbers[row - start]))
            while at < end:
                sizes = <const u32*>(data + (places[at] & _OFFSET))
                place = <const char*>(sizes + 2)
                deadline_ms = 0
                if places[at] >> 63:
                    memcpy(&deadline_ms, place, 8)
                    place += 8
                if not self._add(
                    numbers[at - start], place, sizes[0], place + sizes[0], sizes[1], deadline_ms
                ):
                    self.put(place[:sizes[0]], place[sizes[0]:sizes[0] + sizes[1]], deadline_ms)
                at += 1
        # Otherwise one later call on a replica would sort a million keys (rule turns-end-in-time).
        if map.tree.late_count >= _BULK and not map.table.is_loading:
            insert_late(&map.tree)
        return 0

    def _unsorted(self):
        return (<Map*>self._map).tree.late_count

    cpdef end_loading(self):
        insert_late(&(<Map*>self._map).tree)
        end_loading(&(<Map*>self._map).table)

    cpdef remove(self, bytes key):
        cdef Map* map = <Map*>self._map
        cdef const char* where = PyBytes_AS_STRING(key)
        cdef Py_ssize_t size = PyBytes_GET_SIZE(key)
        cdef uint64_t number = hash_of_key(key)
        cdef uint64_t* slot = slot_of(&map.table, where, size, number)
        cdef Item* item
        cdef Node* leaf
        cdef bint is_there
        if slot == NULL:
            return
        item = item_of(slot[0])
        leaf = descend(&map.tree, where, size)
        take_out(&map.tree, map.tree.depth, find(leaf, where, size, &is_there))
        leave(&map.table, number, slot)
        if item.flags & HAS_DEADLINE:
            cut_due(&map.heap, item)
        self._count(item, -1)
        give(map, item)

    def remove_range(self, bytes start not None, bytes stop):
        cdef Map* map = <Map*>self._map
        cdef Item* items[_TURN]
        cdef uint64_t numbers[_TURN]
        cdef Py_ssize_t at, count
        cdef Item* item
        cdef Slab* slab
        cdef list values = []  # freed last, because that may run Python code
        cdef set sparse = set()  # emptied last, or items would be moved only to be removed
        map.recent = NULL
        while count := _take_first(map, start, stop, items):
            for at in range(count):
                numbers[at] = hash_of(&map.table, key_of(items[at]), key_size_of(items[at]))
                fetch_line(home_of(&map.table, numbers[at]))
            start = key_bytes(items[count - 1])
            for at in range(count):
                item = items[at]
                leave(
                    &map.table, numbers[at],
                    slot_of(&map.table, key_of(item), key_size_of(item), numbers[at]),
                )
                if item.flags & HAS_DEADLINE:
                    cut_due(&map.heap, item)
                self._count(item, -1)
                if item.flags & IS_EXTERNAL:
                    values.append(<object>external_of(item).value)
                    Py_DECREF(<object>external_of(item).value)
                slab = free_item(&map.slabs, item)
                if slab != NULL:
                    sparse.add(<size_t>slab)
        for address in sparse:
            slab = <Slab*><size_t>address
            if is_sparse(&map.slabs, slab):
                empty_slab(map, slab)

    cpdef grow(self, bytes key, int64_t size):
        cdef Item* item = find_again(<Map*>self._map, key)
        cdef External stored = external_of(item)
        stored.size += size
        memcpy(value_of(item), &stored, sizeof(External))
        self.data_bytes += size

    cpdef bint overwrites(self, bytes key, Py_ssize_t stop) noexcept:
        cdef Item* item = _find(self._map, key)
        if item == NULL or item.type or not item.flags & IS_EXTERNAL:
            return False
        return is_unshared(external_of(item).value) and stop <= capacity_of(size_of(item))

    cpdef bint overwrite(self, bytes key, Py_ssize_t offset, bytes data) except -1:
        cdef Py_ssize_t stop = offset + PyBytes_GET_SIZE(data)
        cdef Item* item
        cdef External stored
        if not self.overwrites(key, stop):
            return False
        item = _find(self._map, key)
        stored = external_of(item)
        if stop > stored.size:
            stored.value = lengthened(stored.value, stop, capacity_of(stop))
            if stored.value == NULL:
                return False
            self.data_bytes += stop - stored.size
            stored.size = stop
            memcpy(value_of(item), &stored, sizeof(External))
        write_into(stored.value, offset, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
        return True

    cpdef begin_loading(self, Py_ssize_t count):
        begin_loading(&(<Map*>self._map).table, count)

    cdef int append_rows(
        self, const unsigned char* keys, const u32* key_ends, const unsigned char* values,
        const u32* value_ends, const u64* deadlines, bint have_deadlines,
        const unsigned char* types, bint have_types, Py_ssize_t start, Py_ssize_t stop,
    ) except -1:
        cdef Map* map = <Map*>self._map
        cdef Py_ssize_t row, size, value_size, count
        cdef int64_t deadline_ms = 0
        cdef int type_ = 0
        cdef const char* key = <const char*>keys + (key_ends[start - 1] if start else 0)
        cdef const char* value = <const char*>values + (value_ends[start - 1] if start else 0)
        cdef Node* leaf = outermost(&map.tree, True)
        cdef Item* last = <Item*>leaf.items[leaf.count - 1] if leaf.count else NULL
        for row in range(start, stop):
            size = <const char*>keys + key_ends[row] - key
            value_size = <const char*>values + value_ends[row] - value
            if last != NULL and compare(key_of(last), key_size_of(last), key, size) >= 0:
                raise ValueError("keys do not ascend")
            if have_deadlines:
                deadline_ms = deadlines[row]
                if deadline_ms < 0:
                    raise ValueError("a deadline is out of range")
            if have_types:
                type_ = types[row]
                if type_ >= TYPES:
                    raise ValueError(f"unknown value type {type_}")
            if value_size < _INLINE:
                last = made(&map.slabs, key, size, value, value_size, deadline_ms, 0, type_)
                count = leaf.count
                insert(&map.tree, map.tree.depth, count, last)
                enter_soon(&map.table, hash_of(&map.table, key, size), last)
                if deadline_ms:
                    add_due(&map.heap, last)
                self._count(last, 1)
            else:
                count = -1
                self.put(key[:size], triple(self._kind, value[:value_size], deadline_ms, type_))
            if leaf.count != count + 1:  # it was split, or may be
                leaf = outermost(&map.tree, True)
                last = <Item*>leaf.items[leaf.count - 1]
            key += size
            value += value_size
        return 0

    # -- ranges ----------------------------------------------------------------------------------

    cpdef list keys(
        self, bytes start, bytes stop, Py_ssize_t limit, bint reverse, bint gone=False
    ):
        cdef list found = []
        self._walk(start, stop, limit, reverse, gone, _LAST, found, None)
        return found

    def count_between(
        self, bytes start, bytes stop, int64_t now_ms, int type_=-1, Py_ssize_t most=-1
    ):
        cdef Map* map = <Map*>self._map
        cdef Py_ssize_t at, end, found = 0, examined = 0
        cdef bint is_there
        cdef Item* item
        cdef Node* leaf = descend(&map.tree, PyBytes_AS_STRING(start), PyBytes_GET_SIZE(start))
        at = find(leaf, PyBytes_AS_STRING(start), PyBytes_GET_SIZE(start), &is_there)
        while leaf != NULL:
            fetch_ahead(leaf, at, 1)
            end = count_less(leaf, stop)
            examined += max(0, end - at)
            if 0 <= most < examined:
                return -1
            while at < end:
                if at + AHEAD < leaf.count:
                    fetch(leaf.items[at + AHEAD])
                item = <Item*>leaf.items[at]
                if type_ < 0 or item.type == type_:
                    found += not (item.flags & IS_GONE or 0 < deadline_of(item) <= now_ms)
                at += 1
            leaf, at = leaf.after if end == leaf.count else NULL, 0
        return found

    cpdef list rows(self, bytes start, bytes stop, Py_ssize_t limit, bint reverse):
        cdef list found = []
        self._walk(start, stop, limit, reverse, False, _LAST, None, found)
        return found

    cpdef tuple columns(self, bytes start, Py_ssize_t limit, int64_t position, bint gone=False):
        cdef list keys = [], stored = []
        cdef bytes onward = self._walk(start, None, limit, False, gone, position, keys, stored)
        return keys, stored, onward

    cpdef tuple copies(self, bytes start, Py_ssize_t limit, int64_t position, dict changed):
        cdef Map* map = <Map*>self._map
        cdef Py_ssize_t room, used = 0, size, rows = 0, at
        cdef bytearray made = self._copies
        cdef list places = [], keys = []
        cdef bint is_there, hides = position < map.since
        cdef Node* leaf = descend(&map.tree, PyBytes_AS_STRING(start), PyBytes_GET_SIZE(start))
        cdef Item* item
        cdef bytes key, onward = None
        if made is None:  # reused between calls: fresh memory costs more than the copying
            made = self._copies = PyByteArray_FromStringAndSize(NULL, _COPY_ROOM)
        room = len(made)
        at = find(leaf, PyBytes_AS_STRING(start), PyBytes_GET_SIZE(start), &is_there)
        while leaf != NULL and onward is None:
            while at < leaf.count:
                if at + AHEAD < leaf.count:
                    fetch(leaf.items[at + AHEAD])
                    fetch_line(<char*>leaf.items[at + AHEAD] + 128)
                item = <Item*>leaf.items[at]
                if limit <= 0 or used >= _COPY_MOST or item.flags & IS_EXTERNAL or item.type:
                    onward = key_bytes(item)
                    break
                at += 1
                limit -= 1
                if hides and item.flags & IS_HIDDEN:
                    continue
                if item.flags & (IS_KEPT | IS_GONE):
                    item.flags &= ~IS_KEPT
                    key = key_bytes(item)
                    if key in changed:
                        places.append(rows)
                        keys.append(key)
                    elif item.flags & IS_GONE:
                        continue
                size = room_of(key_size_of(item)) + room_of(item.value_size)
                if used + size > room:
                    room = 2 * room + size
                    PyByteArray_Resize(made, room)
                copy_out(PyByteArray_AS_STRING(made) + used, key_of(item), key_size_of(item), 0)
                copy_out(
                    PyByteArray_AS_STRING(made) + used + room_of(key_size_of(item)), value_of(item),
                    item.value_size, deadline_of(item),
                )
                used += size
                rows += 1
            else:
                leaf, at = leaf.after, 0
        if onward is None:
            self._copies = None
        return made, rows, places, keys, onward

    cdef _walk(
        self, bytes start, bytes stop, Py_ssize_t limit, bint reverse, bint gone, int64_t position,
        list keys, list stored,
    ):
        """Append up to `limit` keys of [start, stop) to `keys`, and their values to `stored`.

        If `keys` is None, (key, value) pairs are appended to `stored`. If `stored` is None, only
        keys are collected. With both lists, it returns the key to continue at, or None. Keys that
        are hidden at `position` count towards the limit, but are left out.
        """
        cdef Map* map = <Map*>self._map
        cdef Py_ssize_t at, end, step = -1 if reverse else 1
        cdef Node* leaf
        cdef Item* item = NULL
        cdef bint is_there, hides = position < map.since
        cdef bytes bound = start if reverse else stop, key
        cdef tuple row
        cdef int collects = PyGC_Disable()  # a finalizer could change the map under this loop
        try:
            if not reverse:
                leaf = descend(&map.tree, PyBytes_AS_STRING(start), PyBytes_GET_SIZE(start))
                at = find(leaf, PyBytes_AS_STRING(start), PyBytes_GET_SIZE(start), &is_there)
            elif stop is None:
                leaf = outermost(&map.tree, True)
                at = leaf.count - 1
            else:
                leaf = descend(&map.tree, PyBytes_AS_STRING(stop), PyBytes_GET_SIZE(stop))
                at = find(leaf, PyBytes_AS_STRING(stop), PyBytes_GET_SIZE(stop), &is_there) - 1
            while leaf != NULL and limit > 0:
                fetch_ahead(leaf, at, step)
                end = count_less(leaf, bound) - reverse
                while (at > end if reverse else at < end) and limit > 0:
                    if 0 <= at + AHEAD * step < leaf.count:
                        fetch(leaf.items[at + AHEAD * step])
                        fetch_line(<char*>leaf.items[at + AHEAD * step] + 128)
                    item = <Item*>leaf.items[at]
                    at += step
                    if item.flags & IS_GONE and not gone:
                        continue
                    limit -= 1
                    if hides and item.flags & IS_HIDDEN:
                        continue
                    key = key_bytes(item)
                    if stored is None:
                        keys.append(key)
                    elif keys is None:
                        value = self._stored(item)
                        row = (key, value)
                        if type(value) is bytes:
                            PyObject_GC_UnTrack(row)  # as the collector would on its first visit
                        stored.append(row)
                    else:
                        keys.append(key)
                        stored.append(self._stored(item))
                if end != (-1 if reverse else leaf.count):
                    break
                leaf = leaf.before if reverse else leaf.after
                if leaf != NULL:
                    at = leaf.count - 1 if reverse else 0
            if keys is None or stored is None or limit or item == NULL:
                return None
            return key_bytes(item) + b"\0"
        finally:
            if collects:
                PyGC_Enable()

    cpdef bytes near(self, double part):
        """The estimate assumes that all nodes are equally full."""
        cdef Node* node
        cdef Node* leaf
        cdef Py_ssize_t at
        cdef Item* item
        if not self.count:
            raise IndexError("no key is there")
        insert_late(&(<Map*>self._map).tree)
        node = (<Map*>self._map).tree.root
        while not node.is_leaf:
            part *= node.count
            at = min(<Py_ssize_t>part, node.count - 1)
            part -= at
            node = <Node*>node.items[at]
        leaf, at = node, <Py_ssize_t>(part * node.count)
        while leaf != NULL:  # find the next key that is not a tombstone
            if at >= leaf.count:
                leaf, at = leaf.after, 0
                continue
            item = <Item*>leaf.items[at]
            if not item.flags & IS_GONE:
                return key_bytes(item)
            at += 1
        return self.keys(b"", None, 1, True)[0]

    cpdef bytes random_key(self, random_below):
        cdef Map* map = <Map*>self._map
        cdef uint64_t segment
        cdef Item* item
        cdef Py_ssize_t at, place
        for _ in range(_DRAWS):
            at, place = random_below(1 << 30), random_below(SLOTS)
            segment = map.table.segments[at & ((<Py_ssize_t>1 << map.table.bits) - 1)]
            if not map.table.bits:
                place %= room_in(segment)  # with several segments, this would favour small ones
            if place < room_in(segment) and slots_in(segment)[place]:
                item = item_of(slots_in(segment)[place])
                if not item.flags & IS_GONE:
                    return key_bytes(item)
        return self.near(random_below(1 << 30) / <double>(1 << 30))

    # -- deadlines -------------------------------------------------------------------------------

    cpdef list due(self, int64_t now_ms, Py_ssize_t limit):
        cdef Item* item
        cdef DueWalk walk
        cdef list found = []
        walk.places[0], walk.count = 0, 1
        while len(found) < limit:
            item = next_due(&(<Map*>self._map).heap, &walk, now_ms)
            if item == NULL:
                break
            found.append(key_bytes(item))
        return found

    cpdef Py_ssize_t due_count(self, int64_t now_ms) noexcept:
        cdef Py_ssize_t found = 0
        cdef DueWalk walk
        walk.places[0], walk.count = 0, 1
        while next_due(&(<Map*>self._map).heap, &walk, now_ms) != NULL:
            found += 1
        return found

    cpdef tuple volatile_at(self, Py_ssize_t at):
        cdef Item* item = (<Map*>self._map).heap.entries[at].item
        cdef int64_t deadline_ms = deadline_of(item)
        return key_bytes(item), deadline_ms

    # -- hidden keys -----------------------------------------------------------------------------

    cpdef hide_from(self, int64_t since):
        cdef Map* map = <Map*>self._map
        if not map.hidden:
            map.since = since

    def add_hidden(self, list keys not None, list values not None, int64_t pinned):
        cdef Map* map = <Map*>self._map
        cdef Py_ssize_t at = 0, stop = len(keys) if pinned < map.since else 0
        cdef bytes key, value
        cdef Item* item
        try:
            while at < stop and type(values[at]) is bytes:
                if at + 2 * AHEAD < stop:
                    fetch(home_of(&map.table, hash_of_key(keys[at + 2 * AHEAD])))
                key, value = keys[at], values[at]
                if len(value) >= _INLINE or find_item(map, key) != NULL:
                    break
                item = made(&map.slabs, key, len(key), value, len(value), 0, IS_HIDDEN, 0)
                enter(&map.table, hash_of_key(key), item)
                self._count(item, 1)
                add_late(&map.tree, item)
                at += 1
        finally:
            insert_late(&map.tree)
        return at

    cpdef void keep(self, bytes key) noexcept:
        _find(self._map, key).flags |= IS_KEPT

    cpdef int64_t hidden_since(self, bytes key) noexcept:
        cdef Item* item = _find(self._map, key)
        return (<Map*>self._map).since if item != NULL and item.flags & IS_HIDDEN else 0

    cpdef bint hides(self, int64_t position) noexcept:
        cdef Map* map = <Map*>self._map
        return map.hidden and position < map.since

    cpdef bytes show(self, bytes start, Py_ssize_t limit, int64_t oldest):
        cdef Map* map = <Map*>self._map
        cdef Item* item
        if 0 <= oldest < map.since:
            return None
        item = show(map, PyBytes_AS_STRING(start), PyBytes_GET_SIZE(start), limit)
        return None if item == NULL else key_bytes(item)

    # -- private ---------------------------------------------------------------------------------

    cdef _stored(self, Item* item):
        """The item's value. An inline value is copied into a new object."""
        cdef object value
        cdef int64_t deadline_ms = deadline_of(item)
        cdef int type_ = item.type
        if not item.flags & ~NOTES and not item.type:  # nearly always
            return PyBytes_FromStringAndSize(value_of(item), item.value_size)
        if item.flags & IS_EXTERNAL:
            value = <object>external_of(item).value
        elif item.flags & IS_GONE:
            return None
        else:
            value = PyBytes_FromStringAndSize(value_of(item), item.value_size)
        if not deadline_ms and not type_:
            return value
        return triple(self._kind, value, deadline_ms, type_)  # runs no Python code

    cdef bint _add(
        self, uint64_t number, const char* key, Py_ssize_t key_size, const char* value,
        Py_ssize_t value_size, int64_t deadline_ms,
    ) except -1:
        """Put a short string if its key is new, or its old item has the same size; otherwise False.

        A new key enters the tree late: when a call first needs the order (tree.pxd).
        """
        cdef Map* map = <Map*>self._map
        cdef uint64_t* slot
        cdef Item* item
        if value_size >= _INLINE:
            return False
        slot = slot_of(&map.table, key, key_size, number)
        if slot == NULL:
            item = made(&map.slabs, key, key_size, value, value_size, deadline_ms, 0, 0)
            enter(&map.table, number, item)
            if deadline_ms:
                add_due(&map.heap, item)
            self._count(item, 1)
            add_late(&map.tree, item)
            return True
        item = item_of(slot[0])
        if item.flags & ~NOTES != (deadline_ms != 0) * HAS_DEADLINE or (
            words_of(item) != words(key_size, value_size, deadline_ms != 0)
        ):
            return False
        self._write_over(item, value, value_size, deadline_ms, 0)
        return True

    cdef void _write_over(
        self, Item* item, const char* value, Py_ssize_t size, int64_t deadline_ms, int type_
    ) noexcept:
        """Overwrite an item's value. Its allocation, and whether it has a deadline, must stay."""
        self.data_bytes += size - <int64_t>item.value_size
        item.value_size = size
        item.type = type_
        memcpy(value_of(item), value, size)
        if deadline_ms != deadline_of(item):
            memcpy(item + 1, &deadline_ms, 8)
            change_due(&(<Map*>self._map).heap, item)

    cdef void _count(self, Item* item, int sign) noexcept:
        """Add an item to the counters (sign 1), or subtract it (sign -1)."""
        (<Map*>self._map).hidden += sign * ((item.flags & IS_HIDDEN) != 0)
        if item.flags & IS_GONE:
            return
        self.count += sign
        self.data_bytes += sign * (key_size_of(item) + size_of(item))
        self.volatile = (<Map*>self._map).heap.count
