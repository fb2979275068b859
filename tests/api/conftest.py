"""What the tests of the API have in common."""

import pytest

from marram.api.handles.warning import warn_once
from marram.api.memo.identity import _seen


@pytest.fixture(autouse=True)
def warnings_of_a_new_process():
    """Tests memoize the same functions under different decorators, each in its own store."""
    _seen.cache_clear()
    warn_once.cache_clear()
