"""Many processes, one directory: marram.open("data", shared=True).

A store can be open in only one process, its owner. With shared=True the owner is a background
server that needs no administration. The first process that opens the directory starts it, all such
processes are its clients, and it exits a few seconds after the last one has disconnected. It
listens only on a Unix socket in the directory.

    opening.py      marram.open() and open_async(): embedded or shared
    place.py        the client's side: connects to the owner, and starts one if there is none
    owner.py        the owner process: how it starts, and when it exits

Threading: nothing here.
"""

from __future__ import annotations
