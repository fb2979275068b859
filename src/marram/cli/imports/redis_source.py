"""The Redis that is imported from: its URL, one connection, and the commands that read it.

Owns TLS, the login, the socket, and checking the replies. It speaks RESP2 without HELLO, so it
works with Redis 2.8 and newer, with compatible servers, and with marram.

* Replies are read while requests are still being sent, so two full socket buffers can't deadlock.
* Each key is read in a transaction, so its length, value and time to live are consistent.
* A Redis counts unsent replies in its memory, and evicts keys or refuses writes because of them. So
  one that is near its limit gets only a few reads at a time.
* A reply of the wrong shape raises an error, and never becomes a wrong value.
* No error message contains a password.

Not here: which keys are copied, and to where (redis.py).

Threading: one thread.
"""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple, Self
from urllib.parse import parse_qsl, unquote, urlsplit

from marram.api.client.tls import Tls, connected, reason
from marram.cli.imports.redis_values import OLD_READS, READS, command_of, value_of
from marram.cli.render import line_text
from marram.commands.glob import Glob
from marram.errors import ConnectionLost, InvalidArgument, ProtocolError, ServerError
from marram.foundation.coding.prefix import after_prefix
from marram.foundation.coding.slots import SLOTS
from marram.foundation.env.current import system
from marram.foundation.env.host_port import join_address
from marram.foundation.env.polling import READABLE, WRITABLE, new_poll
from marram.foundation.knobs import knob
from marram.foundation.protocol.replies import ErrorReply, Reply, Simple, wire_to_text
from marram.foundation.protocol.resp_client import ReplyParser, encode_command

DEFAULT_PORT = 6379
MAX_VALUE_BYTES = 512 << 20
"""The parser refuses longer values. This is also Redis's default limit."""

_CONNECT_TIMEOUT_S = 10.0
_SILENCE_S = 60.0  # a Redis that runs a slow script or loads its data may not reply for long
_PIECE_BYTES = knob("imports.redis_source.piece_bytes", 256 << 10)
_AMPLE_BYTES = 256 << 20  # with this much free memory, a Redis gets all reads of a page at once
_LEAST_TRIP_BYTES = 32 << 10
_TRIP_GROWTH = 4
_PLAIN, _TLS, _UNIX = ("redis", "valkey"), ("rediss", "valkeys"), ("unix",)
_NUMBER = re.compile("[0-9]{1,9}")
_FORMS = "redis://, rediss:// or unix://, as in redis://[[user]:password@]host[:port][/database]"
_WAIT = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


@dataclass(frozen=True, slots=True)
class RedisUrl:
    """Where a Redis is.

    path: of a socket file, or "" for host and port. database: None where the URL names none.
    """

    host: str = "localhost"
    port: int = DEFAULT_PORT
    path: str = ""
    tls: bool = False
    database: int | None = None
    user: str = ""
    password: str = field(default="", repr=False)

    @property
    def address(self) -> str:
        """host:port or the path, as people write it."""
        return self.path or join_address(self.host, self.port)


def parse_redis_url(text: str) -> RedisUrl:
    """Parse a Redis URL. Raises InvalidArgument, whose message never contains the password.

    >>> parse_redis_url("rediss://:secret@db.example/3")
    RedisUrl(host='db.example', port=6379, path='', tls=True, database=3, user='')
    >>> parse_redis_url("unix:///run/redis.sock?db=1").address
    '/run/redis.sock'
    """
    try:
        parts = urlsplit(text)
        port = parts.port
        query = dict(parse_qsl(parts.query, keep_blank_values=True, strict_parsing=True))
    except ValueError:
        raise InvalidArgument(_malformed(text)) from None
    if "://" not in text:
        raise InvalidArgument(f"there is no such file, and a URL must start with {_FORMS}")
    if parts.scheme not in (*_PLAIN, *_TLS, *_UNIX):
        raise InvalidArgument(f"the URL must start with {_FORMS}")
    is_path = parts.scheme in _UNIX
    named = [query.pop("db")] if "db" in query else []
    if not is_path and parts.path not in ("", "/"):
        named.append(parts.path[1:])
    if parts.fragment or query or len(named) > 1 or not all(map(_NUMBER.fullmatch, named)):
        raise InvalidArgument(_malformed(text))
    if is_path and (parts.hostname or len(parts.path) < 2):
        raise InvalidArgument("a socket's URL must be unix:///path/of/the/socket")
    return RedisUrl(
        host=parts.hostname or "localhost",
        port=DEFAULT_PORT if port is None else port,
        path=unquote(parts.path) if is_path else "",
        tls=parts.scheme in _TLS,
        database=int(named[0]) if named else None,
        user=unquote(parts.username or ""),
        password=unquote(parts.password or ""),
    )


def _malformed(text: str) -> str:
    hint = "; write @ : / ? # in a password as %40 %3A %2F %3F %23" if "@" in text else ""
    return f"the URL is not {_FORMS}{hint}"


class Read(NamedTuple):
    """A string key, read atomically.

    size_bytes: the length of the whole value.
    left_ms: the time to live; -1 if the key never expires, -2 if it does not exist.
    value: the value, or only its first bytes if it is longer than the read's limit.
    """

    size_bytes: int
    left_ms: int
    value: bytes


class Owner(NamedTuple):
    """A primary of a cluster. slots: its ranges, each as (first, last)."""

    url: RedisUrl
    slots: list[tuple[int, int]]


class RedisSource:
    """A connection. Every method raises ConnectionLost, ProtocolError and ServerError."""

    def __init__(self, url: RedisUrl, tls: Tls) -> None:
        """Connect, and log in if the URL has a password. Raises InvalidArgument for a bad `tls`."""
        self.address: str = url.address
        self._url = url
        self._hint = "" if url.tls else "; if it needs TLS, write rediss://"
        self._heard = False
        self._received_bytes = 0
        self._trip_bytes = 0  # the size to aim at for the values of one round trip; 0 for any
        self._reads: dict[str, str] = {}  # the command that reads each type; filled on first use
        self._parser = ReplyParser()
        self._socket = self._connected(url, tls)
        try:
            self._socket.setblocking(False)
            self._poll = new_poll()
            if url.user or url.password:
                user = [url.user.encode()] if url.user else []
                self._ask(b"AUTH", *user, url.password.encode())
            # Name the connection for CLIENT LIST, and so that a follower in a marram cluster names
            # its leader instead of disconnecting. Old or restricted servers may refuse that.
            ways = (b"SETNAME",), (b"SETINFO", b"LIB-NAME")
            self._exchange([(b"CLIENT", *way, b"marram-import") for way in ways])
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *about: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection; idempotent."""
        self._socket.close()

    def spare_memory(self, info: dict[str, str] | None) -> None:
        """Limit the size of later reads, if the server's INFO shows little free memory."""
        if info is None or "marram_version" in info:
            return
        limit, used = info.get("maxmemory", ""), info.get("used_memory", "")
        if limit.isdecimal() and used.isdecimal() and 0 < int(limit) < int(used) + _AMPLE_BYTES:
            self._trip_bytes = max(_LEAST_TRIP_BYTES, (int(limit) - int(used)) // 8)

    # -- commands ----------------------------------------------------------------------------------

    def info(self) -> dict[str, str] | None:
        """INFO, all fields of all sections; None where this user may not ask for it."""
        (reply,) = self._exchange([(b"INFO",)])
        if isinstance(reply, ErrorReply) and reply.code == "NOPERM":
            return None
        text = self._bytes(reply, b"INFO").decode("utf-8", "replace")
        pairs = (line.partition(":") for line in text.splitlines())
        return {name: value for name, colon, value in pairs if colon}

    def owners(self, *, is_cluster: bool) -> dict[bytes, Owner]:
        """Return the primaries that have slots, by their ids. Raises ServerError if any is missing.

        is_cluster: False if that is not known. The result is then empty if CLUSTER is refused.
        """
        (reply,) = self._exchange([(b"CLUSTER", b"SLOTS")])
        if isinstance(reply, ErrorReply) and not is_cluster:
            return {}
        owners: dict[bytes, Owner] = {}
        count = 0
        for each in reply if isinstance(reply, list) else [reply]:
            match each:
                case [int(first), int(last), [host, int(port), bytes(id_), *_], *_]:
                    # A node that does not know its own address sends none.
                    name = line_text(wire_to_text(host)) if isinstance(host, bytes) else ""
                    url = replace(self._url, host=name or self._url.host, port=port, path="")
                    owners.setdefault(id_, Owner(url, [])).slots.append((first, last))
                    count += last - first + 1
                case _:
                    raise self._odd(b"CLUSTER", each)
        if count != SLOTS:
            raise ServerError(
                f"the cluster of {self.address} serves only {count} of {SLOTS} slots: repair it "
                "first, or import an RDB file of each primary"
            )
        return owners

    def node_id(self) -> bytes:
        """CLUSTER MYID."""
        return self._bytes(self._ask(b"CLUSTER", b"MYID"), b"CLUSTER")

    def count_libraries(self, info: dict[str, str] | None) -> int:
        """Return the number of function libraries; 0 if the server has none, or does not tell."""
        if info is not None and "marram_version" not in info:
            count = info.get("number_of_libraries", "")
            return int(count) if count.isdecimal() else 0
        (reply,) = self._exchange([(b"FUNCTION", b"LIST")])
        return len(reply) if isinstance(reply, list) else 0

    def select(self, database: int) -> int | None:
        """Select a database, and return its number of keys; None if DBSIZE is refused."""
        self._ask(b"SELECT", b"%d" % database)
        (size,) = self._exchange([(b"DBSIZE",)])
        return size if isinstance(size, int) else None

    def check_lists_all(self, pattern: bytes | None) -> None:
        """Raise ServerError if a marram's SCAN could hide matching keys from this user."""
        prefix = Glob(pattern or b"*").prefix
        stop = after_prefix(prefix) or b""
        (reply,) = self._exchange([(b"SCANRANGE", prefix, stop, b"LIMIT", b"1", b"KEYS")])
        if isinstance(reply, ErrorReply) and reply.code == "NOPERM" and "keys" in reply.text:
            raise ServerError(
                f"{self.address} would leave out the keys that this user may not read: use another "
                "user, or give --match a prefix that this one may read, as in 'user:*'"
            )

    def scan(self, cursor: bytes, pattern: bytes | None, count: int) -> tuple[bytes, list[bytes]]:
        """SCAN: the next cursor, b"0" at the end, and some keys."""
        match = [] if pattern is None else [b"MATCH", pattern]
        reply = self._ask(b"SCAN", cursor, *match, b"COUNT", b"%d" % count)
        if isinstance(reply, list) and len(reply) == 2 and isinstance(reply[1], list):
            return self._bytes(reply[0], b"SCAN"), [self._bytes(key, b"SCAN") for key in reply[1]]
        raise self._odd(b"SCAN", reply)

    def types(self, keys: Sequence[bytes]) -> list[str]:
        """TYPE of each key; "none" where there is no such key."""
        replies = self._exchange([(b"TYPE", key) for key in keys])
        types = []
        for reply in replies:
            if not isinstance(reply, Simple):
                raise self._odd(b"TYPE", reply)
            types.append(line_text(reply.text))
        return types

    def read(self, keys: Sequence[bytes], limit_bytes: int | None) -> list[Read | None]:
        """Read each key's value, up to limit_bytes. The result is None for a non-string key."""
        last = b"-1" if limit_bytes is None else b"%d" % (limit_bytes - 1)
        commands: list[Sequence[bytes]] = []
        for key in keys:
            commands += (
                (b"MULTI",),
                (b"STRLEN", key),
                (b"PTTL", key),
                (b"GETRANGE", key, b"0", last),
                (b"EXEC",),
            )
        replies = self._exchange_reads(commands, 5)
        return [self._read(replies[at : at + 5]) for at in range(0, len(replies), 5)]

    def _read(self, replies: list[Reply]) -> Read | None:
        for reply in replies[:4]:
            if isinstance(reply, ErrorReply):  # more specific than EXEC's error
                raise self._odd(b"a read", reply)
        found = replies[4]
        if not isinstance(found, list) or len(found) != 3:
            raise self._odd(b"EXEC", found)
        size, left_ms, value = found
        if isinstance(size, ErrorReply) and size.code == "WRONGTYPE":
            return None
        if not isinstance(size, int) or not isinstance(left_ms, int):
            raise self._odd(b"STRLEN", size if isinstance(size, ErrorReply) else left_ms)
        return Read(size, left_ms, self._bytes(value, b"GETRANGE"))

    def read_collections(
        self, keys: Sequence[tuple[bytes, str]]
    ) -> list[tuple[int, int, bytes] | None]:
        """Read (left_ms, type, value) for each (key, type); None if the key's type has changed."""
        if not self._reads:
            self._reads = {name: words for name, (_, words) in READS.items()}
            if self._exchange([(b"COMMAND", b"INFO", b"HPEXPIRETIME")]) == [[None]]:
                # This Redis has no field TTLs, so use HGETALL, which costs half as much as DUMP.
                self._reads["hash"] = OLD_READS["hash"]
        commands: list[Sequence[bytes]] = []
        for key, name in keys:
            read = command_of(self._reads[name], key)
            commands += ((b"MULTI",), (b"PTTL", key), read, (b"EXEC",))
        replies = self._exchange_reads(commands, 4)
        found: list[tuple[int, int, bytes] | None] = []
        for at, (_, name) in enumerate(keys):
            queued, answer = replies[4 * at + 2 : 4 * at + 4]
            if isinstance(queued, ErrorReply):  # more specific than EXEC's error
                raise self._odd(self._reads[name].split()[0].encode(), queued)
            if not isinstance(answer, list) or len(answer) != 2 or not isinstance(answer[0], int):
                raise self._odd(b"EXEC", answer)
            type_ = READS[name][0]
            left_ms, reply = answer
            # XINFO replies to a missing key with the same code as to an unknown option.
            if left_ms == -2:
                found.append((left_ms, type_, b""))
            elif not isinstance(reply, ErrorReply):
                value = value_of(type_, reply)
                found.append(None if value is None else (left_ms, type_, value))
            elif reply.code == "WRONGTYPE":
                found.append(None)
            elif (name, reply.code) == ("stream", "ERR") and self._reads[name] != OLD_READS[name]:
                self._reads[name] = OLD_READS[name]  # this Redis has no XINFO STREAM FULL
                return self.read_collections(keys)
            else:
                raise self._odd(self._reads[name].split()[0].encode(), reply)
        return found

    # -- answers -----------------------------------------------------------------------------------

    def _ask(self, *command: bytes) -> Reply:
        (reply,) = self._exchange([command])
        if isinstance(reply, ErrorReply):
            raise self._odd(command[0], reply)
        return reply

    def _bytes(self, reply: Reply, command: bytes) -> bytes:
        if isinstance(reply, bytes):
            return reply
        raise self._odd(command, reply)

    def _odd(self, command: bytes, reply: Reply) -> ServerError | ProtocolError:
        name = command.decode()
        if not isinstance(reply, ErrorReply):
            return ProtocolError(f"{self.address} answered {name} in a way that Redis does not")
        if reply.code == "NOAUTH":
            return ServerError(
                f"{self.address} needs a password: write it into the URL, "
                "set REDISCLI_AUTH, or use --ask-redis-password"
            )
        # A full Redis refuses even the reads within MULTI.
        way = "; import an RDB file of it instead" if reply.code == "OOM" else ""
        return ServerError(f"{self.address} refused {name}: {line_text(reply.text)}{way}")

    # -- bytes -------------------------------------------------------------------------------------

    def _connected(self, url: RedisUrl, tls: Tls) -> socket.socket:
        try:
            if url.path:
                system.require("a Unix socket", "use a redis:// URL")
                sock = socket.socket(socket.AF_UNIX)
                sock.settimeout(_CONNECT_TIMEOUT_S)
                try:
                    sock.connect(url.path)
                except BaseException:
                    sock.close()
                    raise
                return sock
            trust = tls if url.tls else None
            return connected(url.host, url.port, trust, _CONNECT_TIMEOUT_S)
        except (OSError, UnicodeError) as error:  # UnicodeError: an invalid host name
            hint = ""
            if isinstance(error, ssl.SSLCertVerificationError):
                hint = " (--cacert names the CA certificates to trust)"
            elif url.tls and isinstance(error, ssl.SSLError | TimeoutError):
                hint = "; if it speaks without TLS, write redis://"
            why = f"{reason(error)}{hint}"
            raise ConnectionLost(f"cannot connect to {url.address}: {why}") from error

    def _exchange_reads(self, commands: Sequence[Sequence[bytes]], per_key: int) -> list[Reply]:
        """Like _exchange(), in round trips of about _trip_bytes. per_key: commands for each key.

        The sizes of the values are not known, so those of each round trip predict the next ones.
        """
        if not self._trip_bytes:
            return self._exchange(commands)
        replies: list[Reply] = []
        keys = 1
        while (at := len(replies)) < len(commands):
            before = self._received_bytes
            replies += self._exchange(commands[at : at + keys * per_key])
            fitting = keys * self._trip_bytes // (self._received_bytes - before)
            keys = max(1, min(fitting, keys * _TRIP_GROWTH))
        return replies

    def _exchange(self, commands: Sequence[Sequence[bytes]]) -> list[Reply]:
        """Send commands as a pipeline and return their replies, including error replies."""
        unsent = memoryview(b"".join(map(encode_command, commands)))
        replies: list[Reply] = []
        try:
            while unsent or len(replies) < len(commands):
                sent = self._send(unsent)
                unsent = unsent[sent:]
                if not self._receive(replies) and not sent:
                    self._wait(bool(unsent))
        except OSError as error:
            hint = "" if self._heard else self._hint
            raise ConnectionLost(
                f"the connection to {self.address} broke: {reason(error)}{hint}"
            ) from error
        except ProtocolError as error:
            what = "sent damaged bytes" if self._heard else "is not a Redis"
            hint = "" if self._heard else self._hint
            raise ProtocolError(f"{self.address} {what}: {error}{hint}") from error
        if len(replies) > len(commands):
            raise ProtocolError(f"{self.address} sent more replies than it got commands")
        return replies

    def _send(self, unsent: memoryview) -> int:
        if not unsent:
            return 0
        try:
            return self._socket.send(unsent[:_PIECE_BYTES])
        except _WAIT:
            return 0

    def _receive(self, replies: list[Reply]) -> bool:
        """Append the replies that have arrived, without blocking; return whether any bytes came."""
        try:
            data = self._socket.recv(_PIECE_BYTES)
        except _WAIT:
            return False
        if not data:
            raise ConnectionResetError("the server closed it")
        self._received_bytes += len(data)
        found = self._parser.feed(data)
        self._heard = self._heard or bool(found)
        replies += found
        if self._parser.error is not None:
            raise self._parser.error
        return True

    def _wait(self, for_room: bool) -> None:
        self._poll.register(self._socket.fileno(), READABLE | (WRITABLE if for_room else 0))
        patience_s = _SILENCE_S if self._heard else _CONNECT_TIMEOUT_S
        if not self._poll.poll(patience_s * 1000):
            raise TimeoutError
