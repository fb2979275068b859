# The order of a large Ranking: by score, and by the members' bytes where scores are equal.
#
# It is a sorted array of runs, each a sorted array of up to _RUN_MAX members. A member takes 16
# bytes: its score, and a pointer to its element, which many.pxd owns.
#
# Threading: under the store's lock.

from libc.stdint cimport uint32_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcmp, memcpy, memmove

from marram.foundation.native.pieces cimport Seen, byte, see, sized

cdef enum:
    _RUN_MAX = 512


cdef struct Rated:
    double score
    byte* element


cdef struct Run:  # `first` is a copy of members[0], so a search reads only the run that it ends in
    Rated first
    Rated* members
    uint32_t count
    uint32_t room


cdef struct Order:
    Run* runs
    size_t count
    size_t room


cdef inline double read_score(const byte* value) noexcept nogil:
    """Decode a score from 8 big-endian bytes."""
    cdef uint64_t number = 0
    cdef double score
    cdef int at
    for at in range(8):
        number = number << 8 | value[at]
    memcpy(&score, &number, 8)
    return score


cdef inline void write_score(byte* to, double score) noexcept nogil:
    cdef uint64_t number
    cdef int at
    memcpy(&number, &score, 8)
    for at in range(8):
        to[at] = number >> (56 - 8 * at) & 0xFF


cdef inline bint is_before(Rated* it, double score, const char* name, size_t size) noexcept nogil:
    """Whether `it` sorts before the member with this score and name."""
    cdef Seen seen
    cdef int order
    if it.score != score:
        return it.score < score
    see(it.element, &seen)
    order = memcmp(seen.name, name, min(seen.name_size, size))
    return order < 0 or (order == 0 and seen.name_size < size)


cdef inline size_t _run_of(
    Order* order, double score, const char* name, size_t size
) noexcept nogil:
    """The last run that begins before a member, else the first one."""
    cdef size_t low = 1, high = order.count, middle
    while low < high:
        middle = (low + high) // 2
        if is_before(&order.runs[middle].first, score, name, size):
            low = middle + 1
        else:
            high = middle
    return low - 1


cdef inline uint32_t _place_of(
    Run* run, double score, const char* name, size_t size
) noexcept nogil:
    """How many members of the run sort before the given one."""
    cdef uint32_t low = 0, high = run.count, middle
    while low < high:
        middle = (low + high) // 2
        if is_before(&run.members[middle], score, name, size):
            low = middle + 1
        else:
            high = middle
    return low


cdef inline Order* new_order() except NULL:
    cdef Order* order = <Order*>calloc(1, sizeof(Order))
    if order is NULL:
        raise MemoryError()
    return order


cdef inline Run* _new_run(Order* order, size_t at) except NULL:
    """Insert an empty run at index `at`."""
    if order.count == order.room:
        order.runs = <Run*>sized(order.runs, (2 * order.room + 4) * sizeof(Run))
        order.room = 2 * order.room + 4
    memmove(&order.runs[at + 1], &order.runs[at], (order.count - at) * sizeof(Run))
    order.count += 1
    order.runs[at].members = NULL
    order.runs[at].count = order.runs[at].room = 0
    return &order.runs[at]


cdef inline int _fill(Run* run, uint32_t at, Rated* members, uint32_t count) except -1:
    """Insert members into a run at index `at`. The run must stay within _RUN_MAX."""
    if run.count + count > run.room:
        run.room = run.count + count + 15 & ~15
        run.members = <Rated*>sized(run.members, run.room * sizeof(Rated))
    memmove(&run.members[at + count], &run.members[at], (run.count - at) * sizeof(Rated))
    memcpy(&run.members[at], members, count * sizeof(Rated))
    run.count += count
    run.first = run.members[0]
    return 0


cdef inline int enter(Order* order, double score, byte* element) except -1:
    """Insert an element into the order."""
    cdef Seen it
    cdef Rated rated
    cdef size_t at
    cdef uint32_t place
    cdef Run* run
    see(element, &it)
    rated.score = score
    rated.element = element
    if not order.count:
        _new_run(order, 0)
    at = _run_of(order, score, <char*>it.name, it.name_size)
    run = &order.runs[at]
    place = _place_of(run, score, <char*>it.name, it.name_size)
    if run.count == _RUN_MAX:
        _new_run(order, at + 1)
        run = &order.runs[at]
        # Start a new run instead of splitting, so that members added in order leave the runs full.
        if place == _RUN_MAX:
            run, place = run + 1, 0
        else:
            _fill(run + 1, 0, &run.members[_RUN_MAX // 2], _RUN_MAX - _RUN_MAX // 2)
            run.count = _RUN_MAX // 2
            if place > run.count:
                place -= run.count
                run += 1
    return _fill(run, place, &rated, 1)


cdef inline void take_out(Order* order, double score, byte* element) noexcept nogil:
    cdef Seen it
    cdef size_t at
    cdef uint32_t place
    cdef Run* run
    see(element, &it)
    at = _run_of(order, score, <char*>it.name, it.name_size)
    run = &order.runs[at]
    place = _place_of(run, score, <char*>it.name, it.name_size)
    if place == run.count:  # it is the first member of the next run
        run += 1
        at += 1
        place = 0
    run.count -= 1
    memmove(&run.members[place], &run.members[place + 1], (run.count - place) * sizeof(Rated))
    if run.count:
        run.first = run.members[0]
        return
    free(run.members)
    order.count -= 1
    memmove(run, run + 1, (order.count - at) * sizeof(Run))


cdef inline void free_order(Order* order) noexcept nogil:
    cdef size_t at
    if order is NULL:
        return
    for at in range(order.count):
        free(order.runs[at].members)
    free(order.runs)
    free(order)


cdef inline Py_ssize_t rank_of(
    Order* order, double score, const char* name, size_t size
) noexcept nogil:
    """How many members sort before the given one."""
    cdef Py_ssize_t found = 0
    cdef size_t at, run
    if not order.count:
        return 0
    run = _run_of(order, score, name, size)
    for at in range(run):
        found += order.runs[at].count
    return found + _place_of(&order.runs[run], score, name, size)
