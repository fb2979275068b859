from marram.foundation.coding.batch cimport Batch, delete
from marram.foundation.native.stack cimport check_stack

cpdef list changes_of(store, keyspace, list writes, kept_ms)
cdef _check_here(store)
