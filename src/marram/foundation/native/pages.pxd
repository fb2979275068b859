cpdef bytes cached(int fd, Py_ssize_t size, long long offset)
cpdef void expect(int fd, Py_ssize_t size, long long offset) noexcept
cpdef write_back(int fd, Py_ssize_t size, long long offset)
