"""A crawler that may be stopped at any moment: pages, jobs, and a result that is computed once.

crawler_diskcache.py does the same with diskcache.
"""

import tempfile

import marram

SITE = {"/": "/a /b", "/a": "/b /c", "/b": "/", "/c": "/a"}  # in place of a network


def crawl(db: marram.DB) -> None:
    pages = db.typed(str, str, prefix="pages/")
    jobs = db.queue("crawl", str)

    @db.memoize(ttl=3600)
    def links(path: str) -> list[str]:
        return pages[path].split()

    jobs.put("/")
    while job := jobs.take(timeout=0):
        with job, db.transaction() as t:  # the page, its links and the end of the job: or nothing
            if job.value not in pages.on(t):
                pages.on(t).put(job.value, SITE[job.value], ttl=86_400)
                for link in SITE[job.value].split():
                    jobs.put(link, on=t)
            job.done(on=t)
    print({path: links(path) for path in pages})


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch, marram.open(f"{scratch}/data") as db:
        crawl(db)
