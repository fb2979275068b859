cimport cython

from marram.api.codecs.plain_bytes cimport pack, unpack

cdef bytes _NUMBER, _TEXT, _BYTES, _ENCODED, _OTHER, _INT64
cdef dict _SHORT_MODES
cdef object _BIAS, _LOWEST
cdef Py_ssize_t _OVERHEAD_BYTES, _MAX_ROW_BYTES, _FIELDS, _MAX_HOLDERS

@cython.final
cdef class Item:
    cdef public bytes number, stamp
    cdef public tuple holders
    cdef public object expires_s, tag, spelling, size, mode, filename, value

    cpdef bytes row(self)

@cython.final
cdef class Change:
    cdef readonly dict expected, writes, add
    cdef readonly list unused_files
    cdef readonly double first_expiry_s

    @cython.locals(old=Item, new_row=bytes)
    cpdef put(self, bytes key, bytes row, Item new)
    cpdef count(self, bytes counter, amount)
    cdef _drop(self, bytes key, bytes row, Item old, kept_file)

@cython.locals(item=Item, form=int, fields=tuple)
cpdef Item item_of(bytes row)
cpdef bint is_counted(value) except -1
@cython.locals(item=Item)
cpdef bint is_live_counter(bytes row) except -1
cpdef bytes counter_row(bytes row, bytes stamp, total)
cdef bytes _int64(number)
cpdef size_of(bytes key, bytes row, Item item)
cpdef bytes to_row(value)
cpdef from_row(bytes row)
@cython.locals(key=bytes)
cpdef bytes item_key(stored, raw)
cpdef spelling_of(bytes key, stored, raw)
cpdef bytes order_key(bytes number, bytes key)
cpdef bytes order_value(Item item)
