"""Runs a folder's tests on the engines: its conftest.py imports these functions from here.

    from tests.server.node.engines import client, engine, pytest_generate_tests, world

A test whose module has a World runs on memory or on lsm, there with a flush, and what compactions
that makes due, whenever background work runs. Which one the seed says: `make test-interpreted` has
the other one than `make test`. From depth 1 on it runs on both.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.depth import drawn
from tests.server.node import harness
from tests.server.node.harness import Client, World

MEMORY_ALONE = {
    # Say nothing of engines, and take long.
    "test_a_planted_mistake_is_found",
    "test_both_paths_give_the_same_replies_and_pushes",
    "test_a_fault_at_any_step_of_a_move_loses_no_key",
    "test_many_keys_and_large_values_move",
    # Count generations, of which lsm makes one whenever background work runs here.
    "test_a_checkpoint_answers_when_it_is_done",
    "test_a_save_during_a_checkpoint_gets_a_later_checkpoint",
    "test_saves_share_a_checkpoint_that_has_not_begun",
    "test_bgsave_starts_a_checkpoint",
    "test_debug_describes_and_reloads",
    "test_an_upstream_that_can_never_be_followed_leaves_nothing_behind",
    # Leave a group unsynced, which such a flush would sync.
    "test_followers_sync_beside_the_leader_which_commits_only_after_its_own_sync",
    "test_a_primary_without_elections_sends_nothing_before_its_sync",
    "test_a_leader_that_lost_what_it_sent_does_not_lead_in_that_epoch_again",
    "test_a_follower_that_reconnects_keeps_what_the_leader_has_not_synced_yet",
    "test_a_new_leader_does_not_send_the_time_of_its_start",
    "test_a_former_primary_syncs_the_writes_that_it_logs_in_with",
    "test_waitaof_counts_only_the_disks_that_have_the_write",
    "test_a_replica_syncs_between_its_ticks_only_if_something_may_wait",
    "test_a_replica_knows_that_its_primary_has_stopped_waiting_for_it",
    "test_a_subscriber_is_disconnected_once_the_replica_has_the_write_that_it_has_missed",
    # Look at the files of the memory engine; test_compact.py looks at those of lsm.
    "test_verify_reports_what_it_read",
    "test_verify_finds_damage_under_a_running_store",
    # What is said of one engine alone: its memory limit, what it deletes by itself.
    "test_the_memory_limit_refuses_growth_and_allows_deletion",
    "test_a_lower_bound_is_reached_without_writes_and_counted",
    "test_the_oldest_keys_go_however_often_the_server_has_looked_for_one",
    "test_who_watches_caches_or_listens_hears_of_an_eviction",
    "test_a_transaction_and_a_script_find_what_they_began_with",
    "test_expired_keys_are_deleted_in_slices",
    "test_a_tick_on_a_full_disk_warns_once",
    "test_writes_are_refused_and_not_stalled_if_the_flush_fails",
    # A flush or a compaction takes expired rows out of the files without a batch in the log.
    "test_the_deletion_of_an_expired_key_is_logged_and_waited_for",
    # Count what is hidden and still held: in tables that is the compactions' affair.
    "test_active_expiry_can_be_turned_off",
    "test_keys_do_not_expire_during_a_pause",
    "test_a_replica_hides_what_expired_by_the_primarys_clock_and_deletes_nothing",
    "test_the_primary_deletes_what_expired_on_both",
}


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """An engine, or all of them, where a test has anything to do with one."""
    name = metafunc.function.__name__
    if hasattr(metafunc.module, "World") and name not in MEMORY_ALONE:
        metafunc.parametrize("engine", drawn(list(harness.ENGINES), name), indirect=True)


@pytest.fixture(autouse=True)
def engine(request: pytest.FixtureRequest) -> Iterator[str]:
    """The engine of each World that says nothing else."""
    name = getattr(request, "param", "memory")
    harness.defaults.update(harness.ENGINES[name])
    yield name
    harness.defaults.clear()


@pytest.fixture
def world() -> Iterator[World]:
    made = World()
    yield made
    made.close()


@pytest.fixture
def client(world: World) -> Client:
    return world.client()
