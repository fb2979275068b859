# The types of weights.py.

cimport cython

from marram.storage.engines.lsm.map cimport LsmMap
from marram.storage.engines.lsm.memtable.memtable cimport Memtable, Tree
from marram.storage.engines.lsm.memtable.tally cimport Tally


cdef Py_ssize_t _weight(bytes key, entry) except -1


@cython.final
cdef class Account:
    cdef public long long total_bytes, scanned_bytes
    cdef public bytes cursor

    cpdef add(self, bytes key, long long size_bytes)


@cython.final
cdef class Weights:
    cdef readonly list accounts
    cdef public bint is_applied
    cdef LsmMap _map
    cdef dict _before, _older, _raw_bytes
    cdef readonly object limit_bytes
    cdef object _ratio, _ratio_of

    @cython.locals(account=Account)
    cpdef bint is_exact(self) except -1

    @cython.locals(
        account=Account, active=Memtable, physical=Py_ssize_t, total_bytes="long long",
        active_bytes="long long"
    )
    cpdef live_bytes(self)

    @cython.locals(tree=Tree)
    cpdef note(self, Py_ssize_t physical, bytes key)

    @cython.locals(account=Account, physical=Py_ssize_t, key=bytes)
    cdef _settle(self)

    @cython.locals(tally=Tally, physical=Py_ssize_t, key=bytes, older=dict)
    cdef _correct_counts(self)

    cdef Py_ssize_t _weight_now(self, Py_ssize_t physical, bytes key) except -1
