cimport cython

from marram.commands.spec cimport integer
from marram.foundation.coding.batch cimport Put, delete, put_of
from marram.foundation.coding.entry cimport deadline_of, string_of
from marram.storage.store.keyspace_reader cimport KeyspaceReader

@cython.final
cdef class _Parsed:
    cdef list checks, writes
    cdef bint with_values
    cdef object timeout_ms

@cython.locals(parsed=_Parsed, name=bytes, at=Py_ssize_t, changes=list, reply=list, total=Put)
cpdef commitif(KeyspaceReader reader, args)

@cython.locals(
    at=Py_ssize_t, check_at=Py_ssize_t, set_at=Py_ssize_t, check=bytes, new=bytes, value=bytes
)
cpdef incrat(KeyspaceReader reader, args)

cpdef lock_timeout(words)

cdef Py_ssize_t _offset(text) except -1

cdef bint _holds(KeyspaceReader reader, args, bytes name, Py_ssize_t at) except -1

cdef list _present(KeyspaceReader reader, args, _Parsed parsed)

@cython.locals(parsed=_Parsed, at=Py_ssize_t, count=Py_ssize_t, name=bytes, written=set)
cdef _Parsed _parse(args)

cdef bytes _keyword(args, Py_ssize_t at, Py_ssize_t start, dict known)

@cython.locals(parsed=_Parsed)
cpdef list _keys(args)

@cython.locals(parsed=_Parsed)
cpdef list _access(args)
