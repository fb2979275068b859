"""Fixtures for the tests of shared directories."""

from __future__ import annotations

import pytest

from marram.shared import sharing
from tests.shared.crowd import owners
from tests.shared.test_processes import until


@pytest.fixture
def data(tmp_path, monkeypatch):
    """A directory whose owners hand the store back as soon as they may."""
    monkeypatch.setattr(sharing, "HAND_BACK_S", 0.01)
    monkeypatch.setattr(sharing, "_RARE_S", 0.0)
    yield tmp_path / "data"
    until(lambda: not owners(str(tmp_path / "data")))
