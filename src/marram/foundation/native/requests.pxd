cpdef bytes name_of(bytes name)
cpdef Py_ssize_t take_requests(bytes data, list commands) except -1
