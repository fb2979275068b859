cimport cython
from libc.stdint cimport int64_t

cdef int _SHORT_STR, _SHORT, _NONE, _FALSE, _TRUE, _INT, _BIG_INT, _FLOAT, _STR, _BYTES, _BYTEARRAY
cdef int _TUPLE, _LIST, _DICT, _SET, _FROZENSET, _FIRST_RECORD, _MAX_DEPTH
cdef object _INT_LIMIT, _NEGATIVE_INT_LIMIT

@cython.locals(writer=_Writer)
cpdef bytes pack(value, split, Py_ssize_t max_bytes)

@cython.locals(decoder=_Decoder)
cpdef unpack(bytes data, join)

@cython.final
cdef class _Writer:
    cdef bytearray out
    cdef object split
    cdef Py_ssize_t max_bytes

    @cython.locals(text=str)
    cdef int write(self, value, int depth) except -1
    @cython.locals(small=int64_t)
    cdef int _write_int(self, value) except -1
    @cython.locals(offset=int)
    cdef int _write_float(self, double value) except -1
    cdef int _write_bytes(self, int tag, bytes data) except -1
    cdef int _write_items(self, int tag, tuple items, int depth) except -1
    cdef int _write_dict(self, dict items, int depth) except -1
    @cython.locals(start=Py_ssize_t, at=Py_ssize_t, encoded=list)
    cdef int _write_set(self, int tag, items, int depth) except -1
    cdef int _write_head(self, int tag, int64_t number) except -1
    cdef int _check_room(self, Py_ssize_t size) except -1

@cython.final
cdef class _Decoder:
    cdef bytes data
    cdef Py_ssize_t at
    cdef object join

    @cython.locals(tag=int, start=Py_ssize_t)
    cdef read(self, int depth)
    @cython.locals(number=int64_t, start=Py_ssize_t, data=bytes)
    cdef _read_scalar(self, int tag)
    @cython.locals(start=Py_ssize_t, value=double, place=cython.p_uchar, offset=int)
    cdef _read_float(self)
    @cython.locals(count=int64_t, _=int64_t, found=dict, items=list)
    cdef _read_container(self, int tag, int depth)
    @cython.locals(number=int64_t, part=int64_t, shift=int)
    cdef int64_t _read_number(self) except -1
    @cython.locals(start=Py_ssize_t)
    cdef Py_ssize_t _skip(self, int64_t size) except -1
