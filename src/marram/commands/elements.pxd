from marram.foundation.coding.batch cimport Batch, delete_of, edit_of
from marram.foundation.native.elements cimport Table, step
from marram.storage.store.read.view cimport View

cpdef add(View view, bytes key, int type_, int kind, items)
cpdef take(View view, bytes key, int type_, int kind, items, Py_ssize_t left)
cpdef Batch adding(
    object reply, View view, bytes key, int type_, int kind, items, Py_ssize_t first=*
)
cpdef Batch taking(object reply, View view, bytes key, int type_, int kind, items, Py_ssize_t left)
cpdef tuple span(long long start, long long stop, Py_ssize_t count)
cpdef list by_presence(Table collection, list args, bint is_there)
