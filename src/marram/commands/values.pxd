from marram.storage.store.keyspace_reader cimport KeyspaceReader

cpdef string_entry(KeyspaceReader reader, key)
