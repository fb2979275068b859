"""What the senders in Python share: their variables, and the loop that running.py describes."""

import os
import sys

SERVERS = os.environ["SERVERS"].split()
PASSWORD, DB = os.environ["PASSWORD"], int(os.environ["DB"])


def answer(call):
    """Make call(kind, number) for each line of the input, and print its outcome."""
    for line in sys.stdin:
        kind, number = line.split()
        try:
            call(kind, int(number))
        except Exception as error:
            print(f"failed {error!r}", flush=True)
        else:
            print("ok", flush=True)
