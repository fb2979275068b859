"""One seeded test of the whole product: `make stress`. CONTRIBUTING.md says how to use it.

A seed draws a system, options, knobs, operations, events and copies. Writers then change keys of
their own and predict every answer, while the events happen. At the end the store and all its copies
must equal the writers' models, `verify` must pass, and no log may have a traceback.

plan.py         what a seed draws; options.py and knobs.py have the values
operations.py   the operations, and the model of their effects
writers.py      the threads that ask for operations and check the answers
program.py      the process that has a handle and carries them out, by handles.py or wires.py
systems.py      where the store is: in that process, shared, in servers, in etcd or PostgreSQL
events.py       what happens to a system while the writers are at work
copies.py       each kind of copy; feeds.py follows the change feed
run.py          one seed, from start to end
__main__.py     many seeds, each in a process of its own
"""
