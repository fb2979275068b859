"""The gRPC channels to etcd's members, the login, and the meaning of etcd's errors.

* If a connection breaks, a read is retried at the next member. A write is retried only if the
  connection was never made; a write that may have arrived raises OutcomeUnknown.
* The timeout limits how long the cluster is silent. gRPC does not show a message's progress, so
  during a long call the member is probed with a short read. A read gives each member a share of the
  timeout.
* Three errors mean that etcd has not run the call, so the call is retried. After "too many
  requests" the client pauses first, and gives up at its timeout. After a learner's refusal the
  client asks the next member. After a refused token it logs in again.
* While etcd's authentication is off, the URL's user and password are not used.
* A forked child opens its own channels. That relies on gRPC's support for fork(), its default.

Not here: which requests are sent (etcd.py).
Threading: any thread, any event loop.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeVar

import grpc

from marram.api.client.run_sync import PAUSE_S, Timeouts, pause, until
from marram.api.client.tls import Tls, reason
from marram.api.recipes.coroutines import backoff
from marram.api.recipes.passing import Busy
from marram.errors import (
    Closed,
    Conflict,
    ConnectionLost,
    Error,
    Forked,
    InvalidArgument,
    LogGone,
    OutcomeUnknown,
    ServerError,
    StoreFull,
)
from marram.foreign import etcd_pb2 as messages
from marram.foreign.url import ForeignTarget
from marram.foundation.env.descriptors import fill_standard
from marram.foundation.env.forks import fork_count

T = TypeVar("T")
Failure = Callable[[grpc.RpcError], Error]
"""Converts a stream's error to the exception to raise, and switches members if necessary."""
_Metadata = tuple[tuple[str, str], ...]

_OPTIONS: Final = [
    ("grpc.enable_http_proxy", 0),
    # Without a subchannel pool of its own, a forked child would get its parent's connection.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_receive_message_length", -1),
    # Keep the backoff short, so that a restarted member is found soon.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    # A watch notices within 13 s that its peer has vanished. etcd allows a ping every 5 s.
    ("grpc.keepalive_time_ms", 8_000),
    # Older releases of gRPC ignore this option, and use the keepalive timeout instead.
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),  # else pings stop after two on a quiet watch
]

_inherited: Final[list[grpc.Channel | None]] = []
"""The channels of parent processes. Freeing one would close it, for the parent too."""

_FORK_SUPPORT: Final = "GRPC_ENABLE_FORK_SUPPORT"
_NOT_SENT: Final = "failed to connect to all addresses"
_LOGIN_OVER: Final = ("invalid auth token", "revision of auth store is old", "user name is empty")
_NO_LOGINS: Final = "authentication is not enabled"
# This error is matched by its text, because its status code differs between releases of etcd.
_LEARNER: Final = "not supported for learner"
_OVERLOADED: Final = "etcdserver: too many requests"
_PAUSE_MAX_S: Final = 1.0
_RANGE: Final = "/etcdserverpb.KV/Range"
_PROBE: Final = messages.RangeRequest(key=b"\0", count_only=True).SerializeToString()
"""A linearizable read, which a member does not answer if it has lost the majority."""
# A call ends after this many times the handle's timeout, even if its member answers the probes.
_CALL_TIMEOUTS: Final = 30

_MEANINGS: Final[tuple[tuple[str, type[Error], str], ...]] = (
    (
        "too many operations",
        InvalidArgument,
        "etcd takes 128 operations in a transaction, unless --max-txn-ops allows more: the keys "
        "that are written, and those that a transaction has read; split it",
    ),
    ("too large lease TTL", InvalidArgument, "etcd takes a ttl of 9,000,000,000 seconds at most"),
    (
        "too large",
        InvalidArgument,
        "etcd takes 1.5 MiB at once, unless --max-request-bytes allows more; split it",
    ),
    (
        "larger than max",
        InvalidArgument,
        "etcd takes 1.5 MiB at once, unless --max-request-bytes allows more; split it",
    ),
    (
        "has been compacted",
        LogGone,
        "etcd has compacted what it held at that position: begin with a new snapshot",
    ),
    (
        "lease not found",
        Conflict,
        "the lease for the key's ttl has expired, or was revoked or lost in a restore; nothing "
        "changed, so try again",
    ),
)
"""(a part of etcd's message, the exception to raise, its text)."""

_BY_ETCD: Final = "etcdserver: "
"""The start of the message when etcd itself refuses a call."""
_BROKEN: Final = (
    grpc.StatusCode.UNKNOWN,
    grpc.StatusCode.INTERNAL,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
)
"""gRPC's codes for a stream that the server or a proxy reset: the call may have run.

Source: grpc/grpc doc/PROTOCOL-HTTP2.md, "Errors".
"""


def refusal(error: grpc.RpcError, *, writes: bool) -> Error:
    """Return the exception for a failed call. writes: whether it may have changed anything."""
    code, text = error.code(), error.details() or ""
    if _LEARNER in text:
        return ConnectionLost(f"etcd: {text}; name a voting member in the URL")
    if code in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
        if writes and not text.startswith(_NOT_SENT):
            return OutcomeUnknown(f"etcd: {text}; the write may or may not have happened")
        return ConnectionLost(f"etcd: {text}")
    if code is grpc.StatusCode.CANCELLED:
        return _closed(writes=writes)
    for part, kind, meaning in _MEANINGS:
        if part in text:
            return kind(meaning)
    if code in _BROKEN and not text.startswith(_BY_ETCD):
        if writes:
            return OutcomeUnknown(f"etcd: {text or code}; the write may or may not have happened")
    elif "space exceeded" in text:
        return StoreFull(text)
    return Busy(text) if text == _OVERLOADED else ServerError(text or str(code))


def _closed(*, writes: bool) -> Error:
    """The exception for a call that ended because its handle was closed."""
    closed = "the handle was closed meanwhile"
    return OutcomeUnknown(f"{closed}; the write may have happened") if writes else Closed(closed)


class EtcdChannels:
    """The channels to the members of an etcd cluster.

    Calls stay with one member while it answers.
    """

    def __init__(self, target: ForeignTarget, timeout_s: float | None) -> None:
        """timeout_s: how long the cluster may be silent; None for no limit."""
        self._target = target
        self._timeout_s = timeout_s
        self._credentials = None if target.tls is None else _credentials(target.tls)
        # gRPC makes this the socket's TCP_USER_TIMEOUT. So the kernel has stopped sending a write
        # by the time that the caller gets OutcomeUnknown.
        give_up_ms = int(max(1_000, min(500 * (timeout_s or 10), 5_000)))
        self._options = [*_OPTIONS, ("grpc.keepalive_timeout_ms", give_up_ms)]
        self._forks = fork_count()
        self._member = 0
        self._channels: list[grpc.Channel | None] = [None] * len(target.hosts)
        # This is the metadata with the login token, or None if the next call must log in first.
        self._login: _Metadata | None = None if target.user else ()
        self._is_closed = False

    async def call(
        self, path: str, request: Any, answer: type[Any], *, writes: bool = False
    ) -> Any:
        """Send a request, and return the response. Raises the exceptions of refusal()."""
        # Allow one extra try, because a broken idle connection is noticed only when it is used.
        tries, shares = len(self._channels) + 1, len(self._channels)
        overload, pause_s = Timeouts(self._timeout_s), backoff(PAUSE_S, _PAUSE_MAX_S)
        while True:
            member, may_write = self._member, False
            try:
                login = await self._logged_in(member)
                may_write = writes
                return await self._ask(member, path, request, answer, login, writes=writes)
            except grpc.FutureCancelledError:
                raise _closed(writes=may_write) from None
            except grpc.RpcError as error:
                text, meant = error.details() or "", self._failure(member, error, writes=may_write)
                if text == _OVERLOADED:
                    overload.lost(meant)
                    await pause(pause_s())
                    continue
                tries -= 1
                if tries and self._target.user and any(part in text for part in _LOGIN_OVER):
                    self._login = None
                    continue
                shares -= error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
                if not tries or not shares or not isinstance(meant, ConnectionLost):
                    raise meant from error

    async def stream(self, path: str, requests: Any, answer: type[Any]) -> tuple[Any, Failure]:
        """Start a streaming call. Use call() first, which renews the login.

        Returns gRPC's iterator, and a function that takes the error with which it ends.
        """
        member = self._member
        ask = self._channel(member).stream_stream(
            path,
            request_serializer=lambda request: request.SerializeToString(),
            response_deserializer=answer.FromString,
        )
        # A member without a leader receives no changes. With "hasleader" it fails the watch.
        metadata = (*(self._login or ()), ("hasleader", "true"))
        answers = self._begin(lambda: ask(requests, metadata=metadata))
        return answers, lambda error: self._failure(member, error, writes=False)

    def check_open(self) -> None:
        """Raise Closed or Forked if the channels can't be used. After a fork, replace them."""
        if self._is_closed:
            raise Closed("the handle was closed")
        if self._forks != fork_count():
            if os.environ.get(_FORK_SUPPORT, "1").lower() in ("0", "false", "no"):
                raise Forked(f"gRPC would hang in this forked child: unset {_FORK_SUPPORT}")
            _inherited.extend(self._channels)
            self._channels, self._forks = [None] * len(self._channels), fork_count()

    def close(self) -> None:
        """Close the connections; idempotent."""
        self._is_closed = True
        if self._forks == fork_count():
            for channel in filter(None, self._channels):
                channel.close()

    def _failure(self, member: int, error: grpc.RpcError, *, writes: bool) -> Error:
        """Return the exception for a failed call. If `member` is unavailable, use the next."""
        meant = refusal(error, writes=writes)
        # Of several calls that fail together, only the first switches members. Otherwise they might
        # rotate back to the failed member.
        if isinstance(meant, ConnectionLost | OutcomeUnknown) and self._member == member:
            self._member = (member + 1) % len(self._channels)
        return meant

    async def _ask(
        self,
        member: int,
        path: str,
        request: Any,
        answer: type[Any],
        metadata: _Metadata = (),
        *,
        writes: bool = False,
    ) -> Any:
        channel = self._channel(member)
        ask = channel.unary_unary(
            path,
            request_serializer=lambda request: request.SerializeToString(),
            response_deserializer=answer.FromString,
        )
        # A write can't be retried at the next member, so it gets the whole timeout.
        shares, timeout_s = 1 if writes else len(self._channels), self._timeout_s
        limit_s = timeout_s and min(_CALL_TIMEOUTS * timeout_s, 2**31)
        call = self._begin(lambda: ask.future(request, limit_s, metadata))
        half_s, probe = timeout_s and timeout_s / shares / 2, None
        try:
            while True:
                with suppress(TimeoutError, grpc.FutureTimeoutError):
                    return await until(call, half_s)
                try:
                    if probe is not None:
                        # The probe's deadline has just passed, so this does not wait long.
                        await until(probe)
                except grpc.RpcError as error:
                    # Only silence fails the call. Any other error counts as an answer.
                    if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                        raise
                probe = self._begin(
                    lambda: channel.unary_unary(_RANGE).future(_PROBE, half_s, metadata)
                )
        finally:
            # Otherwise gRPC would still send the request once it has connected.
            call.cancel()

    def _begin(self, ask: Callable[[], T]) -> T:
        """Start a call. Raises Closed if another thread has just closed the handle."""
        try:
            return ask()
        except ValueError:  # gRPC raises this for a closed channel
            self.check_open()
            raise

    async def _logged_in(self, member: int) -> _Metadata:
        """Return the metadata with the login token, after logging in if that is needed."""
        login = self._login
        if login is not None:
            return login
        request = messages.AuthenticateRequest(
            name=self._target.user, password=self._target.current_password()
        )
        path = "/etcdserverpb.Auth/Authenticate"
        try:
            answer = await self._ask(member, path, request, messages.AuthenticateResponse)
            login = (("token", answer.token),)
        except grpc.RpcError as error:
            if _NO_LOGINS not in (error.details() or ""):
                raise
            login = ()
        self._login = login
        return login

    def _channel(self, member: int) -> grpc.Channel:
        self.check_open()
        channel = self._channels[member]
        if channel is None:
            fill_standard()
            host = self._target.hosts[member]
            if self._credentials is None:
                channel = grpc.insecure_channel(host, self._options)
            else:
                channel = grpc.secure_channel(host, self._credentials, self._options)
            # If two threads race here, one of their channels is simply not used again.
            self._channels[member] = channel
        return channel


def _credentials(tls: Tls) -> grpc.ChannelCredentials:
    """Load the TLS files. Raises InvalidArgument if one is unusable."""
    if tls.insecure:
        raise InvalidArgument(
            "gRPC checks every certificate: give ca=FILE instead of insecure=true"
        )
    try:
        files = [
            None if path is None else Path(path).read_bytes()
            for path in (tls.ca, tls.key, tls.cert)
        ]
    except OSError as error:
        raise InvalidArgument(f"cannot use a certificate or key: {reason(error)}") from error
    return grpc.ssl_channel_credentials(*files)
