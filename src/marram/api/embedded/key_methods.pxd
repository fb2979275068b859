cimport cython
from libc.stdint cimport int64_t

from marram.foundation.coding.batch cimport delete_of, put_of
from marram.foundation.arguments cimport check_key, check_value, to_bytes
from marram.foundation.native.fork_flag cimport ForkFlag
from marram.foundation.native.stack cimport check_stack
from marram.storage.store.commit.positions cimport LogPositions
from marram.storage.store.write.writer cimport Writer
from marram.storage.engines.memory.engine cimport MemoryEngine
from marram.storage.engines.memory.space cimport Space

cdef ForkFlag _fork
cdef set _open_blocks


cdef class KeyMethods:
    cdef readonly object _store
    cdef readonly object _resource
    cdef readonly object _wait
    cdef Writer _writer
    cdef LogPositions _positions
    cdef readonly Py_ssize_t _keyspace
    cdef readonly Py_ssize_t _max_key
    cdef readonly Py_ssize_t _max_value

    @cython.locals(writer=Writer, committed=int64_t)
    cdef _get(self, key, default)

    @cython.locals(sequence=int64_t)
    cdef _put(self, key, value, ttl)


@cython.locals(memory=MemoryEngine, space=Space)
cpdef newest_entry(Writer writer, Py_ssize_t keyspace, bytes key)

@cython.locals(positions=LogPositions, position=int64_t)
cpdef committed_entry(
    object store, object wait, Py_ssize_t keyspace, bytes key, object entry, int64_t committed
)

cpdef live_entry(object store, Py_ssize_t keyspace, bytes key)
