"""What obstore is asked to send, and what becomes of its errors; against a server on loopback."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterator

import pytest

from marram.errors import Forked, InvalidArgument
from marram.foundation.env import posix_env
from marram.foundation.env.posix import PosixEnv
from marram.storage.bucket.cloud import CloudObjects
from marram.storage.bucket.objects import BucketUnavailable
from tests.storage.bucket.endpoint import Endpoint, serving_bucket


@pytest.fixture
def endpoint(monkeypatch: pytest.MonkeyPatch) -> Iterator[Endpoint]:
    with serving_bucket(monkeypatch) as server:
        yield server


def test_a_put_has_a_checksum_unless_the_environment_says_no(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert CloudObjects(posix_env(), "s3://bucket/app").create("a", b"body")
    checksum = base64.b64decode(endpoint.headers["x-amz-checksum-sha256"])
    assert checksum == hashlib.sha256(b"body").digest()
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "WHEN_REQUIRED")
    assert CloudObjects(posix_env(), "s3://bucket/app").create("b", b"body")
    assert "x-amz-checksum-sha256" not in endpoint.headers


@pytest.mark.parametrize(
    ("url", "prefix", "no_object", "no_bucket"),
    [
        ("s3://bucket/app", "AWS", "NoSuchKey", "NoSuchBucket"),
        ("az://container/app", "AZURE", "BlobNotFound", "ContainerNotFound"),
    ],
)
def test_client_settings_apply_and_a_missing_bucket_does_not_look_empty(
    endpoint: Endpoint,
    monkeypatch: pytest.MonkeyPatch,
    url: str,
    prefix: str,
    no_object: str,
    no_bucket: str,
) -> None:
    monkeypatch.setenv(f"{prefix}_USER_AGENT", "mine")
    objects, endpoint.missing = CloudObjects(posix_env(), url), no_object
    assert objects.read("a") is None and endpoint.headers["User-Agent"] == "mine"
    endpoint.missing = no_bucket
    with pytest.raises(OSError, match=no_bucket):
        objects.read("a")


@pytest.mark.usefixtures("endpoint")
def test_a_line_break_in_a_setting_is_refused_without_showing_the_value(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_REGION"):
        with monkeypatch.context() as patch, pytest.raises(InvalidArgument, match=name) as raised:
            patch.setenv(name, "hidden\n")
            CloudObjects(posix_env(), "s3://bucket/app")
        assert "hidden" not in str(raised.value)


@pytest.mark.usefixtures("endpoint")
def test_a_panic_of_obstore_is_a_failed_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RUST_BACKTRACE", "0")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id\n")
    monkeypatch.setattr("marram.storage.bucket.cloud._PREFIXES", {"s3": "UNCHECKED_"})
    with pytest.raises(OSError, match=r"a request to .* failed: .*InvalidHeaderValue"):
        CloudObjects(posix_env(), "s3://bucket/app").read("a")


@pytest.mark.usefixtures("endpoint")
def test_a_forked_child_is_refused_if_its_parent_has_made_a_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    env = posix_env()
    inherited, child = CloudObjects(env, "s3://bucket/app"), env.pid() + 1
    inherited.read("a")
    monkeypatch.setattr(type(env), "pid", lambda env: child)
    for use in (lambda: inherited.read("a"), lambda: CloudObjects(env, "s3://bucket/other")):
        with pytest.raises(Forked, match="spawn"):
            use()


@pytest.mark.slow
def test_an_upload_waits_longer_only_while_the_bucket_answers(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("marram.storage.bucket.cloud._WAITS_S", (1, 60))
    monkeypatch.setattr("marram.storage.bucket.cloud._RETRIES", {"max_retries": 0})
    monkeypatch.setattr("marram.storage.bucket.cloud._LARGE_BYTES", 10)
    objects, sizes = CloudObjects(posix_env(), "s3://bucket/app"), []

    endpoint.delay_s = lambda size: sizes.append(size) or 100  # it is silent
    with pytest.raises(OSError, match="TimedOut"):
        objects.create("a", bytes(100))
    assert sizes == [100, 2]

    sizes.clear()
    endpoint.delay_s = lambda size: sizes.append(size) or size * 0.015  # the link is slow
    assert objects.create("a", bytes(100)) and objects.create("b", bytes(101))
    assert sizes == [100, 2, 100, 101]


class Hurried(PosixEnv):
    """Records its pauses, and skips them."""

    def __init__(self) -> None:
        super().__init__()
        self.pauses_s: list[float] = []

    def wait(self, seconds: float) -> None:
        self.pauses_s.append(seconds)


def test_only_a_failure_that_may_pass_is_repeated_and_only_for_some_seconds(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("marram.storage.bucket.cloud._RETRIES", {"max_retries": 0})
    env = Hurried()
    objects = CloudObjects(env, "s3://bucket/app")
    passing = ["reset", "503 Busy", "429 Busy", "400 RequestTimeout", "409 OperationAborted"]
    for fault in [*passing, "403 AccessDenied", "501 NotImplemented", "507 StorageFull"]:
        env.pauses_s.clear()
        endpoint.fault = lambda method, fault=fault: fault
        with pytest.raises(OSError, match="a request to s3://bucket/app failed") as raised:
            objects.create("a", b"body")
        assert isinstance(raised.value, BucketUnavailable) == (fault in passing), fault
        assert 5 < sum(env.pauses_s) < 10 if fault in passing else not env.pauses_s
    assert caplog.text.count("the request is repeated") == 1


def test_a_read_ends_with_its_second_timeout(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("marram.storage.bucket.cloud._RETRIES", {"max_retries": 0})
    monkeypatch.setenv("AWS_READ_TIMEOUT", "20ms")
    env = Hurried()
    endpoint.fault = lambda method: "silence"
    with pytest.raises(BucketUnavailable, match="TimedOut"):
        CloudObjects(env, "s3://bucket/app").read("a")
    assert len(env.pauses_s) == 1
