cimport cython

from marram.server.control.context cimport Context
from marram.server.node.session cimport Session


@cython.locals(session=Session, messages=list, is_sharded=bint)
cdef _change(Context context, bytes verb, names, change)

cdef Py_ssize_t _left(Session session, bint is_sharded) except -1
