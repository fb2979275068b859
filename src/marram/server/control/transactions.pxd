cimport cython

from marram.server.control.context cimport Context
from marram.server.node.command_table cimport CommandEntry

cpdef _multi(Context context, args)
@cython.locals(queued=CommandEntry)
cpdef _exec(Context context, args)
cpdef _discard(Context context, args)
cpdef _watch(Context context, args)
cpdef _unwatch(Context context, args)
