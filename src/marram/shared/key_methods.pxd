cimport cython

from marram.api.embedded.key_methods cimport KeyMethods
from marram.storage.engines.memory.engine cimport MemoryEngine
from marram.storage.engines.memory.space cimport Space


cdef class SharedKeyMethods:
    cdef public KeyMethods _local
    cdef public object _direct
