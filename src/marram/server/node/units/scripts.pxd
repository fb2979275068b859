cimport cython

from marram.commands.spec cimport integer
from marram.server.lua.runtime cimport Host, Lua
from marram.server.node.runner cimport Runner
from marram.server.node.command_table cimport CommandEntry
from marram.server.node.session cimport Session
from marram.server.node.units.transactions cimport Transactions
from marram.server.node.state cimport Execution
from marram.storage.store.clock cimport ask


cdef class Running:
    cdef readonly bytes name
    cdef readonly frozenset flags
    cdef readonly object command
    cdef readonly bint only_reads


cdef class Script:
    cdef readonly bytes text
    cdef readonly Running running
    cdef public object function


cdef class Scripts(Host):
    cdef readonly bint is_busy
    cdef readonly Running running
    cdef readonly long long began_ns
    cdef public object shell
    cdef object _on_change
    cdef Runner _node
    cdef Transactions _transactions
    cdef dict _scripts
    cdef dict _from_eval
    cdef Lua _lua
    cdef Session _session
    cdef dict _spellings
    cdef object _monotonic_ns
    cdef bint _is_unrestricted
    cdef bint _reads_only
    cdef bint _has_written
    cdef str _stop_reason
    cdef str _call_error
    cdef long long _looks_at_ns

    @cython.locals(name=bytes, script=Script, count=Py_ssize_t)
    cpdef run(self, list command, bint reads_only)

    @cython.locals(name=bytes, script=Script, count=Py_ssize_t)
    cpdef run_text(self, list command, bint reads_only)

    @cython.locals(running=Running, lua=Lua)
    cdef _run(self, Script script, list command, Py_ssize_t num_keys, bint reads_only)

    @cython.locals(
        node=Runner, own=Session, caller=Session, transactions=Transactions, is_outermost=bint
    )
    cpdef run_function(
        self, Running running, Lua lua, function, list command, Py_ssize_t num_keys, bint reads_only
    )

    @cython.locals(script=Script)
    cdef Script _of(self, bytes text)

    @cython.locals(lua=Lua, other=Script)
    cdef Lua _compile(self, Script script)

    @cython.locals(node=Runner, session=Session, entry=CommandEntry, count=Py_ssize_t)
    cpdef call(self, int protocol, list words)

    @cython.locals(node=Runner, execution=Execution, may_exceed=bint)
    cdef str _begin_writing(self, CommandEntry entry)


@cython.locals(count=Py_ssize_t)
cpdef Py_ssize_t count_keys(list args, str refusal=*) except -1
