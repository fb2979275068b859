# cython: boundscheck=False, wraparound=False
# The compiled form of sockets.py, which documents it. Only pause() releases the GIL: no other call
# waits, and releasing and retaking the GIL costs as much as a short system call.

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.exc cimport PyErr_SetFromErrno
from cpython.list cimport PyList_GET_ITEM, PyList_GET_SIZE
from cpython.mem cimport PyMem_Calloc, PyMem_Free
from cpython.object cimport PyObject
from cpython.ref cimport Py_XDECREF
from libc.stdint cimport int32_t
from libc.string cimport memcpy, memset
from posix.time cimport nanosleep, timespec
from posix.uio cimport iovec

from marram.foundation.native.ring cimport (
    RING_CALLS, RING_RECV, RING_SEND, RING_SENDMSG, RING_UNFINISHED, Ring, add_call, close_ring,
    open_ring, submit_calls,
)

cdef extern from "Python.h":
    int PyObject_AsFileDescriptor(object) except -1
    void Py_SET_SIZE(list items, Py_ssize_t size)

cdef extern from "sys/epoll.h" nogil:
    ctypedef union epoll_data_t:
        int fd
    struct epoll_event:
        unsigned int events
        epoll_data_t data
    unsigned int EPOLLIN
    int epoll_wait(int, epoll_event*, int, int)

cdef extern from "sys/socket.h" nogil:
    ssize_t c_recv "recv"(int, void*, size_t, int)
    ssize_t c_send "send"(int, const void*, size_t, int)
    struct msghdr:
        iovec* msg_iov
        size_t msg_iovlen
    ssize_t sendmsg(int, const msghdr*, int)
    int shutdown(int, int)
    int SHUT_RDWR
    int MSG_DONTWAIT
    int MSG_NOSIGNAL

cdef enum:
    _EVENTS = 512
    _BATCH_MIN = 3
    _SLOT_BYTES = 4096
    _SEND_BYTES = RING_CALLS * _SLOT_BYTES  # the most that _lay_out() takes
    _LONG_BYTES = 4096  # a piece of this size is sent from where it is; a shorter one is copied
    _SEND_VECTORS = 129  # the most that _lay_out() fills: two for each long piece, and one more
    _FEW_PIECES = 16

BATCH_MIN, BATCH_MAX, SEND_BYTES, SLOT_BYTES = _BATCH_MIN, RING_CALLS, _SEND_BYTES, _SLOT_BYTES

cdef extern from "<sys/prctl.h>" nogil:
    int PR_SET_TIMERSLACK
    int prctl(int, unsigned long, unsigned long, unsigned long, unsigned long)

cdef char _room[_SEND_BYTES]  # receive() reads into it, to allocate its result at the exact size
cdef epoll_event _events[_EVENTS]


cdef class Polled:
    def __init__(self, int fd):
        self.fd = fd


cpdef list ready(watched, dict by_fd):
    cdef int at, count = epoll_wait(PyObject_AsFileDescriptor(watched), _events, _EVENTS, 0)
    cdef list found = []
    cdef Polled socket
    if count < 0:
        PyErr_SetFromErrno(OSError)
    for at in range(count):
        socket = by_fd.get(_events[at].data.fd)
        if socket is not None:
            socket.events = _events[at].events
            found.append(socket)
    return found


cpdef pause(int ns):
    cdef timespec time
    time.tv_sec, time.tv_nsec = 0, ns
    prctl(PR_SET_TIMERSLACK, 1, 0, 0, 0)  # otherwise the kernel may add 50 us
    with nogil:
        nanosleep(&time, NULL)


cpdef bytes receive(int fd, Py_ssize_t size):
    cdef ssize_t found = c_recv(fd, _room, min(size, <Py_ssize_t>sizeof(_room)), MSG_DONTWAIT)
    if found < 0:
        PyErr_SetFromErrno(OSError)
    return PyBytes_FromStringAndSize(_room, found)


cpdef Py_ssize_t send(int fd, list pieces) except -1:
    cdef iovec vectors[_SEND_VECTORS]
    cdef msghdr message
    cdef ssize_t took
    cdef int count = _lay_out(pieces, _SEND_BYTES, _room, vectors)
    cdef bytes joined
    if not count:
        joined = b"".join(pieces)
        vectors[0] = iovec(PyBytes_AS_STRING(joined), PyBytes_GET_SIZE(joined))
    if count <= 1:
        took = c_send(fd, vectors[0].iov_base, vectors[0].iov_len, MSG_DONTWAIT | MSG_NOSIGNAL)
    else:
        memset(&message, 0, sizeof(message))
        message.msg_iov, message.msg_iovlen = vectors, count
        took = sendmsg(fd, &message, MSG_DONTWAIT | MSG_NOSIGNAL)
    if took < 0:
        PyErr_SetFromErrno(OSError)
    return took


cdef inline int _lay_out(list pieces, Py_ssize_t limit, char* room, iovec* vectors) noexcept:
    """Describe the pieces by vectors; return how many. The last one ends with the used `room`.

    Returns 0 unless the pieces are bytes, and at most `limit` <= _SEND_BYTES together.
    """
    cdef iovec* last = vectors
    cdef PyObject* piece
    cdef Py_ssize_t at, size
    last[0] = iovec(room, 0)
    for at in range(PyList_GET_SIZE(pieces)):
        piece = PyList_GET_ITEM(pieces, at)
        size = PyBytes_GET_SIZE(<object>piece) if type(<object>piece) is bytes else limit + 1
        limit -= size
        if limit < 0:
            return 0
        if size < _LONG_BYTES:
            memcpy(room, PyBytes_AS_STRING(<object>piece), size)
            room += size
            last.iov_len += size
        else:
            last[1] = iovec(PyBytes_AS_STRING(<object>piece), size)
            last += 2
            last[0] = iovec(room, 0)
    return last - vectors + 1


cdef inline void _empty(list pieces) noexcept:
    """Clear a list of bytes. A short one keeps its memory, which saves a free() and a malloc()."""
    cdef Py_ssize_t at, count = PyList_GET_SIZE(pieces)
    if count > _FEW_PIECES:
        pieces.clear()
        return
    Py_SET_SIZE(pieces, 0)
    for at in range(count):
        Py_XDECREF(PyList_GET_ITEM(pieces, at))


# Sends are made once they have used the first half of `vectors` or of `buffer`. So there is always
# room for one more.
cdef struct State:
    Ring ring
    int32_t results[RING_CALLS]
    int32_t starts[RING_CALLS + 1]  # send n has vectors[starts[n]:starts[n + 1]]
    Py_ssize_t sizes[RING_CALLS]
    Py_ssize_t used  # bytes of `buffer`, by sends
    msghdr messages[RING_CALLS]
    iovec vectors[2 * _SEND_VECTORS]
    char buffer[2 * _SEND_BYTES]


cdef _receive_all(State* state, PyObject** sockets):
    """Make the collected receives, and give each socket its bytes."""
    cdef int at, size, count = state.ring.count
    submit_calls(&state.ring, state.results)
    for at in range(count):
        size = state.results[at]
        if size == RING_UNFINISHED or (
            size > 0 and not _give(<Polled>sockets[at], state.buffer + at * _SLOT_BYTES, size)
        ):
            _cut_off(<Polled>sockets[at])


# The next two functions print an exception, such as MemoryError, and return False. If they raised
# it, the other sockets of the batch would lose their bytes.


cdef bint _give(Polled socket, char* data, Py_ssize_t size) noexcept:
    """Hand a socket the bytes that were received for it."""
    socket.read_ahead = PyBytes_FromStringAndSize(data, size)
    return True


cdef bint _give_back(socket, iovec* vector, iovec* stop, size_t took) noexcept:
    """Hand a socket the bytes of its send that follow the first `took`."""
    while vector < stop:
        if took < vector.iov_len:
            socket.keep_unsent((<char*>vector.iov_base)[took:vector.iov_len])
        took -= min(took, vector.iov_len)
        vector += 1
    return True


cdef inline void _cut_off(Polled socket) noexcept:
    """End a connection that has lost bytes. Its owner notices that at its next read or send."""
    shutdown(socket.fd, SHUT_RDWR)


@cython.final
cdef class SocketBatch:
    def __cinit__(self):
        self._senders = []
        self._pieces = []  # keeps alive the bytes that the collected sends point to

    def __dealloc__(self):
        if self._state != NULL:
            close_ring(&(<State*>self._state).ring)
            PyMem_Free(self._state)

    cpdef read_ahead(self, list sockets):
        if len(sockets) < _BATCH_MIN or not self._is_usable():
            return
        cdef State* state = <State*>self._state
        cdef PyObject* readers[RING_CALLS]
        cdef Polled socket
        cdef char* slot
        for socket in sockets:
            if socket.events == EPOLLIN and not socket.own_reads and state.ring.calls != NULL:
                readers[state.ring.count] = <PyObject*>socket
                slot = state.buffer + state.ring.count * _SLOT_BYTES
                add_call(&state.ring, RING_RECV, socket.fd, slot, _SLOT_BYTES, MSG_DONTWAIT)
                if state.ring.count == RING_CALLS:
                    _receive_all(state, readers)
        if state.ring.count:
            _receive_all(state, readers)

    cpdef void begin_sends(self, Py_ssize_t count) noexcept:
        if count >= _BATCH_MIN and self._is_usable():
            self.is_sending = True

    cpdef bint add_send(self, Polled socket, list pieces, Py_ssize_t size) except -1:
        if not self.is_sending or size > _SEND_BYTES:
            return False
        cdef State* state = <State*>self._state
        cdef int at = state.ring.count, flags = MSG_DONTWAIT | MSG_NOSIGNAL
        if at == RING_CALLS or state.starts[at] > _SEND_VECTORS or state.used > _SEND_BYTES:
            self.send_all()
            at = 0
        cdef iovec* vectors = state.vectors + state.starts[at]
        cdef int count = _lay_out(pieces, size, state.buffer + state.used, vectors)
        if not count or state.ring.calls == NULL:
            return False
        if count > 1:
            self._pieces += pieces
        self._senders.append(socket)
        if count > 1:
            state.messages[at].msg_iov, state.messages[at].msg_iovlen = vectors, count
            add_call(&state.ring, RING_SENDMSG, socket.fd, &state.messages[at], 1, flags)
        else:
            add_call(&state.ring, RING_SEND, socket.fd, vectors.iov_base, vectors.iov_len, flags)
        state.starts[at + 1], state.sizes[at] = state.starts[at] + count, size
        state.used = <char*>vectors[count - 1].iov_base + vectors[count - 1].iov_len - state.buffer
        _empty(pieces)
        return True

    cpdef send_all(self):
        if not self._senders:
            return
        cdef State* state = <State*>self._state
        cdef list senders = self._senders
        cdef Py_ssize_t at, took
        self._senders = []
        self.number += 1
        state.used = 0
        submit_calls(&state.ring, state.results)
        for at in range(len(senders)):
            took = state.results[at]
            if took == RING_UNFINISHED or took < state.sizes[at] and not _give_back(
                senders[at], state.vectors + state.starts[at],
                state.vectors + state.starts[at + 1], max(took, 0),
            ):
                _cut_off(senders[at])
        self._pieces.clear()

    cpdef end_sends(self):
        self.is_sending = False
        self.send_all()

    cpdef close(self):
        self.end_sends()
        self._is_unavailable = True
        if self._state != NULL:
            close_ring(&(<State*>self._state).ring)

    cdef bint _is_usable(self) noexcept:
        """Whether the ring is open. The first call tries to open it."""
        if self._state == NULL and not self._is_unavailable:
            self._state = PyMem_Calloc(1, sizeof(State))
            self._is_unavailable = self._state == NULL or not open_ring(&(<State*>self._state).ring)
        return not self._is_unavailable and (<State*>self._state).ring.calls != NULL
