"""typed() and dict(): a view of the keys below a prefix, with typed keys and values, on any handle.

coding.py            what a view contains; encodes arguments and decodes results
aio_view.py          AsyncTypedDB, the view for asyncio
view.py              TypedDB, the view for threads, which is a mapping
aio_methods.py       most methods of both
methods.py           its generated twin for threads
aio_part_methods.py  the methods of view.on(transaction) that read before they write
part_methods.py      its generated twin for threads
aio_scans.py         the views' scans, which leave out marram's own keys
scans.py             its generated twin for threads
watch.py             the change feed of a view
sampling.py          the random choice of sample()
turns.py             the order in which tasks retry after a conflict
"""
