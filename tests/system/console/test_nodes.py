"""The console on a cluster: whose figures it shows, and the view "Nodes"."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from marram.version import __version__
from tests.server.two_shards import follower_of, name_on, two_shards
from tests.system.console.browsing import opened, visit


def test_a_follower_says_whose_figures_it_shows_and_has_those_of_all_nodes(
    browser: Any, tmp_path: Path
) -> None:
    with two_shards(tmp_path) as (first, second), second.connect() as client:
        client.ask(b"SET", name_on(second).encode(), bytes(2 << 20))
        with follower_of(first, tmp_path / "c") as follower, opened(browser, follower) as page:
            visit(page, "overview")
            said = page.locator(".whose:has(b)").inner_text()
            assert f"Figures of {follower.server.addresses['resp']}, a follower in shard " in said
            assert "Other shards have more keys" in said
            visit(page, "nodes")
            for node, keys in (first, "0"), (follower, "0"), (second, "1"):
                row = page.locator("tr:has(.badge)", has_text=node.server.addresses["resp"])
                row.get_by_text(__version__).wait_for()
                row.locator("td").nth(3).get_by_text("0", exact=True).wait_for()  # its lag
                assert row.locator("td").nth(4).inner_text() == keys
            assert "MiB" in row.inner_text()
