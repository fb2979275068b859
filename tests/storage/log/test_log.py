"""log: what is written is read back, and how a log may end."""

from __future__ import annotations

import contextlib
import errno
import os
import pathlib
import re
import threading
import tracemalloc
import zlib
from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from marram.errors import Corruption, Error, UnsupportedFormat
from marram.foundation.coding.batch import Batch, Change, changes_of, delete, encode, put
from marram.foundation.coding.checksum import KIND_CRC32, crc32, place_seed
from marram.foundation.env.layout import log_path
from marram.foundation.env.posix import PosixEnv
from marram.storage.log.decoder import FrameDecoder, LogDecoder, Logged, ends_before, read_header
from marram.storage.log.format import (
    FILE_HEADER_SIZE,
    FRAME,
    FRAME_CHECKED,
    FRAME_HEADER_SIZE,
    FRAME_MAGIC,
    KIND_BATCHES,
    LOG,
    FileKind,
    FrameHeader,
    LogHeader,
    pack_header,
    unpack_frame_header,
    unpack_header,
)
from marram.storage.log.tail import LogScan
from marram.storage.log.writer import LAST_RESERVE, RESERVE, FrameWriter, LogWriter
from tests.depth import SEED, deep
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv

STORE_ID = bytes(range(16))
CHAIN = 0x89AB4523
HEADER = LogHeader(STORE_ID, 7, 0, 10, 4, 3, 900, CHAIN)
PATH = log_path("/db", 7)
ROOT = pathlib.Path(__file__).parents[3]
GOLDEN = ROOT / "tests" / "golden" / "log-v1"


def batch_of(number: int, size: int = 10) -> bytes:
    return encode([put(0, b"key-%d" % number, b"v" * size)])


def make_log(groups: list[int], *, sync: bool = True, env: MemoryEnv | None = None) -> MemoryEnv:
    """A log with groups of that many batches each, synced after each group where asked."""
    env = env or MemoryEnv()
    env.make_dir("/db")
    log = LogWriter.create(env, "/db", HEADER, 0)
    sequence = HEADER.base_sequence
    for count in groups:
        batches = [batch_of(sequence + 1 + i) for i in range(count)]
        log.write(b"".join(batches), count, sequence + 1, 4, 1000 + sequence)
        sequence += count
        if sync:
            log.sync()
    log.close()
    return env


def read_log(env: MemoryEnv, promised: int = 0) -> tuple[list[Logged], LogDecoder]:
    file = env.open(PATH)
    header = read_header(file)
    assert header is not None
    decoder = LogDecoder(file, header, promised)
    return list(decoder), decoder


def frame_starts(env: MemoryEnv) -> list[int]:
    data = env.contents(PATH)
    starts, at = [], data.find(FRAME_MAGIC)
    while at >= 0:
        starts.append(at)
        at = data.find(FRAME_MAGIC, at + 1)
    return starts


@settings(max_examples=deep(50))
@given(st.lists(st.integers(1, 5), max_size=8))
def test_batches_come_back_in_order(groups: list[int]) -> None:
    batches, decoder = read_log(make_log(groups))

    assert [b.sequence for b in batches] == list(range(11, 11 + sum(groups)))
    assert all(b.changes == [put(0, b"key-%d" % b.sequence, b"v" * 10)] for b in batches)
    assert decoder.last_sequence == 10 + sum(groups)
    assert decoder.tail == 0


def test_a_log_grows_before_it_is_full() -> None:
    env = MemoryEnv()
    env.make_dir("/db")
    log = LogWriter.create(env, "/db", HEADER, 0)
    for sequence in range(11, 211):
        batch = batch_of(sequence, 3000)
        log.reserve(len(batch))
        size = log.file.size()
        log.write(batch, 1, sequence, 4, 0)
        assert log.end <= size, "the frame fits what was reserved"
    log.sync()

    batches, _ = read_log(env)
    assert len(batches) == 200


def test_what_adds_data_leaves_room_for_what_deletes() -> None:
    env = FaultyEnv(MemoryEnv())
    env.make_dir("/db")
    log = LogWriter.create(env, "/db", HEADER, 0)
    env.add(Fault("allocate", "*", error=errno.ENOSPC, times=None))
    taken = []
    for spare in (RESERVE, LAST_RESERVE, 0):
        batches = 0
        with contextlib.suppress(OSError):
            while True:
                log.reserve(100, spare)
                log.write(batch_of(11), 1, 11, 3, 0)
                batches += 1
        taken.append(batches)
    assert min(taken) > 100, taken
    assert log.end <= log.file.size()


def log_of(sizes: list[int], *, is_mapped: bool) -> tuple[MemoryEnv, LogWriter]:
    """A log of one batch a frame, each of that many bytes and a little more, grown as they come."""
    env = MemoryEnv()
    env.make_dir("/db")
    log = LogWriter.create(env, "/db", HEADER, 0)
    log.is_mapped = is_mapped
    for sequence, size in enumerate(sizes, 11):
        batch = batch_of(sequence, size)
        log.reserve(len(batch))
        log.write(batch, 1, sequence, 4, 1000 + sequence)
        if size % 5 == 0:
            log.sync()
    return env, log


@settings(max_examples=deep(30))
@given(st.lists(st.sampled_from([0, 10, 500, 5_000, 31_000, 33_000, 300_000]), max_size=40))
def test_a_log_written_through_memory_is_the_same_to_the_byte(sizes: list[int]) -> None:
    (called, _), (mapped, log) = log_of(sizes, is_mapped=False), log_of(sizes, is_mapped=True)
    assert log.is_mapped
    assert mapped.contents(PATH) == called.contents(PATH)
    log.trim()  # below its window: a store there would be the end
    assert not log.fits(1, 0)
    log.close()
    assert len(read_log(mapped)[0]) == len(sizes)


def test_a_machines_window_is_stored_into_and_given_up(tmp_path: pathlib.Path) -> None:
    # Compiled code has a view of its own of such a window: release() fails where that is left.
    env = PosixEnv()
    written: list[bytes] = []
    for name in ("called", "mapped"):
        directory = str(tmp_path / name)
        env.make_dir(directory)
        log = LogWriter.create(env, directory, HEADER, 0)
        log.is_mapped = name == "mapped"
        for sequence, size in enumerate([0, 10, 500, 31_000, 33_000, 5_000] * 20, 11):
            batch = batch_of(sequence, size)
            log.reserve(len(batch))
            log.write(batch, 1, sequence, 4, 1000 + sequence)
        log.trim()
        assert not log.fits(1, 0)
        log.close()
        written.append((tmp_path / name / "logfile.7").read_bytes())
    assert written[0] == written[1]


def test_small_frames_need_no_call_while_the_window_has_room() -> None:
    _, log = log_of([10], is_mapped=True)
    assert log.fits(1000, 0)
    assert not log.fits(1000, 1 << 50), "the log looks first whether it is in its place"
    assert not log.fits(1 << 20, 0)
    _, log = log_of([10], is_mapped=False)
    assert not log.fits(1, 0)


def test_a_window_that_cannot_be_had_for_an_error_puts_the_log_in_doubt() -> None:
    env = FaultyEnv(MemoryEnv(), Fault("window", "*/logfile.7"))
    env.make_dir("/db")
    log = LogWriter.create(env, "/db", HEADER, 0)
    log.is_mapped = True
    with pytest.raises(OSError):
        log.write(batch_of(11), 1, 11, 4, 0)


@pytest.mark.parametrize("lost", [1, 20, FRAME_HEADER_SIZE - 1, FRAME_HEADER_SIZE, 60])
def test_a_torn_last_frame_is_a_tail(lost: int) -> None:
    env = make_log([1, 1, 1])
    last = frame_starts(env)[-1]
    env.mutate(PATH, last + lost, bytes(len(env.contents(PATH)) - last - lost))

    batches, decoder = read_log(env)

    assert [b.sequence for b in batches] == [11, 12]
    assert decoder.end == last
    assert 0 < decoder.tail <= lost


def test_damage_before_a_later_promise_is_corruption() -> None:
    env = make_log([1, 1, 1])
    second = frame_starts(env)[1]
    env.mutate(PATH, second + FRAME_HEADER_SIZE + 3, b"\xff")

    # The third frame says everything up to itself was synced.
    with pytest.raises(Corruption) as caught:
        read_log(env)
    assert (caught.value.path, caught.value.offset) == (PATH, second)


def test_a_valid_frame_after_a_bad_one_without_a_promise_is_a_tail() -> None:
    env = make_log([1, 1, 1], sync=False)
    second = frame_starts(env)[1]
    env.mutate(PATH, second + 5, b"\xff")

    batches, decoder = read_log(env)

    assert [b.sequence for b in batches] == [11]
    assert decoder.end == second


@pytest.mark.parametrize("kind", ["damaged", "zeroed", "missing"])
def test_a_promise_from_outside_covers_the_last_frame(kind: str) -> None:
    env = make_log([1, 1])
    last = frame_starts(env)[-1]
    data = env.contents(PATH)
    if kind == "damaged":
        env.mutate(PATH, last + 60, b"\xff")
    elif kind == "zeroed":
        env.mutate(PATH, last, bytes(len(data) - last))
    else:
        env.put_file(PATH, data[:last])

    with pytest.raises(Corruption, match="synced up to"):
        read_log(env, promised=last + 1)
    assert len(read_log(env)[0]) == 1  # and without the promise it is a tail


def test_a_frame_moved_to_another_place_is_not_read() -> None:
    env = make_log([1, 1])
    first, second = frame_starts(env)
    data = env.contents(PATH)
    end = second + (second - first)
    env.mutate(PATH, end, data[first:second])  # a replayed copy right behind the last frame

    batches, decoder = read_log(env)

    assert [b.sequence for b in batches] == [11, 12]
    assert decoder.tail > 0


@pytest.mark.parametrize("other", [HEADER._replace(store_id=bytes(16)), HEADER._replace(number=8)])
def test_frames_of_another_store_or_log_are_not_read(other: LogHeader) -> None:
    env = make_log([1])
    env.mutate(PATH, 0, pack_header(other))

    assert read_log(env)[0] == []


def test_a_log_without_header_or_frames_was_never_finished() -> None:
    env = MemoryEnv()
    env.make_dir("/db")
    for content in (b"", b"\0" * 10, b"\0" * 5000):
        env.put_file(PATH, content)
        assert read_header(env.open(PATH)) is None


def test_a_damaged_header_over_frames_is_corruption() -> None:
    env = make_log([1])
    env.mutate(PATH, 30, b"\xff")

    with pytest.raises(Corruption, match="header"):
        read_header(env.open(PATH))


def test_a_later_format_is_refused_and_not_called_damage() -> None:
    for data, message in (
        (later_header(8, 3), "log format 3 is of a later release"),
        (later_header(10, 2), "a log with checksums of kind 2"),
        (b"marramL2" + bytes(range(100)), "a file that begins with b'marramL2'"),
    ):
        env = MemoryEnv()
        env.put_file(PATH, data)
        with pytest.raises(UnsupportedFormat, match=f"^{PATH}: {message}.*marram dump"):
            read_header(env.open(PATH))


def later_header(at: int, value: int) -> bytes:
    """An intact one with another byte."""
    fields = bytearray(pack_header(HEADER)[:-4])
    fields[at] = value
    return bytes(fields) + crc32(bytes(fields), HEADER.number).to_bytes(4, "little")


def test_an_intact_change_of_an_unknown_kind_is_a_later_releases() -> None:
    known = encode([put(0, b"k", b"v")])
    for at, value in ((8, 99), (10, 16), (11, 64)):  # kind, type, flags
        changed = bytearray(known)
        changed[at] = value
        env = MemoryEnv()
        env.make_dir("/db")
        log = LogWriter.create(env, "/db", HEADER, 1000)
        log.write(bytes(changed), 1, HEADER.base_sequence + 1, HEADER.epoch, 0)
        log.close()
        file = env.open(PATH)
        with pytest.raises(UnsupportedFormat, match=f"^{PATH} @ .*later release"):
            list(LogDecoder(file, HEADER))


def test_header_round_trip() -> None:
    assert unpack_header(pack_header(HEADER)) == HEADER


def test_every_flipped_byte_is_noticed_or_cuts_the_tail() -> None:
    whole = make_log([2, 1, 3])
    data = whole.contents(PATH).rstrip(b"\0")
    expected = read_log(whole)[0]
    last = frame_starts(whole)[-1]

    for at in range(len(data)):
        env = MemoryEnv()
        env.make_dir("/db")
        flipped = bytearray(data)
        flipped[at] ^= 1 << (at % 8)
        env.put_file(PATH, bytes(flipped))
        try:
            batches, decoder = read_log(env)
        except Corruption as error:
            assert error.path == PATH
        else:
            assert at >= last, f"byte {at} was flipped and nobody noticed"
            assert batches == expected[:3]
            assert decoder.tail > 0


def header_fields(size: int) -> bytearray:
    """A frame's header without its checksum: one batch, number 11, in `size` bytes."""
    fields = FRAME.pack(FRAME_MAGIC, size, KIND_BATCHES, KIND_CRC32, 0, 1, 11, 4, 5, 0, CHAIN, 0)
    return bytearray(fields[:FRAME_CHECKED])


def with_checksum(fields: bytearray, offset: int, wrong: int = 0) -> bytes:
    """A header of a frame at `offset`, whole; wrong: bits to flip in its checksum."""
    checksum = crc32(bytes(fields), place_seed(7, offset, STORE_ID)) ^ wrong
    return bytes(fields) + checksum.to_bytes(4, "little")


def test_a_frame_may_not_declare_more_than_the_file_has() -> None:
    env = make_log([1])
    data = bytearray(env.contents(PATH))
    start = frame_starts(env)[0]
    # A header whose checksum is right and whose length lies: only a writer's bug could make it.
    data[start : start + FRAME_HEADER_SIZE] = with_checksum(header_fields(2**32 - 1), start)
    env.put_file(PATH, bytes(data))

    tracemalloc.start()
    batches, _ = read_log(env)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()

    assert batches == []
    assert peak < 8 * 1024 * 1024


@pytest.mark.parametrize("mangle", ["count", "trailing", "sequence"])
def test_a_frame_that_lies_about_its_batches_is_corruption(mangle: str) -> None:
    env = MemoryEnv()
    env.make_dir("/db")
    log = LogWriter.create(env, "/db", HEADER, 0)
    payload = batch_of(11)
    if mangle == "count":
        log.write(payload, 2, 11, 4, 0)
    elif mangle == "trailing":
        log.write(payload + b"junk", 1, 11, 4, 0)
    else:
        log.write(payload, 1, 13, 4, 0)
    log.close()

    with pytest.raises(Corruption):
        read_log(env)


@pytest.mark.slow
def test_mangled_logs_never_crash_the_reader() -> None:
    import random

    seed = SEED
    rng = random.Random(seed)
    env = make_log([1, 2])
    good = env.contents(PATH).rstrip(b"\0")
    expected = read_log(env)[0]
    outcomes = {"same": 0, "shorter": 0, "refused": 0}
    for _ in range(deep(50_000)):
        data = bytearray(good)
        for _ in range(rng.choice((1, 1, 2, 5))):
            kind = rng.randrange(4)
            at = rng.randrange(len(data))
            if kind == 0:
                data[at] ^= 1 << rng.randrange(8)
            elif kind == 1:
                data[at : at + 4] = rng.choice((b"\xff" * 4, bytes(4), FRAME_MAGIC))
            elif kind == 2:
                del data[at:]
                data += b"\0"
            else:
                data[at:at] = rng.randbytes(3)
        file = _Bytes(bytes(data))
        try:
            header = read_header(file)
            batches = [] if header is None else list(LogDecoder(file, header))
        except Error:
            outcomes["refused"] += 1
            continue
        assert batches == expected[: len(batches)], f"seed {seed}: a wrong batch got through"
        outcomes["same" if len(batches) == len(expected) else "shorter"] += 1
    assert min(outcomes["shorter"], outcomes["refused"]) > deep(50), outcomes


class _Bytes:
    """The reading half of env.api.File over bytes: two hundred thousand envs would be slow."""

    path = PATH

    def __init__(self, data: bytes) -> None:
        self._data = data

    def size(self) -> int:
        return len(self._data)

    def read(self, size: int, offset: int) -> bytes:
        return self._data[offset : offset + size]


class Heard:
    """Keeps what replay() hands over."""

    def __init__(self) -> None:
        self.changes: list[Change] = []
        self.sequences: list[int] = []

    def __call__(self, batches: list[Batch], sequence: int) -> None:
        for batch in batches:
            self.changes += changes_of(batch)
        self.sequences.append(sequence)


@pytest.mark.parametrize("after", [0, 10, 12, 15, 16, 99])
def test_replay_hands_over_what_comes_after_a_sequence_number(after: int) -> None:
    env = make_log([1, 3, 2])
    heard = Heard()
    decoder = LogDecoder(env.open(PATH), HEADER)

    count = decoder.replay(heard, after, 2**20)

    expected = [put(0, b"key-%d" % n, b"v" * 10) for n in range(max(after, 10) + 1, 17)]
    assert heard.changes == expected
    assert count == len(expected)
    assert set(heard.sequences) <= {16}
    assert (decoder.last_sequence, decoder.epoch, decoder.time_ms) == (16, 4, 1014)


def test_replay_hands_over_a_long_log_in_parts() -> None:
    heard = Heard()

    LogDecoder(make_log([2] * 5).open(PATH), HEADER).replay(heard, 0, 3 * len(batch_of(11)))

    assert heard.changes == [put(0, b"key-%d" % n, b"v" * 10) for n in range(11, 21)]
    assert heard.sequences == [14, 18, 20]


def test_a_malformed_batch_is_corruption_at_its_place() -> None:
    env = MemoryEnv()
    env.make_dir("/db")
    log = LogWriter.create(env, "/db", HEADER, 0)
    malformed = bytearray(encode([delete(0, b"k")]))
    malformed[9] = 77  # its keyspace
    log.write(batch_of(11) + malformed, 2, 11, 4, 0)
    log.close()
    place = FILE_HEADER_SIZE + FRAME_HEADER_SIZE + len(batch_of(11))

    with pytest.raises(Corruption, match="keyspace 77 out of range") as caught:
        read_log(env)
    assert caught.value.offset == place
    heard = Heard()
    with pytest.raises(Corruption, match="keyspace 77 out of range") as caught:
        LogDecoder(env.open(PATH), HEADER).replay(heard, 0, 2**26)
    assert caught.value.offset == place
    assert heard.changes == []


def test_a_sequence_number_beyond_all_is_refused() -> None:
    env = make_log([])
    with pytest.raises(Corruption, match="sequence number"):
        LogDecoder(env.open(PATH), HEADER._replace(base_sequence=2**63))


@pytest.mark.parametrize("size", [1, 2**20 - 300, 2**20, 3 * 2**20 + 5])
def test_frames_are_read_across_the_windows_of_the_file(size: int) -> None:
    env = MemoryEnv()
    env.make_dir("/db")
    log = LogWriter.create(env, "/db", HEADER, 8 * 2**20)
    batches = [batch_of(11, 100), batch_of(12, size), *(batch_of(n, 200) for n in range(13, 8000))]
    for number, batch in enumerate(batches, 11):
        log.write(batch, 1, number, 4, 0)
    log.close()
    heard = Heard()

    LogDecoder(env.open(PATH), HEADER).replay(heard, 0, 2**26)

    assert encode(heard.changes[:3]) == encode(
        [
            put(0, b"key-11", b"v" * 100),
            put(0, b"key-12", b"v" * size),
            put(0, b"key-13", b"v" * 200),
        ]
    )
    assert set(heard.sequences) == {7999}


def test_a_header_read_in_place_is_what_unpack_says() -> None:
    """20,000 headers, their checksum right, one number in each strange: what FrameDecoder takes."""
    import random

    rng = random.Random(3)
    taken, start = 0, FILE_HEADER_SIZE
    for _ in range(20_000):
        fields = header_fields(0)
        at = rng.choice((0, 4, 8, 8, 9, 10, 12, 16, 24, 32, 40, 48))
        if rng.random() < 0.9:
            fields[at] = rng.choice((0, 1, 2, 3, 32, 33, 34, 64, 84, 85, 255))
        header = with_checksum(fields, start, rng.choice((0, 0, 0, 1)))
        data = bytes(start) + header + bytes(300)
        expected = unpack_frame_header(data, start, start, place_seed(7, start, STORE_ID))
        found = list(_taken_headers(data))
        if expected is None or expected.payload_size > 300:
            assert found == []
        elif crc32(bytes(expected.payload_size), CHAIN) == expected.payload_checksum:
            assert found == [expected]
            taken += 1
    assert taken > 3000


def _taken_headers(data: bytes) -> Iterator[FrameHeader]:
    """Headers of the frames that a reader finds, until one is not whole or lies."""
    try:
        for header, _ in FrameDecoder(_Bytes(data), LOG, HEADER).frames():
            yield header
    except Corruption:
        return


# -- history ---------------------------------------------------------------------------------------


def marked_log(env: MemoryEnv | None = None) -> tuple[MemoryEnv, int, list[bytes]]:
    """A log of three groups, each with its epoch, and a sync point: (env, its end, all batches)."""
    env = env or MemoryEnv()
    env.make_dir("/db")
    log = LogWriter.create(env, "/db", HEADER, 0)
    batches: list[bytes] = []
    for count in (1, 3, 2):
        group = [batch_of(11 + len(batches) + index) for index in range(count)]
        log.write(b"".join(group), count, 11 + len(batches), 3 + count, 1000 + count)
        log.sync()
        batches += group
    log.write_sync_point(16, 9, 2000)
    log.sync()
    log.trim()
    log.close()
    return env, log.end, batches


def test_the_checksum_of_the_history_is_the_crc_of_all_its_bytes() -> None:
    env, end, batches = marked_log()
    header = read_header(env.open(PATH))
    assert header == HEADER
    for at in (9, 10, 11, 13, 16, 17):
        decoder = LogDecoder(env.open(PATH), HEADER, end, chain_at=at)
        assert len(list(decoder)) == 6
        folded = zlib.crc32(b"".join(batches[: at - 10]), CHAIN)
        assert decoder.noted_chain == (folded if 10 <= at <= 16 else None)
    assert decoder.chain == zlib.crc32(b"".join(batches), CHAIN)
    assert (decoder.batch_epoch, decoder.epoch, decoder.end) == (5, 9, end)


def test_the_borders_of_frames_do_not_matter() -> None:
    _, one_by_one = read_log(make_log([1] * 6))
    _, together = read_log(make_log([6]))
    assert one_by_one.chain == together.chain


def test_a_checksum_that_was_compared_is_not_computed_again() -> None:
    env = MemoryEnv()
    env.make_dir("/db")
    log = LogWriter.create(env, "/db", HEADER, 0)
    log.write(batch_of(11), 1, 11, 4, 0, 0x1234)
    assert log.chain == 0x1234
    log.close()
    assert read_log(env)[0] == []


def test_a_mark_that_does_not_fit_what_came_before_is_corruption() -> None:
    env = MemoryEnv()
    env.make_dir("/db")
    log = LogWriter.create(env, "/db", HEADER, 0)
    log.write(batch_of(11), 1, 11, 4, 0)
    at = log.end
    log.chain ^= 1  # as of a writer's bug, or bytes that went bad before their checksum was taken
    log.write_sync_point(11, 4, 0)
    log.close()
    with pytest.raises(Corruption, match="differs from what was written") as caught:
        list(LogDecoder(env.open(PATH), HEADER))
    assert caught.value.offset == at
    scan = LogScan(env.open(PATH), HEADER)
    assert scan.next(log.end) is not None
    with pytest.raises(Corruption, match="damaged") as caught:
        scan.next(log.end)
    assert caught.value.offset == at


def test_a_scan_refuses_what_a_reader_would_take_for_the_end() -> None:
    """Below its limit everything was promised: nothing there can be a torn tail."""
    env, end, batches = marked_log()
    starts = frame_starts(env)
    for at in range(FILE_HEADER_SIZE, end):
        damaged = _Bytes(flipped_at(env.contents(PATH), at))
        scan = LogScan(damaged, HEADER)
        given: list[bytes] = []
        with pytest.raises(Corruption) as caught:
            while (frame := scan.next(end)) is not None:
                given.append(frame.payload)
        assert caught.value.offset == max(start for start in starts if start <= at)
        assert b"".join(batches).startswith(b"".join(given))
    scan = LogScan(env.open(PATH), HEADER)
    with pytest.raises(Corruption, match="damaged"):
        while scan.next(starts[-1] - 1):
            pass
    with pytest.raises(Corruption, match="cut short"):
        scan.next(starts[-2] + 1)


def flipped_at(data: bytes, at: int) -> bytes:
    return data[:at] + bytes([data[at] ^ 1 << at % 8]) + data[at + 1 :]


def test_every_flipped_byte_of_a_marked_log_is_noticed() -> None:
    env, end, _ = marked_log()
    data = env.contents(PATH)
    last = frame_starts(env)[-1]
    assert len(data) == end
    for at in range(len(data)):
        flipped = bytearray(data)
        flipped[at] ^= 1 << (at % 8)
        file = _Bytes(bytes(flipped))
        try:
            header = read_header(file)
            assert header is not None
            found = len(list(LogDecoder(file, header)))
        except Corruption as error:
            assert error.path == PATH
        else:
            assert at >= last, f"byte {at} was flipped and nobody noticed"
            assert found == 6
        with pytest.raises(Corruption):
            header = read_header(file)
            assert header is not None
            list(LogDecoder(file, header, promised=end))


def test_a_log_whose_header_was_torn_was_never_finished() -> None:
    header = pack_header(HEADER)
    for size in range(FILE_HEADER_SIZE):
        assert read_header(_Bytes(header[:size] + bytes(1000))) is None


def test_of_two_syncs_at_once_neither_hides_the_others_error() -> None:
    env = FaultyEnv(make_log([]))
    log = LogWriter(env.open(PATH, write=True), HEADER, FILE_HEADER_SIZE, 1 << 20, 3, CHAIN)
    is_in, go_on = threading.Event(), threading.Event()

    class Slow:
        """A disk that tells of an error once, as the system does."""

        path = PATH

        def sync_data(self) -> None:
            is_in.set()
            go_on.wait()
            if log.file is self:
                log.file = env.open(PATH, write=True)
                raise OSError(errno.EIO, "lost")

    log.file = Slow()  # type: ignore[assignment]
    failures: list[OSError] = []

    def sync() -> None:
        try:
            log.sync()
        except OSError as error:
            failures.append(error)

    threads = [threading.Thread(target=sync) for _ in range(2)]
    threads[0].start()
    is_in.wait()
    threads[1].start()
    go_on.set()
    for thread in threads:
        thread.join()
    assert len(failures) == 2


def test_which_log_a_log_leads_up_to_is_seen_from_its_end() -> None:
    env, end, _ = marked_log()
    file = env.open(PATH)
    decoder = LogDecoder(file, HEADER)
    list(decoder)
    good = LogHeader(STORE_ID, 8, end, 16, 9, 5, 2000, decoder.chain)
    assert ends_before(file, HEADER, good)
    for wrong in (
        good._replace(previous_end=end - 1),
        good._replace(previous_end=end + 60),
        good._replace(previous_end=0),
        good._replace(base_sequence=15),
        good._replace(store_id=bytes(16)),
        good._replace(chain=decoder.chain ^ 1),
    ):
        assert not ends_before(file, HEADER, wrong)


def test_the_golden_log_is_readable_for_ever() -> None:
    if os.environ.get("MARRAM_WRITE_GOLDEN"):
        GOLDEN.write_bytes(marked_log()[0].contents(PATH) + bytes(100))
    file = _Bytes(GOLDEN.read_bytes())
    header = read_header(file)
    assert header == HEADER
    decoder = LogDecoder(file, header)
    batches = list(decoder)
    assert [b.sequence for b in batches] == [11, 12, 13, 14, 15, 16]
    assert batches[0].changes == [put(0, b"key-11", b"v" * 10)]
    assert [b.epoch for b in batches] == [4, 6, 6, 6, 5, 5]
    assert (decoder.epoch, decoder.batch_epoch, decoder.time_ms) == (9, 5, 2000)


def test_the_document_s_example_is_what_is_written() -> None:
    env = MemoryEnv()
    env.make_dir("/db")
    header = LogHeader(STORE_ID, 7, 4096, 10, 3, 3, 1_700_000_000_000, CHAIN)
    log = LogWriter.create(env, "/db", header, 0)
    log.write(encode([put(0, b"k", b"value")]), 1, 11, 3, 1_700_000_000_005)
    log.sync()
    log.write_sync_point(11, 3, 1_700_000_000_009)
    log.trim()
    log.close()
    text = (ROOT / "docs" / "formats" / "log.md").read_text().partition("## Example")[2]
    shown = re.findall(r"^    ([0-9a-f]{4})  ((?:[0-9a-f]{2} )+)", text, re.MULTILINE)
    assert bytes.fromhex("".join(line for _, line in shown)) == env.contents(PATH)
    sizes = [len(bytes.fromhex(line)) for _, line in shown]
    assert [int(at, 16) for at, _ in shown] == [sum(sizes[:n]) for n in range(len(sizes))]


def test_a_reader_stops_at_its_limit() -> None:
    env = make_log([1, 1, 1])
    limit = frame_starts(env)[2]
    file = env.open(PATH)

    batches = list(LogDecoder(file, HEADER, 0, limit))
    within = list(LogDecoder(file, HEADER, 0, limit - 1))

    assert [b.sequence for b in batches] == [11, 12]
    assert [b.sequence for b in within] == [11]


def test_a_frame_of_another_kind_of_file_is_not_read() -> None:
    # Same number, store and offset, and a kind of frame that both may have.
    for kind in (FileKind("other", LOG.magic, 1, LOG.frames, b"scope"), LOG):
        env = MemoryEnv()
        env.put_file(PATH, pack_header(HEADER))
        file = env.open(PATH, write=True)
        frames = FrameWriter(file, kind, HEADER, FILE_HEADER_SIZE, CHAIN)
        frames.write_frame(batch_of(11), KIND_BATCHES, 1, 11, 4, 0)

        own, other = list(LogDecoder(file, HEADER)), FrameDecoder(file, kind, HEADER)

        assert len(own) == (kind is LOG)
        assert len(list(other.frames())) == 1
        assert other.end == file.size()


def test_a_header_of_another_kind_of_file_is_damage() -> None:
    env = make_log([1])
    with pytest.raises(Corruption, match="the other's header is damaged"):
        read_header(env.open(PATH), LOG._replace(name="other", magic=b"marramXX"))


def test_a_kind_of_frame_that_the_file_cannot_have_is_no_frame() -> None:
    env = make_log([1])
    decoder = FrameDecoder(env.open(PATH), LOG._replace(frames=(2,)), HEADER)
    assert list(decoder.frames()) == []
    assert decoder.tail > 0


def test_a_frame_that_is_written_in_pieces_has_the_same_bytes() -> None:
    pieces, found = [batch_of(number, 5000) for number in (11, 12, 13)], []
    for is_joined in (True, False):
        env = MemoryEnv()
        env.make_dir("/db")
        log = LogWriter.create(env, "/db", HEADER, 0)
        if is_joined:
            log.write(b"".join(pieces), 3, 11, 5, 1000)
        else:
            log.write_pieces(pieces, 3, 11, 5, 1000, -1)
        found.append((log.file.read(log.file.size(), 0), log.end, log.chain, log.batch_epoch))
    assert found[0] == found[1]


@pytest.mark.parametrize("is_synced", [True, False])
def test_space_is_prewritten_once_and_only_for_frames_that_are_synced_one_by_one(
    monkeypatch: pytest.MonkeyPatch, is_synced: bool
) -> None:
    env = MemoryEnv()
    env.make_dir("/db")
    log = LogWriter.create(env, "/db", HEADER, 300_000, 0)
    ranges: list[tuple[int, int]] = []
    monkeypatch.setattr(
        type(log.file), "prewrite", lambda _, at, size: ranges.append((at - log.end, at + size))
    )
    payload = batch_of(1, 10_000)
    for sequence in range(11, 40):
        log.write(payload, 1, sequence, 4, 1000)
        if is_synced:
            log.sync()
    frame_bytes = FRAME_HEADER_SIZE + len(payload)
    assert ranges == [(frame_bytes, 256 << 10), (frame_bytes, log.file.size())] * is_synced
