"""The node's settings: the options that it reads, and its built-in limits.

A field made by option() is an option (foundation/options.py explains the declaration). `marram
serve` has a flag for it, and CONFIG knows it if it has a Redis name; neither needs further code.
The server computes some of the other fields from its own options (ServerConfig.node_settings()).
The rest are limits that only tests change.

Not here: the options of the store (foundation/options.py) and of the listeners (server/config.py),
and CONFIG (parameters.py).
Threading: read and written on the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from marram.foundation.env.paths import absolute
from marram.foundation.options import (
    AUTO,
    DURATION,
    INT32_MAX,
    INT64_MAX,
    INTEGER,
    MIB,
    Syntax,
    option,
)
from marram.foundation.thresholds import DEFAULT_THRESHOLDS, Thresholds
from marram.server.node.access.passwords import Password

COMPATIBLE_VERSION: Final = "7.4.0"
"""The Redis version that the server announces. Clients choose by it which commands they send, so
the server has every command and option on data of that version (docs/protocols/deviations.md)."""
UNAUTHENTICATED_MAX: Final = 128
"""The limit of replicas' links that have not logged in. Each costs a file descriptor."""


class OutputLimit(NamedTuple):
    """When a client that does not read its replies is disconnected.

    That happens once it has hard_bytes of unread output, or has had soft_bytes for soft_s seconds.
    A size of 0 means no limit.
    """

    hard_bytes: int = 0
    soft_bytes: int = 0
    soft_s: int = 0


NO_LIMIT: Final = OutputLimit()
PUBSUB_LIMIT: Final = OutputLimit(32 * MIB, 8 * MIB, 60)


_ACKS: Final = Syntax(
    '"auto" or an integer',
    lambda text: AUTO if text.lower() == AUTO else INTEGER.read(text),
    lambda value: value == AUTO or INTEGER.accepts(value),
)


def _absolute(path: str) -> str:
    return absolute(path) if path else ""


@dataclass(frozen=True, slots=True)
class ReplicationSettings:
    """How a node replicates.

    password: what this node presents to its upstream; b"" for none.
    is_min_acks_auto: whether a `min_acks` of 0 stands for the option's value "auto".
    """

    # fmt: off
    min_acks: int = option(
        AUTO, "how many replicas must have a write before it is acknowledged or can be read. auto: "
        "with `durability` sync, one as long as any replica keeps up, and otherwise none",
        syntax=_ACKS, maximum=1000, redis="min-replicas-to-write min-slaves-to-write",
        to_field=lambda count: 0 if count == AUTO else count,
    )
    ack_on_disk: bool = option(
        "disk", "when a replica counts for `min_acks`: once it has applied the write (received), "
        "or once it has made it durable (disk)",
        name="ack_level", choices=("received", "disk"), to_field=lambda level: level == "disk",
    )
    ack_timeout_ms: int = option(
        5.0, "how long a write waits for replicas before its outcome is reported as unknown",
        name="ack_timeout_s", unit="seconds", minimum=0.001, maximum=10**6,
        to_field=lambda seconds: round(seconds * 1000),
    )
    max_replicas: int = option(32, "how many replicas may be connected at once", maximum=1000)
    sync_rate: int = option(
        0, "how much of a full copy is sent to a replica per second; 0 for no limit", unit="bytes",
    )
    election_timeout_ms: int = option(
        1000, "how long a shard's leader may be silent before the other nodes elect a new one",
        unit="ms", minimum=50, maximum=10**6,
    )
    read_lease_ms: int = option(
        0, "how long the leader may serve reads without confirming that it still leads; 0 to "
        "confirm for every read. A lease is safe only if all nodes of the shard have this option, "
        "and their clocks run at about the same rate", unit="ms", maximum=10**6,
    )
    cluster_mode: str = option(
        "auto", "what a cluster of one shard is to Redis's clients. disabled: a primary with "
        "Sentinel, which closes a connection in place of a redirect. compatible: also a Redis "
        "Cluster. The cluster stores its mode, and auto keeps it. A new cluster gets disabled, and "
        "the first move of slots makes it compatible",
        choices=("auto", "disabled", "compatible"),
    )
    # fmt: on

    password: bytes = field(default=b"", repr=False)
    is_min_acks_auto: bool = True


@dataclass(slots=True)
class Settings:
    """Everything that can be set about a node, except the options of its store."""

    # fmt: off
    maxclients: int = option(
        10_000, "how many RESP, framed and gRPC connections may be open at once",
        minimum=1, maximum=10**6, redis="maxclients", changeable=True, redis_bounds=(1, 2**32 - 1),
    )
    timeout_s: int = option(
        0, "close a connection that has been idle for this long; 0 for never",
        name="idle_timeout_s", unit="seconds", maximum=10**9,
        redis="timeout", changeable=True, redis_bounds=(0, INT32_MAX),
    )
    tcp_keepalive_s: int = option(
        300, "how often to send TCP keepalive probes on an idle connection; 0 for never",
        unit="seconds", maximum=32767, redis="tcp-keepalive", changeable=True,
    )
    slowlog_us: int = option(
        10_000, "SLOWLOG records commands that take longer than this; 0 for all, -1 for none",
        unit="microseconds", minimum=-1, maximum=10**15,
        redis="slowlog-log-slower-than", changeable=True, redis_bounds=(-1, INT64_MAX),
    )
    slowlog_entries: int = option(
        128, "how many commands SLOWLOG keeps",
        maximum=10**6, redis="slowlog-max-len", changeable=True,
    )
    latency_ms: int = option(
        0, "LATENCY records events that take at least this long; 0 for none",
        name="latency_threshold_ms", unit="ms", maximum=INT64_MAX,
        redis="latency-monitor-threshold", changeable=True,
    )
    max_bulk_bytes: int = option(
        512 * MIB, "the longest argument of a request. A server starts with the larger of "
        "`max_key_bytes` and `max_value_bytes`",
        unit="bytes", minimum=MIB, maximum=INT64_MAX, has_flag=False,
        redis="proto-max-bulk-len", changeable=True,
    )
    max_request_bytes: int = option(
        1 << 30, "the longest RESP request, with all its arguments. A client that reads no replies "
        "for two seconds is disconnected once this much of its requests is buffered",
        unit="bytes", minimum=1024, maximum=2**40,
        redis="client-query-buffer-limit", changeable=True, redis_bounds=(MIB, INT64_MAX),
    )
    notify: str = option(
        "", "which keyspace notifications to publish, in Redis's letters, for example KEA",
        name="notify_keyspace_events", redis="notify-keyspace-events", changeable=True,
    )
    busy_script_ms: int = option(
        5000, "how long a script may run before other clients get a BUSY error",
        unit="ms", maximum=INT32_MAX,
        redis="busy-reply-threshold lua-time-limit", changeable=True,
    )
    acl_log_entries: int = option(
        128, "how many refusals ACL LOG keeps",
        maximum=INT64_MAX, redis="acllog-max-len", changeable=True,
    )
    max_tracked_keys: int = option(
        1_000_000, "how many keys CLIENT TRACKING remembers before it invalidates the oldest; 0 "
        "for no limit",
        maximum=INT64_MAX, redis="tracking-table-max-keys", changeable=True,
    )
    debug_commands: bool = option(False, "allow the DEBUG command", redis="enable-debug-command")
    users_file: str = option(
        "", "keep users in this file, in the format of Redis's aclfile. By default they are kept "
        "in the store, so they are as durable as the data, and replicated", to_field=_absolute,
    )
    backup_dir: str = option(
        "", "the directory for the backups of the BACKUP command, and without `backup_to` for "
        "those of `backup_every`. A copy by BACKUP opens as a store", to_field=_absolute,
    )
    backup_to: str = option(
        "", "upload every write within `backup_every`, to s3://BUCKET/PATH, gs://BUCKET/PATH, "
        "az://CONTAINER/PATH or a directory. The endpoint and the keys come from the environment, "
        "as in AWS_ENDPOINT_URL. In a cluster, give it to all nodes of a shard",
    )
    restore_from: str = option(
        "", "if `dir` has no store, restore the newest state from this URL of `backup_to`; the "
        "start fails if the bucket does not answer, or has no backups. But if both name the same "
        "URL, it may be empty: this server replaces the one that wrote there, and refuses clients "
        "once it is replaced itself",
    )
    backup_key_file: str = option(
        "", "encrypt the backups at a URL with the key in this file, which has 64 hexadecimal "
        "digits. Without the key they cannot be restored", to_field=_absolute,
    )
    backup_every_s: int = option(
        0, "how often to add to the backups; 0 for every second with `backup_to`, and for never "
        "with `backup_dir`",
        name="backup_every", syntax=DURATION, unit="seconds", maximum=10**9,
    )
    backup_keep_s: int = option(
        0, "keep the backups that are needed to restore any point in time of this many days; 0 for "
        "the days that were last given for that folder or URL, and at least 7",
        name="backup_keep_days", unit="days", maximum=36500,
        to_field=lambda days: days * 24 * 3600,
    )
    # fmt: on
    thresholds: Thresholds = DEFAULT_THRESHOLDS

    # Computed by the server.
    # The values of all options of `marram serve` but the passwords, as they were at the start.
    started_with: Mapping[str, Any] = field(default_factory=dict, compare=False)
    password: Password | None = None  # the password of the user "default"
    normal_output: OutputLimit = NO_LIMIT
    pubsub_output: OutputLimit = PUBSUB_LIMIT
    # INFO and CONFIG report where RESP is served. The port is 0 if RESP has no TCP port.
    host: str = ""
    port: int = 0
    # The server's certificate file is here so that CONFIG GET can say whether TLS is on.
    tls_cert: str = ""
    replication: ReplicationSettings = field(default_factory=ReplicationSettings)

    # Limits of one session.
    max_subscriptions: int = 100_000
    max_watched_keys: int = 100_000
    max_snapshots: int = 16
    # A session may keep a snapshot for this long.
    snapshot_age_s: int = 3600
    # This limits the total size of the commands between MULTI and EXEC.
    max_queue_bytes: int = 256 * MIB
