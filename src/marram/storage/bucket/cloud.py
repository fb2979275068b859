"""Objects in S3, Google Cloud Storage, Azure, or a compatible store, through the package obstore.

The endpoint and the keys come from the environment, under each cloud's usual names. Without keys
obstore asks the machine's metadata service for some, unless AWS_EC2_METADATA_DISABLED forbids it.

A request is repeated after a reset, a timeout or the answer that the bucket is busy, because its
failure would cost a whole copy or restore. obstore's own retries last only half a second, and skip
a conditional upload after a reset. Repeating such an upload is safe, because callers recognize
their own objects.

An attempt that gets no answer fails after the shortest timeout in _WAITS_S. But an upload's timeout
includes the time of sending, so a slow link looks like a bucket that does not answer. After a
timeout, a tiny upload tells the two apart. If the tiny upload succeeds, the real one is repeated
with the next longer timeout. Later uploads begin with a timeout that suits the link's last speed.

obstore has one set of threads for the process. A forked child lacks them, but shares their
descriptors with its parent: a request there would hang, and could crash the parent. So a child
raises Forked if its parent has made a request.

Not here: what the operations guarantee (objects.py).
Threading: any thread, and several at once. Requests release the GIL.
"""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import timedelta
from errno import ENOSPC
from typing import Any, ClassVar, Final, TypeVar

from marram.errors import Forked, InvalidArgument
from marram.foundation.env.api import Env
from marram.storage.bucket.objects import PROBE, BucketUnavailable, missing_package

T = TypeVar("T")

_logger = logging.getLogger("marram.backup")

_WAITS_S: Final = (15, 45, 150, 600)
# Only uploads above this size are used to estimate the link's speed.
_LARGE_BYTES: Final = 1 << 20
_RETRIES: Final = {"max_retries": 3, "retry_timeout": timedelta(seconds=10)}
_PAUSES_S: Final = (0.1, 0.2, 0.5, *[1.0] * 7)
"""The pauses between the attempts at a request. They stay short, because a stop waits for them."""
_ENDPOINTS: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_KEY_SOURCES: Final = (
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_SKIP_SIGNATURE",
)
_PREFIXES: Final = {"s3": "AWS_", "gs": "GOOGLE_", "az": "AZURE_"}
_CLIENT_OPTIONS: Final = (
    "allow_http",
    "allow_invalid_certificates",
    "connect_timeout",
    "http1_only",
    "http2_only",
    "pool_idle_timeout",
    "pool_max_idle_per_host",
    "proxy_ca_certificate",
    "proxy_excludes",
    "proxy_url",
    "read_timeout",
    "timeout",
    "user_agent",
)
_ONE_WORD: Final = re.compile(r"_(ACCESS_KEY(_ID)?|ACCOUNT_NAME|TOKEN|REGION|ENDPOINT(_URL)?)\Z")
_NO_BUCKET: Final = re.compile("NoSuchBucket|ContainerNotFound")
_FULL: Final = re.compile("QuotaExceeded|StorageFull")
# obstore has no classes for these failures, but names them in the causes that its message lists.
_TIMED_OUT: Final = re.compile(r"kind: Timeout\b|TimedOut")
_TRANSIENT: Final = re.compile(
    r"HttpError \{|status: (408|429|50[0234])\b"
    r'|[>"](RequestTimeout|SlowDown|InternalError|ConditionalRequestConflict|OperationAborted)[<"]'
)
_LASTING: Final = re.compile("InvalidCertificate|BadScheme")


class _TimedOut(BucketUnavailable):
    """A request has got no answer in time."""


class CloudObjects:
    """The objects below the URL of a bucket. See Objects."""

    # This is the process in which obstore has started its threads; 0 before any request.
    _pid: ClassVar[int] = 0

    def __init__(self, env: Env, url: str) -> None:
        """Raises Forked; InvalidArgument if obstore is missing, or a setting is wrong."""
        try:
            from obstore import exceptions
        except ImportError as error:
            raise missing_package(url, error) from None
        self.url = url
        self._env = env
        self._errors = exceptions
        self._check_process()
        self._hint = ""
        if url.startswith("s3:") and not any(map(os.environ.get, _KEY_SOURCES)):
            self._hint = "; AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not set"
            if os.environ.get("AWS_EC2_METADATA_DISABLED", "").lower() == "true":
                raise InvalidArgument(f"there are no access keys for {url}{self._hint}")
        try:
            self._stores = {wait_s: self._client(wait_s) for wait_s in _WAITS_S}
        except BaseException as error:
            if not self._is_failure(error):
                raise
            raise InvalidArgument(f"{url} cannot be used: {_reason(error)}") from None
        self._store = self._stores[_WAITS_S[0]]
        self._byte_s = 0.0  # seconds per byte in the last large upload
        self._has_warned = False  # reset by each request that succeeds

    def create(self, name: str, data: bytes) -> bool:
        """See Objects."""
        for wait_s in (each for each in _WAITS_S[:-1] if each > 1.5 * len(data) * self._byte_s):
            with suppress(_TimedOut):
                return self._put(name, data, wait_s)
            self._put(PROBE, b"1\n", _WAITS_S[0])
            _logger.warning("an upload to %s took over %g s, and is repeated", self.url, wait_s)
        return self._put(name, data, _WAITS_S[-1])

    def read(self, name: str) -> bytes | None:
        """See Objects."""

        def request() -> bytes | None:
            try:
                return bytes(self._store.get(name).bytes())
            except FileNotFoundError as error:
                if _NO_BUCKET.search(str(error)):
                    raise
                return None

        return self._repeated(request)

    def sizes(self, folder: str, after: str = "") -> dict[str, int]:
        """See Objects."""

        def request() -> dict[str, int]:
            pages = self._store.list(folder, offset=f"{folder}/{after}" if after else None)
            return {each["path"]: each["size"] for page in pages for each in page}

        found = self._repeated(request)
        return {path.removeprefix(f"{folder}/"): found[path] for path in sorted(found)}

    def delete(self, names: Sequence[str]) -> None:
        """See Objects."""

        def request() -> None:
            try:
                self._store.delete(list(names))
            except FileNotFoundError:
                # Clouds other than S3 fail the whole request if one object is missing.
                for name in names:
                    with suppress(FileNotFoundError):
                        self._store.delete(name)

        self._repeated(request)

    def _put(self, name: str, data: bytes, wait_s: int) -> bool:
        def request() -> bool:
            began_ns = self._env.monotonic_ns()
            try:
                self._stores[wait_s].put(name, data, mode="create", use_multipart=False)
            except (self._errors.AlreadyExistsError, self._errors.PreconditionError) as error:
                # S3 also refuses a name while an earlier attempt is in flight, which may yet fail.
                if _TRANSIENT.search(str(error)):
                    raise
                return False
            if len(data) > _LARGE_BYTES:
                self._byte_s = (self._env.monotonic_ns() - began_ns) / 1e9 / len(data)
            return True

        return self._repeated(request, timeouts=0)

    def _repeated(self, request: Callable[[], T], timeouts: int = 1) -> T:
        """Retry a request after transient failures, but after at most `timeouts` timeouts."""
        for pause_s in _PAUSES_S:
            try:
                return self._attempt(request)
            except BucketUnavailable as error:
                timeouts -= isinstance(error, _TimedOut)
                if timeouts < 0:
                    raise
                # Log the cause before the last attempt, because a stopping server may not wait for
                # that attempt.
                if pause_s == _PAUSES_S[-1] and not self._has_warned:
                    self._has_warned = True
                    _logger.warning("%s; the request is repeated", error)
            self._env.wait(pause_s)
        return self._attempt(request)

    def _client(self, wait_s: int) -> Any:
        from obstore.store import from_url

        prefix = _PREFIXES[self.url.partition(":")[0]]
        for name, value in os.environ.items():
            if name.startswith(prefix) and _ONE_WORD.search(name) and not value.isprintable():
                raise ValueError(f"{name} has a line break or another control character: remove it")
        options: Any = {"connect_timeout": "5s", "read_timeout": f"{wait_s}s", "timeout": "1h"}
        # obstore ignores its environment variables for the client once it is given any client
        # options, so pass them on.
        for name in _CLIENT_OPTIONS:
            if setting := os.environ.get(prefix + name.upper()):
                options[name] = setting
        config: Any = {}
        if self.url.startswith("s3:"):
            endpoint = next(filter(None, map(os.environ.get, _ENDPOINTS)), "https://")
            if not re.match(r"https?://[^\s]*\Z", endpoint):
                raise ValueError("AWS_ENDPOINT_URL must begin with https:// or http://")
            options["allow_http"] = endpoint.startswith("http://")
            # With a checksum, the bucket refuses a body that was damaged in transit. Object Lock
            # requires a checksum too.
            if os.environ.get("AWS_REQUEST_CHECKSUM_CALCULATION", "").lower() != "when_required":
                config["checksum_algorithm"] = "sha256"
        retries: Any = _RETRIES
        return from_url(self.url, config=config, client_options=options, retry_config=retries)

    def _attempt(self, request: Callable[[], T]) -> T:
        """Make a request once. Raises OSError for any failure, and Forked in a forked child."""
        self._check_process()
        CloudObjects._pid = self._env.pid()
        try:
            result = request()
        except BaseException as error:
            if not self._is_failure(error):
                raise
            text = f"a request to {self.url} failed: {_reason(error)}{self._hint}"
            raise _error_for(text, str(error)) from None
        self._has_warned = False
        return result

    def _is_failure(self, error: BaseException) -> bool:
        """Whether an error comes from obstore.

        A Rust panic is matched by name, because its class is private and not an Exception.
        """
        is_panic = type(error).__name__ == "PanicException"
        return is_panic or isinstance(error, self._errors.BaseError | OSError | ValueError)

    def _check_process(self) -> None:
        if CloudObjects._pid not in (0, self._env.pid()):
            raise Forked(
                f"{self.url} cannot be used here, because the parent process used a bucket before "
                "fork(): start this process with spawn, or use buckets only after the fork"
            )


def _error_for(text: str, causes: str) -> OSError:
    """Return an OSError with `text`. Its class depends on `causes`, obstore's full message."""
    if _FULL.search(text):
        return OSError(ENOSPC, text)
    if _LASTING.search(causes) or not _TRANSIENT.search(causes):
        return OSError(text)
    return _TimedOut(text) if _TIMED_OUT.search(causes) else BucketUnavailable(text)


def _reason(error: BaseException) -> str:
    """Return obstore's message as one line, without the dump of its causes that follows it."""
    text, _, causes = str(error).partition("\n\nDebug source:")
    text = re.sub(r" in [\d.]+\S?s(, after .*?)? +- ", ": ", " ".join(text.split()))
    answer = re.search(r"<Code>(.*?)</Code>.*?<Message>(.*?)</Message>", text)
    if answer is not None:
        return f"{answer[1]}: {answer[2]}"
    innermost = re.findall(r'message: "(.*?)"|(TimedOut|InvalidCertificate)', causes)
    return ": ".join([text[:500], *("".join(each) for each in innermost[-1:])])
