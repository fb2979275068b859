"""The etcd and the PostgreSQL that the tests of a folder share end with them."""

from __future__ import annotations

import pytest

from tests.foreign import etcd_server, postgres_server


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """Not with the session: with such short leases an idle etcd takes a tenth of a processor."""
    if nextitem is None or nextitem.path.parent != item.path.parent:
        etcd_server.end_shared()
        postgres_server.end_shared()
