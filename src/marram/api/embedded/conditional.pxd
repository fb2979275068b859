cimport cython
from libc.stdint cimport int64_t

from marram.api.embedded.key_methods cimport KeyMethods, live_entry
from marram.api.handles.conditional cimport Outcome, checked_steps, checked_values
from marram.foundation.coding.batch cimport Batch, delete, put_of
from marram.foundation.coding.entry cimport deadline_of, string_of
from marram.storage.store.write.writer cimport Writer

@cython.locals(
    wanted=dict, new=dict, steps=dict, values=dict, sums=dict, writer=Writer, sequence=int64_t
)
cpdef commit_if(KeyMethods db, expected, writes, add, timeout_s, ttl_ms)

cpdef list changes_for(KeyMethods db, writes, add)

@cython.locals(values=dict)
cdef dict _present(KeyMethods db, dict keys)

cdef Batch _batch(KeyMethods db, dict writes, until_ms, dict steps, dict sums)

@cython.locals(changes=list)
cdef list _changes(KeyMethods db, dict writes, until_ms, dict steps, dict sums)
