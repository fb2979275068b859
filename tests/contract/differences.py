"""Where handles still differ from the contract: strict expected failures, by test and faces."""

HERE = r"DB|DB-lsm|AsyncDB"
ALONE = r"(Async)?SharedDB"
OWNED = r"(Async)?VisitedSharedDB"
SERVED = r"(Async)?(Remote|Groups?)DB"
FOREIGN = r".*(Etcd|Dict|Postgres)DB"

DIFFERENCES = {
    "a_ttl_counts_from_the_commit": f"({HERE})-(batch|transaction)|{ALONE}-transaction",
    "an_empty_range_is_no_change": f"{HERE}|{ALONE}|{OWNED}",
    "a_transaction_does_not_show_writes_that_were_discarded": f"({HERE}|{ALONE})-\\w+",
    "a_transactions_scan_shows_the_writes_from_before_the_call": f"{HERE}|{ALONE}",
    "a_scan_refuses_bad_arguments_before_it_is_iterated": f"{HERE}|{ALONE}|AsyncVisitedSharedDB",
    "asking_for_no_replica_is_accepted": f"({HERE})-Acks|({OWNED}|{SERVED})-None",
    "a_bad_argument_is_refused_also_where_the_call_would_not_use_it": f"{HERE}|{ALONE}|{FOREIGN}",
    "setdefault_needs_a_valid_default_only_for_a_missing_key": ".*",
    "expire_many_tells_of_a_repeated_key_that_it_existed": f"{OWNED}|{SERVED}",
    "the_empty_key_is_missing": f"{OWNED}|{SERVED}",
    "a_committed_transaction_shows_its_own_writes_and_nothing_else": f"{OWNED}|{SERVED}|{FOREIGN}",
    "a_batch_that_has_ended_is_empty": f"{SERVED}|{FOREIGN}",
    "stats_tell_of_threads_that_failed": FOREIGN,
    "a_closed_handle_refuses_everything_and_closes_again": f"AsyncDB|{SERVED}|{FOREIGN}",
}
