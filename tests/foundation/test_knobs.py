"""A setting in MARRAM_KNOBS that cannot work is refused at import."""

from __future__ import annotations

import runpy

import pytest

from marram.foundation import knobs


@pytest.mark.parametrize("setting", ["a.b=0", "a.b=-1", "a.b=1k", "a.b=", "a.b", "a.b=1=2"])
def test_a_knob_that_is_no_positive_number_is_refused(
    monkeypatch: pytest.MonkeyPatch, setting: str
) -> None:
    monkeypatch.setenv("MARRAM_KNOBS", f"x.y=3,{setting}")

    with pytest.raises(ValueError, match=f"MARRAM_KNOBS has '{setting}'"):
        runpy.run_path(knobs.__file__)
