# C types of decoder.py. Offsets and sizes of files are below 2**63; the numbers in a frame
# header need not be.
cimport cython
from marram.foundation.coding.batch cimport Gatherer, batch_end, by_column, decode
from marram.foundation.coding.checksum cimport crc32_run, crc32_short, number_seed
from marram.foundation.coding.fields cimport chars
from marram.foundation.coding.raw cimport first_of, u32s, u64s

cdef Py_ssize_t _READ_SIZE
cdef Py_ssize_t _HEADER_SIZE
cdef unsigned int _MAGIC
cdef unsigned int _CRC32
cdef unsigned int _SYNC_POINT
cdef Py_ssize_t _CHECKED

cdef class FrameDecoder:
    cdef public object file
    cdef object _kind
    cdef unsigned int _kinds
    cdef Py_ssize_t _limit
    cdef object _number
    cdef object _owner
    cdef unsigned int _file_seed
    cdef object _promised
    cdef bytes _window
    cdef Py_ssize_t _window_at
    cdef public Py_ssize_t end
    cdef public Py_ssize_t tail
    cdef public unsigned int chain
    cdef Py_ssize_t _payload_size
    cdef unsigned int _frame_kind
    cdef unsigned int _count
    cdef unsigned long long _first
    cdef unsigned long long _frame_epoch
    cdef unsigned long long _frame_ms
    cdef unsigned long long _synced
    cdef unsigned int _checksum
    cdef Py_ssize_t _payload_start
    cdef Py_ssize_t _payload_stop

    @cython.locals(start=Py_ssize_t, left=Py_ssize_t, at=Py_ssize_t, seed=cython.uint)
    cdef bint _read_header(self, Py_ssize_t ahead) except -1
    @cython.locals(
        size=Py_ssize_t, start=Py_ssize_t, stop=Py_ssize_t, window=bytes, checksum=cython.uint
    )
    cdef bint _read_payload(self, Py_ssize_t ahead) except -1
    @cython.locals(window=bytes, where=chars, numbers=cython.uint, kind=cython.uint)
    cdef bint _parse_header(self, Py_ssize_t at, Py_ssize_t start, unsigned int seed) except -1
    cdef _advance(self)
    @cython.locals(at=Py_ssize_t)
    cdef Py_ssize_t _load(self, Py_ssize_t offset, Py_ssize_t size, Py_ssize_t ahead) except -1

cdef class LogDecoder(FrameDecoder):
    cdef public long long last_sequence
    cdef public unsigned long long epoch
    cdef public unsigned long long time_ms
    cdef public unsigned long long batch_epoch
    cdef public object noted_chain
    cdef long long _chain_at

    @cython.locals(wanted=cython.longlong, payload=bytes)
    cdef bint _note_frame(self) except -1
    @cython.locals(count=Py_ssize_t, gatherer=Gatherer, window=bytes)
    cpdef Py_ssize_t replay(self, object apply, long long after, Py_ssize_t step_bytes) except -1
    @cython.locals(
        sequence=cython.longlong, window=bytes, at=Py_ssize_t, stop=Py_ssize_t, end=Py_ssize_t,
        gathered=Py_ssize_t, _=cython.uint,
    )
    cdef Py_ssize_t _read_batches(self, Gatherer gatherer, long long after, list found) except -1
