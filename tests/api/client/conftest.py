"""For the clients' tests: the etcd and the PostgreSQL that they share end with them."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.api.client import etcd_server, postgres_server

HERE = Path(__file__).parent


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(nextitem: pytest.Item | None) -> None:
    """Not with the session: with such short leases an idle etcd takes a tenth of a processor."""
    if nextitem is None or HERE not in nextitem.path.parents:
        etcd_server.end_shared()
        postgres_server.end_shared()
