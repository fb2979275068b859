"""Each guarantee of docs/guarantees.md, through each interface, in each situation that tries it.

A situation sets up real servers in this process. In it each interface makes one call, and the suite
records how the call ended, what it showed, and what the store holds afterwards. The guarantees are
the only oracle: no call has an expected answer of its own.

    cells.py        an interface, the data that it changes or reads, and the record of its call
    guarantees.py   the guarantees, as conditions on that record
    protocols.py    the interfaces of RESP, the framed protocol, HTTP and gRPC
    programs.py     the interfaces of the Python handles and of the command line
    trial.py        makes the calls in one situation, and fills in their records
    situations.py   the situations; add one here
    planted.py      faults that marram once had, which the tests must find again

    python -m tests.system.guarantees      # counts the cells, and says why some have no sense
"""
