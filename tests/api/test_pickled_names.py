"""Pickles name classes that have moved by the module in which an earlier release has them."""

from __future__ import annotations

import pickle

import marram
from marram.shared.backups import BackupRefused


def test_acks_and_a_refused_backup_are_pickled_as_0_3_does_it():
    for value, name in (
        (marram.Acks(2), b"marram.api.client.ack_levels\nAcks"),
        (BackupRefused("it exists"), b"marram.shared.handle\nBackupRefused"),
    ):
        pickled = pickle.dumps(value, protocol=0)
        assert name in pickled
        assert repr(pickle.loads(pickled)) == repr(value)


def test_the_classes_that_pickles_of_0_4_name_are_found():
    for module, names in {
        "blocking": ("Lock", "Queue"),
        "lock": ("AsyncLock",),
        "queue": ("AsyncQueue", "Counts", "Entry"),
        "queue_keys": ("QueueKeys",),
        "coded": ("TypedEvent",),
    }.items():
        for name in names:
            assert (
                pickle.loads(f"cmarram.api.recipes.{module}\n{name}\n.".encode()).__name__ == name
            )
