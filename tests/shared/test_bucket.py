"""A shared directory with `backup_to`. Its bucket is a directory; tests/system/bucket uses S3."""

from __future__ import annotations

import ast
import asyncio
import pickle
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

import marram
from marram.foundation.env import layout, posix_env
from marram.shared import connect
from marram.storage.bucket import continuous
from marram.storage.bucket.archive import Archive
from marram.storage.bucket.objects import DirectoryObjects, locate
from marram.storage.bucket.uploader import Uploader
from tests.api.client.faces import visit
from tests.machine import is_alive
from tests.shared.crowd import owners
from tests.shared.test_moves import is_here, shared
from tests.shared.test_processes import PATIENCE_S, kill, owner_of, until
from tests.system.e2e.process import ServerProcess

pytestmark = pytest.mark.slow

RARELY = {"backup_every": 3600}  # so that only close() uploads
OFTEN = {"backup_every": 0.05}

_PROGRAM = """
import marram, os, sys
db = marram.open(sys.argv[1], shared=True, linger=0.1, **eval(sys.argv[2]))
for line in sys.stdin:
    print(repr(eval(line)), flush=True)
"""


@pytest.fixture
def url(tmp_path):
    (tmp_path / "bucket").mkdir()
    return str(tmp_path / "bucket")


@pytest.fixture
def key(tmp_path):
    (tmp_path / "key").write_text("5a" * 32)
    return tmp_path / "key"


@contextmanager
def other(data, python=sys.executable, env=None, **options):
    """Another process with the handle `db`. Yields a function that evaluates text there."""
    command = [python, "-c", _PROGRAM, str(data), repr(options)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=env, text=True, **pipes) as process:

        def ask(text):
            print(text, file=process.stdin, flush=True)
            return ast.literal_eval(process.stdout.readline())

        try:
            yield ask
        finally:
            process.kill()


def restored(url, **options):
    with (
        tempfile.TemporaryDirectory() as folder,
        marram.open(folder, restore_from=url, **options) as db,
    ):
        return dict(db.scan())


def with_checkpoint(data):
    """Make a store whose bucket needs a full copy."""
    with marram.open(data) as db:
        db[b"k"] = b"v"
        db.checkpoint()


def wait_uploaded(db):
    until(lambda: db.stats()["backup"]["last_sequence"] >= db.stats()["position"]["sequence"])


def check_one_series(url, key_file=""):
    (series,), newest = Archive.open(posix_env(), url, str(key_file)).series()
    assert (series.end, newest.series) == (newest, 1)


# -- owners and kills ------------------------------------------------------------------------------


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_one_series_goes_on_through_visits_and_kills_which_replace_nothing(data, url, key, engine):
    options = {"backup_to": url, "restore_from": url, "backup_key_file": key, **OFTEN}
    with shared(data, engine=engine, replica_log_bytes=0, **options) as db:

        def write(name):
            db[name] = b"v"
            db.checkpoint()
            wait_uploaded(db)
            assert restored(url, backup_key_file=key) == dict(db.scan())
            assert db.stats()["backup"]["failures"] == 0

        write(b"alone")
        first = owner_of(data)
        assert first and not is_here(data)
        with visit(data):
            write(b"with a visitor")
            assert owner_of(data) == first
            db[b"just before the kill"] = b"v"
        kill(first)
        db.ping()
        write(b"at the next owner")
        assert not is_here(data)
        assert db.position.epoch == 1
    check_one_series(url, key)


def test_an_owner_that_uploads_hands_the_store_to_no_process(data, url):
    with shared(data, backup_to=url, **OFTEN) as first, shared(data) as db:
        owner = owner_of(data)
        first.close()
        until(lambda: db.stats()["server"]["uptime_s"] >= 4 or owner_of(data) != owner)
        db[b"k"] = b"v"
        assert owner_of(data) == owner
        until(lambda: restored(url) == {b"k": b"v"})


def test_the_last_close_releases_the_directory(data, url):
    with marram.open(data, shared=True, backup_to=url, **RARELY) as db:
        db[b"k"] = b"v"
    assert connect.holder_of(str(data)) is None
    assert restored(url) == {b"k": b"v"}


# -- close() ---------------------------------------------------------------------------------------


def test_close_uploads_the_writes_of_all_processes_although_it_is_not_the_last(data, url):
    with other(data, backup_to=url, **RARELY) as ask:
        ask("db.ping()")
        with shared(data, backup_to=url) as db:
            assert db.stats()["backup"]["every_s"] == 3600
            ask("db.put(b'theirs', b'1')")
            db[b"ours"] = b"2"
        assert list(restored(url)) == [b"ours", b"theirs"]
        assert ask("db.put(b'later', b'3')") is None


def test_close_raises_if_the_bucket_lacks_writes_and_the_next_opening_uploads(data, url):
    with shared(data, backup_to=url, **RARELY) as db:
        until(lambda: db.stats()["backup"]["last_ms"])
        shutil.move(url, f"{url}.away")
        db[b"k"] = b"v"
        with pytest.raises(marram.BackupFailed, match="mount or create"):
            db.close()
        db.close()
        with pytest.raises(marram.Closed):
            db.get(b"k")
    shutil.move(f"{url}.away", url)
    shared(data, backup_to=url).close()
    assert restored(url) == {b"k": b"v"}


@pytest.mark.parametrize("is_mended", [False, True])
def test_the_final_upload_tries_a_failed_copy_again(data, url, monkeypatch, is_mended):
    causes, upload_copy = ["an earlier cause"], Uploader.upload_copy

    def failing(*arguments):
        if causes:
            raise OSError(causes.pop())
        return upload_copy(*arguments)

    with_checkpoint(data)
    monkeypatch.setattr(Uploader, "upload_copy", failing)
    with marram.open(data, backup_to=url) as db:
        until(lambda: (backup := db.stats()["backup"])["last_error"] and not backup["running"])
        if not is_mended:
            causes.append("the present cause")
            assert db.store.backup.upload_now() == "the present cause"
        assert db.store.backup.upload_now() == ""
        assert restored(url) == {b"k": b"v"}


def test_the_final_upload_gives_up_on_a_bucket_that_hangs(data, url, monkeypatch):
    may_end, create = threading.Event(), DirectoryObjects.create
    with marram.open(data, backup_to=url) as db:
        monkeypatch.setattr(continuous, "_UPLOAD_WAIT_S", 0.2)
        monkeypatch.setattr(DirectoryObjects, "create", lambda *a: may_end.wait() and create(*a))
        db[b"k"] = b"v"
        why = db.store.backup.upload_now()
        may_end.set()
    assert "in time" in why


def test_the_final_upload_waits_for_a_long_copy_that_makes_progress(data, url, monkeypatch):
    clock_s, is_asked, upload_copy = [1.0], threading.Event(), Uploader.upload_copy

    def slow(uploader, end, on_part):
        assert is_asked.wait(PATIENCE_S)
        for _ in range(5):
            clock_s[0] += continuous._UPLOAD_WAIT_S / 2
            on_part(0, 0)
        return upload_copy(uploader, end, on_part)

    with_checkpoint(data)
    monkeypatch.setattr(Uploader, "upload_copy", slow)
    monkeypatch.setattr(continuous.ContinuousBackup, "_now_s", lambda _: clock_s[0])
    with marram.open(data, backup_to=url) as db:
        monkeypatch.setattr(Uploader, "check_soon", lambda _: is_asked.set())
        assert db.store.backup.upload_now() == ""


def test_a_handle_that_is_never_closed_uploads_the_rest(data, url):
    with other(data, backup_to=url, **RARELY) as ask:
        ask("globals().pop('db').put(b'dropped', b''), __import__('gc').collect()")
        until(lambda: not owners(str(data)))
    assert list(restored(url)) == [b"dropped"]
    command = [sys.executable, "-c", _PROGRAM, data, repr({"backup_to": url})]
    with shared(data, backup_to=url, **RARELY):
        subprocess.run(command, input=b"db.put(b'exited', b'')\n", check=True)
        assert list(restored(url)) == [b"dropped", b"exited"]


def test_an_asynchronous_handle_uploads_when_it_is_closed(data, url):
    async def run():
        db = await marram.open_async(data, shared=True, linger=0.1, backup_to=url, **RARELY)
        await db.put(b"a", b"1")
        assert (await db.stats())["backup"]["url"] == url
        with await asyncio.to_thread(visit, data):
            await db.close()
            assert list(restored(url)) == [b"a"]

    asyncio.run(run())


def test_a_pickled_handle_asks_for_backups_too(data, url):
    with shared(data, backup_to=url, **RARELY) as db:
        pickled = pickle.dumps(db)
    with shared(data):
        with pickle.loads(pickled) as db:
            db[b"k"] = b"v"
        assert restored(url) == {b"k": b"v"}


# -- a process that lacks something ----------------------------------------------------------------


def test_a_process_with_the_option_replaces_one_that_came_first_without_it(data, url):
    with other(data, durability="none") as ask:
        ask("db.put(b'before', b''), db.checkpoint()")
        with shared(data, backup_to=url, durability="none") as db:
            ask("db.put(b'after', b'')")
            assert db.stats()["durability"] == "none"
        assert list(restored(url)) == [b"after", b"before"]


def test_an_idle_handle_replaces_a_process_that_only_keeps_the_log(data, url, caplog, capfd):
    with other(data) as ask:
        ask("db.ping()")
        with shared(data, backup_to=url, **OFTEN) as db:
            until(lambda: db.stats()["backup"]["last_ms"])
            # This lock keeps the handle from moving the store meanwhile.
            with db._sharing._directory.lock:
                kill(owner_of(data))
                ask("db.ping(), db.put(b'k', b'v'), db.checkpoint()")
                assert "this process lacks backup_to" in capfd.readouterr().err
                assert restored(url) == {}
            with pytest.raises(marram.InvalidArgument, match="is shared with backup_to="):
                shared(data, backup_to=f"{url}2")
            until(lambda: restored(url) == {b"k": b"v"})
            assert "had paused" in caplog.text
    until(lambda: all(each.name != "marram-uploads" for each in threading.enumerate()))
    check_one_series(url)


@pytest.mark.parametrize("why", ["cannot read the key file", "has changed since"])
def test_an_owner_without_the_key_uploads_nothing_and_keeps_the_log(data, url, key, why, caplog):
    text, db = key.read_text(), shared(data, backup_to=url, backup_key_file=key, **OFTEN)
    objects = set(key.parent.glob("bucket/*/*"))
    key.unlink()
    if why == "has changed since":
        key.write_text("77" * 32)
    kill(owner_of(data))
    with db:
        db.ping()
        db[b"k"] = b"v"
        assert why in caplog.text
        db.checkpoint()
        assert why in db.stats()["backup"]["last_error"]
        with pytest.raises(marram.BackupFailed, match=why):
            db.close()
    until(lambda: not owners(str(data)))
    assert set(key.parent.glob("bucket/*/*")) == objects
    key.write_text(text)
    shared(data, backup_to=url, backup_key_file=key).close()
    assert restored(url, backup_key_file=key) == {b"k": b"v"}
    check_one_series(url, key)


# -- arguments -------------------------------------------------------------------------------------


def test_arguments_that_differ_are_refused_until_all_handles_are_closed(data, url, key, tmp_path):
    (tmp_path / "other key").write_text("77" * 32)
    options = {"backup_to": url, "backup_key_file": key}

    def check_refusals():
        for name, value in [
            ("backup_to", tmp_path / "second"),
            ("backup_key_file", tmp_path / "other key"),
            ("backup_key_file", None),
            ("backup_every", 2),
            ("backup_keep_days", 1),
        ]:
            with pytest.raises(marram.InvalidArgument, match=f"is shared with .*{name}="):
                shared(data, **options | {name: value})
        same_key = shutil.copy(key, tmp_path / "same key")
        shared(data, backup_to=f"file://{url}/", backup_key_file=same_key).close()

    with shared(data, **options):
        check_refusals()
    until(lambda: not owners(str(data)))
    with pytest.raises(marram.InvalidArgument, match="is encrypted"):
        shared(data, backup_to=url)
    (tmp_path / "second").mkdir()
    shared(data, backup_to=tmp_path / "second").close()


@pytest.mark.parametrize("name", ["backup_every", "backup_keep_days"])
def test_an_argument_is_not_ignored_by_uploads_that_outlast_their_handle(data, url, name):
    with shared(data, backup_to=url, **{name: 2}) as first, visit(data):
        first.close()
        with pytest.raises(marram.InvalidArgument, match=f"is shared with {name}=2 "):
            shared(data, backup_to=url, **{name: 30})
        shared(data, backup_to=url).close()


@pytest.mark.parametrize("scheme", ["s3", "https"])
@pytest.mark.parametrize("secret", ["hush", "hush/hush", "/hush"])
def test_a_secret_in_the_url_is_refused_and_not_repeated(scheme, secret):
    with pytest.raises(marram.InvalidArgument, match="must not contain access keys") as caught:
        locate(f"{scheme}://name:{secret}@bucket/app")
    assert "hush" not in str(caught.value)
    assert locate("s3://bucket/me@12:00") == "s3://bucket/me@12:00"


def test_a_redis_client_is_refused_the_option(data, url):
    with pytest.raises(marram.InvalidArgument, match="marram serve"):
        marram.redis_url(data, store={"backup_to": url})


# -- restore_from ----------------------------------------------------------------------------------


def test_processes_that_start_together_restore_once(data, url):
    for life in range(3):  # the bucket is empty in the first
        with ExitStack() as stack:
            options = {"backup_to": url, "restore_from": url}
            asks = [stack.enter_context(other(data, **options)) for _ in range(4)]
            counts = [ask("db.increment(b'n')") for ask in asks]
            assert counts == [4 * life + each for each in (1, 2, 3, 4)]
            for ask in asks:
                ask("db.close()")
        until(lambda: not owners(str(data)))
        shutil.rmtree(data)
    check_one_series(url)


def test_a_process_without_the_option_waits_for_a_restore(data, url, monkeypatch):
    with marram.open(data.with_name("lost"), backup_to=url) as db:
        db[b"k"] = b"v"
    is_waiting, switch, counts = threading.Event(), layout.switch_version, []

    def count():
        try:
            with shared(data) as db:
                return len(db)
        finally:
            is_waiting.set()

    def switch_late(*arguments):
        if not counts:
            counts.append(pool.submit(count))
            assert is_waiting.wait(PATIENCE_S)
        switch(*arguments)

    monkeypatch.setattr(layout, "switch_version", switch_late)
    monkeypatch.setattr(connect, "next_wait_s", lambda wait_s, _: is_waiting.set() or wait_s)
    with ThreadPoolExecutor() as pool, shared(data, restore_from=url):
        assert counts[0].result() == 1


def test_a_restore_leaves_a_directory_with_other_files_alone(data, url):
    data.mkdir()
    (data / "letter.txt").touch()
    with pytest.raises(marram.NotAStore):
        shared(data, restore_from=url)
    assert [each.name for each in data.iterdir()] == ["letter.txt"]


def test_a_store_that_another_machine_has_replaced_refuses_writes_at_each_owner(data, url):
    def is_refused():
        try:
            db[b"k"] = b"lost"
        except marram.ReadOnly:
            return True
        return False

    home = {"backup_to": url, "restore_from": url, "backup_every": 3600}
    db = shared(data, **home)
    marram.open(data.with_name("successor"), **home).close()
    assert not is_refused()
    # Another handle's close() makes the owner upload before its interval has passed.
    with pytest.raises(marram.BackupFailed, match="taken over"):
        shared(data, **home).close()
    until(is_refused)
    kill(owner_of(data))
    with db:
        db.ping()
        assert is_refused()
        assert db.stats()["backup"]["replaced"]
        with pytest.raises(marram.Error, match="was replaced"):
            db.get(b"k")
        owner = owner_of(data)
        with pytest.raises(marram.BackupFailed, match="taken over"):
            db.close()
    until(lambda: not is_alive(owner))
    with pytest.raises(marram.InvalidArgument, match="is outdated"):
        shared(data, backup_to=url, restore_from=url, **OFTEN)
    assert restored(url) == {}


# -- marram serve ----------------------------------------------------------------------------------


def test_a_server_with_the_same_url_continues_the_series(data, url):
    with shared(data, backup_to=url, restore_from=url, **RARELY) as db:
        db[b"a"] = b""
        with pytest.raises(AssertionError, match="is shared with backup_to="):
            ServerProcess(data, "--backup-to", f"{url}2").start()
        with ServerProcess(data, "--backup-to", url, "--backup-every", "1h") as server:
            with shared(data, backup_to=url) as second:
                second[b"b"] = b""
            assert list(restored(url)) == [b"a", b"b"]
            assert server.stop()[0] == 0
        db[b"c"] = b""
    assert list(restored(url)) == [b"a", b"b", b"c"]
    check_one_series(url)


def test_a_server_that_came_first_has_the_say_and_answers_only_local_clients(data, url):
    with ServerProcess(data, "--backup-to", url) as server:
        with pytest.raises(marram.InvalidArgument, match="is shared with backup_to="):
            shared(data, backup_to=f"{url}2")
        with server.connect() as connection:
            connection.sendall(b"BACKUP .figures\r\n")
            assert connection.recv(100).startswith(b"-ERR")


@pytest.mark.parametrize("mistake", ["port", "certificate"])
def test_a_server_that_cannot_start_leaves_the_bucket_to_its_writer(data, url, mistake):
    with (
        marram.open(data.with_name("running"), backup_to=url, restore_from=url) as running,
        socket.create_server(("127.0.0.1", 0)) as taken,
    ):
        wrong, why = ["--resp-port", str(taken.getsockname()[1])], "cannot listen"
        if mistake == "certificate":
            wrong, why = ["--tls-cert", f"{url}.pem", "--tls-key", f"{url}.pem"], "bucket.pem"
        with pytest.raises(AssertionError, match=why):
            ServerProcess(data, "--backup-to", url, "--restore-from", url, *wrong).start()
        running[b"k"] = b"v"
    assert restored(url) == {b"k": b"v"}


def test_a_server_without_the_option_does_not_take_over(data, url):
    with shared(data, backup_to=url) as db:
        with pytest.raises(AssertionError, match="give this server `--backup-to"):
            ServerProcess(data).start()
        db[b"k"] = b"v"
    assert restored(url) == {b"k": b"v"}


def test_a_program_with_backups_refuses_a_server_without_the_option(data, url):
    with ServerProcess(data), pytest.raises(marram.InvalidArgument, match="without --backup-to"):
        shared(data, backup_to=url)
    shared(data, backup_to=url).close()


def test_a_server_that_has_come_unnoticed_is_reported_and_keeps_the_log(data, url, caplog):
    """A server of 0.10 does not refuse to take over."""
    with shared(data, backup_to=url) as db:
        # A connection keeps the owner from exiting while the file is hidden. The handle would
        # otherwise start the next owner, and write the file again.
        db.ping()
        (data / "owner.backup").rename(data.with_name("hidden"))
        with ServerProcess(data):
            data.with_name("hidden").rename(data / "owner.backup")
            db[b"k"] = b"v"
            db.checkpoint()
            assert "--backup-to" in caplog.text
            assert "--backup-to" in db.stats()["backup"]["last_error"]
    assert restored(url) == {b"k": b"v"}
    check_one_series(url)
