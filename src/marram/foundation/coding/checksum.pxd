cimport cython

from marram.foundation.coding.folding cimport can_fold, folded
from marram.foundation.coding.raw cimport first_of

cdef bint _FOLDS
cdef Py_ssize_t _SHORT, _FOLDED_MIN, _PART, _LONG
cdef unsigned int _ONES
cdef unsigned int _TABLES[2048]
cdef unsigned int _POLYNOMIAL

cdef unsigned long long _TABLE_64[256]
cdef unsigned long long _POLYNOMIAL_64

@cython.locals(narrow="unsigned int", wide="unsigned long long", bit=int, at=int)
cdef void _fill_tables() noexcept

@cython.locals(value="unsigned long long", at="Py_ssize_t")
cpdef unsigned long long crc64(bytes data, unsigned long long seed=*)

cpdef unsigned int crc32_short(
    object data, Py_ssize_t start, Py_ssize_t stop, unsigned int seed
) except? 0xFFFFFFFF

# Not checked: the caller knows that data has `stop` bytes.
@cython.locals(value="unsigned int", size=Py_ssize_t)
cdef unsigned int crc32_run(
    const unsigned char* data, Py_ssize_t at, Py_ssize_t stop, unsigned int seed
) noexcept nogil

@cython.locals(first="const unsigned char*", size=Py_ssize_t)
cpdef unsigned int _crc32_here(object data, unsigned int seed=*) except? 0xFFFFFFFF

cpdef unsigned int place_seed(object file_number, object offset, bytes store_id) except? 0xFFFFFFFF

cpdef unsigned int place_start(object file_number, bytes store_id) except? 0xFFFFFFFF

cpdef unsigned int number_seed(
    unsigned long long offset, unsigned int start
) except? 0xFFFFFFFF

@cython.locals(low="unsigned int", high="unsigned int")
cdef unsigned int number_run(unsigned long long number, unsigned int start) noexcept nogil
