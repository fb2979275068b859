cimport cython

from marram.commands.glob cimport Glob
from marram.commands.spec cimport integer
from marram.foundation.native.digits cimport decimal
from marram.storage.store.keyspace_reader cimport KeyspaceReader

@cython.locals(pattern=Glob, reader=KeyspaceReader)
cpdef scan(context, args)
cdef tuple _next_keys(KeyspaceReader reader, list ranges, after, limit)
cdef bint _is_of_type(KeyspaceReader reader, key, type_) except -1
cdef tuple _parse_options(args)
