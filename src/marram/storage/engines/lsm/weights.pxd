# The types of weights.py.

cimport cython

from marram.storage.engines.lsm.map cimport LsmMap
from marram.storage.engines.lsm.memtable.memtable cimport Memtable, Tree
from marram.storage.engines.lsm.memtable.tally cimport Tally


cdef tuple _weight(bytes key, entry)


@cython.final
cdef class Account:
    cdef public long long blob_bytes, total_bytes, scanned_blob_bytes, scanned_bytes
    cdef public bytes cursor

    cpdef add(self, bytes key, long long size_bytes, long long blob_bytes)


@cython.final
cdef class Weights:
    cdef readonly list accounts
    cdef public bint is_applied
    cdef LsmMap _map
    cdef dict _before, _older
    cdef readonly object limit_bytes
    cdef object _doubted_bytes, _shrinkage

    @cython.locals(account=Account)
    cpdef bint is_exact(self) except -1

    @cython.locals(
        account=Account, active=Memtable, physical=Py_ssize_t, total_bytes="long long",
        active_bytes="long long", blob_bytes="long long"
    )
    cpdef live_bytes(self)

    @cython.locals(tree=Tree)
    cpdef note(self, Py_ssize_t physical, bytes key)

    cdef _note_row(self, Py_ssize_t physical, bytes key, entry)

    @cython.locals(account=Account, physical=Py_ssize_t, key=bytes)
    cdef _settle(self)

    @cython.locals(tally=Tally, physical=Py_ssize_t, key=bytes, older=dict)
    cdef _correct_counts(self)

    cdef tuple _weight_now(self, Py_ssize_t physical, bytes key)
