cimport cython

from marram.foundation.coding.raw cimport blank, put_bytes, triple

cpdef stored(object value, object deadline_ms, object type_)
cpdef entry_of(object entry)
cpdef bint is_expired(object entry, object now_ms) except -1
cpdef deadline_of(object entry)
cpdef lasts_until(object until_ms, object entry)
cpdef string_of(object entry)

@cython.locals(data=bytes, part=bytes, at=Py_ssize_t, unpaused=Py_ssize_t)
cdef bytes _written(object live, object pause)
