# An io_uring that only batches: it makes many non-blocking recv(), send() or sendmsg() calls in one
# system call. With MSG_DONTWAIT the kernel completes each before io_uring_enter() returns, so
# nothing is in flight between two calls, and the ring keeps no socket open.
#
# The structures are Linux's ABI (io_uring_setup(2)). They are declared here, so that the build does
# not depend on the age of the kernel's headers.
#
# Not here: the buffers, and what to do without a ring (sockets.pyx).
# Threading: one thread at a time.

from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset
from posix.mman cimport MAP_FAILED, MAP_SHARED, PROT_READ, PROT_WRITE, mmap, munmap
from posix.unistd cimport close

cdef extern from *:
    """
    #include <sys/syscall.h>
    #include <unistd.h>
    #ifndef __NR_io_uring_setup
    #define __NR_io_uring_setup 425
    #define __NR_io_uring_enter 426
    #endif
    #define marram_ring_setup(entries, params) syscall(__NR_io_uring_setup, entries, params)
    #define marram_ring_enter(fd, count) /* 1 is IORING_ENTER_GETEVENTS */ \
        syscall(__NR_io_uring_enter, fd, count, count, 1, NULL, (size_t)0)
    """
    int _setup "marram_ring_setup"(unsigned int entries, void* params) noexcept nogil
    int _enter "marram_ring_enter"(int fd, unsigned int count) noexcept nogil

cdef enum:
    RING_CALLS = 64  # the most calls in a batch; a power of two
    RING_SENDMSG = 9  # IORING_OP_SENDMSG
    RING_SEND = 26  # IORING_OP_SEND
    RING_RECV = 27  # IORING_OP_RECV
    RING_UNFINISHED = -0x10000  # as a result: the kernel took the call, and has not completed it
    _CALLS_OFFSET = 0x10000000  # IORING_OFF_SQES
    # IORING_FEAT_CQE_SKIP, which stands for Linux 5.17: older ones may ignore MSG_DONTWAIT.
    _RECENT = 1 << 11


cdef struct CallOffsets:  # io_sqring_offsets
    uint32_t head, tail, mask, entries, flags, dropped, array
    uint32_t reserved[3]


cdef struct CompletionOffsets:  # io_cqring_offsets
    uint32_t head, tail, mask, entries, overflow, cqes, flags
    uint32_t reserved[3]


cdef struct Params:  # io_uring_params
    uint32_t sq_entries, cq_entries, flags, thread_cpu, thread_idle, features, wq_fd
    uint32_t reserved[3]
    CallOffsets sq
    CompletionOffsets cq


cdef struct Call:  # io_uring_sqe
    uint8_t opcode, flags
    uint16_t priority
    int32_t fd
    uint64_t offset, address
    uint32_t size, message_flags
    uint64_t number
    uint64_t unused[3]


cdef struct Completion:  # io_uring_cqe
    uint64_t number
    int32_t result
    uint32_t flags


cdef struct Ring:  # all zeros is a closed ring
    int fd
    char* queues
    size_t queues_size
    Call* calls  # NULL while it is closed
    Completion* completions
    uint32_t* calls_tail
    uint32_t* completions_head
    uint32_t* completions_tail
    uint32_t count  # calls since the last submit


cdef inline bint open_ring(Ring* ring) noexcept nogil:
    """Return False if the kernel is too old, forbids io_uring, or lacks the resources."""
    cdef Params params
    cdef uint32_t at
    cdef void* calls = MAP_FAILED
    cdef void* queues = MAP_FAILED
    memset(&params, 0, sizeof(params))
    ring.fd = _setup(RING_CALLS, &params)
    if ring.fd < 0:
        return False
    ring.queues_size = max(
        params.sq.array + params.sq_entries * sizeof(uint32_t),
        params.cq.cqes + params.cq_entries * sizeof(Completion),
    )
    if params.features & _RECENT:
        queues = mmap(NULL, ring.queues_size, PROT_READ | PROT_WRITE, MAP_SHARED, ring.fd, 0)
    if queues != MAP_FAILED:
        calls = mmap(
            NULL, RING_CALLS * sizeof(Call), PROT_READ | PROT_WRITE, MAP_SHARED, ring.fd,
            _CALLS_OFFSET,
        )
        if calls == MAP_FAILED:
            munmap(queues, ring.queues_size)
    if calls == MAP_FAILED:
        close(ring.fd)
        return False
    ring.queues, ring.calls = <char*>queues, <Call*>calls
    ring.calls_tail = <uint32_t*>(ring.queues + params.sq.tail)
    ring.completions = <Completion*>(ring.queues + params.cq.cqes)
    ring.completions_head = <uint32_t*>(ring.queues + params.cq.head)
    ring.completions_tail = <uint32_t*>(ring.queues + params.cq.tail)
    for at in range(RING_CALLS):
        (<uint32_t*>(ring.queues + params.sq.array))[at] = at
    return True


cdef inline void close_ring(Ring* ring) noexcept nogil:
    if ring.calls != NULL:
        munmap(ring.calls, RING_CALLS * sizeof(Call))
        munmap(ring.queues, ring.queues_size)
        close(ring.fd)
        ring.calls = NULL


cdef inline void add_call(
    Ring* ring, int opcode, int fd, void* data, size_t size, int flags
) noexcept nogil:
    """Add a call. The ring is open, and has fewer than RING_CALLS."""
    cdef Call* call = ring.calls + ((ring.calls_tail[0] + ring.count) & (RING_CALLS - 1))
    call.opcode, call.fd, call.message_flags = opcode, fd, flags
    call.address, call.size, call.number = <size_t>data, size, ring.count
    ring.count += 1


cdef inline void submit_calls(Ring* ring, int32_t* results) noexcept nogil:
    """Make the calls, and store the result of each: a number of bytes, or 0 or less for none.

    If the kernel refuses some, as it may without memory, they are not made, and the ring is closed.
    It is closed, too, if a call is RING_UNFINISHED, which no kernel is known to cause.
    """
    cdef uint32_t count = ring.count, head = ring.completions_head[0]
    cdef Completion* completion
    cdef bint is_complete
    cdef int at, taken
    memset(results, 0, count * sizeof(int32_t))
    ring.count = 0
    ring.calls_tail[0] += count
    taken = _enter(ring.fd, count)  # it takes them in order; -1 for none
    for at in range(min(taken, <int>count)):
        results[at] = RING_UNFINISHED
    is_complete = ring.completions_tail[0] - head == count
    while head != ring.completions_tail[0]:
        completion = ring.completions + (head & (2 * RING_CALLS - 1))
        results[completion.number] = completion.result
        head += 1
    ring.completions_head[0] = head
    if not is_complete:
        close_ring(ring)
