"""Tasks that start together share connections, as they do if they start one after another."""

import asyncio

import pytest

import marram


@pytest.mark.slow
def test_a_burst_of_transactions_shares_its_connections(tmp_path):
    async def main(owner):
        async with marram.open_async(tmp_path, shared=True) as db:
            transactions = await asyncio.gather(*(db.transaction() for _ in range(100)))
            assert len(owner.client_list()) < 15
            for number, transaction in enumerate(transactions):
                transaction.put(b"%d" % number, b"")
                await transaction.commit()
            assert await db.count() == 100

    with marram.redis(tmp_path) as owner:
        owner.ping()
        asyncio.run(main(owner))
