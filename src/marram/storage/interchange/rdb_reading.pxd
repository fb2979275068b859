# C types of rdb_reading.py.
cimport cython

from marram.foundation.coding.fields cimport chars
from marram.foundation.native.digits cimport decimal, entry_id


cdef class Decoder:
    cdef public object version
    cdef public dict templates
    cdef public bytes _data
    cdef public Py_ssize_t _at

    @cython.locals(start=Py_ssize_t, where=chars)
    cpdef bytes take(self, unsigned long long size)
    cpdef int byte(self) except -1
    # The result is an object, so that no sum or product of untrusted lengths can overflow.
    cpdef object length(self)
    @cython.locals(data=bytes, value="long long", at=int)
    cpdef long long integer(self, int width) except? -1
    cpdef bytes string(self)
    @cython.locals(_="unsigned long long")
    cpdef list strings(self, unsigned long long count)
    @cython.locals(first=int, start=Py_ssize_t, size=Py_ssize_t)
    cdef object packed(self)
    cdef unsigned long long _length(self, int first) except? 0
    cdef _require(self, unsigned long long size)


@cython.locals(
    out=bytearray, at=Py_ssize_t, control=int, length=int, start=Py_ssize_t, source=Py_ssize_t
)
cdef bytes _lzf_decompress(bytes data, unsigned long long size)
@cython.locals(decoder=Decoder)
cdef list _listpack_values(bytes data)
cdef bytes _text(value)
cdef list _from_listpack(bytes data)
@cython.locals(_=Py_ssize_t)
cpdef list _with_doubles(Decoder decoder, Py_ssize_t count)
@cython.locals(_=Py_ssize_t)
cdef list _entries(bytes node, bytes packed)
cdef dict _pending(Decoder decoder)
