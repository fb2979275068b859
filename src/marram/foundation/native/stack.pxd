cdef int check_frames(int frames) except -1
cpdef check_stack(int times=*)
