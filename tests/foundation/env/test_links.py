"""The links in /tmp that give a directory a short, plain path."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from marram.foundation.env.links import plain_path


def test_a_link_that_is_removed_during_its_renewal_is_made_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    directory, utime = str(tmp_path / "needs a link"), os.utime
    path = plain_path(directory, "name")

    def after_a_cleaner(link, **options):
        os.unlink(link)
        utime(link, **options)

    monkeypatch.setattr(os, "utime", after_a_cleaner)
    assert plain_path(directory, "name") == path
    assert os.readlink(os.path.dirname(path)) == directory
    os.unlink(os.path.dirname(path))
