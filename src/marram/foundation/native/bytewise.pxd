cpdef Py_ssize_t find(bytes data, bytes part, Py_ssize_t start, Py_ssize_t stop) except -2
cpdef Py_ssize_t skip(bytes data, unsigned char byte, Py_ssize_t start, Py_ssize_t stop) except -1
cpdef long long count_ones(bytes data, Py_ssize_t start, Py_ssize_t stop) except -1
cpdef list histogram(bytes data, Py_ssize_t values)
cpdef bytes inverted(bytes data)
cpdef bytes combined(int operation, list sources)
