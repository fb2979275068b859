# The types of hll_registers.py.

cimport cython

cdef Py_ssize_t _REGISTERS, _HEADER_BYTES
cdef int _HASH_BITS, _LONG_ZEROS, _VALUE, _SPARSE_VALUE_MAX, _RUN_MAX, _ZEROS_MAX, _JOINED_OPCODES
cdef unsigned long long _SEED, _FACTOR, _WORD


@cython.locals(
    size=Py_ssize_t, whole=Py_ssize_t, at=Py_ssize_t, found="unsigned long long",
    word="unsigned long long",
)
cdef unsigned long long _hash(bytes data) except? 1

@cython.locals(word="unsigned long long", place=Py_ssize_t)
cdef unsigned long long _word(bytes data, Py_ssize_t start, Py_ssize_t stop) except? 1

@cython.locals(
    found=bytearray, at=Py_ssize_t, end=Py_ssize_t, first=Py_ssize_t, span=Py_ssize_t, opcode=int,
    index=Py_ssize_t,
)
cpdef bytes registers_of(bytes value)

@cython.locals(
    ours="const unsigned char*", theirs="const unsigned char*", found=bytearray,
    higher="unsigned char*", index=Py_ssize_t,
)
cpdef bytes highest(bytes first, bytes second)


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

    @cython.locals(index=Py_ssize_t, value=int)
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
