"""Some of the clients' tests also run on etcd and PostgreSQL."""

from tests.foreign.conftest import pytest_runtest_teardown

__all__ = ["pytest_runtest_teardown"]
