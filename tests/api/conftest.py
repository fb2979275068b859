"""What the tests of the API have in common."""

import pytest

from marram.api.handles.warning import warn_once


@pytest.fixture(autouse=True)
def warnings_of_a_new_process():
    """Let each test get the warnings that a process gets only once."""
    warn_once.cache_clear()
