cimport cython

from marram.commands.hll_registers cimport Sketch, cached, estimate, is_dense, is_sketch, merge
from marram.commands.values cimport string_entry
from marram.foundation.coding.batch cimport Batch
from marram.storage.store.keyspace_reader cimport KeyspaceReader

@cython.locals(sketch=Sketch)
cpdef pfadd(KeyspaceReader reader, args)
cpdef pfcount(KeyspaceReader reader, args)
cdef _sketch_at(KeyspaceReader reader, key)
cdef tuple _union(KeyspaceReader reader, keys)
