"""Keeps marram's files and connections off the descriptors 0, 1 and 2.

Rule not-standard-streams: a daemon may have closed its standard streams, and the next files to be
opened get their numbers. The program's print() would then overwrite a log, or reach a server as a
command. Redirecting a stream would replace marram's file, and so would the streams of a child
process. So code that creates a descriptor first calls fill_standard(). Moving the descriptor
afterwards would be too late, because another thread can print in between.

This module is compiled, because the log calls it during a write, where no signal handler may run.

Threading: any thread.
"""

from __future__ import annotations

import os
from typing import Final

_STANDARD_MAX: Final = 2


def fill_standard() -> None:
    """Open /dev/null for each standard stream that is closed, as SQLite does. Raises OSError.

    Writes to such a stream keep failing, and a new program that is started still finds it closed.
    """
    for standard in range(_STANDARD_MAX + 1):
        try:
            os.get_inheritable(standard)
        except OSError:
            try:
                fd = os.open(os.devnull, os.O_RDONLY)
            except FileNotFoundError:
                # After chroot() there may be no /dev.
                fd = os.open("/", os.O_RDONLY)
            # Another thread may have taken the stream's number meanwhile.
            if fd > _STANDARD_MAX:
                os.close(fd)
