# Widths and values stay Python's integers, because a field can overlap nine bytes.

cimport cython

from marram.commands.spec cimport integer
from marram.commands.values cimport string_entry
from marram.storage.store.keyspace_reader cimport KeyspaceReader


@cython.final
cdef class _Field:
    cdef Py_ssize_t start, stop
    cdef object width, shift
    cdef bint is_signed


@cython.final
cdef class _Overlay:
    cdef bytes _value
    cdef dict _written

    @cython.locals(at=Py_ssize_t)
    cdef read(self, _Field field)
    cdef write(self, start, bytes data)


@cython.locals(overlay=_Overlay, field=_Field)
cpdef bitfield(KeyspaceReader reader, args)
@cython.locals(overlay=_Overlay, field=_Field)
cpdef bitfield_ro(KeyspaceReader reader, args)
@cython.locals(at=Py_ssize_t, needed=Py_ssize_t, name=bytes, writes=bint)
cdef list _parse(args, bint read_only)
@cython.locals(width=object, offset=object)
cdef _Field _field(bytes type_, bytes text)
@cython.locals(field=_Field, name=bytes)
cdef tuple _run(_Overlay overlay, tuple operation, keyspace, key)
cdef _value_in(covering, _Field field)
cdef _fitted(wanted, _Field field, bytes overflow)
