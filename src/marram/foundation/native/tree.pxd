# The B+ tree that keeps the items of a packed map in key order.
#
# Comparing keys means following pointers, which misses the cache. So a node skips the prefix that
# all its keys share, and stores the next four bytes of each key, its "head", in an array of
# integers. A search bisects that array, and then nearly always reads just one key. For example:
#
#     low = "user:104", and the next node's low = "user:12"; they share "user:1", so skip = 6
#
#     key     user:1040   user:1099   user:1175:a   user:1175:b
#     head    "040\0"     "099\0"     "175:"        "175:"
#
# A search for "user:1099" finds the head "099\0", and reads one key to confirm it. A search for
# "user:1175:b" finds two equal heads, and compares whole keys only among those.
#
# * A node's keys are in [low, the next node's low), and all begin with the same `skip` bytes.
# * The first and last node of a level lack one of these bounds, and are called open. Their `skip`
#   comes from the keys that they have. If a key with another prefix arrives, heads are recomputed.
# * In an inner node, a child's key is its `low`. That of the first child is never read.
# * Every item in the hash table is either in the tree or in the `late` list. Late items are
#   inserted together, in sorted order, before the next search of the tree.
#
# Threading: under the map's lock. That includes searches, because they record their path in Tree.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free
from libc.stdint cimport uint64_t
from libc.string cimport memcpy, memmove, memset

from marram.foundation.native.items cimport (
    AHEAD, Item, compare, fetch, fetch_line, key_of, key_size_of, must_allocate, set_key, words,
)
from marram.foundation.native.placed cimport Placed, sort

cdef extern from *:
    """
    #define marram_swapped32 __builtin_bswap32
    """
    unsigned int _swapped "marram_swapped32"(unsigned int number) noexcept nogil

cdef enum:
    _ORDER = 120  # entries per node; the speed was the same from 60 to 250
    _FEW = _ORDER // 4
    _TURN = 32  # late items whose leaves are prefetched together
    _LATE = 1 << 20  # the most late items; sorting them takes 32 bytes each


cdef struct Node:  # up to _ORDER items or child nodes, in order
    unsigned int skip  # the length of the prefix that all its keys share
    unsigned short count
    unsigned short room
    bint is_leaf
    bint is_open  # first or last of its level, so a key with another prefix may arrive
    Item* low  # the lower bound of its keys; NULL in the first node of a level
    Node* before  # the neighbours on its level
    Node* after
    void** items  # Item*, or Node*
    unsigned int* heads  # of each key, the four bytes after `skip`; allocated with `items`


cdef struct Tree:
    Node* root
    Node* path[16]  # from the root to the leaf that was found last
    Py_ssize_t places[16]  # for each node of the path, the index of the next one in it
    int depth  # of that leaf
    Placed* late  # items that are not inserted yet
    Py_ssize_t late_count, late_room


cdef inline void begin_tree(Tree* tree) noexcept:
    """Initialize an empty tree."""
    tree.root = _new_node(True, 4)


cdef inline Item* _item(Node* node, Py_ssize_t at) noexcept:
    """The item with the key at index `at`: in an inner node, that child's lower bound."""
    return <Item*>node.items[at] if node.is_leaf else (<Node*>node.items[at]).low


cdef inline unsigned int _head(const char* key, Py_ssize_t size, Py_ssize_t skip) noexcept:
    cdef unsigned int found = 0
    if size >= skip + 4:
        memcpy(&found, key + skip, 4)
    elif size > skip:
        memcpy(&found, key + skip, size - skip)
    return _swapped(found)


cdef inline Py_ssize_t _shared(Item* left, Item* right) noexcept:
    cdef const char* one = key_of(left)
    cdef const char* other = key_of(right)
    cdef Py_ssize_t at = 0, size = min(key_size_of(left), key_size_of(right))
    while at < size and one[at] == other[at]:
        at += 1
    return at


cdef inline Node* _new_node(bint is_leaf, Py_ssize_t room) noexcept:
    cdef Node* node = <Node*>must_allocate(sizeof(Node))
    memset(node, 0, sizeof(Node))
    node.is_leaf = is_leaf
    node.is_open = True
    _make_room(node, room)
    return node


cdef inline void _make_room(Node* node, Py_ssize_t room) noexcept:
    """Reallocate a node for `room` entries. Nodes grow in steps, because most are never full."""
    cdef void** items = <void**>must_allocate(room * (sizeof(void*) + sizeof(int)))
    cdef unsigned int* heads = <unsigned int*>(items + room)
    if node.items != NULL:
        memcpy(items, node.items, node.count * sizeof(void*))
        memcpy(heads, node.heads, node.count * sizeof(int))
        PyMem_Free(node.items)
    node.items, node.heads, node.room = items, heads, room


cdef inline void _index(Node* node, bint has_heads=False) noexcept:
    """Recompute skip and heads. has_heads: the heads are still valid if `skip` does not change."""
    cdef Py_ssize_t at, first = not node.is_leaf, count = node.count, skip = 0
    cdef Item* item
    node.is_open = node.low == NULL or node.after == NULL
    if not node.is_open:
        skip = _shared(node.low, node.after.low)
    elif count > first:
        skip = _shared(_item(node, first), _item(node, count - 1))
    if has_heads and node.skip == skip:
        return
    node.skip = skip
    for at in range(first, count):
        item = _item(node, at)
        node.heads[at] = _head(key_of(item), key_size_of(item), skip)


cdef inline Py_ssize_t find(Node* node, const char* key, Py_ssize_t size, bint* is_there) noexcept:
    """How many keys of a node are less than `key`. is_there: whether the next one equals `key`."""
    cdef Py_ssize_t low = not node.is_leaf, high = node.count, middle
    cdef unsigned int* heads = node.heads
    cdef unsigned int mine
    cdef Item* item
    cdef int found
    is_there[0] = False
    if node.is_open and node.skip and low < high:
        item = _item(node, low)
        found = compare(key, min(size, <Py_ssize_t>node.skip), key_of(item), node.skip)
        if found:
            return low if found < 0 else high
    mine = _head(key, size, node.skip)
    while low < high:
        middle = (low + high) >> 1
        if heads[middle] < mine:
            low = middle + 1
        else:
            high = middle
    high = node.count
    # Compare whole keys among equal heads. This nearly always takes one iteration.
    while low < high and heads[low] == mine:
        middle = (low + high) >> 1
        if heads[middle] > mine:
            high = middle
            continue
        item = _item(node, middle)
        found = compare(key_of(item), key_size_of(item), key, size)
        if found == 0:
            is_there[0] = True
            return middle
        if found < 0:
            low = middle + 1
        else:
            high = middle
    return low


cdef inline Py_ssize_t count_less(Node* leaf, bytes bound) noexcept:
    """How many keys of a leaf are less than `bound`, which may be outside it. None means all."""
    cdef const char* key
    cdef Py_ssize_t size
    cdef bint is_there
    cdef Item* item
    if bound is None or not leaf.count:
        return leaf.count
    key, size = PyBytes_AS_STRING(bound), PyBytes_GET_SIZE(bound)
    item = <Item*>leaf.items[leaf.count - 1]
    if compare(key_of(item), key_size_of(item), key, size) < 0:
        return leaf.count
    item = <Item*>leaf.items[0]
    if compare(key_of(item), key_size_of(item), key, size) >= 0:
        return 0
    return find(leaf, key, size, &is_there)


cdef inline Py_ssize_t _below(Node* node, const char* key, Py_ssize_t size) noexcept:
    """The index of the child whose range contains `key`."""
    cdef bint is_there
    cdef Py_ssize_t at = find(node, key, size, &is_there)
    return at if is_there else at - 1


cdef inline void _free_node(Node* node) noexcept:
    if node.low != NULL:
        PyMem_Free(node.low)
    PyMem_Free(node.items)
    PyMem_Free(node)


cdef inline void free_last_leaf(Tree* tree) noexcept:
    """After outermost(tree, True): free that leaf, and the nodes that it leaves without a child.

    Such a tree is only good for being freed further. In the end its root is NULL.
    """
    cdef int level = tree.depth
    while level:
        _free_node(tree.path[level])
        level -= 1
        tree.path[level].count -= 1
        if tree.path[level].count:
            return
    _free_node(tree.root)
    tree.root = NULL


cdef inline Item* _bound(const char* key, Py_ssize_t size) noexcept:
    """A new lower bound for a node: an item with only a key."""
    cdef Item* item = <Item*>must_allocate(8 * words(size, 0, False))
    memset(item, 0, sizeof(Item))
    set_key(item, key, size)
    return item


cdef inline Node* descend(Tree* tree, const char* key, Py_ssize_t size) noexcept:
    """The leaf where a key is or belongs. Sets the tree's path and places."""
    cdef Node* node
    cdef int level = 0
    insert_late(tree)
    node = tree.root
    tree.path[0] = node
    while not node.is_leaf:
        tree.places[level] = _below(node, key, size)
        node = <Node*>node.items[tree.places[level]]
        level += 1
        tree.path[level] = node
    tree.depth = level
    return node


cdef inline void fetch_ahead(Node* leaf, Py_ssize_t at, Py_ssize_t step) noexcept:
    """Prefetch the first items of a walk through a leaf, and the leaf that it will come to next."""
    cdef Node* following = leaf.after if step > 0 else leaf.before
    for _ in range(AHEAD):
        if 0 <= at < leaf.count:
            fetch(leaf.items[at])
            fetch_line(<char*>leaf.items[at] + 128)
        at += step
    if following != NULL:
        fetch_entries(following)


cdef inline Node* outermost(Tree* tree, bint last) noexcept:
    """The last leaf, or the first. Sets the tree's path and places."""
    cdef Node* node
    cdef int level = 0
    insert_late(tree)
    node = tree.root
    tree.path[0] = node
    while not node.is_leaf:
        tree.places[level] = node.count - 1 if last else 0
        node = <Node*>node.items[tree.places[level]]
        level += 1
        tree.path[level] = node
    tree.depth = level
    return node


cdef inline void add_late(Tree* tree, Item* item) noexcept:
    """Queue an item, to be inserted before the next search."""
    if tree.late_count == _LATE:
        insert_late(tree)
    if tree.late_count == tree.late_room:
        tree.late_room = 2 * tree.late_count + 64
        tree.late = <Placed*>must_allocate(tree.late_room * sizeof(Placed), tree.late)
    tree.late[tree.late_count].item = item
    tree.late_count += 1


cdef inline void insert_late(Tree* tree) noexcept:
    """Insert the late items. They are sorted first, so that adjacent keys go in together."""
    cdef Placed* new = tree.late
    cdef Py_ssize_t count = tree.late_count
    if not count:
        return
    tree.late = NULL
    tree.late_count = tree.late_room = 0
    _insert_many(tree, new, count)
    PyMem_Free(new)


cdef inline void _insert_many(Tree* tree, Placed* new, Py_ssize_t count) noexcept:
    cdef Py_ssize_t at, ahead, turn, skip = _set_words(new, count)
    cdef bint are_scattered = False
    sort(new, count)
    for at in range(0, count, _TURN):
        turn = min(count - at, <Py_ssize_t>_TURN)
        for ahead in range(at + turn, min(at + turn + _TURN, count)):
            fetch_line(new[ahead].item)
        # Prefetching leaves costs extra searches, so do it only if the previous keys were
        # scattered.
        if are_scattered:
            _fetch_leaves(tree, new + at, turn)
        are_scattered = 3 * _insert_sorted(tree, new + at, turn, skip) > turn


cdef inline Py_ssize_t _set_words(Placed* new, Py_ssize_t count) noexcept:
    """Set the items' words; return the length of the prefix that their keys share."""
    cdef Py_ssize_t at, same, stale = 0, skip = _shared(new[0].item, new[count - 1].item)
    for at in range(count):
        if at + 2 * AHEAD < count:
            fetch_line(new[at + 2 * AHEAD].item)
        same = _shared(new[0].item, new[at].item)
        # The shared prefix nearly always shrinks within the first few items, so few words are
        # stale.
        if same < skip:
            skip, stale = same, at
        new[at].word = _word(new[at].item, skip)
    for at in range(stale):
        new[at].word = _word(new[at].item, skip)
    return skip


cdef inline uint64_t _word(Item* item, Py_ssize_t skip) noexcept:
    cdef const char* key = key_of(item)
    cdef Py_ssize_t size = key_size_of(item)
    return <uint64_t>_head(key, size, skip) << 32 | _head(key, size, skip + 4)


cdef inline void _fetch_leaves(Tree* tree, Placed* new, Py_ssize_t count) noexcept:
    """Prefetch the leaves for up to _TURN items, so that their cache misses overlap.

    Hot: otherwise a key waits for its leaf, the leaf's arrays, the next leaf and its bound in turn.
    """
    cdef Node* leaves[_TURN]
    cdef Node* node
    cdef Py_ssize_t at
    cdef int level
    for at in range(count):
        node = tree.root
        # Count the levels, because testing is_leaf would stall on the leaf's cache miss.
        for level in range(tree.depth):
            node = <Node*>node.items[_below(node, key_of(new[at].item), key_size_of(new[at].item))]
        leaves[at] = node
        fetch(node)
    for at in range(count):
        if not at or leaves[at] != leaves[at - 1]:
            fetch_entries(leaves[at])
            fetch_line(leaves[at].after)
    for at in range(count):
        if leaves[at].after != NULL:
            fetch_line(leaves[at].after.low)


cdef inline void fetch_entries(Node* node) noexcept:
    """Prefetch a node's items and heads."""
    cdef char* line = <char*>node.items
    while line < <char*>(node.heads + node.count):
        fetch_line(line)
        line += 64


cdef inline Py_ssize_t _insert_sorted(
    Tree* tree, Placed* new, Py_ssize_t count, Py_ssize_t skip
) noexcept:
    """Insert items that are in order; return how often that took a search from the root."""
    cdef Py_ssize_t at, before, size, place = 0, searches = 0
    cdef uint64_t stop = 0  # the items with words below this belong in `leaf`
    cdef Node* leaf = NULL
    cdef const char* key
    cdef bint is_there
    for at in range(count):
        key, size = key_of(new[at].item), key_size_of(new[at].item)
        if new[at].word < stop or (new[at].word == stop and stop and _is_in(leaf, key, size)):
            place = _place_from(leaf, place, key, size)
        else:
            leaf = descend(tree, key, size)
            place = find(leaf, key, size, &is_there)
            searches += 1
            stop = <uint64_t>-1
            if leaf.after != NULL and _shared(leaf.after.low, new[at].item) >= skip:
                stop = _word(leaf.after.low, skip)
                # Several keys go into this leaf, so later keys will probably need the next leaf.
                if at + 1 < count and new[at + 1].word < stop:
                    fetch_entries(leaf.after)
                    fetch_line(leaf.after.after)
        before = leaf.count
        insert(tree, tree.depth, place, new[at].item)
        place += 1
        if leaf.count != before + 1:
            # The leaf was split, so search again for the next key.
            stop = 0
    return searches


cdef inline bint _is_in(Node* leaf, const char* key, Py_ssize_t size) noexcept:
    """Whether a key is below the next leaf's bound."""
    if leaf.after == NULL:
        return True
    return compare(key, size, key_of(leaf.after.low), key_size_of(leaf.after.low)) < 0


cdef inline Py_ssize_t _place_from(
    Node* leaf, Py_ssize_t at, const char* key, Py_ssize_t size
) noexcept:
    """find() of a new key that belongs in the leaf, at index `at` or soon after it."""
    cdef unsigned int mine = _head(key, size, leaf.skip)
    cdef bint is_there
    if not leaf.is_open:
        while at < leaf.count and leaf.heads[at] < mine:
            at += 1
    if at < leaf.count and (leaf.is_open or leaf.heads[at] == mine):
        return find(leaf, key, size, &is_there)
    return at


cdef inline void insert(Tree* tree, int level, Py_ssize_t at, void* item) noexcept:
    """Insert an item, or a child node, at index `at` of the path's node at `level`."""
    cdef Node* node = tree.path[level]
    cdef Py_ssize_t behind = node.count - at
    cdef Py_ssize_t first = not node.is_leaf
    cdef Item* mine
    if node.count == node.room:
        if behind == 0 and node.after == NULL and node.before != NULL:
            _make_room(node, _ORDER + 1)  # keys seem to arrive in order, and will fill the node
        else:
            _make_room(node, node.room + node.room // 8 + 4)
    memmove(node.items + at + 1, node.items + at, behind * sizeof(void*))
    memmove(node.heads + at + 1, node.heads + at, behind * sizeof(int))
    node.items[at] = item
    node.count += 1
    mine = _item(node, at)
    if node.is_open and (
        node.count <= first + 1
        or _shared(mine, _item(node, first if at > first else first + 1)) < <Py_ssize_t>node.skip
    ):
        _index(node)
    else:
        node.heads[at] = _head(key_of(mine), key_size_of(mine), node.skip)
    if node.count > _ORDER:
        _split(tree, level, behind == 0 and node.after == NULL)


cdef inline void _split(Tree* tree, int level, bint is_last) noexcept:
    """Split a node in half. is_last: keys arrive in order, so leave the left node full instead."""
    cdef Node* node = tree.path[level]
    cdef Py_ssize_t cut = node.count - 1 if is_last else node.count // 2
    cdef Py_ssize_t moved = node.count - cut, size
    cdef Node* right = _new_node(node.is_leaf, moved + moved // 8 + 4)
    cdef Node* root
    cdef Item* first = _item(node, cut)
    size = key_size_of(first)
    if node.is_leaf:  # use the shortest prefix that separates the two nodes
        size = min(size, _shared(_item(node, cut - 1), first) + 1)
    right.low = _bound(key_of(first), size)
    memcpy(right.items, node.items + cut, moved * sizeof(void*))
    memcpy(right.heads, node.heads + cut, moved * sizeof(int))
    right.count = moved
    right.skip = node.skip
    node.count = cut
    right.before, right.after = node, node.after
    if node.after != NULL:
        node.after.before = right
    node.after = right
    if not is_last:
        _make_room(node, cut + cut // 8 + 4)
    _index(node, True)
    _index(right, True)
    if level:
        insert(tree, level - 1, tree.places[level - 1] + 1, right)
        return
    root = _new_node(False, 4)
    root.items[0], root.items[1] = node, right
    root.count = 2
    _index(root)
    tree.root = root


cdef inline void take_out_many(Tree* tree, Py_ssize_t at, Py_ssize_t count) noexcept:
    """Remove `count` >= 1 items of the path's leaf, from index `at` on."""
    cdef Node* leaf = tree.path[tree.depth]
    cdef Py_ssize_t last = at + count - 1
    memmove(leaf.items + at, leaf.items + last, (leaf.count - last) * sizeof(void*))
    memmove(leaf.heads + at, leaf.heads + last, (leaf.count - last) * sizeof(int))
    leaf.count -= count - 1
    take_out(tree, tree.depth, at)


cdef inline void take_out(Tree* tree, int level, Py_ssize_t at) noexcept:
    """Remove the item, or child node, at index `at` of the path's node at `level`."""
    cdef Node* node = tree.path[level]
    cdef Py_ssize_t behind, place
    cdef Node* parent
    node.count -= 1
    behind = node.count - at
    memmove(node.items + at, node.items + at + 1, behind * sizeof(void*))
    memmove(node.heads + at, node.heads + at + 1, behind * sizeof(int))
    if not level:
        while not node.is_leaf and node.count == 1:
            tree.root = <Node*>node.items[0]
            _free_node(node)
            node = tree.root
        return
    if node.count >= _FEW:
        return
    parent, place = tree.path[level - 1], tree.places[level - 1]
    if place + 1 < parent.count:
        _merge(tree, level, place)
    if place and tree.path[level] == node and node.count < _FEW:
        _merge(tree, level, place - 1)


cdef inline void _merge(Tree* tree, int level, Py_ssize_t at) noexcept:
    """Merge child `at` + 1 into child `at`, unless the result would be too full."""
    cdef Node* parent = tree.path[level - 1]
    cdef Node* left = <Node*>parent.items[at]
    cdef Node* right = <Node*>parent.items[at + 1]
    cdef Py_ssize_t count = left.count + right.count
    if count > _ORDER * 3 // 4 and left.count and right.count:
        return
    if count > left.room:
        _make_room(left, count + count // 8 + 4)
    memcpy(left.items + left.count, right.items, right.count * sizeof(void*))
    left.count = count
    left.after = right.after
    if right.after != NULL:
        right.after.before = left
    _index(left)
    # The path may point to `right`, which is freed next.
    tree.path[level] = NULL
    _free_node(right)
    take_out(tree, level - 1, at + 1)
