"""An agent's memory: conversations, facts that are recalled by similarity, and a token budget.

Needs `pip install numpy`. For several agents on one machine, open the store with shared=True.
"""

import tempfile
import zlib
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from uuid import UUID, uuid4

import numpy as np
from numpy.typing import NDArray

import marram


@dataclass
class Fact:
    text: str
    vector: NDArray[np.float32]
    uses: int = 0


def embed(text: str) -> NDArray[np.float32]:
    """Stands for a model: texts are close if they share words."""
    vector = np.zeros(256, np.float32)
    vector[[zlib.crc32(word) % 256 for word in text.lower().encode().split()]] = 1
    return vector


class Memory:
    def __init__(self, db: marram.DB) -> None:
        self.db = db
        self.turns = db.typed(tuple[UUID, datetime], str, prefix="turns/")
        self.facts = db.typed(tuple[str, UUID], Fact, prefix="facts/")
        self.tokens = db.typed(str, int, prefix="tokens/")

    def say(self, user: str, thread: UUID, time: datetime, text: str) -> int:
        """Record a turn; return the tokens that the user has spent within the hour."""
        self.turns[thread, time] = text
        return self.tokens.increment(user, len(text.split()), ttl=timedelta(hours=1))

    def recent(self, thread: UUID, count: int) -> list[str]:
        return [text for _, text in self.turns.scan((thread,), reverse=True, limit=count)][::-1]

    def condense(self, user: str, thread: UUID, before: datetime) -> None:
        """Turn a thread's older turns into facts, unless another process is doing that."""
        try:
            with self.db.lock(f"condense/{thread}", wait=False):
                for _, text in self.turns.scan((thread,), stop=(thread, before)):
                    self.facts.put((user, uuid4()), Fact(text, embed(text)), timedelta(days=30))
                self.turns.delete_range((thread,), (thread, before))
        except marram.Locked:
            pass

    def recall(self, user: str, question: str) -> Fact:
        """Return the closest fact, and count the use. The fact still expires."""
        asked = embed(question)
        key, _ = max(self.facts.scan((user,)), key=lambda pair: float(pair[1].vector @ asked))
        return self.facts.update(key, lambda fact: replace(fact, uses=fact.uses + 1))

    def forget(self, user: str) -> None:
        self.facts.clear((user,))


def main(directory: str) -> None:
    with marram.open(directory) as db:
        memory, thread, now = Memory(db), uuid4(), datetime.now(UTC)
        texts = ["I drink green tea", "My cat is called Tom", "Book a flight"]
        times = [now + timedelta(seconds=second) for second in range(3)]
        print(
            "tokens:", [memory.say("ada", thread, *turn) for turn in zip(times, texts, strict=True)]
        )
        memory.condense("ada", thread, before=times[2])
        print("recent:", memory.recent(thread, 5))
        fact = memory.recall("ada", "what is my cat called")
        print("recalled:", fact.text, fact.uses)
        print("expiring:", sum(memory.facts.ttl(key) is not None for key in memory.facts))
        memory.forget("ada")
        print("left:", memory.facts.count(("ada",)))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(directory)
