"""One small application for every host: a counter, a cache, a lock and a queue on each handle.

It opens its handles and uses them at import, as a module of a preloaded application does.
The environment has HOSTED_DIRECTORY and HOSTED_URL; with HOSTED_PATCH it patches for gevent.
"""

import os

if os.environ.get("HOSTED_PATCH"):
    from gevent import monkey

    monkey.patch_all()

import time

import marram
from marram.diskcache import Cache, Lock

DIRECTORY, URL = os.environ["HOSTED_DIRECTORY"], os.environ["HOSTED_URL"]
QUICK = {"durability": "interval", "linger": 0.5}

shared = marram.open(f"{DIRECTORY}/shared", shared=True, **QUICK)
remote = marram.connect(URL, max_connections=2)  # fewer than there are threads or greenlets
cache = Cache(f"{DIRECTORY}/cache")
redis = marram.redis(f"{DIRECTORY}/redis", store=QUICK)

shared[b"loaded"] = remote[b"loaded"] = b"yes"
cache.set("loaded", "yes")
redis.set("loaded", "yes")


def serve(name):
    """Add one to everything; `name` is the request's own. Return the worker's pid."""
    own = name.encode()
    for db in (shared, remote):
        db.increment(b"counter")
        db.put(b"cached/" + own, own, ttl=600)
        assert db.get(b"cached/" + own) == own
        with db.lock("lock"):
            before = int(db.get(b"locked", b"0"))
            time.sleep(0)  # other threads and greenlets get their turn
            db.put(b"locked", b"%d" % (before + 1))
        db.queue("queue").put(name)

    cache.incr("counter")
    cache.set(f"cached/{name}", name, expire=600)
    assert cache.get(f"cached/{name}") == name
    with Lock(cache, "lock"):
        before = cache.get("locked", 0)
        time.sleep(0)
        cache.set("locked", before + 1)
    with cache.transact():
        cache.push(name, prefix="queue")
        time.sleep(0)

    redis.incr("counter")
    redis.set(f"cached/{name}", name, ex=600)
    assert redis.get(f"cached/{name}") == own
    with redis.lock("lock", sleep=0.01):
        redis.set("locked", int(redis.get("locked") or 0) + 1)
    redis.rpush("queue", name)
    return os.getpid()


def stored():
    """Return for each handle its counter, the count under its lock, and its queue's names."""
    found = {}
    for kind, db in ("shared", shared), ("remote", remote):
        names, queue = [], db.queue("queue")
        while job := queue.take(timeout=0):
            with job:
                names.append(job.value)
        found[kind] = [int(db[b"counter"]), int(db[b"locked"]), sorted(names)]
    pulled = iter(lambda: cache.pull(prefix="queue")[1], None)
    found["cache"] = [cache["counter"], cache["locked"], sorted(pulled)]
    names = sorted(name.decode() for name in redis.lrange("queue", 0, -1))
    found["redis"] = [int(redis.get("counter")), int(redis.get("locked")), names]
    return found


def wsgi(environ, start_response):
    body = b"%d" % serve(environ["PATH_INFO"][1:])
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


async def asgi(scope, receive, send):
    import asyncio

    body = b"%d" % await asyncio.to_thread(serve, scope["path"][1:])
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": body})
