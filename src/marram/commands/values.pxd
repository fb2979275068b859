from marram.storage.store.read.keyspace_reader cimport KeyspaceReader

cpdef string_entry(KeyspaceReader reader, key)
