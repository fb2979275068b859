from marram.server.listeners.connection cimport Connection


cdef class FrameConnection(Connection):
    cdef object _parser
    cdef object _max_frame_bytes
    cdef object _stats
    cdef bint _has_requests
    cdef bint _is_logged_in

    cpdef handle_input(self, bytes data)

