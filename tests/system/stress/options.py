"""The values that options are drawn from. Each option of marram is in one of these tables."""

from __future__ import annotations

Table = dict[str, tuple[object, ...]]

OF_STORES: Table = {
    "interval_ms": (1, 20),
    "max_key_bytes": (2048, 1 << 20),
    "max_value_bytes": (16 << 20,),
    "checkpoint_log_bytes": (0, 2000, 20_000, 200_000),
    "checkpoint_log_ratio": (0.0, 0.2),
    "replica_log_bytes": (0, 10_000, 1 << 30),
    "replica_log_age_s": (1, 3600),
    "compression": ("none", "zlib", "zstd"),
    "mapped_log": (False, True),
    "eviction_samples": (1, 20),
    "lfu_log_factor": (0, 100),
    "lfu_decay_minutes": (0, 5),
    "evict_together": (True,),
}
"""Drawn again whenever a store is opened, as are those of the next two tables."""

OF_LSM: Table = {
    "memory_limit": (16 << 20, 64 << 20),
    "memtable_bytes": (16 << 10, 64 << 10, 1 << 20),
    "filter_bits_per_key": (0, 1, 64),
    "blob_bytes": (0, 64, 1000),
    "compaction_rate": (200 << 20,),
    "max_open_tables": (1, 3),
}

OF_SERVERS: Table = {
    "tcp_backlog": (64,),
    "tcp_keepalive_s": (0, 1),
    "handshake_timeout_s": (0, 600),
    "idle_timeout_s": (3600,),
    "maxclients": (200,),
    "max_request_bytes": (256 << 20,),
    "output_limit_bytes": (256 << 20,),
    "http_max_body_bytes": (256 << 20,),
    "http_max_connections": (50,),
    "http_request_timeout_s": (600,),
    "allowed_hosts": ("*",),
    "notify_keyspace_events": ("KEA",),
    "debug_commands": (True,),
    "max_replicas": (8,),
    "sync_rate": (20 << 20,),
    "ack_level": ("received", "disk"),
    "backup_keep_days": (1,),
    "log_format": ("human", "json"),
    "log_level": ("debug", "warning"),
    "slowlog_us": (-1, 0),
    "slowlog_entries": (1,),
    "latency_threshold_ms": (1,),
    "busy_script_ms": (60_000,),
    "acl_log_entries": (0,),
    "max_tracked_keys": (1,),
    "loop": ("asyncio", "uvloop"),
    "huge_pages": (False,),
}

OF_SYSTEMS = {
    "engine",
    "durability",
    "max_bytes",
    "eviction",
    "create",
    "read_only",
    "shared",
    "linger",
    "near_bytes",
    "dir",
    "host",
    "announce",
    "resp_port",
    "http_port",
    "frame_port",
    "grpc_port",
    "password",
    "password_file",
    "primary_password",
    "primary_password_file",
    "users_file",
    "tls_cert",
    "tls_key",
    "tls_ca",
    "tls_client_ca",
    "replica_of",
    "min_acks",
    "ack_timeout_s",
    "cluster",
    "cluster_mode",
    "shard",
    "election_timeout_ms",
    "read_lease_ms",
    "backup_dir",
    "backup_to",
    "backup_every",
    "backup_key_file",
    "restore_from",
    "shutdown_timeout_s",
    "http_keepalive_s",
}
"""Those that follow from the plan: systems.py, servers.py and copies.py set them."""

LEFT_OUT = {
    "allow_network_without_password": "servers under test listen on loopback only",
    "pubsub_output_limit_bytes": "messages are not stored, so the model has nothing to say of them",
    "pubsub_output_soft_bytes": "as pubsub_output_limit_bytes",
    "pubsub_output_soft_s": "as pubsub_output_limit_bytes",
}
