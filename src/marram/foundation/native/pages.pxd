cpdef bytes cached(int fd, Py_ssize_t size, long long offset)
cpdef void expect(int fd, Py_ssize_t size, long long offset) noexcept
cpdef void read_ahead(int fd, bint is_on) noexcept
cpdef write_back(int fd, Py_ssize_t size, long long offset)
