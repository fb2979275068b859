cimport cython

from marram.api.client.owner_calls cimport OwnerCalls
from marram.api.embedded.key_methods cimport KeyMethods
from marram.foundation.native.fork_flag cimport ForkFlag
from marram.storage.engines.memory.engine cimport MemoryEngine
from marram.storage.engines.memory.space cimport Space

cdef ForkFlag _fork
cdef set _open_blocks


cdef class SharedKeyMethods:
    cdef public KeyMethods _local
    cdef public OwnerCalls _direct
