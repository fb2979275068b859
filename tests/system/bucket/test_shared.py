"""A shared directory with a bucket of S3: credentials, the package, and forks.

Every process here inherits the loopback endpoint, and the variable that forbids asking a metadata
service for keys (benchmarks/kit/seaweed.py).
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys

import pytest

import marram
from benchmarks.kit.seaweed import KEYS
from tests.api.client.faces import visit
from tests.shared.crowd import command_lines, wait_for_owners
from tests.shared.test_bucket import OFTEN, check_one_series, restored, wait_uploaded
from tests.shared.test_moves import shared
from tests.shared.test_processes import kill, owner_of, until

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def data(tmp_path):
    assert os.environ["AWS_ENDPOINT_URL"].startswith("http://127.0.0.1:")
    assert os.environ["AWS_EC2_METADATA_DISABLED"] == "true"
    yield tmp_path / "data"
    wait_for_owners(str(tmp_path / "data"))


@pytest.fixture
def url(tmp_path):
    return f"s3://bucket/shared/{tmp_path.name}"


def test_no_file_and_no_command_line_has_a_secret(data, url, tmp_path):
    key = tmp_path / "key"
    key.write_text("5a" * 32)
    with shared(data, backup_to=url, backup_key_file=key) as db, visit(data):
        db[b"k"] = b"v"
        wait_uploaded(db)
        texts = [path.read_bytes() for path in data.iterdir() if path.is_file()]
        texts.append(dict(command_lines())[owner_of(data)])
    for secret in (KEYS[1].encode(), b"5a" * 32, b"\x5a" * 32):
        assert not any(secret in text for text in texts)


@pytest.mark.parametrize("why", ["no access keys", "SignatureDoesNotMatch", "needs the package"])
def test_an_owner_that_cannot_upload_is_reported_and_keeps_the_log(data, url, tmp_path, why):
    with shared(data, backup_to=url, replica_log_bytes=0, **OFTEN) as db:
        with pytest.MonkeyPatch.context() as patch:
            if why == "no access keys":
                patch.delenv("AWS_ACCESS_KEY_ID")
            elif why == "needs the package":
                (tmp_path / "obstore.py").write_text("raise ImportError(name='obstore')")
                patch.syspath_prepend(tmp_path)
            else:
                patch.setenv("AWS_SECRET_ACCESS_KEY", "mistyped")
            kill(owner_of(data))
            db.ping()
        with visit(data):
            db[b"k"] = b"v"
            db.checkpoint()
            until(lambda: why in db.stats()["backup"]["last_error"])
            with pytest.raises(marram.BackupFailed, match=why):
                shared(data, backup_to=url).close()
        os.kill(owner_of(data), signal.SIGTERM)
        wait_for_owners(str(data))
    assert restored(url) == {b"k": b"v"}
    check_one_series(url)


_FORKS = """
import marram, os, sys
options = dict(shared=True, linger=0.1, backup_to=sys.argv[2], restore_from=sys.argv[2])
db = marram.open(sys.argv[1], backup_every=3600, **options)
db[b"parent"] = b""
if not (child := os.fork()):
    db[b"beside its parent"] = b""
    db.close()
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
db.close()
if not (child := os.fork()):
    while os.path.exists(f"{sys.argv[1]}/owner.sock"):
        os.sched_yield()
    with marram.open(sys.argv[1], **options) as db:
        db[b"alone"] = b""
        assert "with other processes" in repr(db)
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
"""


def test_forked_children_leave_the_uploads_to_an_owner(data, url):
    subprocess.run([sys.executable, "-c", _FORKS, data, url], check=True, timeout=300)
    assert list(restored(url)) == [b"alone", b"beside its parent", b"parent"]
    check_one_series(url)


_GREEN = """
from gevent import monkey; monkey.patch_all()
import gevent, marram, sys
url = sys.argv[2]
with marram.open(sys.argv[1], shared=True, linger=0.1, backup_to=url, restore_from=url) as db:
    gevent.joinall([gevent.spawn(db.increment, b"n") for _ in range(10)], raise_error=True)
"""


def test_a_program_under_gevent_restores_and_uploads(data, url):
    for count in (b"10", b"20"):
        subprocess.run([sys.executable, "-c", _GREEN, data, url], check=True, timeout=120)
        assert restored(url) == {b"n": count}
        wait_for_owners(str(data))
        shutil.rmtree(data)
