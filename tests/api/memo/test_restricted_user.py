"""memoize() for a user whose ACL rules forbid its usual commands."""

from __future__ import annotations

import marram
from tests.api.client.faces import url_of_user
from tests.server.serving import serving


def test_a_user_without_commitif_memoizes_with_transactions(tmp_path):
    computed = []
    with (
        serving(tmp_path) as running,
        marram.connect(url_of_user(running, ["+@all", "-commitif"])) as db,
    ):

        @db.memoize(name="double", ignore=("computed",))
        def double(number):
            computed.append(number)
            return 2 * number

        assert (double(2), double(2), computed) == (4, 4, [2])
