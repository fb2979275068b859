# cython: boundscheck=False, wraparound=False
# The compiled form of sockets.py, which documents it. Only pause() releases the GIL: no other call
# waits, and releasing and retaking the GIL costs as much as a short system call.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.exc cimport PyErr_SetFromErrno
from libc.string cimport memcpy
from posix.time cimport nanosleep, timespec

cdef extern from "Python.h":
    int PyObject_AsFileDescriptor(object) except -1

cdef extern from "sys/epoll.h" nogil:
    ctypedef union epoll_data_t:
        int fd
    struct epoll_event:
        unsigned int events
        epoll_data_t data
    int epoll_wait(int, epoll_event*, int, int)

cdef extern from "sys/socket.h" nogil:
    ssize_t c_recv "recv"(int, void*, size_t, int)
    ssize_t c_send "send"(int, const void*, size_t, int)
    int MSG_DONTWAIT
    int MSG_NOSIGNAL

cdef enum:
    _EVENTS = 512

cdef extern from "<sys/prctl.h>" nogil:
    int PR_SET_TIMERSLACK
    int prctl(int, unsigned long, unsigned long, unsigned long, unsigned long)

cdef char _room[262144]  # all bytes pass through here, so a result is allocated at its exact size
cdef epoll_event _events[_EVENTS]


cpdef list ready(watched):
    cdef int at, count = epoll_wait(PyObject_AsFileDescriptor(watched), _events, _EVENTS, 0)
    if count < 0:
        PyErr_SetFromErrno(OSError)
    return [(_events[at].data.fd, _events[at].events) for at in range(count)]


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
    cdef const char* data = _room
    cdef Py_ssize_t size, used = 0
    cdef ssize_t took
    cdef bytes joined
    for piece in pieces:
        size = len(piece)
        if type(piece) is not bytes or used + size > <Py_ssize_t>sizeof(_room):
            joined = b"".join(pieces)
            data, used = PyBytes_AS_STRING(joined), PyBytes_GET_SIZE(joined)
            break
        memcpy(_room + used, PyBytes_AS_STRING(piece), size)
        used += size
    took = c_send(fd, data, used, MSG_DONTWAIT | MSG_NOSIGNAL)
    if took < 0:
        PyErr_SetFromErrno(OSError)
    return took
