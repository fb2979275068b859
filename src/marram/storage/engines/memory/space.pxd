cimport cython
from libc.stdint cimport int64_t

from marram.foundation.coding.batch cimport Puts, FramedPuts
from marram.foundation.coding.collections cimport first_due_of
from marram.foundation.coding.entry cimport entry_of, stored
from marram.foundation.coding.live cimport edit_bytes, edit_in_place
from marram.foundation.coding.raw cimport first_of
from marram.storage.engines.memory.old_versions cimport Keyspace, stored_at
from marram.storage.engines.sstable.block cimport DataBlock
from marram.foundation.native.packed cimport Packed


@cython.final
cdef class Space(Keyspace):
    cdef readonly Packed map
    cdef public bytes streamed_to
    cdef readonly object hashes

    cpdef list keys(self, bytes start, bytes stop, Py_ssize_t limit, bint reverse)

    cpdef list rows(self, bytes start, bytes stop, Py_ssize_t limit, bint reverse)

    @cython.locals(rows=list, row=tuple, resume_at=bytes, size=Py_ssize_t)
    cpdef tuple rows_at(
        self, bytes start, bytes stop, Py_ssize_t limit, int64_t position, object now_ms, bint reverse
    )

    @cython.locals(keys=list, rows=list, key=bytes)
    cdef tuple _older_rows(
        self, bytes start, bytes stop, Py_ssize_t limit, int64_t position, object now_ms, bint reverse
    )

    @cython.locals(
        keys=list, entries=list, changed=list, resume_at=bytes, at=Py_ssize_t, link=tuple,
    )
    cpdef tuple stream_columns(
        self, bytes start, Py_ssize_t limit, int64_t position, bint is_only_reader
    )

    @cython.locals(count=Py_ssize_t, places=list, keys=list, others=dict, at=Py_ssize_t)
    cpdef tuple stream_copies(
        self, bytes start, Py_ssize_t limit, int64_t position, bint is_only_reader
    )

    cdef _track_fields(self, bytes key, int64_t first_ms)

    cdef _advance_stream(self, list changed, bytes resume_at)

    cdef bint _is_needed(self, bytes key) except -1

    cdef _save_version(self, bytes key, int64_t sequence, int64_t pinned)

    @cython.locals(row=Py_ssize_t, first_ms=int64_t)
    cpdef load(self, DataBlock block, Py_ssize_t start, Py_ssize_t stop)

    @cython.locals(first_ms=int64_t)
    cpdef put(self, bytes key, object entry, int64_t sequence, int64_t pinned)

    @cython.locals(at=Py_ssize_t, stop=Py_ssize_t)
    cpdef put_many(self, list keys, list values, int64_t sequence, int64_t pinned)

    @cython.locals(at=Py_ssize_t, one=Puts)
    cpdef put_rows(self, FramedPuts rows, int64_t sequence, int64_t pinned)

    cpdef delete(self, bytes key, int64_t sequence, int64_t pinned)

    cpdef expire(self, bytes key, object deadline_ms, int64_t sequence, int64_t pinned)

    cpdef patch(self, bytes key, object offset, bytes data, int64_t sequence, int64_t pinned)

    cpdef int64_t patch_bytes(self, bytes key, Py_ssize_t stop, int64_t pinned) except -1

    cpdef int64_t edit_bytes(
        self, bytes key, int type_, Py_ssize_t ops_bytes, int64_t pinned
    ) except -1

    @cython.locals(before_ms=int64_t, after_ms=int64_t)
    cpdef edit(self, bytes key, int type_, bytes ops, int64_t sequence, int64_t pinned)
