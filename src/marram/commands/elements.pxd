from marram.foundation.coding.batch cimport Batch, delete_of, edit_of
from marram.foundation.native.elements cimport Table, op
from marram.storage.store.keyspace_reader cimport KeyspaceReader

cpdef add(KeyspaceReader reader, bytes key, int type_, int kind, items)
cpdef take(KeyspaceReader reader, bytes key, int type_, int kind, items, Py_ssize_t left)
cpdef Batch adding(
    object reply, KeyspaceReader reader, bytes key, int type_, int kind, items, Py_ssize_t first=*
)
cpdef Batch taking(object reply, KeyspaceReader reader, bytes key, int type_, int kind, items, Py_ssize_t left)
cpdef tuple span(long long start, long long stop, Py_ssize_t count)
cpdef list by_presence(Table collection, list args, bint is_there)
