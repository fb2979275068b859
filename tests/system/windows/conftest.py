"""What only Windows does. `make test-windows` runs these tests, and those in selection.txt."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.machine import IS_WINDOWS

collect_ignore_glob = [] if IS_WINDOWS else ["test_*.py"]


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """A path with a drive, backslashes, a space, and letters that no one code page has."""
    return tmp_path / "Zoë's 数据" / "data"
