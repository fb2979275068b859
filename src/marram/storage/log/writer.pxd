cimport cython

from marram.foundation.coding.checksum cimport crc32_run, crc32_short, number_seed
from marram.foundation.native.gate cimport Mutex
from marram.foundation.coding.raw cimport blank, place, put_bytes, put_u32, put_u64

cdef Py_ssize_t _SPARE
cdef long long _RESERVE
cdef long long _GROW_MAX
cdef Py_ssize_t _FRAME_SIZE
cdef Py_ssize_t _CHECKED
cdef Py_ssize_t _SIZE_MAX
cdef unsigned int _MAGIC
cdef unsigned int _CHECKSUM_KIND
cdef Py_ssize_t _WINDOW
cdef Py_ssize_t _WINDOW_MIN
cdef Py_ssize_t _STORED_MAX


cdef class FrameWriter:
    cdef public object file
    cdef public object header
    cdef public long long end
    cdef public long long synced
    cdef public unsigned int chain
    cdef unsigned int _place
    cdef unsigned long long _next_check_ms
    cdef object _window
    cdef unsigned char[::1] _memory
    cdef long long _window_start
    cdef long long _window_stop
    cdef Mutex _syncing
    cdef bint _has_sync_failed
    cdef public object on_synced
    cdef long long _reported

    @cython.locals(
        size=Py_ssize_t, end="long long", stop="long long", at="long long",
        memory="unsigned char*", frame=bytes,
    )
    cpdef write_frame(
        self, bytes payload, unsigned char kind, unsigned int count, unsigned long long first,
        unsigned long long epoch, unsigned long long time_ms, long long chain=*
    )

    @cython.locals(seed="unsigned int")
    cdef void _put_head(
        self, unsigned char* memory, unsigned int size, unsigned char kind, unsigned int count,
        unsigned long long first, unsigned long long epoch, unsigned long long time_ms,
        unsigned int chain
    ) except *

    cdef _check_path(self, unsigned long long time_ms)

    @cython.locals(end="long long")
    cpdef sync(self)

    cdef _sync_data(self, long long end)

    @cython.locals(
        began_ns="long long", end="long long", elapsed_ns="long long", recent_ns="long long"
    )
    cpdef long long sync_counted(self, figures, monotonic_ns) except -1

    @cython.locals(size=Py_ssize_t, at="long long")
    cdef _store(self, bytes frame)

    cdef _release_window(self)


cdef class LogWriter(FrameWriter):
    cdef public long long number
    cdef public unsigned long long batch_epoch
    cdef public long long max_growth
    cdef public bint is_mapped
    cdef readonly long long _allocated
    cdef public long long unchecked_until

    @cython.locals(least="long long", size="long long", free="long long")
    cpdef bint reserve(self, long long pending, long long spare=*) except -1

    @cython.locals(missing="long long")
    cpdef long long missing_bytes(self, long long pending, long long spare=*) except -1

    cpdef write(
        self, bytes payload, unsigned int count, unsigned long long first, unsigned long long epoch,
        unsigned long long time_ms, long long chain=*
    )

    @cython.locals(stop="long long")
    cpdef bint fits(self, Py_ssize_t size_bytes, unsigned long long time_ms) except -1

    @cython.locals(size="long long")
    cdef _move_window(self)
