# The C types of random_numbers.py. The constants are typed too, because constants of more than 63
# bits would otherwise be Python ints.

cimport cython


cdef unsigned long long _WORD
cdef unsigned long long _STEP
cdef unsigned long long _FIRST_FACTOR
cdef unsigned long long _SECOND_FACTOR


@cython.final
cdef class Random:
    cdef unsigned long long _state

    @cython.locals(number="unsigned long long")
    cpdef long long below(self, long long limit) noexcept
