"""Objects in S3, Google Cloud Storage, Azure, or a compatible store, by the package obstore.

The endpoint and the keys come from the environment, under each cloud's usual names. Without keys
obstore asks the machine's metadata service for some, unless AWS_EC2_METADATA_DISABLED forbids it.

Every request ends: one that gets no answer fails after _WAIT_S, and is retried a few times.

obstore has one set of threads for the process. A forked child lacks them, but shares their
descriptors with its parent: a request there would hang, and could crash the parent. So a child
raises Forked if its parent has made a request.

Not here: what is promised (objects.py).
Threading: any thread, and several at once. Requests release the GIL.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any, ClassVar, Final

from marram.errors import Forked, InvalidArgument
from marram.foundation.env.api import Env
from marram.storage.bucket.objects import missing_package

_WAIT_S: Final = 20
_LARGE_BYTES: Final = 1 << 20
_LARGE_WAIT_S: Final = 600  # the wait for an answer includes the time that an upload takes
_RETRIES: Final = {"max_retries": 3, "retry_timeout": timedelta(seconds=10)}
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


class CloudObjects:
    """The objects below the URL of a bucket. See Objects."""

    _pid: ClassVar[int] = 0  # of the process that has started obstore's threads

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
                raise InvalidArgument(f"there are no keys for {url}{self._hint}")
        try:
            self._store, self._patient_store = self._client(_WAIT_S), self._client(_LARGE_WAIT_S)
        except BaseException as error:
            if not self._is_failure(error):
                raise
            raise InvalidArgument(f"{url} cannot be used: {_reason(error)}") from None

    def create(self, name: str, data: bytes) -> bool:
        """See Objects."""
        store = self._patient_store if len(data) > _LARGE_BYTES else self._store
        taken = self._errors.AlreadyExistsError, self._errors.PreconditionError
        with self._asking(), suppress(*taken):
            store.put(name, data, mode="create", use_multipart=False)
            return True
        return False

    def read(self, name: str) -> bytes | None:
        """See Objects."""
        with self._asking():
            try:
                return bytes(self._store.get(name).bytes())
            except FileNotFoundError as error:
                if _NO_BUCKET.search(str(error)):
                    raise
                return None

    def sizes(self, folder: str, after: str = "") -> dict[str, int]:
        """See Objects."""
        with self._asking():
            pages = self._store.list(folder, offset=f"{folder}/{after}" if after else None)
            found = {each["path"]: each["size"] for page in pages for each in page}
        return {path.removeprefix(f"{folder}/"): found[path] for path in sorted(found)}

    def delete(self, names: Sequence[str]) -> None:
        """See Objects."""
        with self._asking():
            try:
                self._store.delete(list(names))
            except FileNotFoundError:  # only S3 ignores a missing object
                for name in names:
                    with suppress(FileNotFoundError):
                        self._store.delete(name)

    def _client(self, wait_s: int) -> Any:
        from obstore.store import from_url

        prefix = _PREFIXES[self.url.partition(":")[0]]
        for name, value in os.environ.items():
            if name.startswith(prefix) and _ONE_WORD.search(name) and not value.isprintable():
                raise ValueError(f"{name} has a line break or another control character: remove it")
        options: Any = {"connect_timeout": "5s", "read_timeout": f"{wait_s}s", "timeout": "1h"}
        for name in _CLIENT_OPTIONS:  # obstore ignores these variables once it is given options
            if setting := os.environ.get(prefix + name.upper()):
                options[name] = setting
        config: Any = {}
        if self.url.startswith("s3:"):
            endpoint = next(filter(None, map(os.environ.get, _ENDPOINTS)), "https://")
            if not re.match(r"https?://[^\s]*\Z", endpoint):
                raise ValueError("AWS_ENDPOINT_URL must begin with https:// or http://")
            options["allow_http"] = endpoint.startswith("http://")
            # The bucket refuses a body that was damaged on its way. Object Lock requires this too.
            if os.environ.get("AWS_REQUEST_CHECKSUM_CALCULATION", "").lower() != "when_required":
                config["checksum_algorithm"] = "sha256"
        retries: Any = _RETRIES
        return from_url(self.url, config=config, client_options=options, retry_config=retries)

    @contextmanager
    def _asking(self) -> Iterator[None]:
        """Raise OSError for whatever ends a request, or Forked before it."""
        self._check_process()
        CloudObjects._pid = self._env.pid()
        try:
            yield
        except BaseException as error:
            if not self._is_failure(error):
                raise
            raise OSError(f"a request to {self.url} failed: {_reason(error)}{self._hint}") from None

    def _is_failure(self, error: BaseException) -> bool:
        """Whether obstore has failed. Its panics are no Exceptions, and their class is private."""
        is_panic = type(error).__name__ == "PanicException"
        return is_panic or isinstance(error, self._errors.BaseError | OSError | ValueError)

    def _check_process(self) -> None:
        if CloudObjects._pid not in (0, self._env.pid()):
            raise Forked(
                f"{self.url} cannot be used here, because the parent process used a bucket before "
                "fork(): start this process with spawn, or use buckets only after the fork"
            )


def _reason(error: BaseException) -> str:
    """Return obstore's message as one line, without the dump of its causes that follows it."""
    text, _, causes = str(error).partition("\n\nDebug source:")
    text = re.sub(r" in [\d.]+\S?s(, after .*?)? +- ", ": ", " ".join(text.split()))
    answer = re.search(r"<Code>(.*?)</Code>.*?<Message>(.*?)</Message>", text)
    if answer is not None:
        return f"{answer[1]}: {answer[2]}"
    innermost = re.findall(r'message: "(.*?)"|(TimedOut)', causes)
    return ": ".join([text[:500], *("".join(each) for each in innermost[-1:])])
