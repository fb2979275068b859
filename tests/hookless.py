"""Source text for a test's program: a fork that marram must notice by itself."""

HOOKLESS = """
import os
_has_hooks, _register = True, os.register_at_fork
os.register_at_fork = lambda **hooks: _register(
    **{when: lambda hook=hook: _has_hooks and hook() for when, hook in hooks.items()}
)
def hookless_fork():
    global _has_hooks
    _has_hooks = False
    pid = os.fork()
    _has_hooks = True
    return pid
"""
"""Defines hookless_fork(), which runs no hook of a module that is imported later.

A real fork() in C would also leave the GIL as it is, and so hang the child if another thread
happens to wait for that. tests/system/hosts has such forks, by uWSGI.
"""
