"""Each of the two releases loads the objects of marram's classes that the other has stored."""

from __future__ import annotations

import subprocess

import pytest

from tests.system.upgrade.releases import NEW, Release, released

_DUMP = """
import pickle, sys, marram
with marram.open(sys.argv[1], shared=True) as db:
    view, jobs = db.typed(tuple[str, int], list[int], prefix="view/"), db.queue("jobs", str)
    with view.watch(timeout=5) as watch:
        view["a", 1] = [2]
        event = next(iter(watch))
    jobs.put("job")
    codecs = marram.PlainCodec(), marram.Codec(str.encode, bytes.decode)
    everything = view, event, jobs, jobs.counts(), jobs.entries(), db.lock("lock"), codecs
    sys.stdout.buffer.write(pickle.dumps(everything))
"""

_LOAD = """
import pickle, sys
view, event, jobs, counts, entries, lock, (plain, text) = pickle.load(sys.stdin.buffer)
with lock:
    print(view[event.key], jobs.take().value, counts.ready, entries[0].value)
print(plain.decode(plain.encode({1: (2,)})), text.encode("text"))
"""

_SHARE = """
import pickle, sys, marram
from marram.api.queues.entries import Counts, Entry
values = Counts(1, 2, 3, 4), Entry("1", "ready", 2, 0, ""), marram.Acks(2, timeout=3)
with marram.open(sys.argv[1]) as db:
    codec = marram.PlainCodec(map(type, values))
    print(db.typed(str, codec, prefix="plain/").setdefault("k", values) == values)
    pickles = db.typed(str, marram.Codec(pickle.dumps, pickle.loads), prefix="pickles/")
    print(pickles.setdefault("k", values) == values)

    def bind(jobs, lock, view, kind):
        @db.memoize(track_code=False)
        def first(counts: Counts, acks) -> Counts:
            print("computed")
            return jobs.counts() if (lock, view, kind) else counts
        return first

    first = bind(db.queue("jobs"), db.lock("lock"), db.typed(str, int), Counts)
    first(values[0], values[2])
"""

_ADD_KEYS = """
import sys, types, marram
from marram.api.queues.entries import Counts, Entry
from marram.diskcache import Cache
counts, entry = Counts(1, 2, 3, 4), Entry("1", "ready", 2, 0, "")
box = types.SimpleNamespace(text=Counts.__name__, long=bytes(70_000), parts=[counts, entry])
for policy in {"allow_pickle": True}, {"pickle_key": "sixteen characters"}:
    with Cache(f"{sys.argv[1]}/{min(policy)}", **policy) as cache:
        print(*(cache.add(key, 1) for key in (counts, ("acks", marram.Acks(2)), box)))
        assert box in list(cache)
"""


def run(release: Release, program: str, *arguments: str, given: bytes = b"") -> bytes:
    command = [release.python, "-c", program, *arguments]
    return subprocess.check_output(command, input=given, env=release.environment(), timeout=100)


@pytest.mark.parametrize("is_upgrade", [True, False])
def test_a_release_loads_the_pickles_of_the_other(tmp_path, is_upgrade):
    writer, reader = (released(), NEW) if is_upgrade else (NEW, released())

    printed = run(reader, _LOAD, given=run(writer, _DUMP, str(tmp_path / "data")))

    assert printed.splitlines() == [b"[2] job 1 job", b"{1: (2,)} b'text'"]


@pytest.mark.parametrize("is_upgrade", [True, False])
def test_a_release_finds_the_values_and_the_memoized_results_of_the_other(tmp_path, is_upgrade):
    writer, reader = (released(), NEW) if is_upgrade else (NEW, released())

    assert run(writer, _SHARE, str(tmp_path)).split() == [b"True", b"True", b"computed"]
    assert run(reader, _SHARE, str(tmp_path)).split() == [b"True", b"True"]


def test_a_cache_finds_the_pickled_keys_of_the_last_release(tmp_path):
    assert run(released(), _ADD_KEYS, str(tmp_path)).split() == [b"True"] * 6
    assert run(NEW, _ADD_KEYS, str(tmp_path)).split() == [b"False"] * 6
