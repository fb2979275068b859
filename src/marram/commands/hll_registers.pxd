# The types of hll_registers.py.

cimport cython

from marram.foundation.native.bytewise cimport histogram, skip

cdef Py_ssize_t _REGISTERS, _HEADER_BYTES
cdef int _HASH_BITS, _LONG_ZEROS, _VALUE, _SPARSE_VALUE_MAX, _RUN_MAX, _ZEROS_MAX, _JOINED_OPCODES
cdef unsigned long long _SEED, _FACTOR, _WORD

cpdef bint is_sketch(bytes value) except -1
cpdef bint is_dense(value) except -1

@cython.locals(
    size=Py_ssize_t, whole=Py_ssize_t, at=Py_ssize_t, found="unsigned long long",
    word="unsigned long long",
)
cdef unsigned long long _hash(bytes data) except? 1

@cython.locals(word="unsigned long long", place=Py_ssize_t)
cdef unsigned long long _word(bytes data, Py_ssize_t start, Py_ssize_t stop) except? 1

cpdef bytes registers_of(bytes value)

@cython.locals(
    at=Py_ssize_t, end=Py_ssize_t, first=Py_ssize_t, span=Py_ssize_t, opcode=int, index=Py_ssize_t
)
cpdef merge(bytearray registers, bytes value)

@cython.locals(
    ours="unsigned char*", theirs="const unsigned char*", index=Py_ssize_t, at=Py_ssize_t, four=int,
    place=int,
)
cdef _merge_dense(bytearray registers, bytes value)

cpdef cached(bytes value)

@cython.locals(counts=list, total=double, value=int)
cpdef estimate(bytes registers)

@cython.locals(factor=double, found=double, before=double)
cdef double _sigma(double share) except? -1


@cython.final
cdef class Sketch:
    cdef readonly bytearray data
    cdef readonly set touched
    cdef Py_ssize_t _sparse_bytes
    cdef Py_ssize_t _at, _first, _before_at, _before_first

    @cython.locals(
        has_changed=bint, element=bytes, hashed="unsigned long long", rest="unsigned long long",
        value=int,
    )
    cpdef bint add(self, elements) except -1

    @cython.locals(index=Py_ssize_t)
    cpdef raise_all(self, bytes registers)

    @cython.locals(data=bytearray, found=int, at=Py_ssize_t, shift=int, pair=int, before=int)
    cpdef bint raise_to(self, Py_ssize_t index, int value) except -1

    @cython.locals(
        data=bytearray, at=Py_ssize_t, first=Py_ssize_t, opcode=int, span=Py_ssize_t,
        size=Py_ssize_t, runs=bytearray,
    )
    cdef int _raise_in_run(self, Py_ssize_t index, int value) except -2

    @cython.locals(
        data="const unsigned char*", end=Py_ssize_t, at=Py_ssize_t, first=Py_ssize_t,
        before_at=Py_ssize_t, before_first=Py_ssize_t, opcode=int, span=Py_ssize_t, size=Py_ssize_t,
    )
    cdef Py_ssize_t _find(self, Py_ssize_t index) except -1

    @cython.locals(data=bytearray, opcode=int, count=int, _=int)
    cdef _join(self, Py_ssize_t at)


cdef _add_run(bytearray runs, int opcode, Py_ssize_t count)
