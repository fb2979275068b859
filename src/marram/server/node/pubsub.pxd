cimport cython

from marram.commands.glob cimport Glob
from marram.server.node.session cimport Session


@cython.final
cdef class Channels:
    cdef object _settings
    cdef bytes _prefix
    cdef object _kind
    cdef dict _channels
    cdef dict _patterns
    cdef public object tell_others

    cpdef subscribe(self, Session session, bytes channel)
    cpdef unsubscribe(self, Session session, bytes channel)

    @cython.locals(glob=Glob)
    cdef list _matching(self, bytes channel)

    cdef dict _of(self, Session session)
    cdef _check_room(self, Session session)


@cython.locals(session=Session)
cdef Py_ssize_t _send(push, list sessions, position) except -1

@cython.locals(found=list, session=Session)
cdef list _receivers(sessions, bytes channel, bytes message)
