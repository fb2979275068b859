cimport cython

from marram.diskcache.items cimport Change, Item, item_key, item_of, order_key, order_value, spelling_of
from marram.diskcache.rows cimport Rows

@cython.locals(item=Item)
cpdef tuple load(Rows rows, disk, bytes at, bytes row, read, is_lost)
@cython.locals(rows=Rows)
cpdef tuple new_item(cache, key, value, expire, read, tag)
cpdef replace(cache, Change change, bytes at, bytes row, Item new)
@cython.locals(rows=Rows)
cpdef cull_after(cache, written)
@cython.locals(item=Item)
cpdef Item live_item(bytes row)
cpdef expiry(expire)
@cython.locals(rows=Rows)
cdef _get(cache, key, default, read, expire_time, tag, retry)
@cython.locals(rows=Rows, new=Item)
cdef _put(cache, key, value, expire, read, tag, retry, bint replaces)
@cython.locals(rows=Rows, change=Change)
cdef _try_put(cache, bytes at, Item new, retry, bint replaces, bint is_first)
@cython.locals(rows=Rows)
cdef _incr(cache, key, delta, default, retry)
@cython.locals(rows=Rows, change=Change, old=Item, new=Item)
cdef _try_incr(cache, key, bytes at, spelling, delta, default, retry)
