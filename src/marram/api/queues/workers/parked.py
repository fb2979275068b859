"""ParkedClaim: an idle worker's claim that waits at the server for the next job.

The server runs the claim right after the job's put(), so both share one sync. A worker that first
waited for the job, and then claimed it, would start the job one sync later.

    _park() ---> a job is claimed ---> take(): a slot gets the job
       |               |
       +---------------+-------------> undo(): the reply was lost, or no job is wanted any more

An undone claim costs no attempt. The server remembers the undo, so a claim that is still parked
takes no job afterwards (server/control/steps.py).

Not here: waiting for a job where no server parks steps (claims.py).
Threading: the queue's watcher calls wait(), and then a slot calls take(). Any thread may undo(),
once `is_wanted` is false for good and no slot is in take().
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from marram.api.queues.claims import Claimed, Claims, has_job, is_in_doubt
from marram.api.queues.ids import new_holder
from marram.errors import Error


class ParkedClaim:
    """The claim that one queue's watcher has parked, if any.

    holder: the name of the claim that may have a job which no slot has taken over; else b"".
    """

    def __init__(self, claims: Claims, is_wanted: Callable[[], bool]) -> None:
        """is_wanted: returns whether a slot could start the queue's next job at once."""
        self._claims = claims
        self._is_wanted = is_wanted
        self._claimed: Claimed = []
        self.holder: bytes = b""

    async def wait(self, timeout_s: float) -> bool:
        """Wait for a job, and claim it if possible; return whether one is claimed or ready."""
        await self.undo()
        return await self._claims.wait(timeout_s, self._park)

    async def take(self) -> Claimed:
        """Hand the claimed job over to the calling slot; return [] if there is none."""
        claimed, self._claimed = self._claimed, []
        if claimed and self._is_wanted():
            self.holder = b""
            return claimed
        # If this fails, the next wait() or the end of the run tries again.
        with suppress(Error):
            await self.undo()
        return []

    async def undo(self) -> None:
        """Make the claim's job ready again, and keep the claim from taking one later."""
        if holder := self.holder:
            await self._claims.untake(holder)
            self.holder = b""

    async def _park(self, wait_s: float) -> Claimed | None:
        """Run one claim that may wait; return None if no job is wanted."""
        # Set `holder` before the check. Then a stop either finds the holder or prevents the claim.
        self.holder = holder = new_holder()
        if not self._is_wanted():
            self.holder = b""
            return None
        try:
            claimed = await self._claims.claim_as(holder, wait_s)
        except BaseException as error:
            if not is_in_doubt(error):
                self.holder = b""
            raise
        if not has_job(claimed):
            self.holder = b""
            return claimed
        if self._is_wanted():
            self._claimed = claimed
            return claimed
        # The run may be over, and a server that has restarted since does not remember its undo.
        self.holder = holder
        await self.undo()
        return []
