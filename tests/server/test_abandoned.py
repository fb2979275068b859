"""What a server does with requests whose client has closed the connection before they were read."""

from __future__ import annotations

import pytest

from tests.machine import not_on_windows
from tests.server.serving import Running, config_for
from tests.system.e2e.cluster import until


@not_on_windows("an end behind unread requests does not show")
@pytest.mark.parametrize(("library", "value"), [(b"marram", None), (b"redis-py", b"late")])
def test_they_run_unless_a_handle_of_marram_has_given_them_up(tmp_path, library, value):
    def write_and_close(_):
        with client:
            client.command(b"SET", b"key", b"late")

    with Running(config_for(tmp_path)) as server, server.connect() as other:
        client = server.connect()
        client.ask(b"CLIENT", b"SETINFO", b"LIB-NAME", library)
        server.call(write_and_close)  # on the server's thread, which is as good as paused
        until(lambda: library not in other.ask(b"CLIENT", b"LIST"), "the connection to end")
        assert other.ask(b"GET", b"key") == value
