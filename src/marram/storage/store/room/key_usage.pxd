# The types of key_usage.py.

cimport cython

from marram.foundation.coding.batch cimport Batch, Delete, Puts, Single
from marram.foundation.coding.raw cimport doubled, free_numbers, zeros
from marram.storage.store.room.random_numbers cimport Random


cdef unsigned long long _NEW


@cython.final
cdef class KeyUsage:
    cdef readonly bint by_frequency
    cdef public unsigned long long log_factor, decay_minutes
    cdef long long _start_ms
    cdef unsigned long long _now
    cdef Random _random
    cdef Py_ssize_t _count
    cdef unsigned long long* _slots

    cpdef fit(self, Py_ssize_t keys)

    @cython.locals(passed_ms="long long", now="unsigned long long")
    cpdef set_time(self, long long now_ms)

    @cython.locals(less="unsigned long long", slot="unsigned long long", place=Py_ssize_t)
    cdef _move_start(self, long long by_ms)

    @cython.locals(place=Py_ssize_t, score="unsigned long long")
    cpdef touch(self, bytes key)

    @cython.locals(place=Py_ssize_t)
    cpdef write(self, bytes key)

    @cython.locals(puts=Puts)
    cpdef note(self, Batch batch)

    @cython.locals(place=Py_ssize_t, score="unsigned long long")
    cpdef unsigned long long score(self, bytes key) except? 1

    @cython.locals(
        slots="unsigned long long*", first=Py_ssize_t, place=Py_ssize_t, least=Py_ssize_t,
        tag="unsigned long long"
    )
    cdef Py_ssize_t _find(self, bytes key) noexcept

    @cython.locals(counter="unsigned long long", lost="unsigned long long")
    cdef unsigned long long _decayed(self, unsigned long long score) noexcept

    @cython.locals(counter="unsigned long long", above="unsigned long long")
    cdef unsigned long long _counted(self, unsigned long long score) noexcept


cdef unsigned long long _tag(bytes key) noexcept
