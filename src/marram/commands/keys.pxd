from marram.foundation.coding.batch cimport delete, delete_of
from marram.storage.store.keyspace_reader cimport KeyspaceReader

cpdef delete_keys(KeyspaceReader reader, args)
