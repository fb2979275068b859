cimport cython

cpdef list ready(watched, dict by_fd)
cpdef pause(int ns)
cpdef bytes receive(int fd, Py_ssize_t size)
cpdef Py_ssize_t send(int fd, list pieces) except -1


cdef class Polled:
    cdef public int fd
    cdef public int events
    cdef public bytes read_ahead
    cdef public int own_reads


@cython.final
cdef class SocketBatch:
    cdef void* _state  # sockets.pyx has its type
    cdef bint _is_unavailable
    cdef list _senders
    cdef list _pieces
    cdef readonly bint is_sending
    cdef readonly long long number

    cpdef read_ahead(self, list sockets)
    cpdef void begin_sends(self, Py_ssize_t count) noexcept
    cpdef bint add_send(self, Polled socket, list pieces, Py_ssize_t size) except -1
    cpdef send_all(self)
    cpdef end_sends(self)
    cpdef close(self)
    cdef bint _is_usable(self) noexcept
