cimport cython

from marram.foundation.coding.batch cimport delete_of, expire
from marram.foundation.coding.entry cimport deadline_of
from marram.commands.spec cimport integer
from marram.storage.store.keyspace_reader cimport KeyspaceReader

@cython.locals(given=object, count=object)  # they may exceed 64 bits until they are checked
cdef _expire(KeyspaceReader reader, args, long long unit_ms, bint is_relative, str name)
