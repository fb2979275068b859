cpdef list ready(watched)
cpdef pause(int ns)
cpdef bytes receive(int fd, Py_ssize_t size)
cpdef Py_ssize_t send(int fd, list pieces) except -1
