"""The steps of a lock: join its queue, wait for the turn, and leave.

A lock's root key is a counter, which holds the highest token so far. Each holder or waiter has an
entry ROOT/TOKEN with a TTL, whose value is its random id. The first entry holds the lock. Every
other entry waits only for its predecessor, so a release wakes one waiter.

Tokens only grow. The next token is the last token plus one, or the time in milliseconds if that is
higher. So tokens keep growing even if the counter is lost with a server, unless more than one token
a millisecond has taken them ahead of the clock. clear() keeps it (storage/store/clearing.py).

Not here: what a step is (steps.py), and deleting unused counters (api/locks/keys.py).
Threading: pure functions.
"""

from __future__ import annotations

import re
from typing import Final

from marram.commands.steps import FOR_EVER_MS, Keys, Number, Result, Step, Text, Wait
from marram.foundation.knobs import knob

ROOT: Final = re.compile(rb"marram-locks/\{[^{}/]+\}")
"""The roots that these steps accept."""

FIRST: Final = b"first"

_PAGE: Final = knob("commands.lock_steps.page", 128)  # the most entries that one step reads


def entry_of(root: bytes, token: int) -> bytes:
    """Return the key of a lock's entry."""
    return b"%s/%020d" % (root, token)


def join(t: Keys, root: bytes, owner: bytes, ttl_ms: int) -> Result:
    """Append an entry to the lock's queue.

    Returns [token], or [token, FIRST] if the entry holds the lock; [] if the lock has no counter.
    """
    last = t.counter(root)
    return _append(t, root, owner, ttl_ms, int(last)) if last else []


def begin(t: Keys, root: bytes, owner: bytes, ttl_ms: int, floor: bytes) -> Result:
    """Like join(), but a missing counter resumes at the key `floor` (rule tokens-never-repeat)."""
    return _append(t, root, owner, ttl_ms, int(t.counter(root) or t.counter(floor) or 0))


def turn(t: Keys, root: bytes, owner: bytes, token: int) -> Result:
    """Return [FIRST] if the entry holds the lock, [] if it has expired, and otherwise a Wait."""
    entry = entry_of(root, token)
    if t.get(entry) != owner:
        return []
    before = t.previous(root + b"/", entry)
    return [FIRST] if before is None else Wait(before, t.left_ms([before])[0])


def give_up(t: Keys, root: bytes, owner: bytes, token: int) -> Result:
    """Delete the entry of a waiter that has timed out, and return [].

    If the entry holds the lock by now, keep it and return [FIRST]. So the first entry always
    becomes a holder. Otherwise non-blocking callers could all fail to get a free lock, each because
    of its predecessor's entry.
    """
    found = turn(t, root, owner, token)
    if not isinstance(found, Wait):
        return found
    # Read the predecessor, so that a transaction conflicts with its removal (rule
    # steps-rely-on-get).
    t.get(found.key)
    t.delete(entry_of(root, token))
    return []


def leave(t: Keys, root: bytes, owner: bytes, start: bytes) -> Result:
    """Delete the entry of an owner that does not know its token, because a reply was lost.

    Each call searches one page of entries, from the cursor `start`, which is b"" at first. Returns
    [the next cursor], or [] when the search is over.
    """
    rows = t.rows(root + b"/", _PAGE + 1, start)
    for key, value in rows:
        if value == owner and t.get(key) == owner:
            t.delete(key)
            return []
    return [rows[-1][0][len(root) + 1 :]] if len(rows) > _PAGE else []


def _append(t: Keys, root: bytes, owner: bytes, ttl_ms: int, last: int) -> Result:
    """Add an entry with the next token, and return the reply of join().

    Competing transactions conflict on the counter, so the entries need no get().
    """
    token = max(last + 1, t.now_ms)
    digits, entry = b"%d" % token, entry_of(root, token)
    is_first = t.previous(root + b"/", entry) is None
    t.put(root, digits)
    t.put(entry, owner, ttl_ms)
    return [digits, FIRST] if is_first else [digits]


def _counter(root: bytes, *_: object) -> list[bytes]:
    return [root]


def _own_entry(root: bytes, owner: bytes, token: int) -> list[bytes]:
    return [entry_of(root, token)]


_OWNER: Final = Text(1, 64)
_TTL: Final = Number(1, FOR_EVER_MS)
_TOKEN: Final = Number(1, 2**63 - 1)

JOIN: Final = Step("join", join, _OWNER, _TTL, reads=_counter)
BEGIN: Final = Step("begin", begin, _OWNER, _TTL, Text(1, 64, is_key=True), reads=_counter)
TURN: Final = Step("turn", turn, _OWNER, _TOKEN, writes=False, reads=_own_entry)
GIVE_UP: Final = Step("give-up", give_up, _OWNER, _TOKEN, reads=_own_entry)
LEAVE: Final = Step("leave", leave, _OWNER, Text(0, 1024))

STEPS: Final = (JOIN, BEGIN, TURN, GIVE_UP, LEAVE)
