# The hash table of a packed map, which finds the Item of a key.
#
# It uses extendible hashing: a directory points to segments, which grow and split one at a time, so
# no pause grows with the map. Within a segment it uses linear probing. A hash has two parts:
#
#     the top 16 bits     the tag, which gives the home slot within a segment
#     the following bits  the index into the directory; `bits` of them are used
#
# A slot stores the tag next to the pointer, so a segment can be resized without reading any key.
# Items are aligned to 8 bytes, which leaves the pointer's low three bits for the hash bits that
# decide the next splits. So only every third split has to read the keys and hash them again.
#
# For example, take the hash 0x8000A..., with the tag 0x8000 followed by the bits 101. If `bits` is
# 2, its segment is directory entry 0b10. If that has 1000 slots, the home slot is
# 0x8000 * 1000 >> 16 = 500. If the segment has depth 1, so that only the first 1 selected it, it
# fills entries 0b10 and 0b11. Splitting it reads the second of the slot's three bits, 0, and puts
# the key into the new segment for 0b10.
#
# A segment consists of slots only. Its size and depth are in the directory, which stays in the
# processor's cache, so a lookup has one cache miss less.
#
# Threading: slot_of() may run alongside other readers. Everything else needs the map's lock.

from cpython.mem cimport PyMem_Free
from libc.stdint cimport uint64_t
from libc.string cimport memcmp, memset

from marram.foundation.native.items cimport (
    AHEAD, Item, fetch, fetch_line, key_of, key_size_of, must_allocate,
)

cdef extern from "Python.h":
    ctypedef struct PyHash_FuncDef:
        Py_hash_t (*hash)(const void*, Py_ssize_t) noexcept
    PyHash_FuncDef* PyHash_GetFuncDef()
    Py_hash_t bytes_hash "PyObject_Hash"(object) noexcept  # of bytes: it cannot fail

cdef enum:
    SLOTS = 1024  # the most slots in a segment
    _MOST = 1 << 15  # the most late items


cdef struct Entering:
    uint64_t number  # the hash
    Item* item


cdef struct Table:
    PyHash_FuncDef* function
    uint64_t* segments  # the directory: 1 << bits entries; a segment of lower depth fills several
    unsigned short* counts  # the slots in use, stored at each segment's first directory entry
    unsigned int bits
    bint is_loading  # many keys are coming, so segments are made larger than needed
    Entering* late  # items that are inserted together, before the next lookup
    Py_ssize_t late_count


# A directory entry, from the top: 11 bits for the number of slots, 5 for the depth (how many bits
# of the hash select this segment), 48 for the address of the slots.
# A slot, from the top: 16 bits of tag, 45 of the Item*, 3 of the hash. 0 is a free slot.


cdef inline uint64_t* slots_in(uint64_t segment) noexcept:
    return <uint64_t*>(segment << 16 >> 16)


cdef inline Py_ssize_t room_in(uint64_t segment) noexcept:
    return segment >> 53


cdef inline unsigned int _depth(uint64_t segment) noexcept:
    return segment >> 48 & 31


cdef inline void begin_table(Table* table) noexcept:
    """Initialize an empty table."""
    table.function = PyHash_GetFuncDef()
    _make(table, 0, 8)


cdef inline void free_table(Table* table) noexcept:
    """Free the table's memory, but not the items."""
    cdef Py_ssize_t at = 0
    while at < <Py_ssize_t>1 << table.bits:
        PyMem_Free(slots_in(table.segments[at]))
        at += _span(table, table.segments[at])
    PyMem_Free(table.segments)
    PyMem_Free(table.counts)
    PyMem_Free(table.late)
    table.late = NULL


cdef inline void begin_loading(Table* table, Py_ssize_t count) noexcept:
    """Prepare for about `count` keys or more, presizing an empty table. Call end_loading() later.

    Hot: without this, segments split again and again, and their keys are rehashed.
    """
    cdef unsigned int bits = 0
    table.is_loading = True
    if table.bits or table.counts[0] or table.late_count:
        return
    while count >> bits > SLOTS * 5 // 8:
        bits += 1
    count >>= bits
    free_table(table)
    _make(table, bits, count + 3 * count // 8 + 8)  # a margin: keys don't spread evenly


cdef inline void end_loading(Table* table) noexcept:
    """Insert the late items, and shrink the segments to the size that they need."""
    cdef Py_ssize_t at = 0, room
    _enter_late(table)
    table.is_loading = False
    PyMem_Free(table.late)
    table.late = NULL
    while at < <Py_ssize_t>1 << table.bits:
        room = _room_for(table.counts[at])
        if room_in(table.segments[at]) > room + room // 4:
            _resize(table, at, room)
        at += _span(table, table.segments[at])


cdef inline void _make(Table* table, unsigned int bits, Py_ssize_t room) noexcept:
    """Make empty segments."""
    cdef Py_ssize_t at, count = <Py_ssize_t>1 << bits
    table.bits = bits
    table.segments = <uint64_t*>must_allocate(count * sizeof(uint64_t))
    table.counts = <unsigned short*>must_allocate(count * sizeof(unsigned short))
    for at in range(count):
        table.segments[at] = _new_segment(room, bits)
        table.counts[at] = 0


cdef inline uint64_t hash_of(Table* table, const char* key, Py_ssize_t size) noexcept:
    """Python's own hash of bytes. It has a secret key, so a client cannot provoke collisions."""
    return _hash_by(table.function, key, size)


cdef inline uint64_t hash_of_text(const char* key, Py_ssize_t size) noexcept:
    """hash_of() for callers that have no table."""
    return _hash_by(PyHash_GetFuncDef(), key, size)


cdef inline uint64_t _hash_by(PyHash_FuncDef* function, const char* key, Py_ssize_t size) noexcept:
    cdef Py_hash_t found = function.hash(key, size) if size else 0
    return <uint64_t>(found - (found == -1))  # Python maps -1 to -2, so hash_of_key() does too


cdef inline uint64_t hash_of_key(bytes key) noexcept:
    """hash_of(), cached in the bytes object. Hot: a write needs it three times or more."""
    return <uint64_t>bytes_hash(key)


cdef inline Item* item_of(uint64_t slot) noexcept:
    return <Item*>(slot << 16 >> 19 << 3)


cdef inline uint64_t with_item(uint64_t slot, Item* item) noexcept:
    """The slot, changed to point to another item with the same key."""
    return slot ^ <uint64_t>item_of(slot) ^ <uint64_t>item


cdef inline uint64_t _slot(uint64_t number, Item* item, unsigned int depth) noexcept:
    """A slot for a segment of that depth; number: the hash."""
    return number >> 48 << 48 | <uint64_t>item | number << (16 + depth // 3 * 3) >> 61


cdef inline uint64_t segment_of(Table* table, uint64_t number) noexcept:
    return table.segments[_where(number, table.bits)]


cdef inline uint64_t* home_of(Table* table, uint64_t number) noexcept:
    """The home slot of a hash, where probing begins."""
    cdef uint64_t segment = segment_of(table, number)
    return slots_in(segment) + _home(number, room_in(segment))


cdef inline Item* likely(Table* table, uint64_t number) noexcept:
    """The first item whose tag matches the hash, without comparing keys; or NULL."""
    cdef uint64_t segment = segment_of(table, number)
    cdef uint64_t* slots = slots_in(segment)
    cdef Py_ssize_t room = room_in(segment), at = _home(number, room)
    while slots[at] and slots[at] >> 48 != number >> 48:
        at += 1
        if at == room:
            at = 0
    return item_of(slots[at])


cdef inline uint64_t* slot_of(
    Table* table, const char* key, Py_ssize_t size, uint64_t number
) noexcept:
    """The slot of a key, or NULL."""
    if table.late_count:
        _enter_late(table)
    cdef uint64_t segment = segment_of(table, number)
    cdef uint64_t* slots = slots_in(segment)
    cdef Py_ssize_t room = room_in(segment), at = _home(number, room)
    cdef uint64_t tag = number >> 48
    cdef Item* item
    while slots[at]:
        if slots[at] >> 48 == tag:
            item = item_of(slots[at])
            if key_size_of(item) == size and memcmp(key_of(item), key, size) == 0:
                return slots + at
        at += 1
        if at == room:
            at = 0
    return NULL


cdef inline void enter(Table* table, uint64_t number, Item* item) noexcept:
    """Insert an item whose key is not in the table; `number` is its hash."""
    cdef Py_ssize_t first, room
    cdef uint64_t segment
    while True:
        first, segment = _first(table, number), segment_of(table, number)
        room = room_in(segment)
        if 5 * table.counts[first] < 4 * room:
            break
        if room == SLOTS:
            _split(table, first)
        elif table.is_loading:
            _resize(table, first, min(<Py_ssize_t>SLOTS, 4 * room))
        else:
            _resize(table, first, min(<Py_ssize_t>SLOTS, room + room // 4 + 8))
    _into(segment, _slot(number, item, _depth(segment)))
    table.counts[first] += 1


cdef inline void enter_soon(Table* table, uint64_t number, Item* item) noexcept:
    """Like enter(), but deferred, for bulk loads. No other item may have that key.

    Hot: the slots are scattered, so each insert would miss the cache. The late items are sorted by
    the directory bits of their hashes instead, and then fill a few cached segments at a time.
    """
    if table.late == NULL:
        table.late = <Entering*>must_allocate(_MOST * sizeof(Entering))
    elif table.late_count == _MOST:
        _enter_late(table)
    table.late[table.late_count].number = number
    table.late[table.late_count].item = item
    table.late_count += 1


cdef inline void _enter_late(Table* table) noexcept:
    cdef Py_ssize_t places[256]
    cdef Py_ssize_t at, count = table.late_count, before = 0
    cdef Entering* sorted = <Entering*>must_allocate(count * sizeof(Entering))
    cdef uint64_t part
    table.late_count = 0
    memset(places, 0, sizeof(places))
    for at in range(count):
        places[_where(table.late[at].number, 8)] += 1
    for part in range(256):
        at, places[part] = places[part], before
        before += at
    for at in range(count):
        part = _where(table.late[at].number, 8)
        sorted[places[part]] = table.late[at]
        places[part] += 1
    for at in range(count):
        if at + AHEAD < count:
            fetch_line(home_of(table, sorted[at + AHEAD].number))
        enter(table, sorted[at].number, sorted[at].item)
    PyMem_Free(sorted)


cdef inline void leave(Table* table, uint64_t number, uint64_t* slot) noexcept:
    """Free a slot, and shift back the later slots that it had displaced."""
    cdef uint64_t segment = segment_of(table, number)
    cdef uint64_t* slots = slots_in(segment)
    cdef Py_ssize_t room = room_in(segment), free = slot - slots, at = free, home
    cdef Py_ssize_t first = _first(table, number)
    while True:
        at += 1
        if at == room:
            at = 0
        if not slots[at]:
            break
        home = _home(slots[at], room)
        if (free < home <= at) if free <= at else (free < home or home <= at):
            continue
        slots[free] = slots[at]
        free = at
    slots[free] = 0
    table.counts[first] -= 1
    if room > 64 and 4 * table.counts[first] < room:
        _resize(table, first, _room_for(table.counts[first]))


cdef inline Py_ssize_t _where(uint64_t number, unsigned int bits) noexcept:
    """The directory index of a hash: the `bits` bits that follow the tag."""
    return number << 16 >> (64 - bits) if bits else 0


cdef inline Py_ssize_t _home(uint64_t number, Py_ssize_t room) noexcept:
    """The index of the home slot. `number` is a hash or a slot: both begin with the tag."""
    return (number >> 48) * room >> 16


cdef inline Py_ssize_t _span(Table* table, uint64_t segment) noexcept:
    """How many directory entries point to a segment."""
    return <Py_ssize_t>1 << (table.bits - _depth(segment))


cdef inline Py_ssize_t _first(Table* table, uint64_t number) noexcept:
    """The first directory entry of a hash's segment."""
    return _where(number, table.bits) & -_span(table, segment_of(table, number))


cdef inline Py_ssize_t _room_for(Py_ssize_t count) noexcept:
    return min(<Py_ssize_t>SLOTS, count + count // 4 + 8)


cdef inline uint64_t _new_segment(Py_ssize_t room, unsigned int depth) noexcept:
    cdef void* slots = must_allocate(room * sizeof(uint64_t))
    memset(slots, 0, room * sizeof(uint64_t))
    return <uint64_t>slots | <uint64_t>depth << 48 | <uint64_t>room << 53


cdef inline void _into(uint64_t segment, uint64_t slot) noexcept:
    cdef uint64_t* slots = slots_in(segment)
    cdef Py_ssize_t room = room_in(segment), at = _home(slot, room)
    while slots[at]:
        at += 1
        if at == room:
            at = 0
    slots[at] = slot


cdef inline void _resize(Table* table, Py_ssize_t first, Py_ssize_t room) noexcept:
    """Replace a segment by one with `room` slots."""
    cdef uint64_t old = table.segments[first], made = _new_segment(room, _depth(old))
    cdef uint64_t* slots = slots_in(old)
    cdef Py_ssize_t at
    for at in range(room_in(old)):
        if slots[at]:
            _into(made, slots[at])
    for at in range(first, first + _span(table, old)):
        table.segments[at] = made
    PyMem_Free(slots)


cdef inline void _split(Table* table, Py_ssize_t first) noexcept:
    """Split a segment in two, by the next bit of the hash."""
    cdef uint64_t old = table.segments[first], whole
    cdef uint64_t* slots = slots_in(old)
    cdef unsigned int depth = _depth(old)
    cdef unsigned char sides[SLOTS]
    cdef Py_ssize_t counts[2]
    cdef uint64_t halves[2]
    cdef Py_ssize_t at, side, span
    cdef Item* item
    if depth == table.bits:
        _double(table)
        first *= 2
    counts[0] = counts[1] = 0
    for at in range(SLOTS):
        if depth % 3 == 2 and at + 2 * AHEAD < SLOTS:
            fetch(item_of(slots[at + 2 * AHEAD]))
        if slots[at]:
            sides[at] = slots[at] >> (2 - depth % 3) & 1
            counts[sides[at]] += 1
            if depth % 3 == 2:
                item = item_of(slots[at])
                whole = hash_of(table, key_of(item), key_size_of(item))
                slots[at] = _slot(whole, item, depth + 1)
    for side in range(2):  # with room for a quarter more keys, or the next few would resize it
        halves[side] = _new_segment(
            SLOTS if table.is_loading else _room_for(counts[side] + counts[side] // 4), depth + 1
        )
    for at in range(SLOTS):
        if slots[at]:
            _into(halves[sides[at]], slots[at])
    PyMem_Free(slots)
    span = _span(table, old) // 2
    for side in range(2):
        table.counts[first + side * span] = counts[side]
        for at in range(first + side * span, first + (side + 1) * span):
            table.segments[at] = halves[side]


cdef inline void _double(Table* table) noexcept:
    """Double the directory. Each segment then has twice as many entries."""
    cdef Py_ssize_t at, count = <Py_ssize_t>1 << table.bits
    cdef uint64_t* segments = <uint64_t*>must_allocate(2 * count * sizeof(uint64_t))
    cdef unsigned short* counts = <unsigned short*>must_allocate(2 * count * sizeof(unsigned short))
    for at in range(count):
        segments[2 * at] = segments[2 * at + 1] = table.segments[at]
        counts[2 * at], counts[2 * at + 1] = table.counts[at], 0
    PyMem_Free(table.segments)
    PyMem_Free(table.counts)
    table.segments, table.counts = segments, counts
    table.bits += 1
