ctypedef unsigned long long word

cpdef bytes decimal(bytes before, long long number, bytes after)
cpdef bytes integer_line(number)
cpdef bytes entry_id(word ms, word number)
cpdef bytes next_id(bytes id_)
cpdef bytes id_text(bytes id_)


cdef inline char* digits_before(char* end, word number) noexcept nogil:
    """Write a number's digits so that they end at `end`; return where they begin."""
    while True:
        end -= 1
        end[0] = 48 + number % 10
        number //= 10
        if not number:
            return end
