cpdef check_stack(int times=*)
