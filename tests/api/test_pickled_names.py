"""Pickles name classes that have moved by the module in which 0.3 has them."""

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
