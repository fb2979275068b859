"""Background jobs: an upload asks for a thumbnail, which sends a mail; a report is made each night.

As a program, this uploads some pictures and runs their jobs. In production, the web application
calls upload(), and the workers run beside it, on the same directory:

    marram queue work thumbnails:worker --processes 4
    marram queue list
"""

import tempfile
from dataclasses import dataclass

import marram


@dataclass
class Mail:
    to: str
    text: str


class Gallery:
    def __init__(self, db: marram.Handle) -> None:
        self.db = db
        self.pictures = db.typed(str, bytes, prefix="pictures/")
        self.thumbnails = db.typed(str, bytes, prefix="thumbnails/")
        self.to_shrink = db.queue("shrink", str, attempts=3, time_limit=60)
        self.mails = db.queue("mails", Mail, attempts=10, backoff=30)  # outlasts a long outage
        self.reports = db.queue("reports", str)

    def upload(self, name: str, picture: bytes, *, is_urgent: bool = False) -> None:
        """Store a picture together with its job. Uploads in quick succession share one job."""

        def store(t: marram.Transaction) -> None:
            self.pictures.on(t).put(name, picture)
            self.to_shrink.put(name, on=t, unique=name, ahead=600 if is_urgent else 0)

        self.db.run(store)

    def shrink(self, job: marram.Job[str]) -> None:
        """The thumbnail, the next job and the end of this one are committed together."""

        def store(t: marram.Transaction) -> None:
            thumbnail = self.pictures.on(t)[job.value][::4]  # in place of an image library
            self.thumbnails.on(t).put(job.value, thumbnail)
            self.mails.put(Mail(job.value.partition("/")[0], f"{job.value} is online"), on=t)
            job.done(on=t)

        self.db.run(store)

    def send(self, job: marram.Job[Mail]) -> None:
        """This may run twice for a job. A mail service would get job.id as its idempotency key."""
        print(f"to {job.value.to}: {job.value.text}")

    def report(self, job: marram.Job[str]) -> None:
        self.mails.put(Mail(job.value, f"the gallery has {len(self.thumbnails)} pictures"))

    def worker(self) -> marram.Worker:
        worker = marram.Worker(
            {self.to_shrink: self.shrink, self.mails: self.send, self.reports: self.report}
        )
        worker.schedule(self.reports, "nightly", "admin", every=86_400)
        return worker


def worker() -> marram.Worker:
    """`marram queue work` calls this in each process."""
    return Gallery(marram.open("data", shared=True)).worker()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch, marram.open(f"{scratch}/data") as db:
        gallery = Gallery(db)
        gallery.upload("ada/cat.png", b"a first try")
        gallery.upload("ada/cat.png", b"a better picture")
        gallery.upload("alan/dog.png", b"needed right now", is_urgent=True)
        print("waiting:", gallery.to_shrink.counts().ready)
        gallery.worker().run(until_empty=True)
        print("thumbnails:", len(gallery.thumbnails))
