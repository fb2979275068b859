"""The sandboxed Lua interpreter that runs scripts (EVAL) and functions (FCALL).

    runtime.py          the interpreter: compiling, running, and its memory limit
    sandbox.lua         the globals that a script sees, and turning its result into a reply
    lines.py            removes tail calls from bytecode, so that errors have a line number
    redis_libraries.py  Redis's libraries `bit` and `struct`
    cjson.lua           Redis's library `cjson`
    cmsgpack.lua        Redis's library `cmsgpack`

Lua itself comes from the package lupa, in the extra `scripts`; foundation/native/lua.py binds it.

Not here: the cache of scripts, and running their commands (server/node/units/scripts.py).
Threading: the caller's thread; one script at a time.
"""
