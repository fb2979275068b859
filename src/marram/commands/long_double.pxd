# Mantissas and exponents stay Python's integers, because powers and shifts exceed 64 bits.

cimport cython

cdef Py_ssize_t _MAX_TEXT_BYTES
cdef object _MANTISSA_BITS, _MIN_EXPONENT, _MAX_BITS, _DECIMALS, _CHUNK_DIGITS

@cython.locals(before=bytes, after=bytes, is_hex=bint)
cpdef tuple parse(bytes text)
cpdef tuple add(tuple one, tuple other)
@cython.locals(digits=bytes, before=bytes, after=bytes)
cpdef bytes to_text(tuple number)

cdef _integer(bytes digits)
cdef bytes _digits(number)
cdef tuple _in_binary(digits, power)
cdef tuple _rounded(mantissa, exponent)
cdef _shifted(number, bits)
