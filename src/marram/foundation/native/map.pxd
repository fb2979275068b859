# The parts of a packed map together: the slabs that contain its items, and the hash table, tree and
# heap that point to them.
#
# An item that is flagged IS_HIDDEN was added after a snapshot that may still be read. A reader of a
# position before `since` does not see it. Once there is no such reader, `since` is 0 and the flags
# mean nothing; show() then clears them, a few at a time.
#
# Threading: lookups may run alongside other readers. Everything else needs the map's lock.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Calloc, PyMem_Free
from cpython.object cimport PyObject
from cpython.ref cimport Py_DECREF
from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memcmp

from marram.foundation.native.heap cimport Heap, change_due, free_some_due
from marram.foundation.native.items cimport (
    AHEAD, HAS_DEADLINE, IS_EXTERNAL, IS_HIDDEN, Item, external_of, fetch, fetch_line, key_of,
    key_size_of, size_of,
)
from marram.foundation.native.slabs cimport (
    Slab, Slabs, close_slab, free_item, free_region, free_slabs, give_back, moved,
)
from marram.foundation.native.table cimport (
    Table, begin_table, free_table, hash_of, hash_of_key, item_of, slot_of, with_item,
)
from marram.foundation.native.tree cimport (
    Node, Tree, begin_tree, descend, find, free_last_leaf, outermost,
)

cdef enum:  # the work of freeing, counted in bytes of values
    _SLICE_WORK = 1 << 20  # a few milliseconds
    _BLOCK_WORK = 256  # of an item or a leaf itself


cdef struct Map:
    Slabs slabs
    Table table
    Tree tree
    Heap heap
    int64_t since  # the first position at which hidden items are visible
    Py_ssize_t hidden  # the number of items flagged IS_HIDDEN
    Item* recent  # the last result of find_again(); NULL once any item may have moved


cdef inline Map* new_map() except NULL:
    cdef Map* map = <Map*>PyMem_Calloc(1, sizeof(Map))
    if map == NULL:
        raise MemoryError()
    begin_table(&map.table)
    begin_tree(&map.tree)
    return map


cdef inline bint is_large(Map* map) noexcept:
    """Whether a map has outgrown its first region. Freeing it then takes several slices."""
    return map.slabs.region_count > 1


cdef inline bint free_slice(Map* map) noexcept:
    """Free a part of a map that has no other use any more. Returns whether more is left."""
    cdef Tree* tree = &map.tree
    cdef int64_t work = 0
    cdef Node* leaf
    # The keys' order is not that of allocation, so Python unmaps nearly all of its arenas while the
    # last few objects are freed. Therefore a slice frees only an eighth of the remaining objects.
    cdef Py_ssize_t fewest = map.slabs.external * 7 // 8 - 4 if is_large(map) else 0
    # Items are visited only while any is external: unmapping the slabs frees the others.
    while tree.late_count and map.slabs.external:
        if work > _SLICE_WORK or map.slabs.external < fewest:
            return True
        tree.late_count -= 1
        work += _free_unindexed(map, tree.late[tree.late_count].item)
    tree.late_count = 0
    while tree.root != NULL:
        leaf = outermost(tree, True)
        while leaf.count and map.slabs.external:
            if work > _SLICE_WORK or map.slabs.external < fewest:
                return True
            leaf.count -= 1
            if leaf.count >= AHEAD:
                fetch(leaf.items[leaf.count - AHEAD])
            work += _free_unindexed(map, <Item*>leaf.items[leaf.count])
        if work > _SLICE_WORK:
            return True
        free_last_leaf(tree)
        work += _BLOCK_WORK
    if free_region(&map.slabs) or free_some_due(&map.heap):
        return True
    PyMem_Free(tree.late)
    free_table(&map.table)
    PyMem_Free(map.heap.entries)
    free_slabs(&map.slabs)
    PyMem_Free(map)
    return False


cdef inline int64_t _free_unindexed(Map* map, Item* item) noexcept:
    """Like give(), but no other item moves. Returns the work that it took."""
    cdef int64_t work = _BLOCK_WORK + size_of(item)
    cdef PyObject* stored = external_of(item).value if item.flags & IS_EXTERNAL else NULL
    free_item(&map.slabs, item)
    if stored != NULL:
        Py_DECREF(<object>stored)
    return work


cdef inline Item* find_item(Map* map, bytes key) noexcept:
    """The item of a key, or NULL."""
    cdef uint64_t* slot = slot_of(
        &map.table, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key), hash_of_key(key)
    )
    return NULL if slot == NULL else item_of(slot[0])


cdef inline Item* find_again(Map* map, bytes key) noexcept:
    """find_item(), but quicker for the same key as last time.

    Hot: a command on a collection reads it, estimates the memory, edits it, and notes its size.
    """
    cdef Item* item = map.recent
    cdef Py_ssize_t size = PyBytes_GET_SIZE(key)
    cdef const char* text = PyBytes_AS_STRING(key)
    if item == NULL or key_size_of(item) != size or memcmp(key_of(item), text, size):
        item = map.recent = find_item(map, key)
    return item


cdef inline void give(Map* map, Item* item) noexcept:
    """Free an item that no index points to any more. Other items may move (slabs.pxd)."""
    cdef PyObject* stored = external_of(item).value if item.flags & IS_EXTERNAL else NULL
    cdef Slab* sparse = free_item(&map.slabs, item)
    map.recent = NULL
    if sparse != NULL:
        empty_slab(map, sparse)
    if stored != NULL:
        Py_DECREF(<object>stored)


cdef inline void empty_slab(Map* map, Slab* slab) noexcept:
    """Move a slab's items to other slabs, update the indexes, and give its memory back."""
    cdef Py_ssize_t at, size
    cdef Item* item
    cdef Node* leaf
    cdef const char* key
    cdef bint is_there
    cdef uint64_t* slot
    close_slab(&map.slabs, slab)
    for at in range(1, <Py_ssize_t>slab.fresh + 1):
        item = moved(&map.slabs, slab, at)
        if item == NULL:
            continue
        key, size = key_of(item), key_size_of(item)
        leaf = descend(&map.tree, key, size)
        leaf.items[find(leaf, key, size, &is_there)] = item
        slot = slot_of(&map.table, key, size, hash_of(&map.table, key, size))
        slot[0] = with_item(slot[0], item)
        if item.flags & HAS_DEADLINE:
            change_due(&map.heap, item)
    give_back(&map.slabs, slab)


cdef inline Item* show(Map* map, const char* key, Py_ssize_t size, Py_ssize_t limit) noexcept:
    """Unhide `limit` items from `key` on; return the next item, or NULL if no more are hidden."""
    cdef bint is_there
    cdef Node* leaf = descend(&map.tree, key, size)
    cdef Py_ssize_t at = find(leaf, key, size, &is_there)
    cdef Item* item
    map.since = 0
    while map.hidden:
        if at == leaf.count:
            leaf, at = leaf.after, 0
            if leaf == NULL:
                break
            continue
        item = <Item*>leaf.items[at]
        if not limit:
            return item
        if at + 2 * AHEAD < leaf.count:
            fetch_line(leaf.items[at + 2 * AHEAD])
        map.hidden -= (item.flags & IS_HIDDEN) != 0
        item.flags &= ~IS_HIDDEN
        limit -= 1
        at += 1
    return NULL
