from marram.foundation.coding.batch cimport Batch, delete

cpdef list changes_of(store, keyspace, list writes, kept_ms)
cdef _check_here(store)
